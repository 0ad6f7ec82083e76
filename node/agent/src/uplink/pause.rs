//! Spreads the reconnects of the hosts that have lost the same server.
//!
//! They all notice it at the same moment, and the other servers would get thousands of handshakes at once. So
//! each host pauses for its own share of the time that the server has announced. Only work for which nobody
//! waits pauses. Any other request connects at once, and thereby ends the pause. So does the return of the lost server:
//! a slow one, or one in an election, keeps its hosts.

use std::{mem, time::Duration};

use sha2::{Digest, Sha256};
use spine_core::NodeName;
use tokio::time::Instant;

use super::ServerId;

/// Pause of this host after the loss of its server.
#[derive(Debug)]
pub(super) struct Pause {
    /// Position of this host among the others, from 0 to 1.
    pub(super) share: f64,
    longest: Duration,
    /// Length of the next pause. Zero from a loss until a server answers, so the pauses of an outage don't add up.
    next: Duration,
    running: Option<Running>,
}

#[derive(Clone, Copy, Debug)]
struct Running {
    lost: ServerId,
    ends_at: Instant,
}

impl Pause {
    pub(super) fn new(host: &NodeName, lease: Duration) -> Self {
        let hash = Sha256::digest(host.as_str());
        let share = f64::from(u16::from_be_bytes([hash[0], hash[1]])) / f64::from(u16::MAX);
        Self { share, longest: lease / 3, next: Duration::ZERO, running: None }
    }

    /// Records the time that a ready server has announced.
    pub(super) fn announce(&mut self, spread: Duration) {
        self.next = spread.min(self.longest).mul_f64(self.share);
    }

    /// Begins the pause, unless it runs. It ends by `latest`, when the host's lease needs a server.
    pub(super) fn begin(&mut self, now: Instant, lost: ServerId, latest: Option<Instant>) {
        let length = mem::take(&mut self.next);
        if !length.is_zero() && self.running.is_none() {
            let end = now + length;
            self.running = Some(Running { lost, ends_at: latest.map_or(end, |latest| latest.min(end)) });
        }
    }

    pub(super) fn end(&mut self) {
        self.running = None;
    }

    /// `None` if the host doesn't pause.
    pub(super) fn ends_at(&self) -> Option<Instant> {
        Some(self.running?.ends_at)
    }

    pub(super) fn follows_loss_of(&self, server: ServerId) -> bool {
        self.running.is_some_and(|running| running.lost == server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_spread_evenly_over_at_most_a_third_of_the_lease() {
        let mut in_second = [0; 10];
        for host in 0..3_000 {
            let name = NodeName::parse(&format!("web{host}")).unwrap();
            let mut pause = Pause::new(&name, Duration::from_secs(30));
            pause.announce(Duration::MAX);
            let length = pause.next.saturating_sub(Duration::from_nanos(1));
            in_second[usize::try_from(length.as_secs()).unwrap()] += 1;
        }
        assert!(in_second.iter().all(|hosts| (240..360).contains(hosts)), "{in_second:?}");
    }
}
