//! Definition files in HCL, the language of Consul's configuration, as JSON values.
//!
//! ```text
//! service {                       {"service": {"name": "web",
//!   name = "web"                               "check": [{"ttl": "10s"}, {"ttl": "20s"}]}}
//!   check { ttl = "10s" }
//!   check { ttl = "20s" }
//! }
//! ```

use std::{iter::Peekable, str::Chars};

use serde_json::{Map, Number, Value};

/// Nesting of values. A service with a check and its headers has five levels.
const DEPTH_MAX: usize = 32;

/// Error in a file, for its author. It quotes nothing, because any part of a wrong file may be a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {text}")]
pub(super) struct HclError {
    line: usize,
    text: &'static str,
}

/// Parses a file.
pub(super) fn parse(text: &str) -> Result<Value, HclError> {
    let mut parser = Parser { chars: text.chars().peekable(), line: 1, depth: 0 };
    let members = parser.members(None)?;
    Ok(Value::Object(members))
}

struct Parser<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    depth: usize,
}

impl Parser<'_> {
    fn error<T>(&self, text: &'static str) -> Result<T, HclError> {
        let line = self.line;
        Err(HclError { line, text })
    }

    /// Reads the members of an object up to its end: a brace, or the end of the file.
    fn members(&mut self, end: Option<char>) -> Result<Map<String, Value>, HclError> {
        let mut members = Map::new();
        loop {
            let next = self.peek()?;
            if next == end {
                self.chars.next();
                return Ok(members);
            }
            let key = match next {
                Some('"') => self.text()?,
                Some(c) if is_word(c) => self.word(),
                Some(_) => return self.error("expected a name"),
                None => return self.error("a '{' isn't closed"),
            };
            let is_block = self.peek()? == Some('{');
            if !is_block && !matches!(self.chars.next(), Some('=' | ':')) {
                return self.error("expected '=' or '{' behind a name");
            }
            let value = self.value()?;
            add(&mut members, key, value, is_block);
            if self.peek()? == Some(',') {
                self.chars.next();
            }
        }
    }

    fn value(&mut self) -> Result<Value, HclError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return self.error("the values are nested too deeply");
        }
        let value = match self.peek()? {
            Some('{') => {
                self.chars.next();
                Value::Object(self.members(Some('}'))?)
            }
            Some('[') => self.list()?,
            Some('"') => Value::String(self.text()?),
            Some('<') => Value::String(self.heredoc()?),
            Some(c) if is_word(c) => match self.word().as_str() {
                "true" => Value::Bool(true),
                "false" => Value::Bool(false),
                word => match word.parse::<Number>() {
                    Ok(number) => Value::Number(number),
                    Err(_) => return self.error("expected a value; texts need quotes"),
                },
            },
            _ => return self.error("expected a value"),
        };
        self.depth -= 1;
        Ok(value)
    }

    fn list(&mut self) -> Result<Value, HclError> {
        self.chars.next();
        let mut list = Vec::new();
        while self.peek()? != Some(']') {
            list.push(self.value()?);
            match self.peek()? {
                Some(',') => {
                    self.chars.next();
                }
                Some(']') => {}
                _ => return self.error("expected ',' or ']' in a list"),
            }
        }
        self.chars.next();
        Ok(Value::Array(list))
    }

    fn word(&mut self) -> String {
        let mut word = String::new();
        while let Some(c) = self.chars.next_if(|c| is_word(*c)) {
            word.push(c);
        }
        word
    }

    /// Reads a quoted text. Its escape sequences are those of JSON.
    fn text(&mut self) -> Result<String, HclError> {
        let mut quoted = String::from('"');
        self.chars.next();
        loop {
            match self.chars.next() {
                Some('"') => break,
                Some('\\') => {
                    quoted.push('\\');
                    quoted.extend(self.chars.next());
                }
                None | Some('\n') => return self.error("a quote isn't closed"),
                Some(c) => quoted.push(c),
            }
        }
        quoted.push('"');
        serde_json::from_str(&quoted).or_else(|_| self.error("a text has an invalid escape sequence"))
    }

    /// Reads a text of several lines: `<<END`, the lines, and `END`. With `<<-END` it may be indented.
    fn heredoc(&mut self) -> Result<String, HclError> {
        let begin = self.line;
        let first = self.rest_of_line();
        let Some(marker) = first.strip_prefix("<<").map(|marker| marker.trim_start_matches('-').trim())
        else {
            return self.error("expected a value");
        };
        let mut text = String::new();
        while self.chars.peek().is_some() {
            let line = self.rest_of_line();
            if line.trim() == marker {
                return Ok(text);
            }
            text.push_str(&line);
            text.push('\n');
        }
        self.line = begin;
        self.error("the text that begins here has no end")
    }

    fn rest_of_line(&mut self) -> String {
        let mut line = String::new();
        while let Some(c) = self.chars.next_if(|c| *c != '\n') {
            line.push(c);
        }
        self.line += usize::from(self.chars.next().is_some());
        line
    }

    /// Next character that is neither white space nor part of a comment.
    fn peek(&mut self) -> Result<Option<char>, HclError> {
        while let Some(c) = self.chars.next_if(|c| c.is_whitespace() || matches!(c, '#' | '/')) {
            match c {
                '\n' => self.line += 1,
                '#' => drop(self.rest_of_line()),
                '/' => match self.chars.next() {
                    Some('/') => drop(self.rest_of_line()),
                    Some('*') => self.skip_comment()?,
                    _ => return self.error("comments begin with #, // or /*"),
                },
                _ => {}
            }
        }
        Ok(self.chars.peek().copied())
    }

    fn skip_comment(&mut self) -> Result<(), HclError> {
        while let Some(c) = self.chars.next() {
            match c {
                '*' if self.chars.next_if_eq(&'/').is_some() => return Ok(()),
                '\n' => self.line += 1,
                _ => {}
            }
        }
        self.error("a comment isn't closed")
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '+')
}

/// Adds a member. Repeated blocks become a list.
fn add(members: &mut Map<String, Value>, key: String, value: Value, is_block: bool) {
    match members.get_mut(&key) {
        Some(Value::Array(blocks)) if is_block => blocks.push(value),
        Some(before) if is_block => *before = Value::Array(vec![before.take(), value]),
        _ => {
            members.insert(key, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn blocks_lists_and_comments_are_read() {
        let text = r#"
            # Two services
            services = [{ name = "a", port = 80 }, { "name": "b" }]
            service {
              name = "web" // the front
              tags = ["rails", "x\ty",]
              /* the
                 checks */
              check { ttl = "10s" }
              check { http = "http://localhost", header { X = ["1"] } }
              enable_tag_override = true
              weights { passing = 5 }
              notes = <<-END
                first
                second
              END
            }
        "#;
        let notes = "                first\n                second\n";
        let expected = json!({
            "services": [{"name": "a", "port": 80}, {"name": "b"}],
            "service": {
                "name": "web",
                "tags": ["rails", "x\ty"],
                "check": [{"ttl": "10s"}, {"http": "http://localhost", "header": {"X": ["1"]}}],
                "enable_tag_override": true,
                "weights": {"passing": 5},
                "notes": notes,
            },
        });
        assert_eq!(parse(text).unwrap(), expected);
        assert_eq!(parse("").unwrap(), json!({}));
    }

    #[test]
    fn errors_name_the_line() {
        let cases = [
            ("a = 1\nservice {", "line 2: a '{' isn't closed"),
            ("a = web", "line 1: expected a value; texts need quotes"),
            ("\n\nservice \"web\" {}", "line 3: expected '=' or '{' behind a name"),
            ("a = \"x", "line 1: a quote isn't closed"),
            ("a = [1 2]", "line 1: expected ',' or ']' in a list"),
            ("a = <<END\nx", "line 1: the text that begins here has no end"),
            ("/* a", "line 1: a comment isn't closed"),
            ("= 1", "line 1: expected a name"),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text).unwrap_err().to_string(), expected, "{text}");
        }
        let deep = format!("a = {}", "[".repeat(100_000));
        assert!(parse(&deep).unwrap_err().to_string().contains("nested too deeply"));
    }
}
