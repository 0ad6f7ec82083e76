//! Recovery of one of three servers. It continues with everything in its log, or its directory stays as it
//! was, at whatever step the power fails.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use spine_core::{
    Command, Entry, Guard, Index, Put, RULES_KNOWN, Repeat, Request, Revision, Time, WallTime, codec,
};
use spine_fixtures::{cluster::Cluster, disk::Rng, node::write, remains::DurableState};
use spine_replica::{
    Node, NodeSettings, World,
    metrics_sink::Uncounted,
    raft::{
        Peer,
        recovery::{self, NUMBERS_SKIPPED, Recovered, Survivor},
    },
    startup::{
        StartError,
        bootstrap::ClusterBootstrap,
        data_directory::{self, DirectoryContent, FirstStart, OpenedNode},
        identity::{ClusterId, Identity},
    },
};
use spine_storage::{
    log::{LogEngine, LogEntry, LogHooks, LogStore, Position, Write},
    segment::LogOptions,
};

const DIR: &str = "/data";
/// Number of entries in the log. The last few are not known to be committed.
const ENTRIES: u64 = 20;
/// Index of the last entry that is known to be committed.
const COMMITTED: u64 = 17;
/// Number of power cuts at each step. Each time, the disk keeps another part of the unflushed data.
const CUTS: u64 = 6;

fn open(remains: &DurableState) -> Result<DirectoryContent, StartError> {
    let hooks = LogHooks::fatal(|_| {});
    data_directory::open(&remains.world(), Path::new(DIR), options(), hooks, FirstStart::Together)
}

fn open_node(remains: &DurableState) -> OpenedNode {
    match open(remains).unwrap() {
        DirectoryContent::Node(opened) => *opened,
        DirectoryContent::Empty(_) => panic!("a server is never empty again"),
    }
}

fn inspect(remains: &DurableState) -> Survivor {
    let inspected = recovery::inspect(&remains.world(), Path::new(DIR), options()).unwrap();
    inspected.unwrap().survivor().clone()
}

fn recover(remains: &DurableState) -> Result<Recovered, StartError> {
    let world = remains.world();
    let inspected = recovery::inspect(&world, Path::new(DIR), options())?;
    inspected.unwrap().recover(&world, Path::new(DIR), &options())
}

fn options() -> LogOptions {
    LogOptions { segment_bytes: 64 << 10, spares: 0, ..LogOptions::default() }
}

fn bootstrap(node: u64) -> ClusterBootstrap {
    let peer = |name: &str| Peer { name: name.to_owned(), address: format!("{name}:8300") };
    ClusterBootstrap {
        cluster: ClusterId(77),
        members: BTreeMap::from([(node, peer("a")), (u64::MAX, peer("b")), (u64::MAX - 1, peer("c"))]),
        rules: RULES_KNOWN,
    }
}

fn submit(log: &dyn LogStore, write: Write) {
    let (done, durable) = mpsc::channel();
    log.submit(
        write,
        Box::new(move |result| {
            let _ = done.send(result);
        }),
    );
    durable.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
}

fn entry(index: u64) -> LogEntry {
    let put = Put {
        key: format!("k{index}").into(),
        value: "value".into(),
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Skip,
    };
    let entry = Entry {
        time: Time(index),
        wall: WallTime(1_000 * index),
        requests: vec![Request::internal(Command::Put(put))],
    };
    LogEntry { position: Position { term: 3, leader: 0, index }, payload: codec::encode_entry(&entry).into() }
}

/// Data of a stopped server, one of three voters. Its vote is for term 3.
fn stopped() -> (DurableState, Identity) {
    let remains = DurableState::default();
    let DirectoryContent::Empty(mut directory) = open(&remains).unwrap() else {
        panic!("the directory was empty");
    };
    directory.record_bootstrap(bootstrap(directory.node())).unwrap();
    let opened = directory.create_log().unwrap();
    let log = &*opened.log;
    // The vote as Raft stores it: term 3, for node 1, which was elected.
    submit(log, Write::Vote(vec![10, 4, 8, 3, 16, 1, 16, 1].into()));
    submit(log, Write::Append((0..ENTRIES).map(entry).collect()));
    let committed = entry(COMMITTED).position;
    submit(log, Write::Committed(committed));
    submit(log, Write::Append(vec![entry(ENTRIES)]));
    log.close().unwrap();
    (remains, opened.identity)
}

#[test]
fn a_survivor_is_described() {
    let (remains, identity) = stopped();
    let survivor = inspect(&remains);
    assert_eq!((survivor.node, survivor.cluster), (identity.node, ClusterId(77)));
    assert_eq!((survivor.server.as_str(), survivor.starts), ("a", 1));
    assert_eq!(survivor.term, Some(3));
    assert_eq!(survivor.last.map(|last| (last.term, last.index)), Some((3, ENTRIES)));
    assert_eq!(survivor.committed, Some(COMMITTED));
    assert_eq!((survivor.index, survivor.revision), (ENTRIES + 1, ENTRIES + 2));
    assert_eq!(survivor.last_write.as_deref(), Some("1970-01-01T00:00:20Z"));
    let voters: Vec<_> = survivor.other_voters().map(|voter| voter.server.as_str()).collect();
    assert_eq!(voters, ["b", "c"]);
    // Reading the description doesn't count as a start.
    assert_eq!(inspect(&remains), survivor);
    assert_eq!(open_node(&remains).boots.current().number, 2);
}

#[test]
fn nothing_is_no_survivor() {
    let remains = DurableState::default();
    let world = remains.world();
    assert!(recovery::inspect(&world, Path::new(DIR), options()).unwrap().is_none());
}

#[test]
fn all_of_its_log_goes_on_in_another_cluster() {
    let (remains, old) = stopped();
    let recovered = recover(&remains).unwrap();
    let opened = open_node(&remains);
    assert_eq!(opened.identity, recovered.identity);
    assert_ne!(opened.identity.cluster, old.cluster);
    assert_ne!(opened.identity.node, old.node);
    assert!(opened.bootstrap.is_none() && opened.joined.is_none());
    assert!(opened.lineage.has(old.cluster) && !opened.lineage.has(opened.identity.cluster));
    let state = &opened.loaded.applied.state;
    assert_eq!(state.kv().len() as u64, ENTRIES + 1, "also what was not known to be committed");
    assert_eq!(state.index(), Index(ENTRIES + 1 + NUMBERS_SKIPPED));
    assert_eq!(state.revision(), Revision(ENTRIES + 2 + NUMBERS_SKIPPED));
    let last = opened.log.state().last.unwrap();
    assert_eq!((last.term, last.index), (0, ENTRIES), "who joins is sent the state");
    opened.log.close().unwrap();
    // The old data is kept, and is complete.
    let kept = Path::new(DIR).join(recovered.aside).join("founding");
    assert!(remains.disk.contents(&kept).is_some());
    // It doesn't need to be recovered again.
    let alone = recovery::assess(&inspect(&remains), &[]).unwrap_err();
    assert!(matches!(alone, recovery::UnsafeRecovery::Blank { .. }), "{alone}");
}

/// This release doesn't know the effect of the newest feature level on the entries after them. With a
/// recovery, the data could change.
#[test]
fn a_log_that_a_newer_release_wrote_is_left_to_that() {
    let (remains, old) = stopped();
    let opened = open_node(&remains);
    let raise = Entry {
        time: Time(ENTRIES + 1),
        wall: WallTime(0),
        requests: vec![Request::internal(Command::RulesRaise(RULES_KNOWN + 1))],
    };
    let raise = LogEntry { payload: codec::encode_entry(&raise).into(), ..entry(ENTRIES + 1) };
    submit(&*opened.log, Write::Append(vec![raise, entry(ENTRIES + 2)]));
    opened.log.close().unwrap();
    drop(opened);
    let world = remains.world();
    let refused = recovery::inspect(&world, Path::new(DIR), options()).map(drop).unwrap_err();
    assert!(refused.is_refusal(), "{refused}");
    let said = refused.to_string();
    assert!(said.contains("raises the rules to") && said.contains("take the release"), "{said}");
    assert_eq!(open_node(&remains).identity, old, "nothing was changed");
}

#[test]
fn at_every_step_the_directory_is_as_before_or_recovered() {
    let steps = {
        let (remains, _) = stopped();
        let before = remains.disk.operations();
        recover(&remains).unwrap();
        remains.disk.operations() - before
    };
    assert!(steps > 20, "{steps}");
    let (mut as_before, mut recovered) = (0, 0);
    for step in 0..=steps {
        for cut in 0..CUTS {
            let mut rng = Rng::new(step * CUTS + cut + 1);
            let (remains, old) = stopped();
            remains.disk.crash_at(step);
            let done = recover(&remains);
            let remains = remains.after_crash(&mut rng);
            // The power fails again while the directory is opened or the recovery is completed.
            remains.disk.crash_at(rng.below(12));
            let _ = open(&remains);
            let remains = remains.after_crash(&mut rng);
            let opened = open_node(&remains);
            let state = &opened.loaded.applied.state;
            opened.log.close().unwrap();
            if opened.identity == old {
                assert!(done.is_err(), "step {step}: it was said to be done");
                let survivor = inspect(&remains);
                assert_eq!(survivor.last.unwrap().index, ENTRIES, "step {step}");
                as_before += 1;
                recover(&remains).unwrap();
                let again = open_node(&remains);
                assert_eq!(again.loaded.applied.state.kv().len() as u64, ENTRIES + 1);
            } else {
                assert_eq!(state.kv().len() as u64, ENTRIES + 1, "step {step}");
                assert_eq!(state.index(), Index(ENTRIES + 1 + NUMBERS_SKIPPED), "step {step}");
                assert!(opened.lineage.has(old.cluster), "step {step}");
                recovered += 1;
            }
        }
    }
    assert!(as_before > 0 && recovered > 0, "from the first step to the last: {as_before}, {recovered}");
}

fn names(directory: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Recovers the server of a real directory, and checks that everything in it was moved aside. Returns the
/// names of these files, without the lock and the data that was moved aside before.
fn recover_and_compare(settings: &NodeSettings) -> BTreeSet<String> {
    let (world, directory) = (World::real(), &settings.data_dir);
    let mut before = names(directory);
    before.retain(|name| name != "lock" && !name.starts_with("before-"));
    let inspected = recovery::inspect(&world, directory, settings.log.clone()).unwrap();
    let recovered = inspected.unwrap().recover(&world, directory, &settings.log).unwrap();
    assert_eq!(names(&directory.join(recovered.aside)), before);
    before
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_a_server_writes_into_its_directory_is_set_aside() {
    for (engine, log) in [(LogEngine::Segment, "log"), (LogEngine::Sled, "log-sled")] {
        let mut cluster = Cluster::start_with(|settings| settings.log.engine = engine).await;
        cluster.leader_among(&[0, 1, 2]).await;
        write(&*cluster.registry(0), "a", "1").await;
        // The server also stores what it knows of another server that has restarted.
        cluster.halt(1).await;
        cluster.revive(1).await;
        for number in 0..3 {
            cluster.halt(number).await;
        }
        let mut settings = cluster.settings(0).clone();
        let of_three = recover_and_compare(&settings);
        let known = ["boot", "checkpoint", "founding", log, "peers", "starts"];
        assert_eq!(of_three, known.map(str::to_owned).into());

        // The new cluster has files of its own.
        settings.peers = None;
        let node = Node::start(settings.clone(), World::real(), Arc::new(Uncounted));
        let node = node.await.unwrap();
        node.ready().await.unwrap();
        node.stop().await.unwrap();
        let of_one = recover_and_compare(&settings);
        assert!(of_one.contains("lineage"), "{of_one:?}");
    }
}
