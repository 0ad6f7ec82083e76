//! Checks that the documents stay short, and describe only the current release.

/// Pages that may name a release. The results name the build that was measured.
const ABOUT_RELEASES: [&str; 3] = ["node/CHANGELOG.md", "docs/upgrading.md", "tests/results/performance.md"];
/// Greatest numbers of words, as `wc -w` counts them.
const MANUAL_WORDS_MAX: usize = 25_000;
const ALL_WORDS_MAX: usize = 100_000;

/// Lines of a document that name a release of Spine, such as `0.6.0`.
pub(crate) fn releases(path: &str, text: &str) -> Vec<String> {
    let is_release = |word: &str| {
        let minor = word.trim_matches('.').strip_prefix("0.").and_then(|rest| rest.strip_suffix(".0"));
        minor.is_some_and(|minor| minor.len() == 1)
    };
    let lines = text.lines().zip(1..).filter(|_| !ABOUT_RELEASES.contains(&path));
    lines
        .filter(|(line, _)| line.split(|c: char| !c.is_ascii_digit() && c != '.').any(is_release))
        .map(|(_, number)| format!("{path}:{number}: only the changelog and the upgrade page name a release"))
        .collect()
}

/// Budgets of words that these documents exceed. The manual is `docs/` without its folders.
pub(crate) fn too_long(documents: &[(&str, String)]) -> Vec<String> {
    let (mut manual, mut all) = (0, 0);
    for (path, text) in documents {
        let words = text.split_whitespace().count();
        all += words;
        if path.strip_prefix("docs/").is_some_and(|name| !name.contains('/')) {
            manual += words;
        }
    }
    [("the manual", manual, MANUAL_WORDS_MAX), ("all Markdown", all, ALL_WORDS_MAX)]
        .into_iter()
        .filter(|(_, words, limit)| words > limit)
        .map(|(name, words, limit)| format!("{name} has {words} words, and may have {limit}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_releases_but_no_addresses_or_times() {
        let text = "Since 0.6.0.\n127.0.0.1, 0.0.0.0 and 10.0.5.0 after 0.5 s\n`spine-0.7.0/`";
        assert_eq!(releases("docs/keys.md", text).len(), 2);
        assert!(releases("docs/upgrading.md", text).is_empty());
    }

    #[test]
    fn finds_each_exceeded_budget() {
        let exceeded = |path, words| too_long(&[(path, "word ".repeat(words))]);
        assert!(exceeded("docs/keys.md", MANUAL_WORDS_MAX).is_empty());
        assert_eq!(exceeded("docs/keys.md", 25_001), ["the manual has 25001 words, and may have 25000"]);
        assert!(exceeded("docs/reference/keys.md", ALL_WORDS_MAX).is_empty());
        assert_eq!(exceeded("docs/reference/keys.md", ALL_WORDS_MAX + 1).len(), 1);
    }
}
