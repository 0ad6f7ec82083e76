//! Syntax of files and bodies: HCL 1, the language of Consul's configuration, and JSON.
//!
//! The result keeps repeated keys and the line of each key. After an error it holds what came before, so that
//! a damaged file still names its services.

mod json;

use serde_json::{Map, Number, Value};

pub use self::json::from_json;
use crate::hcl::{Lexer, SyntaxError, Token};

/// Nesting of values. A service with a check and its headers has five levels.
const DEPTH_MAX: usize = 32;
const TOO_DEEP: &str = "the values are nested too deeply: the limit is 32 levels";

/// Value in a file or a body.
#[derive(Clone, Debug)]
pub enum Node {
    /// Text, number, boolean or `null`.
    Scalar(Value),
    /// List.
    List(Vec<Node>),
    /// Object or block.
    Object(Object),
}

/// Object or block, with the line on which it begins.
#[derive(Clone, Debug, Default)]
pub struct Object {
    /// Number of the line, from 1. It is 0 in a body.
    pub line: usize,
    /// Members, in the order of the file.
    pub members: Vec<Member>,
}

/// Key with its value.
#[derive(Clone, Debug)]
pub struct Member {
    /// Key, as it is written.
    pub key: String,
    /// Line of the key.
    pub line: usize,
    /// Value.
    pub value: Node,
}

/// File up to its first syntax error.
#[derive(Debug, Default)]
pub struct Document {
    /// Everything before the error.
    pub root: Object,
    /// The error, with its line.
    pub error: Option<String>,
}

/// Parses a file. An empty one defines nothing.
pub fn parse(text: &str, is_json: bool) -> Document {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if is_json && !text.trim().is_empty() { json(text) } else { hcl(text) }
}

/// Parses a whole file. It is JSON if it begins with `{` or `[`, and otherwise HCL.
pub fn parse_any(text: &str) -> Result<Node, String> {
    let (value, error) = if text.trim_start().starts_with(['{', '[']) {
        json_value(text)
    } else {
        let Document { root, error } = hcl(text);
        (Some(Node::Object(root)), error)
    };
    error.map_or_else(|| Ok(value.unwrap_or(Node::List(Vec::new()))), Err)
}

/// Serde decides whether the text is JSON. The parser of HCL, whose values include JSON's, finds the lines.
fn json_value(text: &str) -> (Option<Node>, Option<String>) {
    let mut parser = Parser { lexer: Lexer::without_interpolations(text), has_null: true, error: None };
    let value = parser.read().and_then(|first| parser.value(first, 0));
    // Serde's own error about nesting names no limit.
    let is_too_deep = parser.error.is_some_and(|error| error.text == TOO_DEEP);
    let error = json::validate(text).err().filter(|_| !is_too_deep).map(|error| error.to_string());
    (value, error.or(parser.error.map(|error| error.to_string())))
}

fn json(text: &str) -> Document {
    let (value, error) = json_value(text);
    match value {
        Some(Node::Object(root)) => Document { root, error },
        Some(Node::Scalar(Value::Null)) => Document { root: Object::default(), error },
        Some(Node::Scalar(_) | Node::List(_)) | None => {
            let error = error.unwrap_or_else(|| "the file isn't a JSON object".to_owned());
            Document { root: Object::default(), error: Some(error) }
        }
    }
}

/// `${` is ordinary text, as in release 0.4.0, if it would otherwise make the file invalid or swallow the
/// values after it. Of two errors, that of the reading which came further counts.
fn hcl(text: &str) -> Document {
    let read = |lexer| {
        let mut parser = Parser { lexer, has_null: false, error: None };
        (parser.object(&Token::End, 0), parser.error)
    };
    let progress = |(root, error): &(Object, Option<SyntaxError>)| match error {
        Some(error) => (false, error.line),
        None => (true, root.count()),
    };
    let interpolated = read(Lexer::new(text));
    let plain = text.contains("${").then(|| read(Lexer::without_interpolations(text)));
    let (root, error) =
        plain.filter(|plain| progress(plain) > progress(&interpolated)).unwrap_or(interpolated);
    let format = if is_yaml(text) { "; this looks like YAML, and only HCL and JSON are read" } else { "" };
    Document { root, error: error.map(|error| format!("{error}{format}")) }
}

/// True if a text begins as YAML does, and opens no block of HCL.
fn is_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let first = lines.clone().next().and_then(|line| line.split(' ').next()).unwrap_or_default();
    (first == "---" || first == "-" || first.ends_with(':')) && !lines.any(|line| line.ends_with('{'))
}

/// Parser that reads no token after its first error.
struct Parser<'a> {
    lexer: Lexer<'a>,
    has_null: bool,
    error: Option<SyntaxError>,
}

impl Parser<'_> {
    fn read(&mut self) -> Option<Token> {
        if self.error.is_some() {
            return None;
        }
        self.lexer.read().map_err(|error| self.error = Some(error)).ok()
    }

    fn fail<T>(&mut self, text: &'static str) -> Option<T> {
        self.error = Some(self.lexer.error(text));
        None
    }

    /// Reads the members of an object up to its end: a brace, or the end of the file.
    fn object(&mut self, end: &Token, depth: usize) -> Object {
        let mut object = Object { line: self.lexer.line(), members: Vec::new() };
        let mut next = self.read();
        while let Some(first) = next.filter(|next| next != end) {
            object.members.extend(self.member(first, depth + 1));
            next = self.read();
            if next == Some(Token::Sign(',')) {
                next = self.read();
            }
        }
        // Most objects are small, and their spare room would be most of a file's memory.
        object.members.shrink_to_fit();
        object
    }

    fn member(&mut self, first: Token, depth: usize) -> Option<Member> {
        let key = match first {
            Token::Word(key) | Token::Number(key) | Token::Text(key) => key,
            Token::Sign(_) => return self.fail("expected a name"),
            Token::End => return self.fail("a '{' isn't closed"),
        };
        let line = self.lexer.line();
        let value = match self.read()? {
            Token::Sign('=' | ':') => {
                let first = self.read()?;
                self.value(first, depth)?
            }
            first => self.block(first, line, depth)?,
        };
        Some(Member { key, line, value })
    }

    /// Reads a block after its name. Each label adds a level: `a "b" { … }` is `a { b { … } }`.
    ///
    /// Labels must be on the `line` of the name. Otherwise a forgotten `=` would swallow the next block.
    fn block(&mut self, first: Token, line: usize, depth: usize) -> Option<Node> {
        match first {
            _ if depth > DEPTH_MAX => self.fail(TOO_DEEP),
            Token::Sign('{') => self.value(first, depth),
            Token::Word(key) | Token::Text(key) if self.lexer.line() == line => {
                let next = self.read()?;
                let value = self.block(next, line, depth + 1)?;
                Some(Node::Object(Object { line, members: vec![Member { key, line, value }] }))
            }
            Token::Word(_) | Token::Text(_) | Token::Number(_) | Token::Sign(_) | Token::End => {
                self.fail("expected '=' or '{' after a name")
            }
        }
    }

    fn value(&mut self, first: Token, depth: usize) -> Option<Node> {
        let scalar = match first {
            _ if depth > DEPTH_MAX => return self.fail(TOO_DEEP),
            Token::Sign('{') => return Some(Node::Object(self.object(&Token::Sign('}'), depth))),
            Token::Sign('[') => return Some(Node::List(self.list(depth))),
            Token::Sign(_) | Token::End => return self.fail("expected a value"),
            Token::Text(text) => Some(Value::String(text)),
            Token::Word(word) if self.has_null && word == "null" => Some(Value::Null),
            Token::Word(word) => word.parse().ok().map(Value::Bool),
            Token::Number(word) => number(&word).map(Value::Number),
        };
        scalar.map(Node::Scalar).or_else(|| self.fail("expected a value; texts need quotes"))
    }

    fn list(&mut self, depth: usize) -> Vec<Node> {
        let mut list = Vec::new();
        let mut next = self.read();
        while let Some(first) = next.filter(|next| *next != Token::Sign(']')) {
            list.extend(self.value(first, depth + 1));
            next = match self.read() {
                Some(Token::Sign(',')) => self.read(),
                Some(Token::Sign(']')) | None => None,
                Some(_) => self.fail("expected ',' or ']' in a list"),
            };
        }
        list.shrink_to_fit();
        list
    }
}

/// Parses a number: `80`, `0x50`, the octal `0120`, or `8.0e1`.
fn number(word: &str) -> Option<Number> {
    let (sign, unsigned) = word.strip_prefix('-').map_or((1, word), |unsigned| (-1, unsigned));
    let (digits, radix) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (digits, 16),
        _ if unsigned.contains(['.', 'e', 'E']) => return Number::from_f64(word.parse().ok()?),
        _ if unsigned.starts_with('0') => (unsigned, 8),
        _ => (unsigned, 10),
    };
    // `from_str_radix` would accept a second sign.
    let magnitude = i128::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with(['+', '-']))?;
    Number::from_i128(sign * magnitude)
}

impl Node {
    /// Objects of a key that takes one or a list of them. `None` if there is another value than `null`.
    pub fn objects(&self) -> Option<Vec<&Object>> {
        match self {
            Self::Object(object) => Some(vec![object]),
            Self::List(list) => Some(list.iter().map(Self::objects).collect::<Option<Vec<_>>>()?.concat()),
            Self::Scalar(value) => value.is_null().then(Vec::new),
        }
    }

    /// Value in JSON. Repeated keys are joined by [`add`].
    pub fn to_value(&self) -> Value {
        match self {
            Self::Scalar(value) => value.clone(),
            Self::List(list) => list.iter().map(Self::to_value).collect(),
            Self::Object(object) => {
                let mut fields = Map::new();
                for member in &object.members {
                    add(&mut fields, &member.key, member.value.to_value());
                }
                Value::Object(fields)
            }
        }
    }

    /// True for an empty value, like [`says_nothing`](crate::says_nothing).
    pub fn says_nothing(&self) -> bool {
        match self {
            Self::Scalar(value) => crate::says_nothing(value),
            Self::List(list) => list.iter().all(Self::says_nothing),
            Self::Object(object) => object.members.iter().all(|member| member.value.says_nothing()),
        }
    }

    fn count(&self) -> usize {
        match self {
            Self::Scalar(_) => 1,
            Self::List(list) => 1 + list.iter().map(Self::count).sum::<usize>(),
            Self::Object(object) => object.count(),
        }
    }
}

impl Object {
    /// Number of its values, with itself.
    fn count(&self) -> usize {
        1 + self.members.iter().map(|member| member.value.count()).sum::<usize>()
    }
}

/// Adds a field. If its key is repeated, lists are joined, objects are merged, and any other value replaces
/// the earlier one.
pub fn add(fields: &mut Map<String, Value>, key: &str, value: Value) {
    match (fields.get_mut(key), value) {
        (Some(Value::Array(before)), Value::Array(more)) => before.extend(more),
        (Some(Value::Object(before)), Value::Object(more)) => {
            for (key, value) in more {
                add(before, &key, value);
            }
        }
        (_, value) => {
            fields.insert(key.to_owned(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    fn parse(text: &str) -> Result<serde_json::Value, String> {
        let document = super::parse(text, false);
        document.error.map_or(Ok(super::Node::Object(document.root).to_value()), Err)
    }

    /// The values are those of `hashicorp/hcl` 1.0.0, except that it keeps each object apart in a list.
    #[test]
    fn values_are_those_of_hcl_1() {
        let cases = [
            ("a = [{ n = 1 }]\na = [{ \"n\": 2 },] # b", json!([{"n": 1}, {"n": 2}])),
            ("a = [1] // b\n/* c */ a = [true]", json!([1, true])),
            ("a = 1\na = 2", json!(2)),
            ("a \"b\" c { n = 1 }", json!({"b": {"c": {"n": 1}}})),
            ("a \"b\" { n = 1 }\na \"c\" { n = 2 }", json!({"b": {"n": 1}, "c": {"n": 2}})),
            ("a = [0x50, 0X1e, 0644, 0, -7, -0x10]", json!([80, 30, 420, 0, -7, -16])),
            ("a = [1.5, .5, 1e+3, 010.5]", json!([1.5, 0.5, 1000.0, 10.5])),
            (r#"a = "${f("a")}""#, json!(r#"${f("a")}"#)),
            (r#"a = "$\t${ {"\n"} }\t""#, json!("$\t${ {\"\\n\"} }\t")),
            (r#"a = "\U0001F600\u00e9\xc3\xa9\101\a\v""#, json!("😀ééA\u{7}\u{b}")),
            ("a = \"x\ty\"", json!("x\ty")),
            ("a = <<-E\n  x\n    y\n  E\n", json!("x\n  y\n")),
            ("a = <<-E\r\n  x\r\n  E\r\n", json!("x\n")),
            ("a = <<-E\n  x\n y\n  E\n", json!("  x\n y\n")),
            ("a = <<E\n  x E\nE\n", json!("  x E\n")),
            ("a = <<E\n  x\n  E\n", json!("  x\n  ")),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text), Ok(json!({"a": expected})), "{text}");
        }
    }

    #[test]
    fn files_of_0_4_0_keep_their_meaning() {
        assert_eq!(parse("service { token = \"a${b\" }"), Ok(json!({"service": {"token": "a${b"}})));
        assert_eq!(parse("a = \"${x\"\nb = \"}\""), Ok(json!({"a": "${x", "b": "}"})));
        assert_eq!(parse("X+Y = 1"), Ok(json!({"X+Y": 1})));
    }

    #[test]
    fn errors_name_the_line() {
        let cases = [
            ("a = 1\nservice {", "line 2: a '{' isn't closed"),
            ("a = web", "line 1: expected a value; texts need quotes"),
            ("\n\nservice \"web\" = {}", "line 3: expected '=' or '{' after a name"),
            ("a = 089", "line 1: expected a value; texts need quotes"),
            ("a = 0x-5", "line 1: expected a value; texts need quotes"),
            ("a = <<E\nx\nE\nb = \"${\n}\"\nc = $", "line 6: expected a value"),
            ("a = \"${x\"\nb = $", "line 2: expected a value"),
            ("a = \"${x", "line 1: a '${' in a text isn't closed"),
            ("datacenter \"dc1\"\nservice { name = \"web\" }", "line 2: expected '=' or '{' after a name"),
            ("a = \"x", "line 1: a quote isn't closed"),
            ("a = [1 2]", "line 1: expected ',' or ']' in a list"),
            ("a = <<END\nx", "line 1: the text that begins here has no end"),
            ("/* a", "line 1: this comment isn't closed"),
            ("= 1", "line 1: expected a name"),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text).unwrap_err(), expected, "{text}");
        }
        for yaml in ["service:\n  name: web\n", "# shop\n---\nname: web", "- name: web"] {
            assert!(parse(yaml).unwrap_err().ends_with("only HCL and JSON are read"), "{yaml}");
        }
        for text in [r#"a = "\q""#, r#"a = "\xff""#, r#"a = "\400""#, r#"a = "\ud83d""#, r#"a = "\u00é""#] {
            assert!(parse(text).unwrap_err().starts_with("line 1: invalid escape"), "{text}");
        }
        for deep in [format!("a = {}", "[".repeat(100_000)), "a ".repeat(100_000), "a {".repeat(100_000)] {
            assert!(parse(&deep).unwrap_err().contains("nested too deeply"));
        }
        let error = super::parse_any(&"[".repeat(100_000)).unwrap_err();
        assert!(error.ends_with(&format!("the limit is {} levels", super::DEPTH_MAX)), "{error}");
    }
}
