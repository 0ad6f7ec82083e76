//! Definition files in HCL, the language of Consul's configuration, as JSON values.
//!
//! ```text
//! service {                       {"service": {"name": "web",
//!   name = "web"                               "check": [{"ttl": "10s"}, {"ttl": "20s"}]}}
//!   check { ttl = "10s" }
//!   check { ttl = "20s" }
//! }
//! ```

use serde_json::{Map, Number, Value};
use spine_consul::hcl::{Lexer, SyntaxError, Token};

/// Nesting of values. A service with a check and its headers has five levels.
const DEPTH_MAX: usize = 32;

/// Keys that take a list of objects. Under any other key, `key = { … }` replaces the earlier object.
const LISTS: &[&str] = &["service", "services", "check", "checks", "upstreams", "paths", "ports"];

/// Parses a file. `${` is ordinary text, as in release 0.4.0, if it would otherwise make the file invalid or
/// swallow the values after it. Of two errors, that of the reading which came further is returned.
pub(super) fn parse(text: &str) -> Result<Value, SyntaxError> {
    let read = |mut lexer| object(&mut lexer, &Token::End, 0);
    match (read(Lexer::new(text)), read(Lexer::without_interpolations(text))) {
        (Ok(interpolated), Ok(plain)) if count(&plain) > count(&interpolated) => Ok(plain),
        (Ok(value), _) | (_, Ok(value)) => Ok(value),
        (Err(interpolated), Err(plain)) => {
            Err(if plain.line > interpolated.line { plain } else { interpolated })
        }
    }
}

/// Number of the values in a value, with itself.
fn count(value: &Value) -> usize {
    1 + match value {
        Value::Array(list) => list.iter().map(count).sum(),
        Value::Object(members) => members.values().map(count).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Reads the members of an object up to its end: a brace, or the end of the file.
fn object(lexer: &mut Lexer<'_>, end: &Token, depth: usize) -> Result<Value, SyntaxError> {
    let mut members = Map::new();
    let mut next = lexer.read()?;
    while next != *end {
        let key = match next {
            Token::Word(key) | Token::Number(key) | Token::Text(key) => key,
            Token::Sign(_) => return Err(lexer.error("expected a name")),
            Token::End => return Err(lexer.error("a '{' isn't closed")),
        };
        let line = lexer.line();
        let member = match lexer.read()? {
            Token::Sign('=' | ':') => {
                let first = lexer.read()?;
                let value = value(lexer, first, depth + 1)?;
                if value.is_object() && !LISTS.contains(&key.to_ascii_lowercase().as_str()) {
                    members.remove(&key);
                }
                value
            }
            first => block(lexer, first, line, depth + 1)?,
        };
        add(&mut members, key, member);
        next = lexer.read()?;
        if next == Token::Sign(',') {
            next = lexer.read()?;
        }
    }
    Ok(Value::Object(members))
}

/// Reads a block after its name. Each label adds a level: `a "b" { … }` is `a { b { … } }`.
///
/// Labels must be on the `line` of the name. Otherwise a forgotten `=` would swallow the next block.
fn block(lexer: &mut Lexer<'_>, first: Token, line: usize, depth: usize) -> Result<Value, SyntaxError> {
    check_depth(lexer, depth)?;
    match first {
        Token::Sign('{') => object(lexer, &Token::Sign('}'), depth),
        Token::Word(label) | Token::Text(label) if lexer.line() == line => {
            let next = lexer.read()?;
            Ok(Value::Object(Map::from_iter([(label, block(lexer, next, line, depth + 1)?)])))
        }
        Token::Word(_) | Token::Text(_) | Token::Number(_) | Token::Sign(_) | Token::End => {
            Err(lexer.error("expected '=' or '{' after a name"))
        }
    }
}

fn value(lexer: &mut Lexer<'_>, first: Token, depth: usize) -> Result<Value, SyntaxError> {
    check_depth(lexer, depth)?;
    let unquoted = lexer.error("expected a value; texts need quotes");
    match first {
        Token::Sign('{') => object(lexer, &Token::Sign('}'), depth),
        Token::Sign('[') => list(lexer, depth),
        Token::Text(text) => Ok(Value::String(text)),
        Token::Word(word) => word.parse().map(Value::Bool).map_err(|_| unquoted),
        Token::Number(word) => number(&word).map(Value::Number).ok_or(unquoted),
        Token::Sign(_) | Token::End => Err(lexer.error("expected a value")),
    }
}

fn list(lexer: &mut Lexer<'_>, depth: usize) -> Result<Value, SyntaxError> {
    let mut list = Vec::new();
    let mut next = lexer.read()?;
    while next != Token::Sign(']') {
        list.push(value(lexer, next, depth + 1)?);
        next = lexer.read()?;
        if next == Token::Sign(',') {
            next = lexer.read()?;
        } else if next != Token::Sign(']') {
            return Err(lexer.error("expected ',' or ']' in a list"));
        }
    }
    Ok(Value::Array(list))
}

fn check_depth(lexer: &Lexer<'_>, depth: usize) -> Result<(), SyntaxError> {
    if depth > DEPTH_MAX { Err(lexer.error("the values are nested too deeply")) } else { Ok(()) }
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

/// Adds a member. As in HCL 1, the objects and lists of a repeated key are collected in one list, and any
/// other value replaces the earlier one.
fn add(members: &mut Map<String, Value>, key: String, value: Value) {
    match members.get_mut(&key) {
        Some(before @ (Value::Array(_) | Value::Object(_))) if value.is_array() || value.is_object() => {
            let mut all = super::listed(before.take());
            all.extend(super::listed(value));
            *before = Value::Array(all);
        }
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
        let notes = "  first\n  second\n";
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

    /// The values are those of `hashicorp/hcl` 1.0.0, except that it puts a single object into a list, too.
    #[test]
    fn values_are_those_of_hcl_1() {
        let cases = [
            ("a = [{ n = 1 }]\na = [{ n = 2 }]", json!([{"n": 1}, {"n": 2}])),
            ("a = [1]\na = [2]", json!([1, 2])),
            ("a = 1\na = 2", json!(2)),
            ("a \"b\" c { n = 1 }", json!({"b": {"c": {"n": 1}}})),
            ("a \"b\" { n = 1 }\na \"c\" { n = 2 }", json!([{"b": {"n": 1}}, {"c": {"n": 2}}])),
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
    fn repeated_services_and_checks_are_collected() {
        let services = parse("service = { n = 1 }\nservice = { n = 2 }");
        assert_eq!(services, Ok(json!({"service": [{"n": 1}, {"n": 2}]})));
        let checks = parse("Check { n = 1 }\nCheck = { n = 2 }\nCheck { n = 3 }");
        assert_eq!(checks, Ok(json!({"Check": [{"n": 1}, {"n": 2}, {"n": 3}]})));
    }

    #[test]
    fn files_of_0_4_0_keep_their_meaning() {
        assert_eq!(parse("meta = { a = 1 }\nmeta = { b = 2 }"), Ok(json!({"meta": {"b": 2}})));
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
            assert_eq!(parse(text).unwrap_err().to_string(), expected, "{text}");
        }
        for text in [r#"a = "\q""#, r#"a = "\xff""#, r#"a = "\400""#, r#"a = "\ud83d""#, r#"a = "\u00é""#] {
            assert!(parse(text).unwrap_err().to_string().starts_with("line 1: invalid escape"), "{text}");
        }
        for deep in [format!("a = {}", "[".repeat(100_000)), "a ".repeat(100_000), "a {".repeat(100_000)] {
            assert!(parse(&deep).unwrap_err().to_string().contains("nested too deeply"));
        }
    }
}
