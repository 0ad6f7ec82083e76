//! Timing of heartbeats and of checks for an election, with one timer.
//!
//! openraft's own timer fires five times per heartbeat interval on each server, which would be most of what
//! an idle cluster does. So the leader triggers its heartbeats itself, and that timer runs only while an
//! election may be near. Elections begin at the same time as with a timer that always runs. Only a
//! follower that is still flushing when its leader dies campaigns later, by the rest of that flush.

use std::time::Duration;

use tokio::time::Instant;

use super::Timing;

/// Decides what Raft needs from a timer.
#[derive(Debug)]
pub(super) struct Pace {
    timing: Timing,
    /// Time of the next heartbeat. `None` unless this node leads.
    heartbeat_at: Option<Instant>,
}

/// Decision of [`Pace`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PaceDecision {
    /// Set if a heartbeat must be sent now.
    pub(super) sends_heartbeat: bool,
    /// Set if openraft's timer must run, so that it begins an election in time.
    pub(super) may_campaign: bool,
    /// Latest time for the next decision.
    pub(super) next: Instant,
}

impl Pace {
    pub(super) fn new(timing: Timing) -> Self {
        Self { timing, heartbeat_at: None }
    }

    /// Decides for a node that leads.
    pub(super) fn lead(&mut self, now: Instant) -> PaceDecision {
        let pending = self.heartbeat_at.filter(|at| now < *at);
        let next = *self.heartbeat_at.insert(pending.unwrap_or(now + self.timing.heartbeat()));
        PaceDecision { sends_heartbeat: pending.is_none(), may_campaign: false, next }
    }

    /// Decides for a node that doesn't lead. `silence` is the time since a leader's last message.
    pub(super) fn follow(&mut self, silence: Option<Duration>, now: Instant) -> PaceDecision {
        self.heartbeat_at = None;
        // Nobody campaigns within the leader's lease.
        let (_, lease) = self.timing.campaign_after();
        let left = silence.map(|silence| lease.saturating_sub(silence)).filter(|left| !left.is_zero());
        let next = now + left.unwrap_or(self.timing.heartbeat());
        PaceDecision { sends_heartbeat: false, may_campaign: left.is_none(), next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_leader_sends_one_heartbeat_per_interval_however_often_it_is_asked() {
        let (mut pace, start) = (Pace::new(Timing::default()), Instant::now());
        let sent: Vec<_> = (0..250).filter(|at| pace.lead(start + ms(*at)).sends_heartbeat).collect();
        assert_eq!(sent, [0, 100, 200]);
        assert_eq!(pace.lead(start + ms(250)).next, start + ms(300));
        pace.follow(None, start + ms(251));
        assert!(pace.lead(start + ms(252)).sends_heartbeat, "a new leader doesn't wait");
    }

    #[test]
    fn a_follower_sleeps_until_the_lease_of_its_leader_ends() {
        let (mut pace, now) = (Pace::new(Timing::default()), Instant::now());
        let decision =
            |may_campaign, wait| PaceDecision { sends_heartbeat: false, may_campaign, next: now + ms(wait) };
        assert_eq!(pace.follow(Some(ms(40)), now), decision(false, 260));
        assert_eq!(pace.follow(Some(ms(300)), now), decision(true, 100));
        assert_eq!(pace.follow(None, now), decision(true, 100));
    }
}
