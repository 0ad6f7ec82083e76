//! Changes of status, and the time in which each reaches its watchers.
//!
//! The output of a changed check has the number of the change, counted for each service. A response delivers
//! all changes up to the greatest number in it.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use spine_node::agent::simulated::Response;

use super::Outcome;

/// Text before the number in an output.
const MARK: &str = "change ";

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
    pub(super) latencies: Vec<Duration>,
    /// Bytes of the bodies on the network.
    pub(super) bytes: u64,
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
    pub(super) fn record(&self, service: usize, seen: usize, response: Response) -> Outcome<usize> {
        let (now, index, bytes) = (Instant::now(), response.index(), response.sent_bytes());
        // Real hosts have processors of their own. Here equal responses are unpacked once for all.
        let last_read = self.ledger().services[service].last_read;
        let count = match last_read {
            Some((read, count)) if read == index => count,
            Some(_) | None => changes_in(&response.text()?),
        };
        let ledger = &mut *self.ledger();
        let service = &mut ledger.services[service];
        service.last_read = Some((index, count));
        let delivered = service.changes.get(seen..count).unwrap_or_default();
        ledger.missing -= delivered.len();
        ledger.tally.latencies.extend(delivered.iter().map(|began| now - *began));
        ledger.tally.bytes += bytes as u64;
        Ok(count.max(seen))
    }

    pub(super) fn missing(&self) -> usize {
        self.ledger().missing
    }

    /// Returns the deliveries since the last call.
    pub(super) fn take(&self) -> Tally {
        std::mem::take(&mut self.ledger().tally)
    }
}

fn changes_in(body: &str) -> usize {
    let numbers = memchr::memmem::find_iter(body.as_bytes(), MARK)
        .filter_map(|at| body[at + MARK.len()..].split('"').next()?.parse::<usize>().ok());
    numbers.max().map_or(0, |greatest| greatest + 1)
}
