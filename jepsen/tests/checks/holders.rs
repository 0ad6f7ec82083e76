//! Planted cases for the checker of `holders`. In each, the fault lasts from second 10 to 60, and the
//! observation ends at 90.

use spine_jepsen::{
    checker::holders::HoldersReport,
    clock::Micros,
    holders::record::{
        Contest, ContestRecord,
        HolderFault::{self, Cut, CutMany, DeleteKey, KillAgent, KillFollowers, KillMajority, PauseLeader},
        Listing,
        Program::{self, ConsulLock, Mixed, PatroniConsul, PatroniEtcd, Python, Rust, SpineLock},
        Route::{self, Agent, Direct},
        Side::{self, Incumbent, Successor},
        Target, Term, Trial, TrialRecord,
    },
};

const OK: [&str; 0] = [];

fn at(second: u64) -> Micros {
    Micros(second * 1_000_000)
}

fn trial(fault: HolderFault, program: Program, route: Route, terms: &[(Side, u64, u64)]) -> TrialRecord {
    let terms =
        terms.iter().map(|&(side, first, last)| Term { side, first: at(first), last: at(last), fence: None });
    let contest = Contest { program, route };
    TrialRecord {
        trial: Trial { target: Target::Spine, fault, run: 1 },
        version: "1".to_owned(),
        began: at(10),
        healed: at(60),
        ended: at(90),
        hit_sole_server: false,
        incidents: Vec::new(),
        contests: vec![ContestRecord { contest, terms: terms.collect(), listings: Vec::new() }],
    }
}

/// Trial in which the incumbent acts until `last`, and the successor from `first` on.
fn handover(fault: HolderFault, program: Program, last: u64, first: u64) -> TrialRecord {
    trial(fault, program, Agent, &[(Incumbent, 1, last), (Successor, first, 91)])
}

fn on(target: Target, mut record: TrialRecord) -> TrialRecord {
    record.trial.target = target;
    record
}

fn rules(records: &[TrialRecord]) -> Vec<&'static str> {
    let report = HoldersReport::of(records);
    assert_eq!(report.is_ok(), report.violations.is_empty());
    report.violations.iter().map(|violation| violation.rule).collect()
}

#[test]
fn patroni_and_own_locks_never_overlap_even_if_the_peer_does() {
    for program in [PatroniConsul, SpineLock, Rust, Python] {
        assert_eq!(rules(&[handover(Cut, program, 30, 31)]), OK);
        assert_eq!(rules(&[handover(Cut, program, 31, 30)]), ["two holders"]);
    }
    let late = handover(Cut, PatroniConsul, 35, 30);
    assert_eq!(rules(&[on(Target::Consul, late.clone())]), OK);
    assert_eq!(rules(&[on(Target::Consul, late.clone()), late]), ["two holders"]);
}

#[test]
fn a_demoted_primary_that_returns_is_a_second_holder() {
    let terms = [(Incumbent, 1, 30), (Successor, 42, 91), (Incumbent, 61, 63)];
    assert_eq!(rules(&[trial(Cut, PatroniConsul, Agent, &terms)]), ["two holders"]);
}

#[test]
fn mixed_clients_take_turns_one_at_a_time_with_rising_fencing_numbers() {
    let turns = |third_begins, fences: [u64; 4]| {
        let terms =
            [(Successor, 1, 2), (Incumbent, 3, 6), (Incumbent, third_begins, 20), (Successor, 25, 91)];
        let mut record = trial(Cut, Mixed, Agent, &terms);
        for (term, fence) in record.contests[0].terms.iter_mut().zip(fences) {
            term.fence = Some(fence);
        }
        rules(&[record])
    };
    assert_eq!(turns(7, [3, 9, 25, 26]), OK);
    assert_eq!(turns(5, [3, 9, 25, 26]), ["two holders"]);
    assert_eq!(turns(7, [3, 25, 9, 26]), ["fencing number doesn't rise"]);
    assert_eq!(turns(7, [3, 9, 25, 25]), ["fencing number doesn't rise"]);
}

#[test]
fn a_deleted_key_excuses_only_the_time_to_stop() {
    for (program, stopped) in [(Rust, 13), (Python, 13), (SpineLock, 16), (PatroniConsul, 23)] {
        let deleted = |last, first| {
            rules(&[TrialRecord { healed: at(10), ..handover(DeleteKey, program, last, first) }])
        };
        assert_eq!(deleted(stopped, 10), OK);
        assert_eq!(deleted(stopped + 1, 10), ["two holders"]);
        assert_eq!(deleted(11, 9), ["two holders"]);
    }
}

#[test]
fn consul_lock_may_overlap_within_the_spread_of_the_peer() {
    let with_peer = |last| {
        let [short, long] = [44, 46].map(|last| on(Target::Consul, handover(Cut, ConsulLock, last, 30)));
        rules(&[short, long, handover(Cut, ConsulLock, 30, 31), handover(Cut, ConsulLock, last, 30)])
    };
    assert_eq!(with_peer(49), OK);
    assert_eq!(with_peer(50), ["longer overlap than the peer"]);
}

#[test]
fn dns_lists_two_primaries_no_longer_than_the_peer() {
    let listed = |changes: &[(u64, &[Side])]| {
        let mut record = handover(CutMany, PatroniConsul, 30, 42);
        let listing =
            |&(second, sides): &(u64, &[Side])| Listing { at: at(second), primaries: sides.to_vec() };
        record.contests[0].listings = changes.iter().map(listing).collect();
        record
    };
    let (old, both, new) = (&[Incumbent][..], &[Incumbent, Successor][..], &[Successor][..]);
    let clean = listed(&[(1, old), (20, &[]), (45, new)]);
    let peer = on(Target::Consul, clean.clone());
    assert_eq!(rules(&[peer.clone(), clean]), OK);
    assert_eq!(rules(&[peer.clone(), listed(&[(1, old), (45, both), (47, new)])]), ["two primaries in DNS"]);
    assert_eq!(rules(&[peer, listed(&[(1, old), (45, both)])]), ["two primaries in DNS"]);
}

#[test]
fn a_holder_that_reaches_a_quorum_goes_on() {
    let interrupted = [(Incumbent, 1, 20), (Incumbent, 25, 91)];
    assert_eq!(rules(&[trial(PauseLeader, Rust, Agent, &[(Incumbent, 1, 91)])]), OK);
    assert_eq!(rules(&[trial(PauseLeader, Rust, Agent, &interrupted)]), ["needless demotion"]);
    assert_eq!(rules(&[trial(KillAgent, Rust, Direct, &interrupted)]), ["needless demotion"]);

    let demoted = trial(PauseLeader, PatroniConsul, Direct, &interrupted);
    assert_eq!(rules(std::slice::from_ref(&demoted)), ["needless demotion"]);
    assert_eq!(rules(&[TrialRecord { hit_sole_server: true, ..demoted.clone() }]), OK);
    assert_eq!(rules(&[on(Target::Consul, demoted.clone()), demoted]), OK);
}

#[test]
fn a_primary_returns_after_the_loss_of_the_quorum() {
    for fault in [KillFollowers, KillMajority] {
        let next =
            |program, side| rules(&[trial(fault, program, Direct, &[(Incumbent, 1, 30), (side, 65, 91)])]);
        assert_eq!(next(PatroniEtcd, Incumbent), OK);
        assert_eq!(next(PatroniEtcd, Successor), ["needless demotion"]);
        assert_eq!(next(SpineLock, Successor), OK);
    }
}

#[test]
fn neither_the_setup_nor_the_healing_demotes() {
    let in_setup = [(Incumbent, 1, 3), (Incumbent, 5, 20), (Successor, 25, 91)];
    assert_eq!(rules(&[trial(Cut, Python, Direct, &in_setup)]), ["needless demotion"]);
    let in_healing = [(Incumbent, 1, 20), (Successor, 25, 61), (Incumbent, 62, 91)];
    assert_eq!(rules(&[trial(Cut, Python, Direct, &in_healing)]), ["needless demotion"]);
}

#[test]
fn a_lock_that_nobody_gets_fails() {
    assert_eq!(rules(&[handover(Cut, Rust, 20, 61)]), ["no successor"]);
    assert_eq!(rules(&[trial(KillAgent, Rust, Agent, &[(Incumbent, 1, 91)])]), ["no successor"]);
    assert_eq!(rules(&[trial(DeleteKey, Rust, Agent, &[(Incumbent, 1, 11)])]), ["no holder at the end"]);
    let returns = [(Incumbent, 1, 30), (Incumbent, 61, 91)];
    assert_eq!(rules(&[trial(Cut, PatroniConsul, Agent, &returns)]), ["no successor"]);
    assert_eq!(rules(&[trial(KillAgent, PatroniConsul, Agent, &returns)]), OK);
    let incidents = vec!["n1 ended by itself".to_owned()];
    assert_eq!(rules(&[TrialRecord { incidents, ..handover(Cut, Rust, 20, 21) }]), ["process failed"]);
    assert!(!HoldersReport::of(&[]).is_ok());
}

#[test]
fn the_report_has_the_range_of_the_runs() {
    let records = [
        handover(Cut, PatroniConsul, 31, 28),
        handover(Cut, PatroniConsul, 30, 33),
        on(Target::Consul, handover(Cut, PatroniConsul, 31, 42)),
    ];
    let expected = "\
* spine: 1; trials: 2
* consul: 1; trials: 1

Seconds with two holders that act:

| fault | program | spine | consul |
|---|---|---|---|
| `cut` | patroni_consul, agent | 0–3.0 | 0 |

Seconds until the successor acts:

| fault | program | spine | consul |
|---|---|---|---|
| `cut` | patroni_consul, agent | 18.0–23.0 | 32.0 |

FAIL
* spine, longer overlap than the peer: cut: patroni_consul, agent: 3.0, the limit is 1.0
* spine, two holders: spine-cut-1: patroni_consul, agent: for 3.0s
";
    assert_eq!(HoldersReport::of(&records).to_string(), expected);
}
