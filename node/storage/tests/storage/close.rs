//! Closing a segment log while the thread that recycles its segments is behind.

#![allow(clippy::unwrap_used)]

use std::{
    ffi::OsString,
    io,
    path::Path,
    sync::{Arc, mpsc},
    thread,
};

use bytes::Bytes;
use parking_lot::Mutex;
use spine_fixtures::disk::SimDisk;
use spine_storage::{
    files::{File, Files, Open},
    lock::DirLock,
    log::{LogEntry, LogError, LogHooks, LogOptions, LogStore, Position, Write},
    segment::{SegmentLog, SegmentLogDirectory},
};

const DIR: &str = "/node/log";
const LAST: Position = Position { term: 1, leader: 1, index: 99 };

#[test]
fn close_waits_until_purged_segments_are_recycled() {
    let HeldLog { log, disk, gate, .. } = HeldLog::new();
    write(&log, Write::Purge { up_to: LAST }).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            while write(&log, Write::Committed(LAST)).is_ok() {
                thread::yield_now();
            }
            drop(gate);
        });
        log.close().unwrap();
        assert_eq!(extensions(&disk), ["log", "spare", "spare"]);
    });
}

#[test]
fn segments_that_are_purged_after_the_logs_own_thread_closed_it_are_recycled() {
    let disk = HeldLog::new().close_in_callback(|| {});
    assert_eq!(extensions(&disk), ["log", "spare", "spare"]);
}

#[test]
fn a_failed_log_leaves_its_purged_segments_to_the_next_open() {
    let disk = HeldLog::new().close_in_callback(|| panic!("this fails the log"));
    let left = extensions(&disk);
    assert!(left.len() > 10 && left.iter().all(|extension| extension == "log"), "{left:?}");

    let log = directory(Arc::new(disk.clone())).open().unwrap().start().unwrap();
    log.close().unwrap();
    assert_eq!(extensions(&disk), ["log", "spare", "spare"]);
}

/// Log with many segments, whose spares' thread is held in its first job.
struct HeldLog {
    log: Arc<SegmentLog>,
    disk: SimDisk,
    /// Holds the thread until it is dropped.
    gate: mpsc::Sender<()>,
    /// Disconnects when both threads of the log have released the directory's lock.
    unlocked: mpsc::Receiver<()>,
}

impl HeldLog {
    fn new() -> Self {
        let disk = SimDisk::new();
        let (gate, opened) = mpsc::channel();
        let (lock, unlocked) = mpsc::channel();
        let mut directory = directory(Arc::new(GatedFiles { disk: disk.clone(), gate: Mutex::new(opened) }));
        directory.hooks.held = Some(Arc::new(ObservedLock { _sender: lock }));
        let log = Arc::new(directory.create(Bytes::new(), 7).unwrap().start().unwrap());
        for index in 0..=LAST.index {
            let entry = LogEntry { position: Position { index, ..LAST }, payload: vec![1; 10_000].into() };
            write(&log, Write::Append(vec![entry])).unwrap();
        }
        Self { log, disk, gate, unlocked }
    }

    /// Closes the log on its own thread while a purge is queued, and calls `after_purge` there once the purge
    /// is flushed. Returns the disk when the log's threads have ended.
    fn close_in_callback(self, after_purge: fn()) -> SimDisk {
        let Self { log, disk, gate, unlocked } = self;
        let same_log = Arc::clone(&log);
        let close = move |_| {
            let purged = move |_| {
                drop(gate);
                after_purge();
            };
            same_log.submit(Write::Purge { up_to: LAST }, Box::new(purged));
            same_log.close().unwrap();
        };
        log.submit(Write::Vote(Bytes::from_static(b"vote")), Box::new(close));
        unlocked.recv().unwrap_err();
        disk
    }
}

fn directory(files: Arc<dyn Files>) -> SegmentLogDirectory {
    let options = LogOptions { segment_bytes: 64 * 1024, ..LogOptions::default() };
    SegmentLogDirectory { files, dir: DIR.into(), options, hooks: LogHooks::fatal(|_| {}) }
}

fn write(log: &SegmentLog, write: Write) -> Result<(), LogError> {
    let (sender, answer) = mpsc::channel();
    log.submit(write, Box::new(move |outcome| sender.send(outcome).unwrap()));
    answer.recv().unwrap()
}

/// Returns the extensions of the log's files, sorted.
fn extensions(disk: &SimDisk) -> Vec<String> {
    let names = disk.list(Path::new(DIR)).unwrap();
    let mut extensions: Vec<_> =
        names.iter().map(|name| name.split_once('.').unwrap().1.to_owned()).collect();
    extensions.sort();
    extensions
}

#[derive(Debug)]
struct ObservedLock {
    _sender: mpsc::Sender<()>,
}

impl DirLock for ObservedLock {}

/// Disk on which the spares' thread can't open a file until the sender of `gate` is dropped.
#[derive(Debug)]
struct GatedFiles {
    disk: SimDisk,
    gate: Mutex<mpsc::Receiver<()>>,
}

impl Files for GatedFiles {
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        if thread::current().name() == Some("spine-log-spare") {
            self.gate.lock().recv().unwrap_err();
        }
        self.disk.open(path, how)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn names(&self, path: &Path) -> io::Result<Vec<OsString>> {
        self.disk.names(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }
}
