//! Errors about files that may hold tokens. They reach the log and clients, so they name the place and quote
//! no value.

use spine_model::names::{TOKEN_BYTES_MIN, nearest};

/// Message of a parser with `...` in the place of the values that it quotes. Names of fields and expected
/// words stay.
pub fn without_values(message: &str) -> String {
    // Serde puts texts in double quotes, with escapes.
    let mut result = String::new();
    let mut chars = message.chars();
    while let Some(c) = chars.next() {
        result.push(c);
        if c == '"' {
            while let Some(quoted) = chars.next().filter(|quoted| *quoted != '"') {
                if quoted == '\\' {
                    chars.next();
                }
            }
            result.push_str("...\"");
        }
    }
    // No field has a name as long as a token.
    if let Some(start) = result.find("unknown field `").map(|at| at + "unknown field `".len())
        && let Some(length) = result[start..].find('`').filter(|length| *length >= TOKEN_BYTES_MIN)
    {
        result.replace_range(start..start + length, "...");
    }
    // Serde puts other values in backticks, without escapes.
    for kind in ["unknown variant `", "integer `", "floating point `", "character `"] {
        if let Some(at) = result.find(kind) {
            let start = at + kind.len();
            let end = result.rfind("`, expected").or_else(|| result.rfind('`'));
            let end = end.filter(|end| *end >= start).unwrap_or(result.len());
            result.replace_range(start..end, "...");
        }
    }
    result
}

/// The same for a response of Consul's API, which also puts values in single quotes, without escapes.
pub fn response_without_values(message: &str) -> String {
    let mut result = without_values(message);
    // An apostrophe follows a letter.
    if let (Some(at), Some(end)) = (result.find(" '"), result.rfind('\''))
        && end > at + 1
    {
        result.replace_range(at + 2..end, "...");
    }
    result
}

/// Error in a TOML file with its line and column. The parser's own text shows the whole line.
pub(crate) fn toml_error(text: &str, error: &toml::de::Error) -> toml::de::Error {
    let message = without_values(error.message());
    let message = with_nearest_key(&message).unwrap_or(message);
    let before = error.span().and_then(|span| text.get(..span.start));
    serde::de::Error::custom(match before {
        Some(before) => {
            let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
            format!("line {}, column {column}: {message}", before.matches('\n').count() + 1)
        }
        None => message,
    })
}

/// The parser lists all keys after an unknown one. The nearest of them is more helpful.
fn with_nearest_key(message: &str) -> Option<String> {
    let (key, known) = message.strip_prefix("unknown field `")?.split_once("`, expected ")?;
    let nearest = nearest(key, known.split('`').skip(1).step_by(2)).filter(|_| key != "...");
    let hint = nearest.map_or_default(|nearest| format!("; the nearest known key is `{nearest}`"));
    Some(format!("unknown key `{key}`{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_go_and_the_rest_stays() {
        for (message, expected) in [
            (
                r#"header.X: invalid type: string "a\"b", expected a sequence"#,
                r#"header.X: invalid type: string "...", expected a sequence"#,
            ),
            (
                "unknown variant `a`b`, expected `on` or `off`",
                "unknown variant `...`, expected `on` or `off`",
            ),
            (
                "invalid type: integer `17`, expected a string",
                "invalid type: integer `...`, expected a string",
            ),
            ("is not a-z, '-' and '_'", "is not a-z, '-' and '_'"),
            (
                "unknown field `5ec2e7aa-1111-2222-3333-444455556666`, expected `a`",
                "unknown field `...`, expected `a`",
            ),
            ("unknown field `nmae`", "unknown field `nmae`"),
            (r#"a quote "without end"#, r#"a quote "...""#),
        ] {
            assert_eq!(without_values(message), expected);
        }
    }

    #[test]
    fn a_response_loses_its_values_in_single_quotes() {
        for (message, expected) in [
            ("Invalid check status: 'a'b'", "Invalid check status: '...'"),
            ("it isn't a list, and can't be", "it isn't a list, and can't be"),
        ] {
            assert_eq!(response_without_values(message), expected);
        }
    }
}
