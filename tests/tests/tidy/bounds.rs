//! Check that a test reaches every bound: a test of one of the server's crates names it.
//!
//! A name doesn't prove that the test reaches the bound. But it leads everyone who changes a bound to its
//! test. Rust tests name a bound by its path, `limits::NAME`; golden scripts name it in a comment.

use std::collections::{BTreeMap, HashSet};

use proc_macro2::TokenTree;

use crate::source::{Source, each_stream, is_word};

/// Bounds that neither a test nor a script names.
pub(crate) fn unreached(limits: &[Source], sources: &[Source], scripts: &[String]) -> Vec<String> {
    let of_the_server = sources.iter().filter(|source| source.path.starts_with("node/"));
    let mut named: HashSet<String> = of_the_server.flat_map(named_in_tests).collect();
    named.extend(scripts.iter().flat_map(|script| words_in_comments(script)).map(str::to_owned));
    let bounds = limits.iter().flat_map(|file| constants(file).into_iter().map(|bound| (&file.path, bound)));
    bounds
        .filter(|(_, bound)| !named.contains(bound))
        .map(|(path, bound)| {
            format!(
                "{path}: no test names limits::{bound}: write one that goes past it and sees what becomes of that"
            )
        })
        .collect()
}

/// Names of bounds in more than one crate, for which `limits::NAME` is ambiguous.
pub(crate) fn ambiguous(limits: &[Source]) -> Vec<String> {
    let mut first: BTreeMap<String, &str> = BTreeMap::new();
    let mut found = Vec::new();
    for source in limits {
        for bound in constants(source) {
            if let Some(other) = first.insert(bound.clone(), &source.path) {
                found.push(format!("{}: {bound} is the name of a bound in {other}, too", source.path));
            }
        }
    }
    found
}

/// Names of all `pub const NAME`.
fn constants(limits: &Source) -> Vec<String> {
    let mut found = Vec::new();
    each_stream(&limits.tokens, &mut |tokens| {
        let named = tokens.windows(3).filter_map(|three| match three {
            [public, constant, TokenTree::Ident(name)]
                if is_word(public, "pub") && is_word(constant, "const") && *name != "fn" =>
            {
                Some(name.to_string())
            }
            _ => None,
        });
        found.extend(named);
    });
    found
}

/// Names in all paths that end with `limits::NAME`, in test files and in modules named `tests`.
fn named_in_tests(source: &Source) -> Vec<String> {
    let is_test =
        |module: &[String]| source.path.contains("/tests/") || module.iter().any(|name| name == "tests");
    let names = source.names();
    let in_tests = names.iter().filter(|named| is_test(&named.module));
    in_tests
        .filter_map(|named| match &named.segments[..] {
            [.., module, name] if module == "limits" => Some(name.clone()),
            _ => None,
        })
        .collect()
}

fn words_in_comments(script: &str) -> impl Iterator<Item = &str> {
    let comments = script.lines().filter_map(|line| line.strip_prefix('#'));
    comments.flat_map(|comment| comment.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
}

#[cfg(test)]
mod tests {
    use super::{ambiguous, unreached};
    use crate::source::Source;

    const LIMITS: &str = "pub const fn bound() {} pub const A_MAX: usize = 1; pub const B_MAX: usize = 2; \
                          pub const C_MAX: usize = 3; pub const D_MAX: usize = 4; const E_MAX: usize = 5;";

    #[test]
    fn finds_bounds_that_no_test_names() {
        let sources = [
            ("node/registry/tests/bounds.rs", "use spine_registry::limits::{A_MAX, Other}; // limits::D_MAX"),
            ("node/src/a.rs", "fn f() { limits::D_MAX } mod tests { fn t() { limits::B_MAX } }"),
            ("client/tests/elsewhere.rs", "fn t() { limits::D_MAX }"),
            ("node/tests/local.rs", "const D_MAX: usize = 4; fn t() { D_MAX }"),
        ]
        .map(|(path, text)| Source::parse(path, text));
        let script = "# Past C_MAX, and D_MAXIMUM.\nput D_MAX\n".to_owned();
        let found = unreached(&[Source::parse("node/registry/src/limits.rs", LIMITS)], &sources, &[script]);
        assert_eq!(
            found,
            [
                "node/registry/src/limits.rs: no test names limits::D_MAX: write one that goes past it and sees what \
                 becomes of that"
            ]
        );
    }

    #[test]
    fn finds_names_that_two_crates_give() {
        let limits = ["a.rs", "b.rs"].map(|path| Source::parse(path, "pub const A_MAX: usize = 1;"));
        assert_eq!(ambiguous(&limits), ["b.rs: A_MAX is the name of a bound in a.rs, too"]);
    }
}
