//! Reading of a file as release 0.4.0 did, so that an upgrade changes no service.
//!
//! It ignores unknown keys and all settings, drops script checks, and keeps only the last of repeated lists.
//! Never correct it: these faults are its purpose.

use std::{iter::Peekable, path::Path, str::Chars};

use serde_json::{Map, Value};

use super::{
    content::{Content, decode_check, decode_service, defined},
    is_json,
    keys::folded,
};

const DEPTH_MAX: usize = 32;

/// Reads a file. `None` if release 0.4.0 didn't start with it.
pub(super) fn read(file: &Path, text: &str) -> Option<Content> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let root: Map<String, Value> = if is_json(file) {
        serde_json::from_str(text).ok()?
    } else {
        Parser { chars: text.chars().peekable() }.members(None, 0)?
    };
    let mut entries = Vec::new();
    for (name, value) in root {
        let is_check = match name.to_ascii_lowercase().as_str() {
            "service" | "services" => false,
            "check" | "checks" => true,
            _ => continue,
        };
        for entry in listed(value) {
            let Value::Object(fields) = entry else { return None };
            let id = ["id", "checkid", "name"].iter().find_map(|name| field_text(&fields, name))?;
            entries.push(((is_check, id), fields));
        }
    }
    // Services were registered before checks, each kind in the order of the ids.
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    if entries.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return None;
    }
    let mut content = Content::default();
    for ((is_check, id), fields) in entries {
        if let Err(reason) = add(&mut content, file, is_check, &id, fields) {
            let kind = if is_check { "check" } else { "service" };
            content.warnings.push(format!("a {kind} stays out, as in release 0.4.0: {reason}"));
        }
    }
    Some(content)
}

fn add(
    content: &mut Content,
    file: &Path,
    is_check: bool,
    id: &str,
    mut fields: Map<String, Value>,
) -> Result<(), String> {
    let token = field_text(&fields, "token");
    fields.retain(|name, _| folded(name) != "token");
    let names: Vec<_> =
        fields.keys().filter(|name| matches!(folded(name).as_str(), "check" | "checks")).cloned().collect();
    let checks = names.iter().filter_map(|name| fields.remove(name)).flat_map(listed);
    let (scripts, checks): (Vec<_>, Vec<_>) = checks.partition(runs_program);
    fields.insert("Checks".to_owned(), Value::Array(checks));
    let checks = if is_check {
        vec![decode_check(&fields.into())?]
    } else {
        let (service, checks) = decode_service(&fields.into())?;
        content.services.push(defined(service, token.as_deref(), file));
        checks
    };
    if !scripts.is_empty() {
        content
            .warnings
            .push("a service is registered without its script check, as in release 0.4.0".to_owned());
    }
    for check in checks {
        content.checks.retain(|before| before.offer.definition.id != check.definition.id);
        content.check_order.insert(check.definition.id.clone(), (is_check, id.to_owned()));
        content.checks.push(defined(check, token.as_deref(), file));
    }
    Ok(())
}

fn listed(value: Value) -> Vec<Value> {
    match value {
        Value::Array(list) => list,
        one => vec![one],
    }
}

fn runs_program(check: &Value) -> bool {
    let mut fields = check.as_object().into_iter().flatten();
    fields.any(|(name, _)| matches!(folded(name).as_str(), "args" | "scriptargs" | "script"))
}

fn field_text(fields: &Map<String, Value>, wanted: &str) -> Option<String> {
    let (_, value) = fields.iter().find(|(name, _)| folded(name) == wanted)?;
    value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Parser of the HCL that release 0.4.0 knew. `None` is a syntax error.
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
