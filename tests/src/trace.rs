//! Ordered record of one simulation, kept as a running hash.

use std::{
    fmt::{self, Display},
    fs::File,
    io::{self, BufWriter, Write},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use sha2::{Digest, Sha256};

/// Record of the events of all nodes, clients and faults. Clones share it.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<Inner>>);

struct Inner {
    hash: Sha256,
    events: u64,
    /// Copy of the lines, with which two runs can be compared.
    file: Option<BufWriter<File>>,
}

/// Digest and length of a trace.
pub struct Summary {
    /// SHA-256 over the lines, in hexadecimal digits.
    pub digest: String,
    /// Number of lines.
    pub events: u64,
}

impl Trace {
    /// Starts an empty trace, which is also written to `file` if one is named.
    pub fn new(file: Option<&str>) -> io::Result<Self> {
        let file = file.map(File::create).transpose()?.map(BufWriter::new);
        Ok(Self(Arc::new(Mutex::new(Inner { hash: Sha256::new(), events: 0, file }))))
    }

    /// Adds one line: simulated time, source and event. The order of the calls is part of the digest.
    pub fn record(&self, who: impl Display, what: fmt::Arguments<'_>) {
        self.record_at(turmoil::sim_elapsed().unwrap_or_default(), who, what);
    }

    /// The same for events outside of the simulated hosts, where turmoil doesn't know the time.
    pub fn record_at(&self, at: Duration, who: impl Display, what: fmt::Arguments<'_>) {
        let line = format!("{} {who} {what}\n", at.as_micros());
        let mut inner = self.inner();
        inner.hash.update(line.as_bytes());
        inner.events += 1;
        if let Some(file) = &mut inner.file {
            // An error here affects only the copy. The digest is still right.
            let _ = file.write_all(line.as_bytes());
        }
    }

    /// Digest of all lines so far.
    pub fn summary(&self) -> Summary {
        let inner = self.inner();
        let digest = inner.hash.clone().finalize();
        Summary { digest: hex::encode(digest), events: inner.events }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("the simulation has one thread, so no holder can have panicked and gone on")
    }
}
