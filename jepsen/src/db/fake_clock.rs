//! Wall clock of a single server, through libfaketime: its calls for the time of day pass through a library,
//! which adds an offset from a file. The monotonic clock remains that of the kernel, as when an administrator
//! or NTP sets a machine's clock. The library can't change the one by which leases end, which the server
//! reads without the C library.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// Wall clock of one server.
#[derive(Clone, Debug)]
pub struct FakeClock {
    library: PathBuf,
    file: PathBuf,
}

impl FakeClock {
    /// Creates a correct clock, whose offset is kept in `file`.
    ///
    /// # Errors
    /// The library isn't installed, or the file can't be written.
    pub fn new(file: PathBuf) -> io::Result<Self> {
        let library = library().ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                "libfaketime is not installed: install the package libfaketime (Debian)",
            )
        })?;
        let clock = Self { library, file };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock off by this many seconds from now on.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn set(&self, seconds: i32) -> io::Result<()> {
        // Without a rate the library would keep the last one.
        self.write(&format!("{seconds:+} x1"))
    }

    /// Lets the clock of a process that has run for `uptime` go on at this rate. The library also divides the
    /// timeouts of its waits by the rate, so under a slow clock timers fire late.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn drift(&self, rate: f64, uptime: Duration) -> io::Result<()> {
        // The library applies the rate from the start of the process. The offset undoes that jump.
        self.write(&format!("{:+.3} x{rate}", uptime.as_secs_f64() * (1.0 - rate)))
    }

    fn write(&self, setting: &str) -> io::Result<()> {
        // The file is replaced atomically, because the library may read it at any moment.
        let written = self.file.with_extension("new");
        fs::write(&written, format!("{setting}\n"))?;
        fs::rename(&written, &self.file)
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn environment(&self) -> [(&'static str, String); 5] {
        let path = |path: &Path| path.to_string_lossy().into_owned();
        [
            ("LD_PRELOAD", path(&self.library)),
            ("FAKETIME_TIMESTAMP_FILE", path(&self.file)),
            // The library reads the file at most once a second. Reading it at every call would cost the
            // server time.
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ]
    }
}

/// Finds the library where Debian puts it, in the variant for programs with threads.
fn library() -> Option<PathBuf> {
    let by_architecture = fs::read_dir("/usr/lib").ok()?.flatten();
    by_architecture
        .map(|directory| directory.path().join("faketime/libfaketimeMT.so.1"))
        .find(|library| library.is_file())
}
