//! Spare files for new segments, prepared outside of the log's thread.
//!
//! A spare is either a new file that was filled with zeros, or an old segment that isn't needed any more. The
//! blocks of both are allocated and written, so a flush needn't go through the file system's journal.
//! `fallocate` alone gains nothing, because the first writes to its blocks go through the journal too.
//!
//! Filling a file competes with the log's flushes for the disk. So it is done only while no spare is ready,
//! in small pieces with pauses between them. Once checkpoints purge the log, there are as many old segments
//! as new ones are needed.
//!
//! Names: `N.log` is segment `N`, `N.spare` is a spare, and `N.tmp` is a spare in preparation, which is
//! useless after a crash.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::files::{Files, Open};

/// Length of the pieces in which zeros are written. Each piece is flushed before the next, so a flush of the
/// log at the same time waits for one piece at most. With 8 MiB it waited 10 to 15 ms, which was noticeable
/// in the slowest 1 % of all puts.
const PIECE_BYTES: u64 = 1024 * 1024;

/// Pause between two pieces. It leaves the disk to the log's flushes.
const PAUSE: Duration = Duration::from_millis(4);

/// Kind of a file in the log's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Segment(u64),
    Spare(u64),
    Unfinished,
    Unknown,
}

impl FileKind {
    pub(super) fn of(name: &str) -> Self {
        let number = |stem: &str| (stem.len() == 16).then(|| u64::from_str_radix(stem, 16).ok()).flatten();
        if let Some(n) = name.strip_suffix(".log").and_then(number) {
            Self::Segment(n)
        } else if let Some(n) = name.strip_suffix(".spare").and_then(number) {
            Self::Spare(n)
        } else if name.strip_suffix(".tmp").and_then(number).is_some() {
            Self::Unfinished
        } else {
            Self::Unknown
        }
    }
}

/// Name of a segment's file.
pub(super) fn segment_name(generation: u64) -> String {
    format!("{generation:016x}.log")
}

fn spare_name(number: u64) -> String {
    format!("{number:016x}.spare")
}

fn unfinished_name(number: u64) -> String {
    format!("{number:016x}.tmp")
}

/// Task for the spares' thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpareJob {
    /// Fill a new file.
    Prepare,
    /// Turn segment `generation` into a spare, or remove it if there are `enough`.
    Retire { generation: u64, enough: usize },
}

/// Spare files of a log, and the queue of jobs for them.
#[derive(Debug)]
pub(super) struct Spares {
    files: Arc<dyn Files>,
    dir: PathBuf,
    segment_bytes: u64,
    /// Number of spares that a short log keeps. At most one of them is a new file.
    wanted: usize,
    state: Mutex<State>,
    work: Condvar,
}

#[derive(Debug, Default)]
struct State {
    ready: VecDeque<String>,
    /// At most one `Prepare` and one `Retire` per segment on disk.
    jobs: VecDeque<SpareJob>,
    /// Number for the name of the next file.
    next: u64,
    closed: bool,
}

impl Spares {
    /// Finds the spares among `names`, the files in `dir`. Keeps those of the right length, if they are needed,
    /// and removes the others.
    pub(super) fn open(
        files: Arc<dyn Files>,
        dir: PathBuf,
        segment_bytes: u64,
        wanted: usize,
        names: &[String],
    ) -> io::Result<Self> {
        let mut state = State::default();
        let segments = names.iter().filter(|name| matches!(FileKind::of(name), FileKind::Segment(_))).count();
        for name in names {
            match FileKind::of(name) {
                FileKind::Spare(number) => {
                    state.next = state.next.max(number.saturating_add(1));
                    let fits = files.open(&dir.join(name), Open::Existing)?.len()? == segment_bytes;
                    if fits && state.ready.len() < spares_needed(wanted, segments) {
                        state.ready.push_back(name.clone());
                    } else {
                        files.remove(&dir.join(name))?;
                    }
                }
                FileKind::Unfinished => files.remove(&dir.join(name))?,
                FileKind::Segment(_) | FileKind::Unknown => {}
            }
        }
        let spares =
            Self { files, dir, segment_bytes, wanted, state: Mutex::new(state), work: Condvar::new() };
        Ok(spares)
    }

    /// Returns the name of a spare if one is ready, and requests the next one.
    pub(super) fn take(&self) -> Option<String> {
        let mut state = self.state.lock();
        let taken = state.ready.pop_front();
        self.request_spare(&mut state);
        taken
    }

    /// Returns a name for a new file that is used without preparation.
    pub(super) fn unprepared(&self) -> String {
        let mut state = self.state.lock();
        state.next += 1;
        unfinished_name(state.next - 1)
    }

    /// Prepares a spare now, unless one is ready.
    pub(super) fn have_one(&self) -> io::Result<()> {
        if self.state.lock().ready.is_empty() {
            return self.prepare(Duration::ZERO);
        }
        Ok(())
    }

    /// Queues segment `generation` for recycling, because it isn't needed any more. The record that frees it
    /// must be flushed. The log still has `segments`.
    pub(super) fn retire(&self, generation: u64, segments: usize) {
        let enough = spares_needed(self.wanted, segments);
        self.state.lock().jobs.push_back(SpareJob::Retire { generation, enough });
        self.work.notify_one();
    }

    /// Requests a new spare if none is ready.
    pub(super) fn replenish(&self) {
        self.request_spare(&mut self.state.lock());
    }

    fn request_spare(&self, state: &mut State) {
        if self.is_short(state) && !state.jobs.contains(&SpareJob::Prepare) {
            state.jobs.push_back(SpareJob::Prepare);
            self.work.notify_one();
        }
    }

    /// Returns true if a new spare is needed.
    fn is_short(&self, state: &State) -> bool {
        self.wanted > 0 && state.ready.is_empty()
    }

    /// Runs all queued jobs, without pauses.
    ///
    /// A failure here costs speed or space, but no data, so the log continues. If the disk really fails, a
    /// write of the log will report it.
    pub(super) fn run_jobs(&self) {
        while let Some(job) = self.next_job() {
            self.run(job, Duration::ZERO);
        }
    }

    /// Runs jobs until [`close`](Self::close) is called.
    pub(super) fn serve(&self) {
        loop {
            let job = {
                let mut state = self.state.lock();
                loop {
                    if state.closed {
                        return;
                    }
                    if let Some(job) = state.jobs.pop_front() {
                        break job;
                    }
                    self.work.wait(&mut state);
                }
            };
            self.run(job, PAUSE);
        }
    }

    /// Ends [`serve`](Self::serve), even while it is filling a file. Queued jobs stay for
    /// [`finish`](Self::finish).
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.work.notify_all();
    }

    /// Recycles the segments that are still queued, and fills no new file. The log's writer must have ended.
    pub(super) fn finish(&self) {
        self.state.lock().jobs.retain(|job| *job != SpareJob::Prepare);
        self.run_jobs();
    }

    fn next_job(&self) -> Option<SpareJob> {
        self.state.lock().jobs.pop_front()
    }

    fn run(&self, job: SpareJob, pause: Duration) {
        let outcome = match job {
            SpareJob::Prepare => self.prepare(pause),
            SpareJob::Retire { generation, enough } => self.recycle(generation, enough),
        };
        if let Err(error) = outcome {
            tracing::warn!(?job, %error, "a log file could not be made ready");
        }
    }

    fn prepare(&self, pause: Duration) -> io::Result<()> {
        let number = {
            let mut state = self.state.lock();
            if !self.is_short(&state) {
                return Ok(());
            }
            state.next += 1;
            state.next - 1
        };
        let unfinished = self.dir.join(unfinished_name(number));
        match self.fill(&unfinished, pause) {
            Ok(true) => {}
            Ok(false) => return self.files.remove(&unfinished),
            Err(error) => {
                // Best effort. If the file remains, the next open removes it.
                let _ = self.files.remove(&unfinished);
                return Err(error);
            }
        }
        let name = spare_name(number);
        self.files.rename(&unfinished, &self.dir.join(&name))?;
        self.state.lock().ready.push_back(name);
        Ok(())
    }

    /// Fills a new file with zeros. `false` if [`close`](Self::close) was called meanwhile.
    fn fill(&self, path: &Path, pause: Duration) -> io::Result<bool> {
        let file = self.files.open(path, Open::New)?;
        let zeros = vec![0; usize::try_from(PIECE_BYTES.min(self.segment_bytes)).expect("at most 1 MiB")];
        let mut offset = 0;
        while offset < self.segment_bytes {
            if self.is_closed_after(pause) {
                return Ok(false);
            }
            let length = (self.segment_bytes - offset).min(PIECE_BYTES);
            file.write_at(&zeros[..usize::try_from(length).expect("at most 1 MiB")], offset)?;
            file.sync_data()?;
            // Linux caches such a piece in one large page, all of which it would visit for each small group.
            file.drop_cache();
            offset += length;
        }
        Ok(true)
    }

    /// Pauses, and returns whether [`close`](Self::close) was called.
    fn is_closed_after(&self, pause: Duration) -> bool {
        let mut state = self.state.lock();
        if !pause.is_zero() && !state.closed {
            self.work.wait_for(&mut state, pause);
        }
        state.closed
    }

    /// Turns a segment into a spare, or removes it. The directory is flushed each time, so that segments
    /// disappear in order.
    fn recycle(&self, generation: u64, enough: usize) -> io::Result<()> {
        let segment = self.dir.join(segment_name(generation));
        let fits = self.files.open(&segment, Open::Existing)?.len()? == self.segment_bytes;
        let name = {
            let mut state = self.state.lock();
            state.next += 1;
            (fits && state.ready.len() < enough).then(|| spare_name(state.next - 1))
        };
        match &name {
            Some(name) => self.files.rename(&segment, &self.dir.join(name))?,
            None => self.files.remove(&segment)?,
        }
        self.files.sync_dir(&self.dir)?;
        if let Some(name) = name {
            let mut state = self.state.lock();
            state.ready.push_back(name);
            state.jobs.retain(|job| *job != SpareJob::Prepare);
        }
        Ok(())
    }
}

/// Returns the number of spares for a log of `segments`. After a purge the log reaches back to the checkpoint
/// before the last one, and grows by as much until the next purge. With fewer spares, each round would remove
/// files and fill new ones with zeros, which doubles the bytes that the log writes.
fn spares_needed(wanted: usize, segments: usize) -> usize {
    if wanted == 0 { 0 } else { wanted.max(segments) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::OsFiles;

    const BYTES: u64 = 64 * 1024;

    #[test]
    fn a_file_is_filled_only_without_a_spare_and_old_segments_are_recycled() {
        let place = tempfile::tempdir().expect("a directory");
        let dir = place.path().to_owned();
        let spares = Spares::open(Arc::new(OsFiles), dir.clone(), BYTES, 2, &[]).expect("an empty directory");
        let ready = || spares.state.lock().ready.len();
        spares.replenish();
        spares.run_jobs();
        assert_eq!(ready(), 1, "the second is not filled");

        for generation in 0..3 {
            let segment = std::fs::File::create_new(dir.join(segment_name(generation))).expect("a new file");
            segment.set_len(BYTES).expect("room");
            spares.retire(generation, 1);
        }
        spares.run_jobs();
        assert_eq!(ready(), 2, "one of three old segments is kept");

        assert!(spares.take().is_some());
        assert!(spares.state.lock().jobs.is_empty(), "another one is ready");
        assert!(spares.take().is_some());
        spares.run_jobs();
        assert_eq!(ready(), 1, "none was, so one is filled");
    }
}
