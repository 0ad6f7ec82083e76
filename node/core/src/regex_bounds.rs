//! Regular expressions from clients, compiled in bounded time and memory.
//!
//! The size limit of the crate `regex` only ends the last step of a compilation. Before it, Unicode classes
//! are looked up, and where case is ignored each character of a class is folded: `(?i)\p{Any}` takes 5 ms. So
//! the syntax tree is checked first.
//!
//! The classes `\w`, `\d` and `\s` and the boundary `\b` are those of Unicode, as they were for the
//! expressions that 0.4.0 has stored. An expression that is too large with them, such as `\w{1,63}`, gets
//! those of ASCII, as in Consul.
//!
//! No rule of the state machine may depend on this module, because releases differ in what they accept.

use std::convert::Infallible;

use regex::{Regex, RegexBuilder};
use regex_syntax::{
    ast::{
        self, Ast, ClassSet, ClassSetItem, Flag, RepetitionKind,
        RepetitionRange::{AtLeast, Bounded, Exactly},
        Span,
    },
    hir::{Class, ClassUnicodeRange, HirKind, translate::Translator},
};

use crate::limits;

/// Number of Unicode code points.
const ALL_CHARACTERS: usize = 0x11_0000;
/// Size of the states that each thread keeps to match one expression faster, in bytes.
const MATCH_CACHE_BYTES: usize = 256 << 10;

/// Size of a compiled expression beyond which no proxy would accept it, in bytes.
const PROXY_COMPILED_BYTES: usize = 64 << 10;

/// Reason why a regular expression is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegexError {
    /// The syntax is wrong, as the text says.
    #[error("{0}")]
    Syntax(String),
    /// The text exceeds [`limits::REGEX_BYTES_MAX`], or would if its repetitions were written out.
    #[error(
        "the regular expression, with its repetitions written out, is longer than {} bytes",
        limits::REGEX_BYTES_MAX
    )]
    TooLong,
    /// The expression exceeds [`limits::REGEX_GROUPS_MAX`].
    #[error("the regular expression has more than {} capture groups; use (?:...)", limits::REGEX_GROUPS_MAX)]
    TooManyGroups,
    /// The expression exceeds [`limits::REGEX_CLASSES_MAX`].
    #[error(
        r"the regular expression has more than {} Unicode classes such as \w or \pL; use ranges such as [a-z]",
        limits::REGEX_CLASSES_MAX
    )]
    TooManyClasses,
    /// The expression exceeds [`limits::REGEX_FOLDED_MAX`].
    #[error(
        "the regular expression ignores case in classes of more than {} characters in all; use smaller classes, or no (?i)",
        limits::REGEX_FOLDED_MAX
    )]
    TooMuchFolding,
    /// The expression exceeds [`limits::REGEX_COMPILED_BYTES_MAX`].
    #[error(
        r"the compiled regular expression is larger than {} bytes; use fewer repetitions, or ranges such as [a-z] instead of \pL",
        limits::REGEX_COMPILED_BYTES_MAX
    )]
    TooLarge,
}

/// Compiles a regular expression. The most expensive ones take some tens of milliseconds, whether they are
/// accepted or not.
///
/// # Errors
/// The syntax is wrong, or a limit is exceeded.
pub fn compile(pattern: &str) -> Result<Regex, RegexError> {
    check_tree(pattern, true)?;
    compile_stored(pattern)
}

/// Checks a regular expression for a proxy, which matches bytes and knows no Unicode classes. That takes
/// about 1 ms at most.
///
/// # Errors
/// The syntax is wrong, or a limit is exceeded.
pub fn check_for_proxy(pattern: &str) -> Result<(), RegexError> {
    check_tree(pattern, false)?;
    let mut builder = regex::bytes::RegexBuilder::new(pattern);
    let built = builder.unicode(false).size_limit(PROXY_COMPILED_BYTES).build();
    built.map(drop).map_err(|error| RegexError::Syntax(error.to_string()))
}

fn check_tree(pattern: &str, has_unicode: bool) -> Result<(), RegexError> {
    if pattern.len() > limits::REGEX_BYTES_MAX {
        return Err(RegexError::TooLong);
    }
    let tree = ast::parse::Parser::new().parse(pattern);
    let tree = tree.map_err(|error| RegexError::Syntax(error.to_string()))?;
    let mut cost = TreeCost { pattern, has_unicode, ignores_case: false, classes: 0, folded: 0 };
    cost.expression(&tree).map(drop)
}

/// Compiles a regular expression that is stored in the state, perhaps by a release with wider limits. Only
/// the size is limited, so this may take seconds: keep the result.
///
/// # Errors
/// The syntax is wrong, or the result is too large.
pub fn compile_stored(pattern: &str) -> Result<Regex, RegexError> {
    build(pattern).or_else(|error| match with_ascii_classes(pattern) {
        Some(ascii) if error == RegexError::TooLarge && ascii != pattern => build(&ascii),
        _ => Err(error),
    })
}

fn build(pattern: &str) -> Result<Regex, RegexError> {
    let built = RegexBuilder::new(pattern)
        .size_limit(limits::REGEX_COMPILED_BYTES_MAX)
        .dfa_size_limit(MATCH_CACHE_BYTES)
        .build();
    built.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => RegexError::TooLarge,
        other => RegexError::Syntax(other.to_string()),
    })
}

/// Text of an expression with the meanings that `\w`, `\d`, `\s`, `\b` and their negations have in Go. `None`
/// if the syntax is wrong.
fn with_ascii_classes(pattern: &str) -> Option<String> {
    let tree = ast::parse::Parser::new().parse(pattern).ok()?;
    let Ok(spans) = ast::visit(&tree, Escapes(Vec::new()));
    let mut ascii = String::new();
    let mut copied = 0;
    for Span { start, end } in spans {
        ascii += &pattern[copied..start.offset];
        ascii += match &pattern[start.offset..end.offset] {
            r"\w" => "[0-9A-Za-z_]",
            r"\W" => "[^0-9A-Za-z_]",
            r"\d" => "[0-9]",
            r"\D" => "[^0-9]",
            r"\s" => r"[\t\n\f\r\x20]",
            r"\S" => r"[^\t\n\f\r\x20]",
            r"\b" => r"(?-u:\b)",
            r"\B" => r"(?-u:\B)",
            other => other,
        };
        copied = end.offset;
    }
    Some(ascii + &pattern[copied..])
}

/// Positions of the assertions and of the classes such as `\w` in an expression, from left to right.
struct Escapes(Vec<Span>);

impl ast::Visitor for Escapes {
    type Output = Vec<Span>;
    type Err = Infallible;

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), Infallible> {
        if matches!(tree, Ast::ClassPerl(_) | Ast::Assertion(_)) {
            self.0.push(*tree.span());
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        if let ClassSetItem::Perl(class) = item {
            self.0.push(class.span);
        }
        Ok(())
    }

    fn finish(self) -> Result<Vec<Span>, Infallible> {
        Ok(self.0)
    }
}

/// Work that the syntax tree of an expression causes. The parser limits the depth of the recursion.
struct TreeCost<'a> {
    pattern: &'a str,
    /// False if all classes are of bytes, and so cost next to nothing.
    has_unicode: bool,
    ignores_case: bool,
    /// Number of classes that are looked up in Unicode's tables.
    classes: usize,
    /// Upper bound of the number of characters that are folded.
    folded: usize,
}

impl TreeCost<'_> {
    /// Counts an expression. Returns the number of its parts, with repetitions written out.
    fn expression(&mut self, tree: &Ast) -> Result<usize, RegexError> {
        let mut parts = 1;
        match tree {
            Ast::Empty(_) | Ast::Literal(_) | Ast::Dot(_) | Ast::Assertion(_) => {}
            Ast::ClassPerl(_) | Ast::ClassUnicode(_) | Ast::ClassBracketed(_) if !self.has_unicode => {}
            Ast::Flags(set) => self.set_flags(&set.flags)?,
            // Outside of brackets these classes aren't folded.
            Ast::ClassPerl(_) => self.count_class()?,
            Ast::ClassUnicode(class) => _ = self.unicode_class(class)?,
            Ast::ClassBracketed(class) => _ = self.folded_set(&class.kind)?,
            Ast::Repetition(repetition) => {
                let times = match repetition.op.kind {
                    RepetitionKind::Range(Exactly(times) | AtLeast(times) | Bounded(_, times)) => {
                        times.max(1)
                    }
                    _ => 1,
                };
                parts = self.expression(&repetition.ast)?.saturating_mul(times as usize);
            }
            Ast::Group(group) => {
                if group.capture_index().is_some_and(|index| index as usize > limits::REGEX_GROUPS_MAX) {
                    return Err(RegexError::TooManyGroups);
                }
                let outside = self.ignores_case;
                if let Some(flags) = group.flags() {
                    self.set_flags(flags)?;
                }
                parts += self.expression(&group.ast)?;
                self.ignores_case = outside;
            }
            Ast::Alternation(all) => parts = self.expressions(&all.asts)?,
            Ast::Concat(all) => parts = self.expressions(&all.asts)?,
        }
        if parts > limits::REGEX_BYTES_MAX {
            return Err(RegexError::TooLong);
        }
        Ok(parts)
    }

    fn expressions(&mut self, trees: &[Ast]) -> Result<usize, RegexError> {
        trees.iter().map(|tree| self.expression(tree)).sum()
    }

    fn set_flags(&mut self, flags: &ast::Flags) -> Result<(), RegexError> {
        if !self.has_unicode && flags.flag_state(Flag::Unicode) == Some(true) {
            return Err(RegexError::Syntax("proxies don't support the flag u".into()));
        }
        let set = flags.flag_state(Flag::CaseInsensitive);
        self.ignores_case = set.unwrap_or(self.ignores_case);
        Ok(())
    }

    /// Counts the content of brackets, or an operand of `&&`, `--` or `~~`. Returns an upper bound of its
    /// characters.
    fn folded_set(&mut self, set: &ClassSet) -> Result<usize, RegexError> {
        let characters = match set {
            ClassSet::Item(item) => self.item(item)?,
            ClassSet::BinaryOp(op) => self.folded_set(&op.lhs)? + self.folded_set(&op.rhs)?,
        };
        self.fold(characters.min(ALL_CHARACTERS))
    }

    /// Counts a part of a class in brackets. Returns an upper bound of its characters.
    fn item(&mut self, item: &ClassSetItem) -> Result<usize, RegexError> {
        let (characters, is_negated) = match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => (1, false),
            ClassSetItem::Range(range) => (range.end.c as usize - range.start.c as usize + 1, false),
            ClassSetItem::Ascii(class) => (128, class.negated),
            ClassSetItem::Unicode(class) => (self.unicode_class(class)?, class.is_negated()),
            ClassSetItem::Perl(class) => (self.look_up(&Ast::class_perl(class.clone()))?, false),
            ClassSetItem::Bracketed(class) => (self.folded_set(&class.kind)?, class.negated),
            ClassSetItem::Union(union) => {
                let items = union.items.iter().map(|item| self.item(item));
                (items.sum::<Result<_, _>>()?, false)
            }
        };
        Ok(if is_negated { ALL_CHARACTERS } else { characters })
    }

    /// Counts a class such as `\pL`. Returns the number of its characters before a negation, which follows
    /// the folding.
    fn unicode_class(&mut self, class: &ast::ClassUnicode) -> Result<usize, RegexError> {
        let mut positive = class.clone();
        positive.negated ^= class.is_negated();
        let characters = self.look_up(&Ast::class_unicode(positive))?;
        self.fold(characters)
    }

    /// Number of characters of a named class, without folding.
    fn look_up(&mut self, class: &Ast) -> Result<usize, RegexError> {
        self.count_class()?;
        let class = Translator::new().translate(self.pattern, class);
        let class = class.map_err(|error| RegexError::Syntax(error.to_string()))?;
        Ok(match class.kind() {
            HirKind::Class(Class::Unicode(class)) => class.iter().map(ClassUnicodeRange::len).sum(),
            // A class of one character becomes a literal.
            _ => 1,
        })
    }

    fn count_class(&mut self) -> Result<(), RegexError> {
        self.classes += 1;
        if self.classes > limits::REGEX_CLASSES_MAX {
            return Err(RegexError::TooManyClasses);
        }
        Ok(())
    }

    fn fold(&mut self, characters: usize) -> Result<usize, RegexError> {
        if self.ignores_case {
            self.folded += characters;
        }
        if self.folded > limits::REGEX_FOLDED_MAX {
            return Err(RegexError::TooMuchFolding);
        }
        Ok(characters)
    }
}
