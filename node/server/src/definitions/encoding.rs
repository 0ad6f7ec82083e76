//! Text files in UTF-8 or UTF-16.

use std::{fs, io, path::Path};

pub use spine_model::encoding::decode;

/// Reads a text file in one of these encodings.
pub fn read(path: &Path) -> io::Result<String> {
    decode(fs::read(path)?)
}
