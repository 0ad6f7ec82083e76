//! Tokens of a Rust file: the paths that it names, its functions, and its unsafe code.
//!
//! Unlike a syntax tree, tokens include the bodies of macros. They don't include comments and strings.

use std::str::FromStr;

use proc_macro2::{Delimiter, Group, Spacing, TokenStream, TokenTree};

use crate::tree;

/// One parsed file.
pub(crate) struct Source {
    /// Path from the root of the repository.
    pub(crate) path: String,
    pub(crate) tokens: TokenStream,
}

/// A path such as `crate::kv::range`, with every branch of a `use` written out.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NamedPath {
    pub(crate) line: usize,
    /// Segments as they are written. The first one is a crate, `crate`, `self`, `super` or a local name.
    pub(crate) segments: Vec<String>,
    /// Module that has the path.
    pub(crate) module: Vec<String>,
}

impl Source {
    /// Every Rust file of the repository.
    pub(crate) fn all() -> Vec<Self> {
        tree::files()
            .iter()
            .filter(|path| tree::has_extension(path, "rs"))
            .map(|path| Self::of(path))
            .collect()
    }

    /// One file of the repository.
    pub(crate) fn of(path: &str) -> Self {
        Self::parse(path, &tree::read(path))
    }

    /// A file of the given name and text.
    pub(crate) fn parse(path: &str, text: &str) -> Self {
        let tokens = TokenStream::from_str(text).unwrap_or_else(|error| panic!("{path}: {error}"));
        Self { path: path.to_owned(), tokens }
    }

    /// Module path of the file inside its crate: `node/core/src/kv/mvcc.rs` is `kv::mvcc`.
    pub(crate) fn module(&self) -> Vec<String> {
        let Some((_, inside)) = self.path.split_once("src/") else {
            return Vec::new();
        };
        let mut module: Vec<String> = inside.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
        if module.last().is_some_and(|name| matches!(name.as_str(), "mod" | "lib" | "main")) {
            module.pop();
        }
        module
    }

    /// Every path that the file names.
    pub(crate) fn names(&self) -> Vec<NamedPath> {
        let mut names = Vec::new();
        collect_names(&self.tokens, &[], &self.module(), &mut names);
        names
    }

    /// Body of the function with this name.
    pub(crate) fn body(&self, name: &str) -> Option<TokenStream> {
        let mut found = None;
        each_stream(&self.tokens, &mut |tokens| {
            for (at, pair) in tokens.windows(2).enumerate() {
                if is_word(&pair[0], "fn") && is_word(&pair[1], name) {
                    found = found.take().or_else(|| body_after(&tokens[at + 2..]).map(Group::stream));
                }
            }
        });
        found
    }

    /// Lines that have this keyword or name.
    pub(crate) fn lines_of(&self, word: &str) -> Vec<usize> {
        let mut lines = Vec::new();
        each_stream(&self.tokens, &mut |tokens| {
            lines.extend(
                tokens.iter().filter(|token| is_word(token, word)).map(|token| token.span().start().line),
            );
        });
        lines
    }

    /// Variants of an enum, in order.
    pub(crate) fn variants(&self, name: &str) -> Vec<String> {
        let mut variants = Vec::new();
        each_stream(&self.tokens, &mut |tokens| {
            for (at, pair) in tokens.windows(2).enumerate() {
                if is_word(&pair[0], "enum") && is_word(&pair[1], name) {
                    let body = body_after(&tokens[at + 2..]).expect("an enum has a body");
                    variants = variants_in(body);
                }
            }
        });
        assert!(!variants.is_empty(), "{}: no enum {name} with variants", self.path);
        variants
    }
}

/// Calls `see` with the tokens of the stream and of each group inside it.
pub(crate) fn each_stream(stream: &TokenStream, see: &mut impl FnMut(&[TokenTree])) {
    let tokens: Vec<TokenTree> = stream.clone().into_iter().collect();
    see(&tokens);
    for token in &tokens {
        if let TokenTree::Group(group) = token {
            each_stream(&group.stream(), see);
        }
    }
}

/// Returns whether the token is this word.
pub(crate) fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if *ident == word)
}

/// Returns whether `::` begins at the index `at`.
fn is_path_separator(tokens: &[TokenTree], at: usize) -> bool {
    matches!(tokens.get(at), Some(TokenTree::Punct(punct)) if punct.as_char() == ':' && punct.spacing() == Spacing::Joint)
        && matches!(tokens.get(at + 1), Some(TokenTree::Punct(punct)) if punct.as_char() == ':')
}

/// First `{…}` before the `;` that ends the item.
fn body_after(tokens: &[TokenTree]) -> Option<&Group> {
    tokens
        .iter()
        .take_while(|token| !matches!(token, TokenTree::Punct(punct) if punct.as_char() == ';'))
        .find_map(|token| match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => Some(group),
            _ => None,
        })
}

/// Names at the beginning of the body and after each comma. Attributes are groups in brackets, and are
/// skipped.
fn variants_in(body: &Group) -> Vec<String> {
    let mut variants = Vec::new();
    let mut awaited = true;
    for token in body.stream() {
        match token {
            TokenTree::Ident(name) if awaited => {
                variants.push(name.to_string());
                awaited = false;
            }
            TokenTree::Punct(punct) if punct.as_char() == ',' => awaited = true,
            _ => {}
        }
    }
    variants
}

fn collect_names(stream: &TokenStream, prefix: &[String], module: &[String], names: &mut Vec<NamedPath>) {
    let tokens: Vec<TokenTree> = stream.clone().into_iter().collect();
    let mut at = 0;
    while at < tokens.len() {
        match &tokens[at] {
            TokenTree::Ident(word) if *word == "mod" => {
                if let (Some(TokenTree::Ident(name)), Some(TokenTree::Group(body))) =
                    (tokens.get(at + 1), tokens.get(at + 2))
                {
                    let inner = [module, &[name.to_string()]].concat();
                    collect_names(&body.stream(), &[], &inner, names);
                    at += 2;
                }
            }
            TokenTree::Ident(word) => {
                let line = word.span().start().line;
                let mut segments = [prefix, &[word.to_string()]].concat();
                while is_path_separator(&tokens, at + 1) {
                    match tokens.get(at + 3) {
                        Some(TokenTree::Ident(next)) => segments.push(next.to_string()),
                        Some(TokenTree::Group(branches)) if branches.delimiter() == Delimiter::Brace => {
                            collect_names(&branches.stream(), &segments, module, names);
                        }
                        _ => {}
                    }
                    at += 3;
                }
                names.push(NamedPath { line, segments, module: module.to_vec() });
            }
            TokenTree::Group(group) => collect_names(&group.stream(), &[], module, names),
            _ => {}
        }
        at += 1;
    }
}

impl NamedPath {
    /// Path from the root of the crate; `None` if it begins in another crate or with a local name.
    pub(crate) fn in_crate(&self) -> Option<Vec<String>> {
        let first = self.segments.first()?;
        let supers = self.segments.iter().take_while(|segment| *segment == "super").count();
        match first.as_str() {
            "crate" => Some(self.segments[1..].to_vec()),
            "self" => Some([&self.module, &self.segments[1..]].concat()),
            "super" => {
                let up = self.module.len().checked_sub(supers)?;
                Some([&self.module[..up], &self.segments[supers..]].concat())
            }
            _ => None,
        }
    }

    /// Path as it is written.
    pub(crate) fn written(&self) -> String {
        self.segments.join("::")
    }
}

#[cfg(test)]
mod tests {
    use super::Source;

    fn written(text: &str) -> Vec<String> {
        Source::parse("a/src/kv/range.rs", text).names().iter().map(super::NamedPath::written).collect()
    }

    #[test]
    fn writes_out_every_branch_of_a_use() {
        let names = written("use crate::{kv::range, table::{self, Table}};");
        for expected in ["crate::kv::range", "crate::table::self", "crate::table::Table"] {
            assert!(names.iter().any(|name| name == expected), "{expected} in {names:?}");
        }
    }

    #[test]
    fn sees_into_macros_and_not_into_strings_or_comments() {
        let names = written(
            "fn f() { select! { _ = std::net::bind() => {} } } // std::fs::read\nconst S: &str = \"std::env::var\";",
        );
        assert!(names.iter().any(|name| name == "std::net::bind"));
        assert!(!names.iter().any(|name| name.starts_with("std::fs") || name.starts_with("std::env")));
    }

    #[test]
    fn resolves_paths_from_where_they_are_written() {
        let source =
            Source::parse("a/src/kv/range.rs", "use super::lock; mod tests { use super::super::txn; }");
        let resolved: Vec<_> = source.names().iter().filter_map(super::NamedPath::in_crate).collect();
        assert!(resolved.contains(&vec!["kv".to_owned(), "lock".to_owned()]), "{resolved:?}");
        assert!(resolved.contains(&vec!["kv".to_owned(), "txn".to_owned()]), "{resolved:?}");
    }

    #[test]
    fn lists_variants() {
        let source = Source::parse(
            "a.rs",
            "enum E { /// doc\n A, #[x] B(u8, u8), C { d: u8 } }\nfn f()\nwhere u8: Copy {\n\n}\nfn g();",
        );
        assert_eq!(source.variants("E"), ["A", "B", "C"]);
    }
}
