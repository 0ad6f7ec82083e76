//! Power failures at every step of a first start with several servers: everything that the other servers may
//! have received is still there afterwards.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{collections::BTreeMap, path::Path, sync::Arc};

use spine_core::RULES_KNOWN;
use spine_fixtures::disk::{Faults, Rng, SimDisk, Unlocked};
use spine_replica::{
    World,
    raft::Peer,
    startup::{
        StartError,
        boot_history::Boot,
        bootstrap::ClusterBootstrap,
        data_directory::{self, DirectoryContent, EmptyDirectory, FirstStart, OpenedNode},
        identity::ClusterId,
        old_disk::DurabilityReport,
        peer_reports::PeerReports,
    },
};
use spine_storage::{files::Files, log::LogHooks, memory::MemoryEngine, segment::LogOptions};

const DIR: &str = "/data";
/// Number of power cuts at each step. Each time, the disk keeps another part of the unflushed data.
const CUTS: u64 = 8;

/// Data of a server that survives its crashes.
#[derive(Default)]
struct DurableState {
    disk: SimDisk,
    engine: MemoryEngine,
}

impl DurableState {
    fn open(&self) -> Result<DirectoryContent, StartError> {
        let engine = self.engine.clone();
        let world = World {
            files: Arc::new(self.disk.clone()),
            locks: Arc::new(Unlocked),
            engine: Arc::new(move |_| Ok(Arc::new(engine.clone()))),
            ..World::real()
        };
        let options = LogOptions { segment_bytes: 64 << 10, spares: 0, ..LogOptions::default() };
        let hooks = LogHooks::fatal(|_| {});
        data_directory::open(&world, Path::new(DIR), options, hooks, FirstStart::Together)
    }

    fn after_crash(&self, rng: &mut Rng) -> Self {
        self.engine.crash();
        Self { disk: self.disk.after_crash(rng), engine: self.engine.clone() }
    }
}

/// Values that a server may have sent to other servers before its power failed.
#[derive(Debug, Default)]
struct AnnouncedState {
    node: Option<u64>,
    boot: Option<Boot>,
    bootstrap: Option<ClusterBootstrap>,
    began: bool,
}

fn bootstrap(node: u64) -> ClusterBootstrap {
    let peer = |name: &str| Peer { name: name.to_owned(), address: format!("{name}:8300") };
    ClusterBootstrap {
        cluster: ClusterId(77),
        members: BTreeMap::from([(node, peer("a")), (u64::MAX, peer("b"))]),
        rules: RULES_KNOWN,
    }
}

/// Runs a first start until its end, or until the power fails.
fn live(remains: &DurableState, told: &mut AnnouncedState) -> Result<(), StartError> {
    let mut directory = empty(remains.open()?);
    told.node = Some(directory.node());
    told.boot = Some(directory.boots().current());
    let bootstrap = bootstrap(directory.node());
    directory.record_bootstrap(bootstrap.clone())?;
    told.bootstrap = Some(bootstrap);
    directory.create_log()?;
    told.began = true;
    Ok(())
}

fn empty(found: DirectoryContent) -> Box<EmptyDirectory> {
    match found {
        DirectoryContent::Empty(directory) => directory,
        DirectoryContent::Node(_) => panic!("the directory was empty"),
    }
}

/// Runs the next start to its end.
fn come_back(remains: &DurableState, told: &AnnouncedState) -> OpenedNode {
    let opened = match remains.open().unwrap() {
        DirectoryContent::Node(opened) => *opened,
        DirectoryContent::Empty(mut directory) => {
            assert!(!told.began, "a node is never empty again");
            if let Some(bootstrap) = &told.bootstrap {
                assert_eq!(directory.bootstrap(), Some(bootstrap), "the same bootstrap is repeated");
            }
            if directory.bootstrap().is_none() {
                let bootstrap = bootstrap(directory.node());
                directory.record_bootstrap(bootstrap).unwrap();
            }
            directory.create_log().unwrap()
        }
    };
    if let Some(node) = told.node {
        assert_eq!(opened.identity.node, node, "the node id that others were told");
    }
    assert_eq!(opened.bootstrap, Some(bootstrap(opened.identity.node)));
    assert_eq!(opened.identity.cluster, ClusterId(77));
    if let Some(boot) = told.boot {
        assert!(opened.boots.contains(boot), "the start that others were told");
        assert!(opened.boots.current().number > boot.number);
    }
    opened
}

#[test]
fn whatever_was_told_is_there_after_a_crash() {
    let steps = {
        let remains = DurableState::default();
        live(&remains, &mut AnnouncedState::default()).unwrap();
        remains.disk.operations()
    };
    assert!(steps > 20, "{steps}");
    let (mut untold, mut began) = (0, 0);
    for step in 0..=steps {
        for cut in 0..CUTS {
            let mut rng = Rng::new(step * CUTS + cut + 1);
            let (remains, mut told) = (DurableState::default(), AnnouncedState::default());
            remains.disk.crash_at(step);
            let _ = live(&remains, &mut told);
            let remains = remains.after_crash(&mut rng);
            drop(come_back(&remains, &told));
            // The server starts once more, now with the data of a node.
            let remains = remains.after_crash(&mut rng);
            assert!(matches!(remains.open().unwrap(), DirectoryContent::Node(_)));
            untold += u64::from(told.node.is_none());
            began += u64::from(told.began);
        }
    }
    assert!(untold > 0 && began > 0, "from the first step to the last: {untold}, {began}");
}

/// Records starts 2 to 7 of a node until the power fails at this step. Returns the last start that was
/// confirmed, and the one that is stored afterwards.
fn record_until(step: u64, faults: Faults, rng: &mut Rng) -> (u64, u64) {
    let report =
        |number| DurabilityReport { boot: Boot { number, nonce: number }, vote: None, committed: None };
    let (disk, dir) = (SimDisk::new(), Path::new(DIR));
    disk.create_dir(dir).unwrap();
    let reports = PeerReports::open(Arc::new(disk.clone()), dir).unwrap();
    reports.record(1, report(1), None).unwrap();
    disk.set_faults(faults);
    disk.crash_at(step);
    let record = |number| reports.record(1, report(number), Some(report(number - 1).boot));
    let recorded = (2..8).take_while(|number| record(*number).is_ok());
    let answered = recorded.last().unwrap_or(1);
    let reports = PeerReports::open(Arc::new(disk.after_crash(rng)), dir);
    let known = reports.ok().and_then(|reports| reports.get(1));
    (answered, known.map_or(0, |known| known.boot.number))
}

#[test]
fn a_report_is_remembered_once_it_is_answered() {
    let mut lied_to = 0;
    for step in 0..30 {
        for cut in 0..CUTS {
            let seed = step * CUTS + cut + 1;
            let (answered, known) = record_until(step, Faults::default(), &mut Rng::new(seed));
            assert!(known >= answered, "{known} is known, {answered} was answered");
            let lies = Faults { skip_sync: true, ..Faults::default() };
            let (answered, known) = record_until(step, lies, &mut Rng::new(seed));
            lied_to += u64::from(known < answered);
        }
    }
    assert!(lied_to > 0, "a disk that only pretends to flush is found out here");
}
