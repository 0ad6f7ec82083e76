//! File with which an operator allows another first management token.

use std::{fs, path::Path};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

/// Name of the file in the data directory. It is that of Consul.
const FILE: &str = "acl-bootstrap-reset";

/// Number in the file, if there is one.
pub(super) fn read(data_dir: &Path) -> Option<u64> {
    let text = spine_file::read_text(data_dir.join(FILE), SMALL_FILE_BYTES_MAX).ok()?;
    let index = text.trim().parse().ok();
    if index.is_none() {
        tracing::warn!("{FILE} in the data directory doesn't contain a number");
    }
    index
}

/// Removes the file after it was used.
pub(super) fn remove(data_dir: &Path) {
    if let Err(error) = fs::remove_file(data_dir.join(FILE)) {
        tracing::warn!("can't remove {FILE} from the data directory: {error}");
    }
}
