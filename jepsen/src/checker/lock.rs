//! Checks locks: a lock has one holder at a time, fencing numbers rise, and a guarded resource sees the
//! holders one after another.
//!
//! A client certainly holds a lock from the response to its acquisition until it sends the release, or until
//! the time to live has passed since it sent its last acknowledged renewal. After that it may hold the lock
//! or not, and the checker expects nothing. So no fault is an excuse here.
//!
//! If the holder of a key's lock is lost without a release, nobody may take the lock before the lock delay
//! has passed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::Findings;
use crate::{
    clock::Micros,
    history::{Call, History, Observation, ObservationRecord, Operation, Response},
};

/// Tolerance for lock delays: cluster time is in milliseconds, and the harness's clock may run a little
/// faster.
const EARLY: Duration = Duration::from_millis(5);

/// Checks all locks.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let leases = Leases::of(history);
    let mut locks: BTreeMap<&str, Vec<LockHold<'_>>> = BTreeMap::new();
    let mut last: BTreeMap<&str, &Operation> = BTreeMap::new();
    for operation in &history.operations {
        let Call::Acquire { lock, lease, queue, .. } = &operation.call else {
            continue;
        };
        last.insert(lock, operation);
        if let Some(Response::Acquired { fence: Some(fence), index }) = operation.response() {
            locks.entry(lock).or_default().push(LockHold {
                operation,
                lease,
                fence: *fence,
                index: *index,
                until: leases.held_until(lock, lease, operation),
                delay: (!queue && !leases.gives_back(lock, lease)).then(|| leases.delay(lease)),
            });
        }
    }
    for (lock, holds) in &locks {
        check_numbers(lock, holds, &mut findings);
        check_alone(lock, holds, &mut findings);
        check_delays(lock, holds, &mut findings);
    }
    check_guarded(&locks, &history.observations, &mut findings);
    check_free(&last, &mut findings);
    findings
}

/// Acquisition of a lock by a lease.
struct LockHold<'a> {
    operation: &'a Operation,
    lease: &'a str,
    fence: u64,
    /// Index of the acquisition, if it is known.
    index: Option<u64>,
    /// Time until which the lock was certainly held.
    until: Micros,
    /// Lock delay after that time; `None`: there is none, or the holder may have released the lock.
    delay: Option<Duration>,
}

impl LockHold<'_> {
    fn from(&self) -> Micros {
        self.operation.end
    }
}

/// Time until which each lease certainly lived, and the times of revocations and releases.
struct Leases<'a> {
    alive_until: BTreeMap<&'a str, Micros>,
    /// Start of the first revocation, by lease.
    revoked: BTreeMap<&'a str, Micros>,
    /// Starts of the releases, by lock and lease.
    released: BTreeMap<(&'a str, &'a str), Vec<Micros>>,
    /// Lock delays, by lease.
    delays: BTreeMap<&'a str, Duration>,
}

impl<'a> Leases<'a> {
    fn of(history: &'a History) -> Self {
        let mut leases = Self {
            alive_until: BTreeMap::new(),
            revoked: BTreeMap::new(),
            released: BTreeMap::new(),
            delays: BTreeMap::new(),
        };
        let mut ttls: BTreeMap<&str, u64> = BTreeMap::new();
        for operation in &history.operations {
            let start = operation.start;
            let lease = match (&operation.call, operation.response()) {
                (Call::Grant { lock_delay_ms, .. }, Some(Response::Granted { lease, ttl_ms })) => {
                    ttls.insert(lease, *ttl_ms);
                    leases.delays.insert(lease, Duration::from_millis(*lock_delay_ms));
                    lease
                }
                (Call::Renew { lease }, Some(Response::Lives { alive: true })) => lease,
                (Call::Revoke { lease }, _) if !operation.failed() => {
                    let revoked = leases.revoked.entry(lease).or_insert(start);
                    *revoked = start.min(*revoked);
                    continue;
                }
                (Call::Release { lock, lease, .. }, _) if !operation.failed() => {
                    leases.released.entry((lock, lease)).or_default().push(start);
                    continue;
                }
                _ => continue,
            };
            let ttl = Duration::from_millis(ttls.get(lease.as_str()).copied().unwrap_or_default());
            let until = leases.alive_until.entry(lease).or_default();
            *until = start.after(ttl).max(*until);
        }
        leases
    }

    /// Returns whether the holder released the lock, or may have.
    fn gives_back(&self, lock: &str, lease: &str) -> bool {
        self.released.contains_key(&(lock, lease))
    }

    fn delay(&self, lease: &str) -> Duration {
        self.delays.get(lease).copied().unwrap_or_default()
    }

    fn held_until(&self, lock: &str, lease: &str, taken: &Operation) -> Micros {
        let alive = self.alive_until.get(lease).copied().unwrap_or_default();
        let revoked = self.revoked.get(lease).copied().unwrap_or(Micros::NEVER);
        let released = self.released.get(&(lock, lease)).into_iter().flatten();
        let released = released.filter(|at| **at >= taken.start).min();
        alive.min(revoked).min(released.copied().unwrap_or(Micros::NEVER))
    }
}

/// Each acquisition must get a greater fencing number than all earlier ones, by the clock and by the indexes.
fn check_numbers(lock: &str, holds: &[LockHold<'_>], findings: &mut Findings) {
    let mut given: BTreeMap<u64, &LockHold<'_>> = BTreeMap::new();
    for hold in holds {
        if let Some(other) = given.insert(hold.fence, hold)
            && other.lease != hold.lease
        {
            let (one, two) = (hold.operation.describe(), other.operation.describe());
            findings.violation("fencing number assigned twice", format!("{lock}: {one}; and {two}"));
        }
    }
    // Acquisition with the greatest number, of those that have ended.
    let mut ended: Vec<&LockHold<'_>> = holds.iter().collect();
    ended.sort_by_key(|hold| hold.from());
    let mut ended = ended.into_iter().peekable();
    let mut greatest: Option<&LockHold<'_>> = None;
    for hold in holds {
        while let Some(before) = ended.next_if(|before| before.from() < hold.operation.start) {
            if greatest.is_none_or(|greatest| before.fence > greatest.fence) {
                greatest = Some(before);
            }
        }
        if let Some(before) =
            greatest.filter(|before| before.lease != hold.lease && before.fence >= hold.fence)
        {
            let (one, two) = (before.operation.describe(), hold.operation.describe());
            findings.violation("fencing number falls", format!("{lock}: {one}; then {two}"));
        }
    }
    let mut indexed: Vec<(u64, u64)> =
        holds.iter().filter_map(|hold| Some((hold.fence, hold.index?))).collect();
    indexed.sort_unstable();
    if let Some(pair) = indexed.windows(2).find(|pair| pair[0].0 < pair[1].0 && pair[0].1 >= pair[1].1) {
        let [(one, first), (two, second)] = [pair[0], pair[1]];
        let detail = format!("{lock}: number {one} was given at index {first}, number {two} at {second}");
        findings.violation("fencing number falls", detail);
    }
}

/// No two leases may hold a lock at the same time.
fn check_alone(lock: &str, holds: &[LockHold<'_>], findings: &mut Findings) {
    let mut by_start: Vec<&LockHold<'_>> = holds.iter().filter(|hold| hold.from() < hold.until).collect();
    by_start.sort_by_key(|hold| hold.from());
    // Acquisition that is held longest, of the earlier ones.
    let mut before: Option<&LockHold<'_>> = None;
    for hold in by_start {
        if let Some(other) = before.filter(|other| other.until > hold.from() && other.lease != hold.lease) {
            let (one, two) = (other.operation.describe(), hold.operation.describe());
            let detail = format!("{lock}: {one}, which held it until {}; and {two}", other.until);
            findings.violation("two holders", detail);
        }
        if before.is_none_or(|other| other.until < hold.until) {
            before = Some(hold);
        }
    }
}

/// After a holder was lost, the next one may take the lock only when the lock delay has passed.
fn check_delays(lock: &str, holds: &[LockHold<'_>], findings: &mut Findings) {
    for lost in holds {
        let Some(delay) = lost.delay.and_then(|delay| delay.checked_sub(EARLY)) else {
            continue;
        };
        let free = lost.until.after(delay);
        let hasty = holds
            .iter()
            .find(|next| next.fence > lost.fence && next.lease != lost.lease && next.from() < free);
        if let Some(next) = hasty {
            let (one, two) = (lost.operation.describe(), next.operation.describe());
            let detail = format!(
                "{lock}: {one}, which was held until {} and lost, so that it is free {delay:?} later; and {two}",
                lost.until
            );
            findings.violation("lock delay ignored", detail);
        }
    }
}

/// A guarded resource must get the writes of one holder after another, and must never refuse the current
/// holder.
fn check_guarded(
    locks: &BTreeMap<&str, Vec<LockHold<'_>>>,
    observations: &[ObservationRecord],
    findings: &mut Findings,
) {
    // Fencing number and lease of the last write to each resource, and the leases that wrote before it.
    let mut last: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    let mut gone: BTreeSet<(&str, &str)> = BTreeSet::new();
    for ObservationRecord { at, observation, .. } in observations {
        let Observation::Guarded { lock, lease, fence, accepted } = observation else {
            continue;
        };
        if !accepted {
            let mut holds = locks.get(lock.as_str()).into_iter().flatten();
            let held = holds.find(|hold| hold.lease == lease && hold.from() <= *at && *at < hold.until);
            if let Some(hold) = held {
                let detail = format!("{lock} at {at}, number {fence}: {}", hold.operation.describe());
                findings.violation("holder refused", detail);
            }
            continue;
        }
        let (number, writer) = last.entry(lock).or_insert((*fence, lease));
        if *fence < *number || (*writer != lease && gone.contains(&(lock.as_str(), lease.as_str()))) {
            let detail = format!("{lock} at {at}: {lease} wrote with {fence} behind {writer} with {number}");
            findings.violation("holders interleave", detail);
        }
        if *writer != lease {
            gone.insert((lock, writer));
        }
        (*number, *writer) = (*fence, lease);
    }
}

/// At the end, when no client holds them any more, all locks must be free.
fn check_free(last: &BTreeMap<&str, &Operation>, findings: &mut Findings) {
    for (lock, operation) in last {
        match operation.response() {
            Some(Response::Acquired { fence: Some(_), .. }) => {}
            Some(_) => findings.violation("lock not released", format!("{lock}: {}", operation.describe())),
            None => findings.undecided(format!(
                "{lock} had no response to its final acquisition: {}",
                operation.describe()
            )),
        }
    }
}
