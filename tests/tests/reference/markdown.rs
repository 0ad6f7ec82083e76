//! Pages in Markdown, and the conversion of plain text for them.

use std::sync::LazyLock;

use regex::Regex;

/// Width at which paragraphs are wrapped.
const COLUMNS: usize = 120;

/// Page that is being written.
pub(crate) struct Page {
    lines: Vec<String>,
}

impl Page {
    pub(crate) fn new(title: &str) -> Self {
        Self { lines: vec![format!("# {title}")] }
    }

    pub(crate) fn heading(&mut self, level: usize, title: &str) {
        self.block([format!("{} {title}", "#".repeat(level))]);
    }

    /// Adds a paragraph of Markdown, wrapped anew.
    pub(crate) fn paragraph(&mut self, text: &str) {
        self.block(wrap(text, COLUMNS));
    }

    /// Adds a list, unless it is empty. Each item begins with its indentation and `- `.
    pub(crate) fn list(&mut self, items: impl IntoIterator<Item = String>) {
        let mut lines = Vec::new();
        for item in items {
            let (indent, text) = item.split_once("- ").unwrap();
            for (at, line) in wrap(text, COLUMNS - indent.len() - 2).iter().enumerate() {
                let marker = if at == 0 { '-' } else { ' ' };
                lines.push(format!("{indent}{marker} {line}"));
            }
        }
        if !lines.is_empty() {
            self.block(lines);
        }
    }

    pub(crate) fn code(&mut self, language: &str, text: &str) {
        self.block([format!("```{language}\n{text}\n```")]);
    }

    /// Adds a table, unless it has no rows.
    pub(crate) fn table<const N: usize>(
        &mut self,
        head: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) {
        let line = |cells: [String; N]| {
            let cells = cells.map(|cell| cell.split_whitespace().collect::<Vec<_>>().join(" "));
            format!("| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
        };
        let rows: Vec<String> = rows.into_iter().map(line).collect();
        if !rows.is_empty() {
            let head = [line(head.map(str::to_owned)), format!("|{}", "---|".repeat(N))];
            self.block(head.into_iter().chain(rows));
        }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.join("\n") + "\n"
    }

    fn block(&mut self, lines: impl IntoIterator<Item = String>) {
        self.lines.push(String::new());
        self.lines.extend(lines);
    }
}

fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut is_code = false;
    // Code in backticks stays on one line, where it can be searched for.
    let words = text.split(|letter: char| {
        is_code ^= letter == '`';
        letter.is_whitespace() && !is_code
    });
    for word in words.filter(|word| !word.is_empty()) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < columns => {
                line.extend([" ", word]);
            }
            // At the start of a line, a dash would begin a list.
            _ if word == "-" => lines.push("\\-".to_owned()),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Converts a text for a terminal: flags become code, and signs outside of backticks lose their meaning.
pub(crate) fn from_plain(text: &str) -> String {
    static FLAG: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\B--[a-z][a-z0-9-]*").unwrap());
    let convert = |(at, part): (usize, &str)| {
        if at % 2 == 1 {
            return part.to_owned();
        }
        FLAG.replace_all(&part.replace('<', "&lt;").replace('*', "\\*"), "`$0`").into_owned()
    };
    text.split('`').enumerate().map(convert).collect::<Vec<_>>().join("`")
}

/// Link to a heading of the same page.
pub(crate) fn link(text: &str, heading: &str) -> String {
    format!("[{text}](#{})", heading.to_lowercase().replace(' ', "-"))
}

#[test]
fn plain_text_stays_text_in_a_table() {
    let mut page = Page::new("Title");
    page.table(["a"], [[from_plain("Needs --tls-key,\n <a|b> or *, not `--x <*>`")]]);
    assert_eq!(
        page.text(),
        "# Title\n\n| a |\n|---|\n| Needs `--tls-key`, &lt;a\\|b> or \\*, not `--x <*>` |\n"
    );
}
