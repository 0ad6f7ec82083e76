//! Check that the product reads nothing to its end without a bound. `spine_file` has the functions for that.

use proc_macro2::TokenTree;

use crate::source::{NamedPath, Source, each_stream, is_word};

/// Functions that read a whole file, as a module and a name in it.
const FUNCTIONS: &[(&str, &str)] = &[("fs", "read"), ("fs", "read_to_string"), ("io", "read_to_string")];
/// Methods that read without a bound, unless they follow `take(…)`.
const METHODS: &[&str] = &["read_to_end", "read_to_string", "read_line", "read_until"];
/// Traits whose method `lines` reads lines of any length.
const TRAITS: &[&str] = &["BufRead", "AsyncBufReadExt"];
/// The shared reader, and a process that reads only the pipe from its own parent.
const EXEMPT: &[&str] = &["node/file/src/lib.rs", "node/cli/src/watchdog.rs"];

/// Reads without a bound, outside of tests.
pub(crate) fn violations(source: &Source) -> Vec<String> {
    let path = source.path.as_str();
    let is_product = path.starts_with("client/src/") || path.starts_with("node/") && path.contains("/src/");
    if !is_product || path.contains("/tests") || EXEMPT.contains(&path) {
        return Vec::new();
    }
    let mut names = source.names();
    names.retain(|named| !named.module.iter().any(|module| module == "tests"));
    let reads_lines =
        names.iter().any(|named| named.segments.last().is_some_and(|last| TRAITS.contains(&last.as_str())));
    let calls = calls_without_take(source);
    let is_unbounded = |named: &&NamedPath| match &named.segments[..] {
        [.., module, name] => FUNCTIONS.contains(&(module.as_str(), name.as_str())),
        [name] => {
            (METHODS.contains(&name.as_str()) || reads_lines && name == "lines")
                && calls.contains(&(named.line, name.clone()))
        }
        [] => false,
    };
    let found = names.iter().filter(is_unbounded);
    found
        .map(|named| format!("{path}:{}: {} has no bound: use spine_file", named.line, named.written()))
        .collect()
}

/// Line and name of each method call that doesn't follow `take(…)`.
fn calls_without_take(source: &Source) -> Vec<(usize, String)> {
    let mut calls = Vec::new();
    each_stream(&source.tokens, &mut |tokens| {
        for (at, call) in tokens.windows(3).enumerate() {
            if let [TokenTree::Punct(dot), TokenTree::Ident(name), TokenTree::Group(_)] = call
                && dot.as_char() == '.'
                && !at.checked_sub(2).is_some_and(|before| is_word(&tokens[before], "take"))
            {
                calls.push((name.span().start().line, name.to_string()));
            }
        }
    });
    calls
}

#[cfg(test)]
mod tests {
    use super::violations;
    use crate::source::Source;

    #[test]
    fn finds_reads_without_a_bound() {
        let bad = "use std::{fs::read_to_string, io::BufRead};
            async fn f() {
                fs::read(path);
                tokio::fs::read(path).await;
                file.read_to_end(&mut bytes);
                BufReader::new(file).lines();
            }";
        assert_eq!(violations(&Source::parse("node/cli/src/a.rs", bad)).len(), 5);
        assert_eq!(violations(&Source::parse("node/cli/tests/a.rs", bad)), [""; 0]);
        let good = "fn f() { spine_file::read(path, 9); gzip.take(9).read_to_end(&mut bytes); text.lines(); }
            mod tests { fn t() { fs::read(path); } }";
        assert_eq!(violations(&Source::parse("client/src/a.rs", good)), [""; 0]);
    }
}
