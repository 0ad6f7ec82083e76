//! PEM files with damaged line ends. A certificate or key that was passed through an environment variable has
//! often lost its line ends, or has them written as `\n`.

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// Returns the PEM sections of `text`, with each marker on a line of its own and without white space in the
/// data. Text outside of sections is dropped.
pub(super) fn with_line_ends(text: &str) -> String {
    let text = text.replace("\\r", "\r").replace("\\n", "\n");
    let mut repaired = String::new();
    let mut rest = text.as_str();
    while let Some((begin, data, after)) = next_section(rest) {
        repaired.push_str(begin);
        repaired.push('\n');
        data.split_whitespace().for_each(|part| repaired.push_str(part));
        repaired.push('\n');
        repaired.push_str(&begin.replacen("BEGIN", "END", 1));
        repaired.push('\n');
        rest = after;
    }
    repaired
}

/// Begin marker of the next section, its data, and the text after the section.
fn next_section(text: &str) -> Option<(&str, &str, &str)> {
    let text = &text[text.find(BEGIN)?..];
    let label = BEGIN.len() + text[BEGIN.len()..].find(DASHES)?;
    let (begin, rest) = text.split_at(label + DASHES.len());
    let (data, after) = rest.split_once(&begin.replacen("BEGIN", "END", 1))?;
    Some((begin, data, after))
}

/// Returns true if the private key is encrypted with a password.
pub(super) fn is_encrypted(text: &str) -> bool {
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}

#[cfg(test)]
mod tests {
    use super::with_line_ends;

    #[test]
    fn line_ends_are_restored() {
        let whole = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n";
        let wrapped =
            "Subject: x\r\n-----BEGIN CERTIFICATE-----\r\nYW\r\nJj\r\n-----END CERTIFICATE-----\r\n";
        for saved in [
            whole.to_owned(),
            wrapped.to_owned(),
            whole.replace('\n', " "),
            whole.replace('\n', ""),
            whole.replace('\n', "\\n"),
            whole.replace('\n', "\\r\\n"),
        ] {
            assert_eq!(with_line_ends(&saved), whole, "{saved:?}");
            assert_eq!(with_line_ends(&saved.repeat(2)), whole.repeat(2));
        }
        assert_eq!(with_line_ends("-----BEGIN CERTIFICATE-----\nYWJj"), "");
        assert_eq!(with_line_ends("nothing"), "");
    }
}
