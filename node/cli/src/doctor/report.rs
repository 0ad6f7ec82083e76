//! Layout of findings for people.
//!
//! ```text
//! members      FAIL     n2: the leader has lost contact with it; from here:
//!                       10.0.0.2:8502: Connection refused (os error 111)
//!                       To do: start it, or find out why it can't be reached
//! leader       ok       n1, in term 3
//! ```

use std::{cmp::Reverse, collections::BTreeSet};

use clap::builder::styling::Style;

use super::finding::{Finding, Verdict};
use crate::print::{colour, sanitize, wrap};

/// Checks that a summary shows even without a problem.
const ALWAYS_SHOWN: [&str; 8] =
    ["quorum", "leader", "peer TLS", "certificates", "backups", "mirror", "links", "sync"];
/// Widths of the first two columns, with the blanks after them.
const CHECK_WIDTH: usize = 14;
const RESULT_WIDTH: usize = 9;
/// Least width of the text, however narrow the terminal is.
const TEXT_WIDTH_MIN: usize = 20;

/// A line of the report.
pub(super) struct Line {
    /// Check and result, in the first line of a finding.
    head: Option<(&'static str, Verdict)>,
    text: String,
}

impl Line {
    pub(super) fn render(&self, is_coloured: bool) -> String {
        let text = sanitize(&self.text);
        let Some((check, result)) = self.head else {
            return format!("{:CHECK_WIDTH$}{:RESULT_WIDTH$}{text}", "", "");
        };
        let style = match result {
            _ if !is_coloured => Style::new(),
            Verdict::Ok => colour::GOOD,
            Verdict::Unknown | Verdict::Warn => colour::DOUBTFUL,
            Verdict::Fail => colour::BAD,
        };
        let result = result.as_str();
        let blanks = RESULT_WIDTH - result.len();
        format!("{check:CHECK_WIDTH$}{style}{result}{style:#}{:blanks$}{text}", "")
    }
}

/// Lines for all findings, in the order of the checks. Without a `width` nothing is wrapped, so that `grep`
/// finds whole findings.
pub(super) fn full(findings: &[Finding], width: Option<usize>) -> Vec<Line> {
    lines(&paragraphs(findings), width)
}

/// Lines for the problems, the worst first, and for a few checks without one. The others are counted.
pub(super) fn summary(findings: &[Finding], width: Option<usize>) -> Vec<Line> {
    let is_shown = |finding: &&Finding| {
        !finding.remedy.is_empty()
            || (Verdict::of(finding) == Verdict::Ok && ALWAYS_SHOWN.contains(&finding.subject))
    };
    let (shown, hidden): (Vec<_>, Vec<_>) = findings.iter().partition(is_shown);
    let checks = |result| -> BTreeSet<_> {
        hidden
            .iter()
            .filter(|finding| Verdict::of(finding) == result)
            .map(|finding| finding.subject)
            .collect()
    };
    let mut all = paragraphs(shown);
    let unmeasured = Vec::from_iter(checks(Verdict::Unknown));
    if !unmeasured.is_empty() {
        let text = format!("not measured, or not on every server: {}", unmeasured.join(", "));
        all.push(Paragraph::of_others(Verdict::Unknown, text));
    }
    match checks(Verdict::Ok).len() {
        0 => {}
        count => {
            all.push(Paragraph::of_others(Verdict::Ok, format!("{count} more; --all shows every check")));
        }
    }
    all.sort_by_key(|paragraph| Reverse(paragraph.result));
    lines(&all, width)
}

/// Findings that differ only in their server.
struct Paragraph<'a> {
    check: &'static str,
    result: Verdict,
    servers: Vec<&'a str>,
    text: String,
    remedy: &'a str,
}

impl Paragraph<'_> {
    fn of_others(result: Verdict, text: String) -> Self {
        Self { check: "other checks", result, servers: Vec::new(), text, remedy: "" }
    }
}

fn paragraphs<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Paragraph<'a>> {
    let mut all: Vec<Paragraph<'a>> = Vec::new();
    for finding @ Finding { subject: check, server, text: measured, remedy, .. } in findings {
        let result = &Verdict::of(finding);
        let server = Some(server.as_str()).filter(|server| !server.is_empty());
        let is_equal = |other: &&mut Paragraph<'a>| {
            (other.check, other.result, &other.text, other.remedy) == (*check, *result, measured, &**remedy)
        };
        match all.iter_mut().find(is_equal) {
            Some(equal) => equal.servers.extend(server),
            None => all.push(Paragraph {
                check,
                result: *result,
                servers: server.into_iter().collect(),
                text: measured.clone(),
                remedy,
            }),
        }
    }
    all
}

fn lines(paragraphs: &[Paragraph<'_>], width: Option<usize>) -> Vec<Line> {
    let room = width.unwrap_or(usize::MAX).saturating_sub(CHECK_WIDTH + RESULT_WIDTH).max(TEXT_WIDTH_MIN);
    let mut lines = Vec::new();
    for (at, Paragraph { check, result, servers, text, remedy }) in paragraphs.iter().enumerate() {
        let separator = if servers.is_empty() { "" } else { ": " };
        let mut texts = wrap(&format!("{}{separator}{text}", servers.join(", ")), room);
        // Neighbours with the same advice get it once, after the last of them.
        if !remedy.is_empty() && paragraphs.get(at + 1).is_none_or(|next| next.remedy != *remedy) {
            texts.extend(wrap(&format!("To do: {remedy}"), room));
        }
        for (number, text) in texts.into_iter().enumerate() {
            lines.push(Line { head: (number == 0).then_some((*check, *result)), text });
        }
    }
    lines
}
