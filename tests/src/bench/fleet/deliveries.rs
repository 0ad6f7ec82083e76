//! Changes of status, and the time in which each reaches its watchers.
//!
//! The output of a changed check has the number of the change, counted for each service. A response delivers
//! all changes up to the greatest number in it.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use spine_agent::simulated::Watched;

use super::Outcome;
use crate::load::Figures;

/// Text before the number in an output.
pub(super) const MARK: &str = "change ";

/// Changes of all services, with their deliveries.
pub(super) struct Deliveries(Mutex<Ledger>);

struct Ledger {
    services: Vec<Service>,
    /// Deliveries that are still due.
    missing: usize,
    tally: Tally,
}

#[derive(Clone, Default)]
struct Service {
    watchers: usize,
    /// Time at which each change began.
    changes: Vec<Instant>,
    /// Index of the response that was read last, and the number of changes in it.
    last_read: Option<(u64, usize)>,
}

/// Deliveries in a period.
#[derive(Default)]
pub(super) struct Tally {
    /// Arrival and latency of each.
    arrivals: Vec<(Instant, Duration)>,
    /// Number of those that an agent's copy has answered.
    pub(super) from_copy: usize,
    /// Reports to TTL checks, and those of them that an agent has answered itself.
    pub(super) ttl_reports: usize,
    pub(super) ttl_reports_at_agents: usize,
}

impl Tally {
    pub(super) fn latencies(&self, seconds: f64) -> Figures {
        Figures::new(seconds, self.arrivals.iter().map(|(_, latency)| *latency).collect())
    }

    /// Time from `began` to the end of the last second whose deliveries have a p99 above 1 s.
    pub(super) fn slow_for(&self, began: Instant) -> Duration {
        let mut seconds = BTreeMap::<_, Vec<_>>::new();
        for (arrival, latency) in &self.arrivals {
            seconds.entry((*arrival - began).as_secs() + 1).or_default().push(*latency);
        }
        let mut p99s = seconds.into_iter().map(|(end, all)| (end, Figures::new(1.0, all).percentile_ms(99)));
        Duration::from_secs(p99s.rfind(|(_, p99)| *p99 > 1e3).map_or(0, |(end, _)| end))
    }
}

impl Deliveries {
    pub(super) fn new(services: usize) -> Self {
        let services = vec![Service::default(); services];
        Self(Mutex::new(Ledger { services, missing: 0, tally: Tally::default() }))
    }

    fn ledger(&self) -> std::sync::MutexGuard<'_, Ledger> {
        self.0.lock().expect("nothing panics under the lock")
    }

    /// Adds a watcher while no change is under way. Returns the number of changes so far.
    pub(super) fn add_watcher(&self, service: usize) -> usize {
        let service = &mut self.ledger().services[service];
        service.watchers += 1;
        service.changes.len()
    }

    /// Records that a change begins now. Returns its number, and the output that identifies it.
    pub(super) fn begin_change(&self, service: usize) -> (usize, String) {
        let ledger = &mut *self.ledger();
        let service = &mut ledger.services[service];
        ledger.missing += service.watchers;
        let number = service.changes.len();
        service.changes.push(Instant::now());
        (number, format!("{MARK}{number}"))
    }

    /// Records a response to a watcher that has `seen` changes. Returns the number that it has now.
    pub(super) fn record(&self, service: usize, seen: usize, response: Watched) -> Outcome<usize> {
        let (now, index, is_from_copy) = (Instant::now(), response.index(), response.is_from_copy());
        // Real hosts have processors of their own. Here equal responses of servers are unpacked once for all.
        let last_read = self.ledger().services[service].last_read;
        let count = match last_read {
            Some((read, count)) if read == index && !is_from_copy => count,
            Some(_) | None => changes_in(response)?,
        };
        let ledger = &mut *self.ledger();
        let service = &mut ledger.services[service];
        service.last_read = Some((index, count));
        let delivered = service.changes.get(seen..count).unwrap_or_default();
        ledger.missing -= delivered.len();
        ledger.tally.arrivals.extend(delivered.iter().map(|began| (now, now - *began)));
        ledger.tally.from_copy += if is_from_copy { delivered.len() } else { 0 };
        Ok(count.max(seen))
    }

    /// Records reports to TTL checks: for each, whether its agent has answered it.
    pub(super) fn record_ttl_reports(&self, at_agent: &[bool]) {
        let tally = &mut self.ledger().tally;
        tally.ttl_reports += at_agent.len();
        tally.ttl_reports_at_agents += at_agent.iter().filter(|is_so| **is_so).count();
    }

    pub(super) fn missing(&self) -> usize {
        self.ledger().missing
    }

    /// Returns the deliveries since the last call.
    pub(super) fn take(&self) -> Tally {
        std::mem::take(&mut self.ledger().tally)
    }
}

fn changes_in(response: Watched) -> Outcome<usize> {
    if let Some(endpoints) = response.endpoints() {
        let checks = endpoints.flat_map(|endpoint| endpoint.checks.iter());
        return Ok(checks
            .filter(|it| !it.output.is_empty())
            .map(|it| changes_in_text(&it.output))
            .max()
            .unwrap_or(0));
    }
    Ok(changes_in_text(&response.text()?))
}

fn changes_in_text(text: &str) -> usize {
    let numbers = memchr::memmem::find_iter(text.as_bytes(), MARK)
        .filter_map(|at| text[at + MARK.len()..].split('"').next()?.parse::<usize>().ok());
    numbers.max().map_or(0, |greatest| greatest + 1)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, Tally};

    #[test]
    fn deliveries_are_slow_until_the_last_second_with_a_high_p99() {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        let slow_for = |slow: &[u64]| {
            let quick = (0..10_000).map(|at| (began + ms(at), ms(5)));
            let slow = slow.iter().map(|at| (began + ms(*at), ms(1_500)));
            Tally { arrivals: quick.chain(slow).collect(), ..Tally::default() }.slow_for(began).as_secs()
        };
        assert_eq!(slow_for(&[8_500]), 0);
        assert_eq!(slow_for(&[&[1_500; 20][..], &[4_500; 20], &[8_500]].concat()), 5);
    }
}
