//! Parser of the HCL that release 0.4.0 knew.

use std::{iter::Peekable, str::Chars};

use serde_json::{Map, Value};

const DEPTH_MAX: usize = 32;

/// Parses a file. `None` is a syntax error.
pub(super) fn parse(text: &str) -> Option<Map<String, Value>> {
    Parser { chars: text.chars().peekable() }.members(None, 0)
}

struct Parser<'a> {
    chars: Peekable<Chars<'a>>,
}

impl Parser<'_> {
    /// Reads the members of an object up to its end: a brace, or the end of the file.
    fn members(&mut self, end: Option<char>, depth: usize) -> Option<Map<String, Value>> {
        let mut members = Map::new();
        loop {
            self.skip_blanks()?;
            let key = match self.chars.peek().copied() {
                next if next == end => {
                    self.chars.next();
                    return Some(members);
                }
                Some('"') => self.text()?,
                Some(c) if is_word(c) => self.word(),
                Some(_) | None => return None,
            };
            self.skip_blanks()?;
            let is_block = self.chars.peek() == Some(&'{');
            if !is_block {
                self.chars.next_if(|c| matches!(c, '=' | ':'))?;
            }
            let value = self.value(depth + 1)?;
            match members.get_mut(&key) {
                Some(Value::Array(blocks)) if is_block => blocks.push(value),
                Some(before) if is_block => *before = Value::Array(vec![before.take(), value]),
                _ => drop(members.insert(key, value)),
            }
            self.skip_blanks()?;
            self.chars.next_if_eq(&',');
        }
    }

    fn value(&mut self, depth: usize) -> Option<Value> {
        self.skip_blanks()?;
        match *self.chars.peek().filter(|_| depth <= DEPTH_MAX)? {
            '{' => {
                self.chars.next();
                self.members(Some('}'), depth).map(Value::Object)
            }
            '[' => self.list(depth),
            '"' => self.text().map(Value::String),
            '<' => self.heredoc().map(Value::String),
            _ => {
                let word = self.word();
                word.parse().map(Value::Bool).ok().or_else(|| word.parse().map(Value::Number).ok())
            }
        }
    }

    fn list(&mut self, depth: usize) -> Option<Value> {
        self.chars.next();
        let mut list = Vec::new();
        loop {
            self.skip_blanks()?;
            if self.chars.next_if_eq(&']').is_some() {
                return Some(Value::Array(list));
            }
            list.push(self.value(depth + 1)?);
            self.skip_blanks()?;
            if self.chars.peek() != Some(&']') {
                self.chars.next_if_eq(&',')?;
            }
        }
    }

    fn word(&mut self) -> String {
        std::iter::from_fn(|| self.chars.next_if(|c| is_word(*c))).collect()
    }

    /// Reads a quoted text. Its escape sequences are those of JSON.
    fn text(&mut self) -> Option<String> {
        let mut quoted = String::from(self.chars.next()?);
        loop {
            let next = self.chars.next()?;
            quoted.push(next);
            match next {
                '"' => return serde_json::from_str(&quoted).ok(),
                '\\' => quoted.extend(self.chars.next()),
                _ => {}
            }
        }
    }

    /// Reads a text of several lines. `<<-` removes no indentation.
    fn heredoc(&mut self) -> Option<String> {
        let first = self.rest_of_line();
        let marker = first.strip_prefix("<<")?.trim_start_matches('-').trim();
        let mut text = String::new();
        loop {
            self.chars.peek()?;
            let line = self.rest_of_line();
            if line.trim() == marker {
                return Some(text);
            }
            text.push_str(&line);
            text.push('\n');
        }
    }

    fn rest_of_line(&mut self) -> String {
        self.chars.by_ref().take_while(|c| *c != '\n').collect()
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) -> Option<()> {
        while let Some(c) = self.chars.next_if(|c| c.is_whitespace() || matches!(c, '#' | '/')) {
            if c == '#' || (c == '/' && self.chars.next_if_eq(&'/').is_some()) {
                self.rest_of_line();
            } else if c == '/' {
                self.chars.next_if_eq(&'*')?;
                while self.chars.next()? != '*' || self.chars.next_if_eq(&'/').is_none() {}
            }
        }
        Some(())
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '+')
}
