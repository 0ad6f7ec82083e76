//! Spreads the reconnects of the hosts that have lost the same server.
//!
//! They all notice it at the same moment, and the other servers would get thousands of handshakes at once. So
//! each host pauses for its own share of the time that the server has announced. Only work for which nobody
//! waits pauses. Any other request connects at once, and thereby ends the pause.

use std::{
    mem,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use spine_core::NodeName;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// Pause of this host after the loss of its server.
pub(super) struct Spread {
    /// Position of this host among the others, from 0 to 1.
    share: f64,
    longest: Duration,
    /// Length of the next pause. Zero from a loss until a server answers, so the pauses of an outage don't add up.
    next: Mutex<Duration>,
    ends_at: watch::Sender<Option<Instant>>,
    /// Time after which the host's lease allows no pause.
    latest_end: Mutex<Option<Instant>>,
    is_large_fleet: AtomicBool,
}

impl Spread {
    pub(super) fn new(host: &NodeName, lease: Duration) -> Self {
        let hash = Sha256::digest(host.as_str());
        let share = f64::from(u16::from_be_bytes([hash[0], hash[1]])) / f64::from(u16::MAX);
        Self {
            share,
            longest: lease / 3,
            next: Mutex::default(),
            ends_at: watch::Sender::new(None),
            latest_end: Mutex::default(),
            is_large_fleet: false.into(),
        }
    }

    /// Records the time that a ready server has announced.
    pub(super) fn announce(&self, spread: Duration) {
        *self.next.lock() = spread.min(self.longest).mul_f64(self.share);
        self.is_large_fleet.store(!spread.is_zero(), Ordering::Relaxed);
    }

    /// True if the hosts are so many that they could overload the servers by doing the same at once.
    pub(super) fn is_large_fleet(&self) -> bool {
        self.is_large_fleet.load(Ordering::Relaxed)
    }

    /// Lengthens a pause by up to itself, so that those of all hosts end at different times.
    pub(super) fn stagger(&self, pause: Duration) -> Duration {
        pause.mul_f64(1.0 + self.share)
    }

    pub(super) fn set_latest_end(&self, at: Instant) {
        *self.latest_end.lock() = Some(at);
    }

    /// Begins the pause, because the server in use has failed.
    pub(super) fn begin(&self) {
        let pause = mem::take(&mut *self.next.lock());
        if !pause.is_zero() {
            let end = Instant::now() + pause;
            self.ends_at.send_replace(Some(self.latest_end.lock().map_or(end, |latest| latest.min(end))));
        }
    }

    /// Ends the pause, because a request connects anyway.
    pub(super) fn end(&self) {
        self.ends_at.send_if_modified(|ends_at| ends_at.take().is_some());
    }

    pub(super) fn is_pausing(&self) -> bool {
        self.ends_at.borrow().is_some_and(|ends_at| Instant::now() < ends_at)
    }

    /// Waits until the pause is over.
    pub(super) async fn wait(&self) {
        let mut changes = self.ends_at.subscribe();
        let ends_at = *changes.borrow_and_update();
        if let Some(ends_at) = ends_at.filter(|ends_at| *ends_at > Instant::now()) {
            let _ = timeout_at(ends_at, changes.changed()).await;
        }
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
            let spread = Spread::new(&name, Duration::from_secs(30));
            spread.announce(Duration::MAX);
            let pause = spread.next.lock().saturating_sub(Duration::from_nanos(1));
            in_second[usize::try_from(pause.as_secs()).unwrap()] += 1;
        }
        assert!(in_second.iter().all(|hosts| (240..360).contains(hosts)), "{in_second:?}");
    }
}
