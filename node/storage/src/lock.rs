//! Locks that keep a data directory to a single process.

use std::{
    fmt::Debug,
    fs,
    io::{self, Write},
    path::Path,
};

use rustix::fs::{FlockOperation, Mode, OFlags};

const FILE: &str = "lock";

/// Lock of a data directory. Dropping it releases the directory.
pub trait DirLock: Send + Sync + Debug {}

/// Locks data directories.
pub trait DirLocks: Send + Sync + Debug {
    /// Locks the directory. Fails with [`io::ErrorKind::WouldBlock`] if another process has locked it.
    fn lock(&self, directory: &Path) -> io::Result<Box<dyn DirLock>>;
}

/// Locks of the file system. They end with the process, even if it is killed.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDirLocks;

impl OsDirLocks {
    /// Returns true if a process is seen to hold the lock. It writes nothing, because root may ask about the
    /// directory of another user.
    pub fn is_locked(self, directory: &Path) -> bool {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::open(directory.join(FILE), flags, Mode::empty()).is_ok_and(|file| {
            rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared)
                == Err(rustix::io::Errno::WOULDBLOCK)
        })
    }
}

impl DirLocks for OsDirLocks {
    #[expect(clippy::disallowed_methods, reason = "a lock is no data and needn't be durable")]
    fn lock(&self, directory: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut file = fs::File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(directory.join(FILE))?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        // The process id is only for people. Nothing reads it.
        file.set_len(0)?;
        writeln!(file, "{}", std::process::id())?;
        Ok(Box::new(OsDirLock { file }))
    }
}

#[derive(Debug)]
struct OsDirLock {
    file: fs::File,
}

impl DirLock for OsDirLock {}

impl Drop for OsDirLock {
    fn drop(&mut self) {
        // Closing isn't enough: a child that another thread is starting has a copy of the descriptor for a moment.
        let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_keeps_no_lock() {
        let place = tempfile::tempdir().unwrap();
        let file = tempfile::NamedTempFile::new_in(&place).unwrap().persist(place.path().join(FILE)).unwrap();
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
        let _of_child = file.try_clone().unwrap();
        let lock = OsDirLock { file };
        assert!(OsDirLocks.is_locked(place.path()));
        drop(lock);
        assert!(!OsDirLocks.is_locked(place.path()));
    }
}
