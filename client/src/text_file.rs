//! Small text files, as editors and shells write them.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use crate::limits::TEXT_FILE_BYTES_MAX;

/// Reads a file without its byte-order mark.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let invalid = |problem: &str| io::Error::new(io::ErrorKind::InvalidData, problem);
    let mut bytes = Vec::new();
    if File::open(path)?.take(TEXT_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > TEXT_FILE_BYTES_MAX {
        return Err(invalid(&format!("it is larger than {} KiB; check the path", TEXT_FILE_BYTES_MAX >> 10)));
    }
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=0x7f, 0, ..] | [0, 1..=0x7f, ..] = bytes[..] {
        return Err(invalid("it is UTF-16, as `>` of Windows PowerShell writes it; save it as UTF-8"));
    }
    let text = str::from_utf8(&bytes).map_err(|_| invalid("it is no text in UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
