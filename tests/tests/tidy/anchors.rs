//! Check that the `#anchor` of a link names a heading of its target.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use crate::links::{join, links};

/// Links to a heading that doesn't exist. `documents` has the text for each path. Links to other files and to
/// other sites aren't checked.
pub(crate) fn violations(documents: &BTreeMap<&str, String>) -> Vec<String> {
    let known: BTreeMap<_, _> = documents.iter().map(|(path, text)| (*path, anchors(text))).collect();
    let mut found = Vec::new();
    for (path, text) in documents {
        let folder = Path::new(path).parent().unwrap_or(Path::new(""));
        for (number, line) in prose(text) {
            for (file, anchor) in links(line).filter_map(|target| target.split_once('#')) {
                let target = if file.is_empty() { (*path).to_owned() } else { join(folder, file) };
                if known.get(target.as_str()).is_some_and(|anchors| !anchors.contains(anchor)) {
                    found.push(format!("{path}:{number}: {target} has no heading #{anchor}"));
                }
            }
        }
    }
    found
}

/// Anchors that GitHub gives the headings of a document. A repeated heading gets `-1`, `-2` and so on.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings =
        prose(text).filter_map(|(_, line)| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    let mut anchors = BTreeSet::new();
    for heading in headings {
        let kept =
            heading.trim().chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
        let first = kept.collect::<String>().to_lowercase().replace(' ', "-");
        let mut anchor = first.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{first}-{repeats}");
        }
    }
    anchors
}

/// Lines outside of code blocks, with their numbers. A comment of the shell looks like a heading.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

#[cfg(test)]
mod tests {
    use super::violations;

    const PAGE: &str = "# Title\n## etcd's `--api`, 0.4\n```sh\n# comment\n```\n## Title\n[a](#title)";

    fn check(links: &str) -> Vec<String> {
        violations(&[("docs/a.md", PAGE.to_owned()), ("node/b.md", links.to_owned())].into())
    }

    #[test]
    fn accepts_the_anchors_that_github_makes() {
        let links =
            "[a](../docs/a.md#etcds---api-04) [b](../docs/a.md#title-1) [c](https://example.org/a.md#x)";
        assert_eq!(check(links), [""; 0]);
    }

    #[test]
    fn finds_anchors_without_a_heading() {
        assert_eq!(
            check("[a](../docs/a.md#comment) [b](../docs/a.md#title-2)\n[c](#title)"),
            [
                "node/b.md:1: docs/a.md has no heading #comment",
                "node/b.md:1: docs/a.md has no heading #title-2",
                "node/b.md:2: node/b.md has no heading #title",
            ]
        );
    }
}
