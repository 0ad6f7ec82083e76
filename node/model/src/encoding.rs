//! Encodings of text files: UTF-8, and UTF-16 as `>` of Windows PowerShell 5 writes it.

use std::io;

/// Decodes a text, and drops its byte-order mark.
pub fn decode(mut bytes: Vec<u8>) -> io::Result<String> {
    let invalid =
        |text: &str| io::Error::new(io::ErrorKind::InvalidData, format!("{text}; save it as UTF-8"));
    // Without a mark, the zero byte of the first letter gives the order.
    let unit = match bytes[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(invalid("it is UTF-32")),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => {
            if bytes.starts_with("\u{feff}".as_bytes()) {
                bytes.drain(..3);
            }
            return String::from_utf8(bytes).map_err(|error| {
                let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                invalid(&format!("line {} isn't UTF-8", valid.split(|byte| *byte == b'\n').count()))
            });
        }
    };
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    let text = String::from_utf16(units.strip_prefix(&[0xfeff]).unwrap_or(&units));
    text.ok().filter(|_| rest.is_empty()).ok_or_else(|| invalid("it begins as UTF-16, but is damaged"))
}
