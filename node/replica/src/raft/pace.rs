//! Timing of heartbeats, and of the permission to campaign, with one timer.
//!
//! A leader must wake once per heartbeat interval anyway, to see whether a majority responds. It triggers its
//! heartbeats then, so that an idle leader doesn't also wake for openraft's timer.
//!
//! openraft may campaign only once a leader has been silent for its lease. That is before the usual election
//! timeout, and delays only two kinds of campaigns:
//!
//! - In a leadership transfer all leases end at once. The old leader and the other followers would compete
//!   with a successor whose disk is a little slow.
//! - After a pause of the process, the leader's heartbeats may still wait to be read.

use std::time::Duration;

use tokio::time::Instant;

use super::Timing;

/// Decides what Raft needs from a timer.
#[derive(Debug)]
pub(super) struct Pace {
    timing: Timing,
    /// Time of the next heartbeat. `None` unless this node leads.
    heartbeat_at: Option<Instant>,
    /// Time from which this node may campaign. `None` until it has noticed that no leader is heard.
    campaign_from: Option<Instant>,
}

/// Decision of [`Pace`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PaceDecision {
    /// Set if a heartbeat must be sent now.
    pub(super) sends_heartbeat: bool,
    /// Set if openraft may begin an election when its timeout is over.
    pub(super) may_campaign: bool,
    /// Latest time for the next decision.
    pub(super) next: Instant,
}

impl Pace {
    pub(super) fn new(timing: Timing) -> Self {
        Self { timing, heartbeat_at: None, campaign_from: None }
    }

    /// Decides for a node that leads.
    pub(super) fn lead(&mut self, now: Instant) -> PaceDecision {
        self.campaign_from = None;
        let pending = self.heartbeat_at.filter(|at| now < *at);
        let next = *self.heartbeat_at.insert(pending.unwrap_or(now + self.timing.heartbeat()));
        PaceDecision { sends_heartbeat: pending.is_none(), may_campaign: false, next }
    }

    /// Decides for a node that doesn't lead. `silence` is the time since a leader's last message.
    pub(super) fn follow(&mut self, silence: Option<Duration>, now: Instant) -> PaceDecision {
        self.heartbeat_at = None;
        // Nobody campaigns within the leader's lease.
        let lease = self.timing.lease();
        let left = silence.map(|silence| lease.saturating_sub(silence)).filter(|left| !left.is_zero());
        if let Some(left) = left {
            self.campaign_from = None;
            return PaceDecision { sends_heartbeat: false, may_campaign: false, next: now + left };
        }
        let from = *self.campaign_from.get_or_insert(now + self.timing.heartbeat() / 5);
        let may_campaign = from <= now;
        let next = if may_campaign { now + self.timing.heartbeat() } else { from };
        PaceDecision { sends_heartbeat: false, may_campaign, next }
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
        let (mut pace, start) = (Pace::new(Timing::for_lan()), Instant::now());
        let sent: Vec<_> = (0..250).filter(|at| pace.lead(start + ms(*at)).sends_heartbeat).collect();
        assert_eq!(sent, [0, 100, 200]);
        assert_eq!(pace.lead(start + ms(250)).next, start + ms(300));
        pace.follow(None, start + ms(251));
        assert!(pace.lead(start + ms(252)).sends_heartbeat, "a new leader doesn't wait");
    }

    #[test]
    fn a_follower_sleeps_until_the_lease_of_its_leader_ends() {
        let (mut pace, now) = (Pace::new(Timing::for_lan()), Instant::now());
        let decision =
            |may_campaign, wait| PaceDecision { sends_heartbeat: false, may_campaign, next: now + ms(wait) };
        assert_eq!(pace.follow(Some(ms(40)), now), decision(false, 260));
        assert_eq!(pace.follow(Some(ms(300)), now + ms(260)), decision(false, 280));
        assert_eq!(pace.follow(Some(ms(320)), now + ms(280)), decision(true, 380));
    }

    #[test]
    fn a_follower_that_was_paused_reads_its_messages_before_it_campaigns() {
        let (mut pace, now) = (Pace::new(Timing::for_lan()), Instant::now());
        let mut may_campaign = |silence, at| pace.follow(Some(ms(silence)), now + ms(at)).may_campaign;
        assert!(!may_campaign(5_000, 0));
        assert!(!may_campaign(19, 20), "a heartbeat was waiting");
        assert!(!may_campaign(5_000, 5_001));
        assert!(may_campaign(5_020, 5_021));
    }
}
