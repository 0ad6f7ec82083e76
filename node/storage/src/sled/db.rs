//! Opens, flushes and closes sled databases, for checkpoints and for the log.
//!
//! sled's own `flush` writes the data and asks the kernel to begin writing it back. It makes neither the
//! file's length nor its blocks durable. sled also panics at some kinds of damage, and if the flush with
//! which it closes a database fails.

#![expect(clippy::disallowed_methods, reason = "sled works on the real disk alone")]

use std::{
    cell::Cell,
    fs, io,
    ops::Deref,
    panic::{self, AssertUnwindSafe},
    path::Path,
    time::Duration,
};

/// Length of sled's segments in bytes. sled puts records above a quarter of it into separate files, which it
/// never flushes. Our records are far shorter.
pub(crate) const SEGMENT_BYTES: usize = 8 * 1024 * 1024;

/// Number of attempts, and the pause between them, until sled must have released a closed database.
const CLOSE_ATTEMPTS: u32 = 500;
const CLOSE_PAUSE: Duration = Duration::from_millis(10);

/// Number of rounds in which sled's garbage is collected.
const GARBAGE_ROUNDS: u32 = 16;

/// Open database. Dropping it doesn't panic if sled's last flush fails: [`finish_closing`] reports that. Its
/// trees must be dropped first.
pub(crate) struct Database(Option<sled::Db>);

impl Deref for Database {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        self.0.as_ref().expect("it is only taken when it is dropped")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = without_panic(|| drop(self.0.take()));
    }
}

/// Opens the database in `dir`, or creates it. `cache_bytes` is the limit of its page cache.
pub(crate) fn open(dir: &Path, cache_bytes: u64) -> Result<Database, String> {
    let config = sled::Config::new()
        .path(dir)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(cache_bytes)
        .flush_every_ms(None);
    guarded(|| config.open()).map(|db| Database(Some(db)))
}

/// Makes a call of sled that may read a damaged file. Turns a panic into an error.
pub(crate) fn guarded<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, String> {
    without_panic(call)?.map_err(|error| error.to_string())
}

thread_local! {
    /// True while this thread is in [`without_panic`].
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Wraps the panic hook of the process, so that it isn't called for the panics of sled that become errors. They
/// mean that the disk has failed, not the program. For the program `spine`: a library leaves the hook alone.
pub fn hide_caught_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !IS_CAUGHT.get() {
            print(info);
        }
    }));
}

/// Returns the message of a panic as an error.
fn without_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    let was_caught = IS_CAUGHT.replace(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(call));
    IS_CAUGHT.set(was_caught);
    outcome.map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        format!("sled gave up: {}", text.or(payload.downcast_ref().copied()).unwrap_or("no reason given"))
    })
}

/// Opens sled's data file, so that it can be flushed.
pub(crate) fn data_file(dir: &Path) -> io::Result<fs::File> {
    fs::File::options().read(true).write(true).open(dir.join("db"))
}

/// Waits until sled's threads have released a database that was dropped. Before that, they may still write
/// after our flush.
pub(crate) fn wait_until_closed(file: &fs::File, pause: &dyn Fn(Duration)) -> io::Result<()> {
    for _ in 0..CLOSE_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return file.unlock(),
            Err(fs::TryLockError::WouldBlock) => pause(CLOSE_PAUSE),
            Err(fs::TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other("sled has not released its file"))
}

/// Waits for a database that was dropped, and flushes its data file. `file` must have been opened before the
/// drop: a file that is opened later isn't told of a write error that sled's last flush has already seen.
pub(crate) fn finish_closing(file: &fs::File, pause: &dyn Fn(Duration)) -> io::Result<()> {
    wait_until_closed(file, pause)?;
    file.sync_all()
}

/// Frees the memory of closed databases. sled defers that until some later calls, and a checkpoint's last
/// buffer of 8 MiB would stay until the next checkpoint.
pub(crate) fn collect_garbage() {
    // Garbage is freed two epochs after it was left. Each round begins an epoch, and frees a part.
    for _ in 0..GARBAGE_ROUNDS {
        sled::crossbeam_pin().flush();
    }
}

/// Returns the number of values that sled has put into separate files, which it never flushes. None of our
/// values is long enough for that.
pub(crate) fn blobs(dir: &Path) -> io::Result<usize> {
    match fs::read_dir(dir.join("blobs")) {
        Ok(entries) => Ok(entries.count()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Flushes a file or the entries of a directory.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Flushes all files and directories under `dir`, and `dir`.
pub(crate) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            sync(&entry.path())?;
        }
    }
    sync(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_of_sled_is_an_error_with_its_message() {
        let code = std::hint::black_box(5);
        assert_eq!(guarded::<()>(|| panic!("error {code}")), Err("sled gave up: error 5".to_owned()));
        assert_eq!(guarded::<()>(|| panic!("cut")), Err("sled gave up: cut".to_owned()));
    }
}
