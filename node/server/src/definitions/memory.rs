//! Last good texts of the definition files, in the data directory. They may hold tokens.

use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use spine_file::limits::SAVED_FILE_BYTES_MAX;
use spine_identity::write_private;

const FILE_NAME: &str = "definition-files.json";

/// Last good texts by the names of their files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Memory {
    pub(super) files: BTreeMap<String, GoodText>,
}

/// Text of a file that was accepted.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct GoodText {
    pub(super) text: String,
    /// True if an earlier release has accepted it by the laxer rules of 0.4.0, so that it may be wrong.
    pub(super) is_from_0_4: bool,
}

impl fmt::Debug for GoodText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GoodText").field("is_from_0_4", &self.is_from_0_4).finish_non_exhaustive()
    }
}

/// Reason why the stored memory can't be used.
#[derive(Debug)]
pub(super) enum MemoryError {
    /// Its content is lost, so it may be replaced.
    Damaged(PathBuf),
    /// It may be intact, so it must not be replaced.
    Unreadable(PathBuf, io::Error),
}

impl Memory {
    /// Reads the memory. `None` if there is none yet.
    pub(super) fn load(data_dir: &Path) -> Result<Option<Self>, MemoryError> {
        let path = data_dir.join(FILE_NAME);
        match spine_file::read(&path, SAVED_FILE_BYTES_MAX) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|_| MemoryError::Damaged(path)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(MemoryError::Unreadable(path, error)),
        }
    }

    /// Replaces the stored memory in one step, unless it is the same.
    pub(super) fn store(&self, data_dir: &Path) -> io::Result<()> {
        if Self::load(data_dir).is_ok_and(|stored| stored.as_ref() == Some(self)) {
            return Ok(());
        }
        write_private(&data_dir.join(FILE_NAME), &serde_json::to_vec(self)?).map_err(io::Error::other)
    }
}
