//! Record of an injected fault, as it is written to `faults.jsonl` and read by the checkers and the report.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{clock::Micros, schedule::FaultKind};

/// Fault that was injected and undone: one line of `faults.jsonl`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Kind of the fault, as in `--fault`: `kill`, `partition`.
    pub fault: String,
    /// Description for people: `isolate the leader n2`.
    pub detail: String,
    /// Start of the injection.
    pub from: Micros,
    /// End of the repair: the processes run again, the packets pass again.
    pub until: Micros,
    /// Servers that the fault affected: they were killed, paused or cut off, or their clock was set or their
    /// disk disturbed.
    pub nodes: Vec<String>,
    /// Servers that may have been unable to reach a majority at some time from `from` to `until`. Their stale
    /// reads may show old state, and they don't respond to requests that need a leader. Contains all servers
    /// if none could reach a majority.
    pub cut_off: Vec<String>,
    /// Servers that joined again without data. Only their terms and indexes may begin anew.
    #[serde(default)]
    pub replaced: Vec<String>,
    /// Compactions that were sent meanwhile. Each may take effect at any later time, or never.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compactions: Vec<Compaction>,
    /// Time in which a majority of the servers certainly didn't run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_quorum: Option<Range<Micros>>,
    /// Evidence that the fault took effect: `n2 ended with signal 9`, `12 packets dropped`. `None`: it had no
    /// visible effect, and the run proves nothing about this fault, whatever the checkers find.
    pub evidence: Option<String>,
}

/// Request to compact the history of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compaction {
    /// Oldest revision that stays.
    pub revision: u64,
    /// Time of the request.
    pub sent: Micros,
}

impl Fault {
    /// Kind of the steps that replace the sealing key. The checkers allow for their restarts as for faults.
    pub const ROTATION: &str = "seal_rotation";

    /// Returns whether it is one of the faults that the run has asked for.
    pub fn is_requested(&self) -> bool {
        self.fault != Self::ROTATION
    }

    /// Returns the deadline for an action that started at `at` and takes at most `bound` in a cluster without
    /// faults. A fault during the action, or shortly before it, restarts the time limit once the cluster has
    /// had `settle` to recover.
    pub fn due(faults: &[Self], at: Micros, bound: Duration, settle: Duration) -> Micros {
        let mut due = at.after(bound);
        let mut by_start: Vec<_> = faults.iter().filter(|fault| !fault.must_be_unnoticed()).collect();
        by_start.sort_by_key(|fault| fault.from);
        for fault in by_start {
            let recovered = fault.until.after(settle);
            if fault.from <= due && at <= recovered {
                due = due.max(recovered.after(bound));
            }
        }
        due
    }

    /// Returns whether clients must not notice the fault, so that it postpones no deadline.
    fn must_be_unnoticed(&self) -> bool {
        use FaultKind::{Delay, Drift, Duplication, Reordering};
        self.cut_off.is_empty() && matches!(self.fault.parse(), Ok(Delay | Duplication | Reordering | Drift))
    }

    /// Returns whether the fault was active at some time between two moments.
    pub fn overlaps(&self, from: Micros, until: Micros) -> bool {
        self.from <= until && from <= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Fault, Micros};

    fn fault(from: u64, until: u64) -> Fault {
        Fault {
            fault: "kill".to_owned(),
            detail: String::new(),
            from: Micros(from * 1_000_000),
            until: Micros(until * 1_000_000),
            nodes: Vec::new(),
            cut_off: Vec::new(),
            replaced: Vec::new(),
            compactions: Vec::new(),
            no_quorum: None,
            evidence: None,
        }
    }

    #[test]
    fn a_fault_starts_the_count_again() {
        let due = |faults: &[Fault], at: u64| {
            let at = Micros(at * 1_000_000);
            Fault::due(faults, at, Duration::from_secs(2), Duration::from_secs(10)).0 / 1_000_000
        };
        assert_eq!(due(&[], 5), 7);
        assert_eq!(due(&[fault(20, 30)], 5), 7, "over before it began");
        assert_eq!(due(&[fault(6, 8)], 5), 20, "hit while it ran");
        assert_eq!(due(&[fault(0, 1)], 5), 13, "not yet recovered");
        assert_eq!(due(&[fault(18, 19), fault(6, 8)], 5), 31, "hit again and again");
        assert_eq!(due(&[fault(0, 1)], 12), 14, "long recovered");
        assert_eq!(due(&[fault(6, 18), fault(7, 8)], 5), 30, "one within another");
        let delay = Fault { fault: "delay".to_owned(), ..fault(6, 8) };
        assert_eq!(due(&[Fault { cut_off: vec!["n1".to_owned()], ..delay.clone() }], 5), 20, "a long delay");
        assert_eq!(due(&[delay], 5), 7, "a short delay");
    }
}
