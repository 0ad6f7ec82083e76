//! Real files whose flushes a test can delay.

use std::{ffi::OsString, fmt, io, path::Path, sync::Arc};

use spine_replica::{
    World,
    world::files::{File, Files, Open, OsFiles},
};

/// The real world, in which `hook` runs before each flush of a file.
pub(crate) fn before_each_flush(hook: impl Fn() + Send + Sync + 'static) -> World {
    World { files: Arc::new(FlushHook(Arc::new(hook))), ..World::real() }
}

#[derive(Clone)]
struct FlushHook(Arc<dyn Fn() + Send + Sync>);

impl fmt::Debug for FlushHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FlushHook")
    }
}

impl Files for FlushHook {
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(HookedFile { file: OsFiles.open(path, how)?, hook: self.clone() }))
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
struct HookedFile {
    file: Arc<dyn File>,
    hook: FlushHook,
}

impl File for HookedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(buf, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        (self.hook.0)();
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}
