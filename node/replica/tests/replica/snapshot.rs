//! Snapshots for a node that is too far behind to catch up with log entries.

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use async_trait::async_trait;
use spine_core::Member;
use spine_fixtures::{
    cluster::{Cluster, patient_timing},
    node::{cx, write},
    stall::Stall,
};
use spine_registry::{AdminCommand, memory::MemoryLimit};
use spine_replica::{
    World, limits,
    startup::StartError,
    world::net::{Listener, Net, Stream},
};
use spine_storage::checkpoint::{
    CheckpointError, Chunk, Engine, Generation, Header, LoadedGeneration, Verifier,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, timeout},
};

/// One node is down while the others write, and purge their logs after checkpoints. It returns with
/// connections that break after one megabyte each, while writes and checkpoints continue. It receives a
/// single snapshot, in pieces, and then entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_too_far_behind_gets_the_state() {
    const STATE: u64 = 15 << 20;
    // Each of the many attempts encodes the state up to where the last one ended, beside the checkpoints.
    const SENT_WITHIN: Duration = Duration::from_mins(5);
    let mut cluster = Cluster::start_with(|settings| {
        settings.log_kept_for_members = 8 << 20;
        // Another leader would begin the transfer anew.
        settings.timing = patient_timing();
    })
    .await;
    let (leader, away) = leave_behind(&mut cluster).await;

    let registry = cluster.registry(leader);
    let load = tokio::spawn(async move {
        for number in 0..u64::MAX {
            write(&*registry, &format!("load{}", number % 50), number.to_string()).await;
            if number % 20 == 0 {
                // On a busy machine, this takes longer than the deadline of the request. The checkpoint is
                // written anyway.
                let _ = registry.admin(&cx(), AdminCommand::Checkpoint).await;
            }
        }
    });
    cluster.revive_in(away, brittle_world(1 << 20)).await;
    let mut applied = cluster.node(away).applied();
    timeout(SENT_WITHIN, applied.wait_for(|applied| applied.state.bytes() > STATE)).await.unwrap().unwrap();
    load.abort();
    cluster.until_equal(&[0, 1, 2]).await;
    assert_eq!(cluster.installed(away), 1, "it was sent a state once");

    // The installed state is on its disk.
    cluster.halt(away).await;
    cluster.revive(away).await;
    let there = cluster.node(away).applied().borrow().state.bytes();
    assert!(there > STATE, "it starts with {there} bytes of state");
    write(&*cluster.registry(leader), "after", "all are there again").await;
    cluster.until_equal(&[0, 1, 2]).await;
    assert_eq!(cluster.installed(away), 1);
    cluster.stop().await;
}

/// Writes and makes checkpoints without one of the followers, until the leader's log no longer has the
/// entries that it needs. Returns the leader and that follower.
async fn leave_behind(cluster: &mut Cluster) -> (usize, usize) {
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let away = (leader + 1) % 3;
    write(&*cluster.registry(leader), "before", "all are there").await;
    cluster.until_equal(&[0, 1, 2]).await;
    // The log may not have recorded yet that these entries are committed.
    cluster.checkpoint(away).await;
    let position = cluster.node(away).applied().borrow().position;
    let known = position.expect("it has applied something").index;
    cluster.halt(away).await;
    for round in 0..3 {
        for number in 0..12 {
            let key = format!("large{round}/{number}");
            write(&*cluster.registry(leader), &key, noise(500 << 10)).await;
        }
        cluster.checkpoint(leader).await;
        cluster.checkpoint(3 - leader - away).await;
    }
    // Either of these two may be the leader from now on.
    for number in [leader, 3 - leader - away] {
        cluster.until_purged(number, known).await;
    }
    (leader, away)
}

/// Bytes that don't compress.
fn noise(length: usize) -> Vec<u8> {
    let rng = World::real().rng;
    (0..length / 16).flat_map(|_| rng.wide_bits().to_le_bytes()).collect()
}

/// World whose connections break after this number of incoming bytes.
fn brittle_world(bytes: usize) -> World {
    let world = World::real();
    World { net: Arc::new(Brittle { net: world.net.clone(), bytes }), ..world }
}

#[derive(Debug)]
struct Brittle {
    net: Arc<dyn Net>,
    bytes: usize,
}

#[async_trait]
impl Net for Brittle {
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        Ok(Arc::new(BrittleListener { listener: self.net.listen(address).await?, bytes: self.bytes }))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        self.net.connect(address).await
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.net.resolve(host, port).await
    }
}

#[derive(Debug)]
struct BrittleListener {
    listener: Arc<dyn Listener>,
    bytes: usize,
}

#[async_trait]
impl Listener for BrittleListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, from) = self.listener.accept().await?;
        let stream = BrittleStream { stream, left: self.bytes };
        Ok((Box::new(stream), from))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.listener.address()
    }
}

struct BrittleStream {
    stream: Box<dyn Stream>,
    left: usize,
}

impl AsyncRead for BrittleStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let read = buffer.filled().len() - before;
        match self.left.checked_sub(read) {
            Some(left) => self.left = left,
            None => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BrittleStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A follower's power fails when the snapshot that it received is on its disk as a checkpoint, and nothing of
/// it is in its log or in memory. The follower continues from the checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_is_durable_and_not_installed_is_begun_with() {
    let mut cluster = Cluster::start_with(|settings| settings.log_kept_for_members = 0).await;
    let (leader, away) = leave_behind(&mut cluster).await;

    let stall = Arc::new(Stall::default());
    cluster.revive_in(away, stall.world()).await;
    let reached = timeout(Duration::from_secs(30), stall.reached()).await;
    reached.expect("it is sent a state, and writes it");
    let before = cluster.node(away).applied().borrow().state.bytes();
    assert!(before < 1 << 20, "it was not installed");
    cluster.halt(away).await;
    assert_eq!(cluster.installed(away), 0);
    stall.end();

    cluster.revive(away).await;
    let there = cluster.node(away).applied().borrow().state.bytes();
    assert!(there > 15 << 20, "it starts with {there} bytes of state");
    write(&*cluster.registry(leader), "after", "all are there again").await;
    cluster.until_equal(&[0, 1, 2]).await;
    assert_eq!(cluster.installed(away), 0, "entries were enough");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_room_for_two_states_keeps_the_old_one_while_it_loads() {
    assert!(!catch_up(MemoryLimit::LEAST, Reader::Evictable).await.was_old_state_freed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_room_for_two_states_frees_the_old_one_first() {
    assert!(catch_up(MemoryLimit(1 << 10), Reader::Evictable).await.was_old_state_freed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_never_drops_the_old_state_only_delays_the_new_one() {
    let caught_up = catch_up(MemoryLimit(1 << 10), Reader::Endless).await;
    assert!(caught_up.took >= limits::OLD_STATE_WAIT_MAX);
}

/// Reader that holds a follower's old state.
#[derive(Clone, Copy, PartialEq)]
enum Reader {
    Evictable,
    Endless,
}

struct CaughtUp {
    /// True if nothing held the old state when the new one began to be loaded.
    was_old_state_freed: bool,
    /// Time from the durable checkpoint to the new state.
    took: Duration,
}

/// Lets a follower with a memory limit catch up by a snapshot. Checks that readers only see whole states, and
/// that waiters are woken.
async fn catch_up(limit: MemoryLimit, reader: Reader) -> CaughtUp {
    let mut cluster = Cluster::start_with(|settings| {
        settings.log_kept_for_members = 0;
        settings.timing = patient_timing();
    })
    .await;
    cluster.until_state(0, |state| state.members().count() == 3).await;
    let (leader, away) = leave_behind(&mut cluster).await;
    let (stall, witness) = (Arc::new(Stall::default()), Arc::new(LoadWitness::default()));
    cluster.revive_in(away, witness.observe(stall.world())).await;
    timeout(Duration::from_mins(1), stall.reached()).await.expect("it is sent a state, and writes it");

    let registry = cluster.registry(away);
    let (hub, memory) = (registry.hub(), registry.hub().memory());
    let mut waiter = hub.enroll(&[]).expect("there is room");
    memory.set_limit(limit);
    let old = hub.newest();
    let (old_digest, held) = (old.digest(), memory.hold(&old));
    witness
        .old_row
        .set(Arc::downgrade(old.members().next().expect("it has members")))
        .expect("it is set once");
    let holding = tokio::spawn(async move {
        held.evicted().await;
        if reader == Reader::Endless {
            std::future::pending::<()>().await;
        }
        drop((old, held));
    });
    let polling = tokio::spawn({
        let registry = registry.clone();
        async move {
            while registry.hub().newest().digest() == old_digest {
                tokio::task::yield_now().await;
            }
            registry.hub().newest().kv().len()
        }
    });
    let began = Instant::now();
    stall.end();
    let keys = timeout(Duration::from_mins(1), polling).await.expect("it gets the state").expect("no panic");
    let took = began.elapsed();
    assert!(keys > 12, "the first state after the old one has {keys} keys");
    timeout(Duration::from_mins(1), waiter.touched()).await.expect("it is woken").expect("the hub is open");

    holding.abort();
    write(&*cluster.registry(leader), "after", "all are there again").await;
    cluster.until_equal(&[0, 1, 2]).await;
    assert_eq!(cluster.installed(away), 1);
    cluster.stop().await;
    CaughtUp { was_old_state_freed: *witness.was_freed.get().expect("it has loaded a checkpoint"), took }
}

/// Notes whether a row of the old state still exists when a checkpoint is loaded.
#[derive(Debug, Default)]
struct LoadWitness {
    old_row: OnceLock<Weak<Member>>,
    was_freed: OnceLock<bool>,
}

impl LoadWitness {
    fn observe(self: &Arc<Self>, world: World) -> World {
        let (open, witness) = (world.engine.clone(), self.clone());
        World { engine: Arc::new(move |path| Ok(Arc::new(Witnessed(open(path)?, witness.clone())))), ..world }
    }
}

#[derive(Debug)]
struct Witnessed(Arc<dyn Engine>, Arc<LoadWitness>);

impl Engine for Witnessed {
    fn write(
        &self,
        header: &Header,
        chunks: &mut dyn Iterator<Item = Chunk>,
        verify: &mut Verifier<'_>,
    ) -> Result<Generation, CheckpointError> {
        self.0.write(header, chunks, verify)
    }

    fn newest_verified(
        &self,
        verify: &mut Verifier<'_>,
    ) -> Result<Option<LoadedGeneration>, CheckpointError> {
        if let Some(row) = self.1.old_row.get() {
            self.1.was_freed.get_or_init(|| row.strong_count() == 0);
        }
        self.0.newest_verified(verify)
    }

    fn log_index_kept(&self) -> Result<Option<u64>, CheckpointError> {
        self.0.log_index_kept()
    }
}

/// A follower first gets more entries than may wait in memory, and then replays them at a start.
#[tokio::test(flavor = "multi_thread")]
async fn entries_beyond_the_read_ahead_are_applied_all_the_same() {
    const VALUE_BYTES: usize = 500 << 10;
    let mut cluster = Cluster::start_with(|settings| settings.timing = patient_timing()).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let away = (leader + 1) % 3;
    cluster.until_equal(&[0, 1, 2]).await;
    cluster.halt(away).await;
    for number in 0..2 * limits::READ_AHEAD_BYTES_MAX / VALUE_BYTES {
        write(&*cluster.registry(leader), &format!("large/{number}"), noise(VALUE_BYTES)).await;
        write(&*cluster.registry(leader), "small", number.to_string()).await;
    }
    for _ in 0..2 {
        cluster.revive(away).await;
        cluster.until_equal(&[0, 1, 2]).await;
        cluster.halt(away).await;
    }
    assert_eq!(cluster.installed(away), 0);
    cluster.stop().await;
}

/// The log before an installed snapshot is purged, so the server can't continue from the checkpoint before
/// it. If the newest checkpoint is damaged, the server is refused, because only the other servers have the
/// missing data.
#[tokio::test(flavor = "multi_thread")]
async fn one_whose_only_checkpoint_is_damaged_is_refused_and_gets_the_state_anew() {
    let mut cluster = Cluster::start_with(|settings| settings.log_kept_for_members = 0).await;
    let (leader, away) = leave_behind(&mut cluster).await;
    let last_purged = cluster.node(leader).log_begins() - 1;
    cluster.revive(away).await;
    cluster.until_state(away, |state| state.bytes() > 15 << 20).await;
    cluster.until_equal(&[0, 1, 2]).await;
    assert_eq!(cluster.installed(away), 1);
    // The purge follows the installation. Without it, the server could continue from its old checkpoint.
    cluster.until_purged(away, last_purged - 1).await;
    cluster.halt(away).await;
    rot(&newest_checkpoint(cluster.directory(away)));

    let refused = cluster.try_revive(away).await.unwrap_err();
    assert!(matches!(refused, StartError::Gap { .. }), "{refused}");
    assert!(refused.is_refusal());
    let said = refused.to_string();
    for part in ["is damaged", "what lies between is gone", "spine join"] {
        assert!(said.contains(part), "{part:?} is missing: {said}");
    }
    cluster.wipe(away);
    cluster.revive(away).await;
    cluster.until_state(away, |state| state.bytes() > 15 << 20).await;
    let names: Vec<_> = (0..3).map(|number| format!("n{number}")).collect();
    cluster.until_voters(&names).await;
    cluster.until_equal(&[0, 1, 2]).await;
    cluster.stop().await;
}

/// Directory of a node's newest checkpoint.
fn newest_checkpoint(directory: &Path) -> PathBuf {
    let entries = fs::read_dir(directory.join("checkpoint")).expect("it has checkpoints");
    let generations =
        entries.map(|entry| entry.expect("a directory can be read").path()).filter(|path| path.is_dir());
    generations.max().expect("there is one")
}

/// Flips a bit in each block of all files below a directory.
fn rot(directory: &Path) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("it can be read").path();
        if path.is_dir() {
            rot(&path);
            continue;
        }
        let mut bytes = fs::read(&path).expect("a file");
        bytes.iter_mut().step_by(512).for_each(|byte| *byte ^= 0x20);
        fs::write(&path, bytes).expect("it can be written");
    }
}
