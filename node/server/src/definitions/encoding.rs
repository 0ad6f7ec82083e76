//! Text files in UTF-8 or UTF-16.

use std::{io, path::Path};

use spine_file::limits::DOCUMENT_BYTES_MAX;
pub use spine_model::encoding::decode;

/// Reads a text file in one of these encodings.
pub fn read(path: &Path) -> io::Result<String> {
    read_within(path, DOCUMENT_BYTES_MAX)
}

/// Reads such a file of a kind that has a limit of its own.
pub fn read_within(path: &Path, bytes_max: u64) -> io::Result<String> {
    decode(spine_file::read(path, bytes_max)?)
}
