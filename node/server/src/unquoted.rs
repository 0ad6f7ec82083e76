//! Errors about files that may hold tokens. They reach the log and clients, so they name the place and quote
//! no value.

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
    // It puts other values in backticks, without escapes.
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

/// Error in a TOML file with its line and column. The parser's own text shows the whole line.
pub fn toml_error(text: &str, error: &toml::de::Error) -> toml::de::Error {
    let message = without_values(error.message());
    let before = error.span().and_then(|span| text.get(..span.start));
    serde::de::Error::custom(match before {
        Some(before) => {
            let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
            format!("line {}, column {column}: {message}", before.matches('\n').count() + 1)
        }
        None => message,
    })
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
            ("unknown field `nmae`", "unknown field `nmae`"),
            (r#"a quote "without end"#, r#"a quote "...""#),
        ] {
            assert_eq!(without_values(message), expected);
        }
    }
}
