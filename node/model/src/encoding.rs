//! Encodings of text files: UTF-8, and UTF-16 as `>` of Windows PowerShell 5 writes it.

use std::{
    collections::VecDeque,
    io::{self, Cursor, Read},
};

const MARK: &[u8] = "\u{feff}".as_bytes();
/// Bytes of UTF-16 that are decoded at once.
const PIECE_BYTES: u64 = 8 << 10;

/// Function that reads a unit of UTF-16 in the byte order of a text.
type ByteOrder = fn([u8; 2]) -> u16;

/// Decodes a text, and drops its byte-order mark.
pub fn decode(mut bytes: Vec<u8>) -> io::Result<String> {
    if let Some(order) = byte_order(&bytes)? {
        bytes = from_utf_16(&bytes, order)?.into_bytes();
    }
    if bytes.starts_with(MARK) {
        bytes.drain(..MARK.len());
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        invalid(&format!("line {} isn't UTF-8", valid.split(|byte| *byte == b'\n').count()))
    })
}

/// Decodes a text while it is read, and drops its byte-order marks. UTF-8 passes unchecked.
pub fn decoding<'a>(mut source: impl Read + 'a) -> io::Result<impl Read + 'a> {
    let start = next_bytes(&mut source, 4)?;
    let order = byte_order(&start)?;
    let source = Cursor::new(start).chain(source);
    let mut text: Box<dyn Read + 'a> = match order {
        Some(order) => Box::new(Utf16 { source, order, decoded: VecDeque::new() }),
        None => Box::new(source),
    };
    loop {
        let start = next_bytes(&mut text, MARK.len() as u64)?;
        if start != MARK {
            return Ok(Cursor::new(start).chain(text));
        }
    }
}

/// Reader that turns UTF-16 into UTF-8.
struct Utf16<R> {
    source: R,
    order: ByteOrder,
    decoded: VecDeque<u8>,
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.is_empty() {
            let mut piece = next_bytes(&mut self.source, PIECE_BYTES)?;
            // A piece must not end between the two units of one character.
            if piece.last_chunk().is_some_and(|last| (0xd800..0xdc00).contains(&(self.order)(*last))) {
                piece.extend(next_bytes(&mut self.source, 2)?);
            }
            self.decoded = from_utf_16(&piece, self.order)?.into_bytes().into();
        }
        self.decoded.read(buffer)
    }
}

/// Reads `count` bytes, or fewer at the end.
fn next_bytes(source: &mut impl Read, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(count).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Byte order of a text in UTF-16. `None` for UTF-8.
fn byte_order(start: &[u8]) -> io::Result<Option<ByteOrder>> {
    // Without a mark, the zero byte of the first letter gives the order.
    match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(invalid("it is UTF-32")),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Ok(Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Ok(Some(u16::from_be_bytes)),
        _ => Ok(None),
    }
}

fn from_utf_16(bytes: &[u8], order: ByteOrder) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(order)).collect();
    text.ok().filter(|_| rest.is_empty()).ok_or_else(|| invalid("it begins as UTF-16, but is damaged"))
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{problem}; save it as UTF-8"))
}
