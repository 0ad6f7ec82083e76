//! Reads files within a bound, so that a wrong path is refused before it fills the memory.
//!
//! A regular file is refused by its length, before it is read. A pipe or a device is read up to the bound.
//! The error has the kind [`io::ErrorKind::FileTooLarge`]. Like those of [`std::fs`] it doesn't name the
//! file: the caller does, and hides a path that may be a misplaced secret.
//!
//! Text is UTF-8, or UTF-16 with a byte-order mark, as `>` of Windows PowerShell 5 writes it.

pub mod limits;

use std::{
    fs::File,
    io::{self, BufRead, Read},
    path::Path,
};

/// Reader that fails once its source gives more than a bound. [`Read::take`] would report an end instead.
#[derive(Debug)]
pub struct Bounded<R> {
    source: R,
    bytes: u64,
    bytes_max: u64,
}

impl<R> Bounded<R> {
    /// Wraps a source.
    pub fn new(source: R, bytes_max: u64) -> Self {
        Self { source, bytes: 0, bytes_max }
    }

    /// Returns the source.
    pub fn into_inner(self) -> R {
        self.source
    }
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes += count as u64;
        if self.bytes > self.bytes_max { Err(too_large("it is", self.bytes_max)) } else { Ok(count) }
    }
}

/// Opens a file that is read in pieces.
#[expect(clippy::disallowed_methods, reason = "no simulation has these files")]
pub fn open(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Bounded<File>> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() > bytes_max {
        return Err(too_large("it is", bytes_max));
    }
    Ok(Bounded::new(file, bytes_max))
}

/// Reads a whole file.
pub fn read(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_from(open(path, bytes_max)?.into_inner(), bytes_max)
}

/// Reads a source to its end, such as the standard input.
pub fn read_from(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Bounded::new(source, bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a whole text file.
pub fn read_text(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<String> {
    decode(&read(path, bytes_max)?)
}

/// Reads a text to its end.
pub fn read_text_from(source: impl Read, bytes_max: u64) -> io::Result<String> {
    decode(&read_from(source, bytes_max)?)
}

/// Reads the next line, with its line feed. `None` at the end.
pub fn read_line(source: &mut impl BufRead, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    if source.take(bytes_max.saturating_add(1)).read_until(b'\n', &mut line)? as u64 > bytes_max {
        return Err(too_large("a line is", bytes_max));
    }
    Ok(Some(line).filter(|line| !line.is_empty()))
}

/// Error for something that exceeds its bound. `subject` begins the sentence, with its verb.
pub fn too_large(subject: &str, bytes_max: u64) -> io::Error {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.into_iter().find(|(bits, _)| bytes_max.trailing_zeros() >= *bits);
    let (bits, unit) = unit.unwrap_or((0, "bytes"));
    let text = format!(
        "{subject} larger than the limit of {} {unit}; check that this is the right file",
        bytes_max >> bits
    );
    io::Error::new(io::ErrorKind::FileTooLarge, text)
}

/// Decodes a text, and drops its byte-order mark.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    // No text has a zero. Those of UTF-16 without a mark would pass as UTF-8.
    let is_wrong = |it| it == '\0' || is_damaged && it == char::REPLACEMENT_CHARACTER;
    let Some((valid, _)) = text.split_once(is_wrong) else { return Ok(text.into_owned()) };
    let problem = format!("line {} isn't {}; save it as UTF-8", valid.split('\n').count(), encoding.name());
    Err(io::Error::new(io::ErrorKind::InvalidData, problem))
}

/// Decodes a text while it is read, and drops its byte-order mark. The reader of the result finds invalid UTF-8.
pub fn decoding(source: impl Read) -> impl Read {
    encoding_rs_io::DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_above_its_bound_is_refused_before_it_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (bound, shown) in [
            (limits::SMALL_FILE_BYTES_MAX, "1 MiB"),
            (limits::DOCUMENT_BYTES_MAX, "16 MiB"),
            (limits::SAVED_FILE_BYTES_MAX, "1 GiB"),
            (1_000, "1000 bytes"),
        ] {
            file.as_file().set_len(bound).unwrap();
            assert!(open(&file, bound).is_ok());
            file.as_file().set_len(bound + 1).unwrap();
            let error = open(&file, bound).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
            assert!(error.to_string().contains(&format!("limit of {shown};")), "{error}");
        }
    }

    #[test]
    fn a_source_is_refused_and_never_cut() {
        assert_eq!(read_from(&b"abc"[..], 3).unwrap(), b"abc");
        assert!(read_from(&b"abcd"[..], 3).is_err());
        assert_eq!(read_from(io::repeat(0), 3).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn each_line_has_the_bound() {
        let mut lines = &b"ab\ncd\nefg\n"[..];
        assert_eq!(read_line(&mut lines, 3).unwrap().unwrap(), b"ab\n");
        assert_eq!(read_line(&mut lines, 3).unwrap().unwrap(), b"cd\n");
        assert!(read_line(&mut lines, 3).is_err());
        assert_eq!(read_line(&mut lines, 3).unwrap(), None);
    }

    #[test]
    fn text_is_the_same_in_each_encoding_with_a_mark() {
        let marked = "\u{feff}é😀";
        let utf_16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<_>>();
        for bytes in ["é😀".into(), marked.into(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).unwrap(), "é😀");
            assert_eq!(io::read_to_string(decoding(&bytes[..])).unwrap(), "é😀");
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        for (bytes, problem) in [
            (&b"a\ncaf\xe9"[..], "line 2 isn't UTF-8"),
            (b"a\0b\0", "line 1 isn't UTF-8"),
            (b"\xff\xfea\0b", "line 1 isn't UTF-16LE"),
        ] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), format!("{problem}; save it as UTF-8"));
        }
    }
}
