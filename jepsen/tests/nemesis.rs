//! Test of the nemesis against the real binary. Every fault must take effect, and clusters of one and of
//! three servers must survive it.
//!
//! The test needs root and its own namespaces. So it has its own `main`, and `cargo x faults` starts it.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test that is its own runner")]

use std::time::Duration;

use spine_jepsen::{
    clock::Clock,
    db::{self, Cluster, ClusterSpec},
    fault::Fault,
    nemesis::{Nemesis, Stop},
    net::Node,
    schedule::{
        Absence, Action, Damage, DiskFault, MembershipChange, PacketFault, PartitionShape, Schedule,
        ScheduledFault, Target, TransferEnd,
    },
};
use spine_testbed::namespace;

/// The only server.
const NODE: Target = Target::Node(Node(1));

fn main() {
    namespace::enter().unwrap();
    every_fault_bites_and_breaks_nothing();
    println!("test every_fault_bites_and_breaks_nothing ... ok");
    three_nodes_lose_nothing();
    println!("test three_nodes_lose_nothing ... ok");
    bad_links_and_disks_lose_nothing();
    println!("test bad_links_and_disks_lose_nothing ... ok");
    five_nodes_outlast_pairs();
    println!("test five_nodes_outlast_pairs ... ok");
    without_flushes_power_cuts_break_promises();
    println!("test without_flushes_power_cuts_break_promises ... ok");
    println!("test result: ok. 5 passed; 0 failed; 0 ignored");
}

fn every_fault_bites_and_breaks_nothing() {
    all_bite_and_break_nothing(
        1,
        &[
            Action::Kill(NODE),
            Action::CrashLoop(NODE, 3),
            Action::Pause(NODE),
            Action::PowerCut(NODE),
            Action::Clock(NODE, 3_600),
            Action::PowerCutAll,
            Action::Clock(NODE, -86_400),
            Action::Drift(NODE, 150),
        ],
    );
}

fn three_nodes_lose_nothing() {
    let leader = Target::Leader(Node(1));
    all_bite_and_break_nothing(
        3,
        &[
            Action::Partition(PartitionShape::Isolated(leader)),
            Action::Partition(PartitionShape::Mute(leader)),
            Action::Partition(PartitionShape::Bridge(Target::Follower(Node(1)))),
            Action::Partition(PartitionShape::Flapping(leader, Duration::from_millis(300))),
            Action::PowerCut(leader),
            Action::KillAll,
            Action::KillOthers(leader),
            Action::PauseAll,
            Action::PauseOthers(leader),
            Action::PowerCutAll,
            Action::Restart(leader),
            Action::Members(MembershipChange::Replace(leader), false),
            Action::Members(MembershipChange::Visit, true),
            Action::Members(MembershipChange::MoveAll, false),
            Action::Snapshot(leader, Absence::Killed, None),
            Action::Snapshot(Target::Follower(Node(1)), Absence::Isolated, Some(TransferEnd::Receiver)),
        ],
    );
}

fn bad_links_and_disks_lose_nothing() {
    let leader = Target::Leader(Node(1));
    // Only the heartbeats travel here, so each must be lost, and they overtake each other only if very late.
    let packets = [
        PacketFault::Delay(Duration::from_millis(100)),
        PacketFault::Loss(100),
        PacketFault::Duplication(100),
        PacketFault::Reordering(Duration::from_millis(300)),
    ];
    let disks =
        [DiskFault::Full, DiskFault::Slow, DiskFault::Stuck, DiskFault::ReadOnly, DiskFault::FailedFlush];
    let mut actions = Vec::from(packets.map(|fault| Action::Packets(fault, None)));
    actions.extend(disks.map(|fault| Action::Disk(fault, leader)));
    actions.push(Action::Damage(Damage::OldCopy, leader));
    actions.push(Action::Overload(leader));
    all_bite_and_break_nothing(3, &actions);

    // Some damage hits a file that a server doesn't need.
    let damages = (1..=6).flat_map(|seed| [Damage::FlippedBit(seed), Damage::CutFile(seed)]);
    let (faults, incidents) =
        played(3, &damages.map(|it| Action::Damage(it, leader)).collect::<Vec<_>>(), false);
    for kind in ["flipped_bit", "cut_file"] {
        assert!(faults.iter().any(|fault| fault.fault == kind && fault.evidence.is_some()), "{kind}");
    }
    assert_eq!(incidents, Vec::<String>::new());
}

fn five_nodes_outlast_pairs() {
    let leader = Target::Leader(Node(1));
    let pairs = [
        (Action::Pause(leader), Action::Kill(leader)),
        (Action::Members(MembershipChange::Replace(leader), false), Action::PowerCut(leader)),
    ];
    let steps =
        pairs.map(|(first, second)| ScheduledFault { second: Some(step(&second).into()), ..step(&first) });
    let (faults, incidents) = played_steps(5, steps.into(), false);
    assert_eq!((faults.len(), incidents), (4, Vec::new()));
    for [first, second] in faults.as_chunks::<2>().0 {
        assert!(first.from < second.from && second.until < first.until && first.nodes != second.nodes);
        assert!(first.evidence.is_some() && second.evidence.is_some());
    }
}

fn all_bite_and_break_nothing(nodes: u8, actions: &[Action]) {
    let (faults, incidents) = played(nodes, actions, false);
    let ineffective = faults.iter().filter(|fault| fault.evidence.is_none());
    assert_eq!(ineffective.count(), 0);
    assert_eq!(incidents, Vec::<String>::new());
}

/// The nemesis's own writes must reveal the defect.
fn without_flushes_power_cuts_break_promises() {
    let (_, incidents) = played(1, &[Action::PowerCut(NODE), Action::PowerCut(NODE)], true);
    println!("without flushes: {incidents:#?}");
    assert!(!incidents.is_empty(), "nothing was lost without flushes");
}

/// Injects faults into a new cluster. Returns the faults, and the promises that were broken.
fn played(nodes: u8, actions: &[Action], without_flushes: bool) -> (Vec<Fault>, Vec<String>) {
    let (faults, incidents) = played_steps(nodes, actions.iter().map(step).collect(), without_flushes);
    assert_eq!(faults.len(), actions.len());
    (faults, incidents)
}

fn step(action: &Action) -> ScheduledFault {
    // A server takes up to two seconds to notice another rate of its clock.
    let seconds = if matches!(action, Action::Drift(..)) { 3 } else { 1 };
    ScheduledFault {
        at: Duration::ZERO,
        lasts: Duration::from_secs(seconds),
        action: action.clone(),
        second: None,
    }
}

fn played_steps(nodes: u8, steps: Vec<ScheduledFault>, without_flushes: bool) -> (Vec<Fault>, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&ClusterSpec {
        binary: db::binary().unwrap(),
        nodes,
        own_disks: true,
        own_clocks: true,
        changes: true,
        without_flushes,
        directory: directory.path().to_owned(),
        seed: 1,
        ..ClusterSpec::default()
    })
    .unwrap();
    let schedule = Schedule { steps, until: Duration::from_mins(10) };
    let mut faults = Vec::new();
    let mut nemesis = Nemesis::new(&mut cluster, Clock::start());
    nemesis
        .play(&schedule, &Stop::default(), |fault| {
            println!("{} {}: {}: {:?}", fault.from, fault.until, fault.detail, fault.evidence);
            faults.push(fault.clone());
        })
        .unwrap();
    let incidents = nemesis.incidents();
    cluster.stop().unwrap();
    (faults, incidents)
}
