//! Record in the data directory that all members spoke TLS, so that plain text is refused from the start.

use std::{io, path::Path, sync::Arc};

use spine_storage::{atomic_file::AtomicFile, files::Files};

use super::PeerTls;
use crate::tls::TlsMode;

const FILE: &str = "peer-tls";

/// Record that plain text from peers is refused. The existence of its file is all that it says.
#[derive(Clone, Debug)]
pub(crate) struct RequiredRecord(AtomicFile);

impl RequiredRecord {
    /// Record in `directory`.
    pub(crate) fn new(files: Arc<dyn Files>, directory: &Path) -> Self {
        Self(AtomicFile::new(files, directory, FILE))
    }

    /// Decides at a start whether `tls` refuses plain text. `is_new` is true if the directory belongs to no
    /// cluster yet. Then there is no member that might still need plain text. Blocks on the disk.
    ///
    /// A start in another mode removes the record: servers without TLS may join before plain text is refused
    /// again.
    pub(crate) fn settle(&self, tls: Option<&PeerTls>, is_new: bool) -> io::Result<()> {
        match tls.map(|tls| (tls, tls.mode())) {
            Some((_, TlsMode::Require)) if is_new => self.write(),
            Some((tls, TlsMode::Require)) => {
                if self.0.read()?.is_none() {
                    tls.allow_plain();
                }
                Ok(())
            }
            Some((_, TlsMode::Prefer)) | None => self.0.remove(),
        }
    }

    /// Records that plain text is refused from now on. Durable on return.
    pub(crate) fn write(&self) -> io::Result<()> {
        self.0.write(&[])
    }
}
