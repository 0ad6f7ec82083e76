//! Elections while the disks of all servers are slow.

use std::{
    ffi::OsString,
    io,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use spine_fixtures::{
    cluster::Cluster,
    node::{cx, put},
    wait,
};
use spine_registry::{AdminCommand, Error};
use spine_replica::{
    World,
    world::files::{File, Files, Open, OsFiles},
};

#[tokio::test]
async fn a_leader_is_elected_although_each_flush_outlasts_a_campaign() {
    let (mut cluster, leader) = slow_cluster(Duration::from_millis(300)).await;
    cluster.halt(leader).await;
    let survivor = cluster.registry((leader + 1) % 3);
    let write = async || survivor.propose(&cx(), put("key", "slow")).await.ok();
    assert!(wait::until(Duration::from_mins(1), write).await.is_some(), "no write succeeds");
    cluster.stop().await;
}

#[tokio::test]
async fn the_result_of_a_transfer_that_outlasts_its_time_limit_is_unknown() {
    let (cluster, leader) = slow_cluster(Duration::from_millis(600)).await;
    let follower = cluster.registry((leader + 1) % 3);
    let result = follower.admin(&cx(), AdminCommand::Transfer { name: None }).await;
    let Err(Error::Unknown(why)) = result else { panic!("{result:?}") };
    assert!(why.contains("may still") && !why.contains("outcome unknown"), "{why}");
    cluster.stop().await;
}

/// Starts three servers, and then delays each of their flushes. Also returns the number of the leader.
async fn slow_cluster(flush: Duration) -> (Cluster, usize) {
    let delay = FlushDelay::default();
    let world = World { files: Arc::new(SlowFiles(delay.clone())), ..World::real() };
    let cluster = Cluster::start_in(&world, |_| {}).await;
    cluster.until_equal(&[0, 1, 2]).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    delay.set(flush).expect("it is new");
    (cluster, leader)
}

/// Time that is added to each flush, once it is set.
type FlushDelay = Arc<OnceLock<Duration>>;

#[derive(Debug)]
struct SlowFiles(FlushDelay);

impl Files for SlowFiles {
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(SlowFile { file: OsFiles.open(path, how)?, delay: self.0.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsFiles.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsFiles.remove(path)
    }

    fn remove_all(&self, path: &Path) -> io::Result<()> {
        OsFiles.remove_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        OsFiles.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        OsFiles.list(path)
    }

    fn names(&self, path: &Path) -> io::Result<Vec<OsString>> {
        OsFiles.names(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        OsFiles.create_dir(path)
    }
}

#[derive(Debug)]
struct SlowFile {
    file: Arc<dyn File>,
    delay: FlushDelay,
}

impl File for SlowFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(buf, offset)
    }

    #[expect(clippy::disallowed_methods, reason = "the delay is the fault under test")]
    fn sync_data(&self) -> io::Result<()> {
        std::thread::sleep(self.delay.get().copied().unwrap_or_default());
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}
