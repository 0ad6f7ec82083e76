//! Copies and sizes of data directories.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path, process::Command};

use crate::process::run;

/// Copies a directory to a path that doesn't exist yet. The zeros of a log's reserved space take no room in
/// the copy.
///
/// # Errors
/// `cp` doesn't start, or it fails.
pub fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    run(Command::new("cp").args(["--archive", "--sparse=always"]).arg(from).arg(to))
}

/// Returns the allocated blocks of 512 bytes of a file, or of all files below a directory. A path that can't
/// be read counts as empty, because a running server removes files.
pub fn blocks(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| blocks(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks()),
    }
}
