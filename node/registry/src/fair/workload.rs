//! Recent work of a server, by the client that has caused it.
//!
//! Work is an estimate of processor time: a fixed amount for each request and for each byte of a body, and the
//! measured time of long responses. It is counted in periods, of which the present one and the one before are
//! kept.

use std::{cmp::Reverse, collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Client;
use crate::limits;

const PERIOD: Duration = Duration::from_secs(30);
const REQUEST_WORK: Duration = Duration::from_micros(100);
/// Work of a byte that is received, replicated and stored.
const BYTE_WORK: Duration = Duration::from_nanos(10);

/// Counts the work of clients. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Workload(Arc<Mutex<Periods>>);

/// Client with its part of the work of the last 30 to 60 seconds.
#[derive(Clone, Debug, PartialEq)]
pub struct BusyClient {
    /// The client.
    pub client: Client,
    /// Part of the work of all clients, from 0 to 1.
    pub share: f64,
    /// Number of its requests.
    pub requests: u64,
}

#[derive(Debug, Default)]
struct Periods {
    /// Start of the present period.
    began: Option<Instant>,
    present: Period,
    before: Period,
}

#[derive(Debug, Default)]
struct Period {
    clients: HashMap<Client, Work>,
    /// Work of all clients, also of those that were forgotten.
    total: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Work {
    time: Duration,
    requests: u64,
}

impl Work {
    fn add(&mut self, more: Self) {
        self.time += more.time;
        self.requests += more.requests;
    }
}

impl Workload {
    /// Counts a request.
    pub fn add_request(&self, client: &Client) {
        self.add(client, Work { time: REQUEST_WORK, requests: 1 });
    }

    /// Counts bytes that a client has sent.
    pub fn add_bytes(&self, client: &Client, bytes: usize) {
        self.add_time(client, BYTE_WORK * u32::try_from(bytes).unwrap_or(u32::MAX));
    }

    /// Counts the time of long work.
    pub fn add_time(&self, client: &Client, time: Duration) {
        self.add(client, Work { time, requests: 0 });
    }

    fn add(&self, client: &Client, work: Work) {
        let now = Instant::now();
        let mut periods = self.0.lock();
        periods.advance(now);
        periods.present.add(client, work);
    }

    /// Clients that have caused the most work, the busiest first.
    pub fn busiest(&self) -> Vec<BusyClient> {
        let mut periods = self.0.lock();
        periods.advance(Instant::now());
        let Periods { present, before, .. } = &*periods;
        let mut sums = HashMap::<&Client, Work>::new();
        for (client, work) in present.clients.iter().chain(&before.clients) {
            sums.entry(client).or_default().add(*work);
        }
        let mut sums: Vec<_> = sums.into_iter().filter(|(_, work)| !work.time.is_zero()).collect();
        sums.sort_unstable_by_key(|(client, work)| (Reverse(work.time), *client));
        let busy = |(client, work): (&Client, Work)| BusyClient {
            client: client.clone(),
            share: work.time.div_duration_f64(present.total + before.total),
            requests: work.requests,
        };
        sums.into_iter().take(limits::BUSY_CLIENTS_SHOWN_MAX).map(busy).collect()
    }
}

impl Periods {
    fn advance(&mut self, now: Instant) {
        let began = self.began.get_or_insert(now);
        if now >= *began + 2 * PERIOD {
            *self = Self { began: Some(now), ..Self::default() };
        } else if now >= *began + PERIOD {
            *began += PERIOD;
            self.before = std::mem::take(&mut self.present);
        }
    }
}

impl Period {
    fn add(&mut self, client: &Client, work: Work) {
        self.total += work.time;
        if let Some(known) = self.clients.get_mut(client) {
            return known.add(work);
        }
        if self.clients.len() >= limits::BUSY_CLIENTS_COUNTED_MAX {
            // Half of them at once, because this looks at each.
            let mut all: Vec<_> = self.clients.drain().collect();
            all.select_nth_unstable_by_key(limits::BUSY_CLIENTS_COUNTED_MAX / 2, |(_, work)| {
                Reverse(work.time)
            });
            self.clients.extend(all.into_iter().take(limits::BUSY_CLIENTS_COUNTED_MAX / 2));
        }
        self.clients.insert(client.clone(), work);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: u32) -> Client {
        Client::Address(Ipv4Addr::from_bits(number).into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_client_is_found_among_more_than_are_counted_and_is_forgotten_in_a_minute() {
        let workload = Workload::default();
        for number in 1..=10 * u32::try_from(limits::BUSY_CLIENTS_COUNTED_MAX).unwrap() {
            workload.add_request(&client(number));
            if number % 4 == 0 {
                workload.add_request(&Client::Local);
            }
            assert!(workload.0.lock().present.clients.len() <= limits::BUSY_CLIENTS_COUNTED_MAX);
        }
        tokio::time::advance(PERIOD).await;
        let busiest = workload.busiest();
        assert_eq!(busiest.len(), limits::BUSY_CLIENTS_SHOWN_MAX);
        assert_eq!((&busiest[0].client, busiest[0].requests), (&Client::Local, 2_560));
        assert!((busiest[0].share - 0.2).abs() < 1e-9, "{busiest:?}");
        tokio::time::advance(PERIOD).await;
        assert_eq!(workload.busiest(), []);
    }

    #[test]
    fn long_responses_and_large_bodies_outweigh_some_short_requests() {
        let workload = Workload::default();
        (0..10).for_each(|_| workload.add_request(&client(1)));
        workload.add_bytes(&client(2), 1 << 20);
        workload.add_time(&client(3), Duration::from_secs(1));
        let order: Vec<_> = workload.busiest().into_iter().map(|busy| busy.client).collect();
        assert_eq!(order, [3, 2, 1].map(client));
    }
}
