//! Command lines that a person copies into a shell. Their words may come from any client.

/// `spine COMMAND` with arguments and options. An option without a value is left out.
pub fn spine(command: &str, arguments: &[&str], options: &[(&str, &str)]) -> String {
    let given = options.iter().filter(|(_, value)| !value.is_empty());
    let options =
        given.map(|(name, value)| format!(" --{name}={}", quoted(value))).collect::<Vec<_>>().concat();
    let words = arguments.iter().map(|word| format!(" {}", quoted(word))).collect::<Vec<_>>().concat();
    if arguments.iter().any(|word| word.starts_with('-')) {
        return format!("spine {command}{options} --{words}");
    }
    format!("spine {command}{words}{options}")
}

/// Word that sh, bash, zsh and fish all take as it is.
pub fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@=+".contains(c);
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let escaped = word.chars().map(|c| match c {
        // Within quotes, fish takes a backslash as an escape.
        '\'' | '\\' => format!("'\\{c}'"),
        // A terminal would act on it while the line is pasted.
        _ if c.is_control() => " ".to_owned(),
        _ => c.to_string(),
    });
    format!("'{}'", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::spine;

    #[test]
    fn a_name_becomes_no_option_and_no_second_command() {
        assert_eq!(
            spine("maint write", &["a-1"], &[("node", "n"), ("reason", "")]),
            "spine maint write a-1 --node=n"
        );
        assert_eq!(
            spine("x", &["--addr=evil", "*"], &[("node", "-n")]),
            "spine x --node=-n -- --addr=evil '*'"
        );
        assert_eq!(spine("x", &["\\'; id\u{3}$(id)"], &[]), r"spine x ''\\''\''; id $(id)'");
    }
}
