//! Escapes for the characters that would move a terminal's cursor or change the direction of its text.
//!
//! All output of a command passes an [`Escaper`], so a new line of output needs no care. The escape is
//! `\u202e`, which JSON reads as the same character.

use std::{
    fmt::Write as _,
    io::{self, Write},
};

use serde_json::Value;

/// Sequences that the styles of [`colour`](super::colour) consist of.
const COLOURS: [&str; 5] = ["\x1b[0m", "\x1b[1m", "\x1b[31m", "\x1b[32m", "\x1b[33m"];

/// Writer that escapes text. Each write must consist of whole characters, as those of `write!` do.
pub(crate) struct Escaper<'a> {
    pub(crate) output: &'a mut (dyn Write + Send),
    /// True if the program's own colours pass.
    pub(crate) has_colours: bool,
}

impl Write for Escaper<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let kept: &[&str] = if self.has_colours { &COLOURS } else { &[] };
        self.output.write_all(escaped_except(&String::from_utf8_lossy(bytes), kept).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// True for a control character, and for one that changes the direction of the text.
pub(super) fn is_unsafe(c: char) -> bool {
    c.is_control() || is_direction_mark(c)
}

fn is_direction_mark(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a text. Tabs and line ends stay.
pub(super) fn escaped(text: &str) -> String {
    escaped_except(text, &[])
}

fn escaped_except(text: &str, sequences: &[&str]) -> String {
    let mut shown = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        let is_kept =
            || ["\t", "\n", "\r\n"].iter().chain(sequences).any(|kept| text[at..].starts_with(kept));
        if is_unsafe(c) && !is_kept() {
            write!(shown, "\\u{:04x}", u32::from(c)).expect("a string grows");
        } else {
            shown.push(c);
        }
    }
    shown
}

/// Writes a value as YAML.
///
/// YAML has escapes only within double quotes, and the library chooses those only for control characters. So
/// each direction mark gets U+0001 before it, whose escape is then removed.
pub(super) fn yaml(mut value: Value) -> io::Result<String> {
    force_quotes(&mut value);
    let mut text = String::new();
    for c in serde_saphyr::to_string(&value).map_err(io::Error::other)?.chars() {
        if is_direction_mark(c) {
            text.truncate(text.strip_suffix("\\x01").unwrap_or(&text).len());
        }
        text.push(c);
    }
    Ok(escaped(&text))
}

fn force_quotes(value: &mut Value) {
    let marked = |text: &str| -> String {
        text.chars().flat_map(|c| is_direction_mark(c).then_some('\u{1}').into_iter().chain([c])).collect()
    };
    match value {
        Value::String(text) => *text = marked(text),
        Value::Array(elements) => elements.iter_mut().for_each(force_quotes),
        Value::Object(fields) => {
            fields.values_mut().for_each(force_quotes);
            *fields =
                std::mem::take(fields).into_iter().map(|(name, value)| (marked(&name), value)).collect();
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::print::colour;

    #[test]
    fn json_and_yaml_have_no_unsafe_character_and_are_read_as_the_same_value() {
        for c in ('\0'..'\u{3000}').filter(|c| is_unsafe(*c)) {
            for pattern in ["@", "a@b", "a\n@b\n", "\\x01@", "\u{1}@@", "'@\\", &"long @ line".repeat(20)] {
                let text = pattern.replace('@', &c.to_string());
                let value = json!({"list": [text], text.clone(): text});
                let (json, yaml) = (escaped(&format!("{value:#}")), yaml(value.clone()).unwrap());
                for shown in [&json, &yaml] {
                    assert!(!shown.replace(['\n', '\t'], "").contains(is_unsafe), "{shown:?}");
                }
                assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), value);
                if is_direction_mark(c) {
                    // Apart from this escape, YAML's quoted form of these texts is that of JSON.
                    let quoted = escaped(&json!(text).to_string()).replace("\\u0001", "\\x01");
                    assert_eq!(yaml.matches(&quoted).count(), 3, "{yaml}");
                }
            }
        }
    }

    #[test]
    fn only_line_ends_tabs_and_wanted_colours_pass() {
        let written = |text: &[u8], has_colours| {
            let mut output = Vec::new();
            Escaper { output: &mut output, has_colours }.write_all(text).unwrap();
            String::from_utf8(output).unwrap()
        };
        assert_eq!(written(b"a\tb\r\n\r\x1b[2J\x9b", true), "a\tb\r\n\\u000d\\u001b[2J\u{fffd}");
        for style in [colour::GOOD, colour::DOUBTFUL, colour::BAD] {
            let text = format!("{style}a{style:#}");
            assert_eq!(written(text.as_bytes(), true), text);
            assert!(!written(text.as_bytes(), false).contains('\x1b'));
        }
    }
}
