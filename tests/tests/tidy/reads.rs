//! Check that the dialects read the registry only through a `View`, so that one function answers all of their
//! queries.

use proc_macro2::{Delimiter, TokenTree};

use crate::source::{NamedPath, Source, each_stream, is_word};

/// Types that give access to the whole state, as a crate and a name in it.
const TYPES: &[(&str, &str)] = &[("spine_core", "State"), ("spine_registry", "Hub")];

/// Methods that give access to the whole state, or to events without naming the reader, and their
/// replacements.
const METHODS: &[(&str, &str)] = &[
    ("view", "Read::consistent_view"),
    ("hub", "Read::newest_view or Read::view_when"),
    ("watch", "Read::events"),
];

/// Places at which a dialect reads past the `View`.
pub(crate) fn violations(source: &Source) -> Vec<String> {
    let is_dialect = source.path.starts_with("node/dialects/") && source.path.contains("/src/");
    // A stream of xDS waits in the hub by itself, and has methods of its own with these names.
    if !is_dialect || source.path.starts_with("node/dialects/xds/") {
        return Vec::new();
    }
    let found = |line: usize, what: &str, instead: &str| {
        format!("{}:{line}: a dialect must not use {what}: use {instead}", source.path)
    };
    let names = source.names();
    let types = names.iter().filter(|named| is_forbidden_type(named));
    let mut violations: Vec<String> =
        types.map(|named| found(named.line, &named.written(), "View")).collect();
    for (method, instead) in METHODS {
        let what = format!("Registry::{method}");
        let calls = method_calls(source, method).into_iter();
        let paths = names.iter().filter(|named| named.written().ends_with(&what));
        let lines = calls.chain(paths.map(|named| named.line));
        violations.extend(lines.map(|line| found(line, &what, instead)));
    }
    violations
}

fn is_forbidden_type(named: &NamedPath) -> bool {
    let (first, last) = (named.segments.first(), named.segments.last());
    TYPES.iter().any(|(origin, name)| {
        first.is_some_and(|first| first == origin) && last.is_some_and(|last| last == name)
    })
}

/// Lines with a call `.name(…)`.
fn method_calls(source: &Source, name: &str) -> Vec<usize> {
    let mut lines = Vec::new();
    each_stream(&source.tokens, &mut |tokens| {
        for call in tokens.windows(3) {
            let is_call = matches!(&call[0], TokenTree::Punct(dot) if dot.as_char() == '.')
                && is_word(&call[1], name)
                && matches!(&call[2], TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis);
            if is_call {
                lines.push(call[1].span().start().line);
            }
        }
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::violations;
    use crate::source::Source;

    #[test]
    fn finds_dialects_that_read_past_the_view() {
        let bad = "use spine_core::{Index, State, state::State as Whole}; use spine_registry::hub::Hub;
            async fn f(registry: &dyn Registry) {
                registry.view(cx).await;
                registry.hub().newest();
                Registry::view(registry, cx).await;
                registry.watch(interest, from);
            }";
        assert_eq!(violations(&Source::parse("node/dialects/native/src/kv.rs", bad)).len(), 7);
        assert_eq!(
            violations(&Source::parse("node/registry/src/read.rs", bad)),
            [""; 0],
            "views are made here"
        );
        let good = "use axum::extract::State; use crate::{read::Read, view::View};
            fn f(State(api): State<Api>, view: &View) { let view = api.newest_view(cx); view.ask(query); }";
        assert_eq!(violations(&Source::parse("node/dialects/ui/src/lib.rs", good)), [""; 0]);
    }
}
