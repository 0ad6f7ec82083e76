//! Checkers of Spine's promises against recorded histories.
//!
//! Two kinds of checker look at keys, and a run must pass both:
//!
//! * [`order`] trusts the indexes in the responses. It replays all changes in that order ([`ledger`]) and
//!   compares every response with the replay. It is fast, checks the whole run at once and names the
//!   operation at fault. A cluster whose indexes are wrong but consistent would pass.
//! * [`linearizable`] trusts no index. It searches for any order of effects that explains the responses, key
//!   by key.
//!
//! The other checkers:
//!
//! * [`counters`]: etcd's revisions are checked like indexes, and both give the same order.
//! * [`coverage`]: every dialect had responses, so that the other checkers have something to judge.
//! * [`set`]: no added member is lost.
//! * [`watch`]: a watch reports every change, once and in order.
//! * [`compaction`]: a watcher is told of a compaction only if it is behind one.
//! * [`blocking`]: a blocking query returns on a change, and on nothing else before its timeout.
//! * [`catalog`]: dead instances leave the list in time, healthy ones never do, and in a mass failure all
//!   stay listed.
//! * [`append`]: transactions are strictly serializable.
//! * [`lock`]: a lock has one holder at a time, and its fencing numbers rise.
//! * [`lease`]: a lease ends neither early nor late, and all its keys are deleted at once.
//! * [`backup`]: a restored snapshot holds the state of its index.
//! * [`revocation`]: a revoked credential writes nothing.
//! * [`mesh`]: no request through sidecars fails that a direct call would have served.
//! * [`mirror`]: the owner of a mirrored key never loses it, and the copies catch up.
//! * [`secrets`]: secrets stay readable through rotations of the sealing key, and are in no file.
//! * [`tenants`]: others can neither read nor change the things of a tenant.
//! * [`hosts`]: on hosts with agents living instances are listed, dead ones are not, and maintenance holds.
//! * [`holders`]: real programs have one holder of a lock at a time, and none is demoted without need.
//! * [`truth`]: lookups are wrong only briefly after an event, and no longer than those of Consul.
//! * [`cluster`]: terms and indexes never fall, and the cluster recovers from all faults.

pub mod append;
pub mod backup;
pub mod blocking;
pub mod catalog;
pub mod cluster;
pub mod compaction;
pub mod counters;
pub mod coverage;
pub mod graph;
pub mod holders;
pub mod hosts;
pub mod lease;
pub mod ledger;
pub mod linearizable;
pub mod lock;
pub mod mesh;
pub mod mirror;
pub mod model;
pub mod order;
mod outage;
pub mod register;
pub mod revocation;
pub mod secrets;
pub mod set;
pub mod tenants;
pub mod truth;
pub mod watch;

use std::{collections::BTreeMap, fmt, time::Duration};

use crate::{
    clock::Micros,
    fault::Fault,
    history::{History, Workload},
};

/// Violations that are kept for each rule. A broken cluster may break one rule thousands of times.
const VIOLATIONS_KEPT: usize = 10;

/// Broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Short name of the rule that was broken.
    pub rule: &'static str,
    /// Operations and values that broke it.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}

/// Result of a checker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The first violations of each rule.
    pub violations: Vec<Violation>,
    /// Number of all violations.
    pub count: usize,
    /// Questions that the checker could not answer, with the reasons.
    pub undecided: Vec<String>,
    /// Promises that the run tested too little.
    pub void: Vec<String>,
}

impl Findings {
    pub(crate) fn violation(&mut self, rule: &'static str, detail: impl Into<String>) {
        self.count += 1;
        let detail = detail.into();
        self.keep(Violation { rule, detail });
    }

    pub(crate) fn undecided(&mut self, detail: impl Into<String>) {
        self.undecided.push(detail.into());
    }

    /// Adds the findings of another check.
    pub(crate) fn add(&mut self, other: Self) {
        self.count += other.count;
        for violation in other.violations {
            self.keep(violation);
        }
        self.undecided.extend(other.undecided);
        self.void.extend(other.void);
    }

    /// Forgets the violations of some rules. If there were any, only the kept violations count from then on.
    pub(crate) fn ignore(&mut self, is_ignored: impl Fn(&str) -> bool) {
        if self.violations.extract_if(.., |violation| is_ignored(violation.rule)).count() > 0 {
            self.count = self.violations.len();
        }
    }

    fn keep(&mut self, violation: Violation) {
        let same = self.violations.iter().filter(|known| known.rule == violation.rule);
        if same.count() < VIOLATIONS_KEPT {
            self.violations.push(violation);
        }
    }

    /// Returns whether every promise was kept: there is no violation, and nothing is undecided or untested.
    pub fn is_clean(&self) -> bool {
        self.count == 0 && self.undecided.is_empty() && self.void.is_empty()
    }
}

/// Faults and machine load of a run, for which the checkers make allowance.
#[derive(Clone, Copy, Debug)]
pub struct CheckContext<'a> {
    /// The faults, with their times.
    pub faults: &'a [Fault],
    /// Factor for all time limits: 1, or 2 if the machine was overloaded. Nothing else depends on it.
    pub time_factor: u32,
}

impl<'a> CheckContext<'a> {
    /// Creates the context of a run with these faults, on a machine that was not overloaded.
    pub fn faults(faults: &'a [Fault]) -> Self {
        Self { faults, time_factor: 1 }
    }

    /// Returns the revisions of the compactions that were sent before a moment.
    fn compactions_before(self, at: Micros) -> impl Iterator<Item = u64> {
        let all = self.faults.iter().flat_map(|fault| &fault.compactions);
        all.filter(move |compaction| compaction.sent <= at).map(|compaction| compaction.revision)
    }

    /// Returns the deadline for an action that started at `at`; see [`Fault::due`].
    fn due(&self, at: Micros, bound: Duration, settle: Duration) -> Micros {
        Fault::due(self.faults, at, bound * self.time_factor, settle * self.time_factor)
    }
}

/// Runs all checkers. The result has an entry for each workload in the histories.
pub fn check(
    histories: &BTreeMap<Workload, History>,
    context: CheckContext<'_>,
) -> BTreeMap<Workload, Findings> {
    let check = |(workload, history): (&Workload, &History)| {
        let mut findings = match workload {
            Workload::Register => register::check(history),
            Workload::Set => set::check(history),
            Workload::Watch => watch::check_all(history, context),
            Workload::Catalog | Workload::Outage => catalog::check(history, context),
            Workload::Append => append::check(history),
            Workload::Lock => lock::check(history),
            Workload::Lease => lease::check(history, context),
            Workload::Backup => backup::check(history),
            Workload::Revocation => revocation::check(history),
            Workload::Mesh => mesh::check(history, context),
            Workload::Mirror => mirror::check(history, context),
            Workload::Secrets => secrets::check(history, context),
            Workload::Tenants => tenants::check(history),
            Workload::Hosts => hosts::check(history, context),
            Workload::Cluster => cluster::check(history, histories, context),
        };
        if workload.has_all_dialects() {
            findings.add(coverage::check_calls(history));
            findings.add(compaction::check(history, context));
        }
        if *workload == Workload::Watch {
            findings.add(coverage::check_etcd_options(history, context));
        }
        (*workload, findings)
    };
    histories.iter().map(check).collect()
}
