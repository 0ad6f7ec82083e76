//! Requests of each client: how many in a second, and how many at once. Pure: the caller gives the time.

use std::{collections::HashMap, time::Duration};

use spine_registry::{excess::Excess, fair::Client};

use crate::config::ClientLimits;

/// One second.
const SECOND: Duration = Duration::from_secs(1);

/// Use that the clients make of this server.
///
/// Each request moves the time at which its client is free again by the interval between two requests. A
/// client may be ahead of that time by one second, so it can send all its requests of a second at once.
#[derive(Debug)]
pub(super) struct ClientUsage {
    limits: ClientLimits,
    clients: HashMap<Client, Usage>,
    /// Time of the last removal of idle clients.
    cleaned: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// Time at which the client's requests so far are paid for.
    free_at: Duration,
    /// Requests in progress.
    open: u32,
}

impl ClientUsage {
    pub(super) fn new(limits: ClientLimits) -> Self {
        Self { limits, clients: HashMap::new(), cleaned: Duration::ZERO }
    }

    /// Counts a request. Returns the client under which it counts, for [`end`](Self::end).
    ///
    /// # Errors
    /// The client has reached a limit. The request doesn't count.
    pub(super) fn begin(&mut self, client: Client, now: Duration) -> Result<Client, Excess> {
        let client = self.known(client, now);
        let ClientLimits { rate, requests, .. } = self.limits;
        let usage = self.clients.entry(client.clone()).or_default();
        if let Some(limit) = requests
            && usage.open >= limit
        {
            return Err(Excess { name: "requests", what: "requests at once", limit, retry_after: SECOND });
        }
        if let Some(limit) = rate {
            let free_at = usage.free_at.max(now) + SECOND / limit;
            let ahead = free_at.saturating_sub(now);
            if ahead > SECOND {
                return Err(Excess {
                    name: "rate",
                    what: "requests a second",
                    limit,
                    retry_after: ahead.saturating_sub(SECOND),
                });
            }
            usage.free_at = free_at;
        }
        usage.open += 1;
        Ok(client)
    }

    /// Records the end of a request.
    pub(super) fn end(&mut self, client: &Client) {
        if let Some(usage) = self.clients.get_mut(client) {
            usage.open = usage.open.saturating_sub(1);
        }
    }

    /// The client, or [`Client::Others`] if it is new and the table is full of busy ones.
    fn known(&mut self, client: Client, now: Duration) -> Client {
        if self.clients.len() < crate::limits::CLIENTS_KNOWN_MAX || self.clients.contains_key(&client) {
            return client;
        }
        // Looks at each row, so not with each request.
        if now >= self.cleaned + SECOND {
            self.cleaned = now;
            self.clients.retain(|_, usage| usage.open > 0 || usage.free_at > now);
        }
        if self.clients.len() < crate::limits::CLIENTS_KNOWN_MAX { client } else { Client::Others }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn address(number: u32) -> Client {
        Client::Address(Ipv4Addr::from_bits(number).into())
    }

    fn usage(rate: Option<u32>, requests: Option<u32>) -> ClientUsage {
        ClientUsage::new(ClientLimits { rate, requests, connections: None })
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_greedy_client_waits_and_another_one_is_served() {
        let mut usage = usage(Some(10), None);
        let now = ms(60_000);
        for _ in 0..10 {
            usage.begin(address(1), now).expect("ten at once");
        }
        let refused = usage.begin(address(1), now).expect_err("the eleventh");
        assert_eq!((refused.limit, refused.retry_after), (10, ms(100)));
        assert!(usage.begin(address(2), now).is_ok());
        assert!(usage.begin(address(1), now + ms(99)).is_err());
        assert!(usage.begin(address(1), now + ms(100)).is_ok());
        assert!(usage.begin(address(1), now + ms(100)).is_err());
        let served = (0..10_000).filter(|step| usage.begin(address(1), now + ms(1_000 + step)).is_ok());
        assert_eq!(served.count(), 108, "nine at once, then ten in each second");
    }

    #[test]
    fn requests_at_once_are_limited_until_they_end() {
        let mut usage = usage(None, Some(2));
        let first = usage.begin(address(1), ms(0)).expect("there is room");
        usage.begin(address(1), ms(0)).expect("there is room");
        assert!(usage.begin(address(1), ms(0)).is_err());
        assert!(usage.begin(address(2), ms(0)).is_ok());
        usage.end(&first);
        assert!(usage.begin(address(1), ms(0)).is_ok());
    }

    #[test]
    fn the_table_is_bounded_and_strangers_share_a_row() {
        let mut usage = usage(Some(1), None);
        let all = u32::try_from(crate::limits::CLIENTS_KNOWN_MAX).unwrap();
        for number in 0..all {
            usage.begin(address(number), ms(1_000)).expect("its first request");
        }
        assert_eq!(usage.begin(address(all), ms(1_000)).expect("room for one"), Client::Others);
        assert!(usage.begin(address(all + 1), ms(1_000)).is_err(), "they share it");
        assert!(usage.clients.len() <= crate::limits::CLIENTS_KNOWN_MAX + 1);
        for number in 0..all {
            usage.end(&address(number));
        }
        usage.end(&Client::Others);
        let later = usage.begin(address(all + 1), ms(3_000)).expect("idle clients are forgotten");
        assert_eq!(later, address(all + 1));
        assert_eq!(usage.clients.len(), 1);
    }
}
