//! Regular expressions of filters: found in the tokens, limited together, and compiled once.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use lru::LruCache;
use parking_lot::Mutex;
use regex::Regex;
use regex_syntax::ast::{self, Ast, RepetitionKind, RepetitionRange};
use spine_core::regex_bounds::{self, RegexError};

use super::{FilterError, lex::Token};
use crate::limits;

/// Expressions that clients have sent: about 25 MiB at most.
static SENT: LazyLock<Mutex<Cache>> = LazyLock::new(|| Cache::new(512));
/// Expressions of binding rules and subsets. They are apart, so that no reader can displace them.
static STORED: LazyLock<Mutex<Cache>> = LazyLock::new(|| Cache::new(4_096));

/// Compiled regular expression.
#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) regex: Regex,
    pub(super) size: Size,
    /// Steps for each byte that is searched.
    pub(super) steps_per_byte: usize,
}

/// Size of a regular expression with its repetitions written out.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    /// Characters and classes. In the worst case, each byte of a text is compared with all of them.
    pub(super) parts: usize,
    /// Large Unicode classes among them.
    classes: usize,
}

/// Compiled regular expressions of a filter, by their texts.
pub(super) type Patterns = BTreeMap<String, Arc<Pattern>>;

/// Texts of the regular expressions in a filter.
pub(super) fn texts(tokens: &[Token]) -> Result<Vec<String>, FilterError> {
    let texts = tokens.windows(2).filter_map(|pair| match pair {
        [Token::Word(operator), Token::Word(text) | Token::Quoted(text)] if operator == "matches" => {
            Some(text.clone())
        }
        _ => None,
    });
    let texts: Vec<_> = texts.collect();
    if texts.len() > limits::FILTER_REGEXES_MAX {
        let limit = limits::FILTER_REGEXES_MAX;
        return Err(FilterError(format!("more than {limit} regular expressions")));
    }
    Ok(texts)
}

/// Result of [`compile`], if it needs no work.
pub(super) fn cached(texts: &[String]) -> Option<Patterns> {
    let find = |text: &String| Some((text.clone(), SENT.lock().get(text)?));
    let patterns: Patterns = texts.iter().map(find).collect::<Option<_>>()?;
    let classes = patterns.values().map(|pattern| pattern.size.classes);
    (classes.sum::<usize>() <= limits::FILTER_CLASSES_MAX).then_some(patterns)
}

/// Compiles the expressions of a client's filter. Each may take some tens of milliseconds.
pub(super) fn compile(texts: &[String]) -> Result<Patterns, FilterError> {
    let mut patterns = Patterns::new();
    let mut classes = 0;
    for text in texts {
        let pattern = find(&SENT, text, regex_bounds::compile)?;
        if patterns.insert(text.clone(), pattern.clone()).is_none() {
            classes += pattern.size.classes;
        }
        if classes > limits::FILTER_CLASSES_MAX {
            let limit = limits::FILTER_CLASSES_MAX;
            return Err(FilterError(format!(
                "the regular expressions have more than {limit} classes such as \\w, with their repetitions; use ranges such as [a-z]"
            )));
        }
    }
    Ok(patterns)
}

/// Compiles the expressions of a stored filter. A release with wider limits may have accepted it.
pub(super) fn compile_stored(texts: &[String]) -> Result<Patterns, FilterError> {
    let compile = |text: &str| {
        // It was compiled when it was written, perhaps on this server.
        let sent = SENT.lock().get(text);
        sent.map_or_else(|| regex_bounds::compile_stored(text), |sent| Ok(sent.regex.clone()))
    };
    let find = |text: &String| Ok((text.clone(), find(&STORED, text, compile)?));
    texts.iter().map(find).collect()
}

fn find(
    cache: &Mutex<Cache>,
    text: &str,
    compile: impl FnOnce(&str) -> Result<Regex, RegexError>,
) -> Result<Arc<Pattern>, FilterError> {
    if let Some(pattern) = cache.lock().get(text) {
        return Ok(pattern);
    }
    let regex = compile(text)
        .map_err(|error| FilterError(format!("Failed to compile regular expression {text:?}: {error}")))?;
    let tree = ast::parse::Parser::new().parse(text).expect("it was compiled");
    let size = Size::of(&tree, text);
    let steps_per_byte = if is_words(&tree) { 1 } else { size.parts };
    let pattern = Arc::new(Pattern { regex, size, steps_per_byte });
    cache.lock().insert(text.to_owned(), pattern.clone());
    Ok(pattern)
}

impl Size {
    /// Size of a part of the expression `text`. The parser limits the depth of the recursion.
    fn of(tree: &Ast, text: &str) -> Self {
        let (trees, times) = match tree {
            Ast::Concat(all) => (&all.asts[..], 1),
            Ast::Alternation(all) => (&all.asts[..], 1),
            Ast::Group(group) => (std::slice::from_ref(&*group.ast), 1),
            Ast::Repetition(repetition) => {
                (std::slice::from_ref(&*repetition.ast), copies(&repetition.op.kind))
            }
            leaf => {
                let written = &text[leaf.span().start.offset..leaf.span().end.offset];
                let is_large = [r"\w", r"\W", r"\p", r"\P"].iter().any(|class| written.contains(class));
                return Self { parts: 1, classes: is_large.into() };
            }
        };
        let sizes = trees.iter().map(|tree| Self::of(tree, text));
        sizes.fold(Self::default(), |sum, size| Self {
            parts: sum.parts.saturating_add(size.parts.saturating_mul(times)),
            classes: sum.classes.saturating_add(size.classes.saturating_mul(times)),
        })
    }

    /// Memory of the compiled expression, in units of about 50 KiB.
    fn weight(self) -> usize {
        self.classes.saturating_add(1 + self.parts / 256)
    }
}

/// True for one word or a choice of words, as in `^(web|api)$`. These are found in one pass, however many
/// there are.
fn is_words(tree: &Ast) -> bool {
    let is_letter = |tree: &Ast| matches!(tree, Ast::Literal(_) | Ast::Assertion(_) | Ast::Empty(_));
    match tree {
        Ast::Alternation(all) => all.asts.iter().all(is_words),
        Ast::Group(group) => is_words(&group.ast),
        Ast::Concat(all) => {
            // Choices in a row multiply.
            let mut choices = all.asts.iter().filter(|tree| !is_letter(tree));
            choices.next().is_none_or(is_words) && choices.next().is_none()
        }
        leaf => is_letter(leaf),
    }
}

fn copies(repetition: &RepetitionKind) -> usize {
    match *repetition {
        RepetitionKind::Range(RepetitionRange::Exactly(most) | RepetitionRange::Bounded(_, most)) => {
            most as usize
        }
        RepetitionKind::Range(RepetitionRange::AtLeast(least)) => (least as usize).max(1),
        RepetitionKind::ZeroOrOne | RepetitionKind::ZeroOrMore | RepetitionKind::OneOrMore => 1,
    }
}

/// Compiled expressions. The least recently used ones are dropped, but never the last one.
struct Cache {
    patterns: LruCache<String, Arc<Pattern>>,
    /// Sum of [`Size::weight`], and its limit.
    weight: usize,
    weight_max: usize,
}

impl Cache {
    fn new(weight_max: usize) -> Mutex<Self> {
        Mutex::new(Self { patterns: LruCache::unbounded(), weight: 0, weight_max })
    }

    fn get(&mut self, text: &str) -> Option<Arc<Pattern>> {
        self.patterns.get(text).cloned()
    }

    fn insert(&mut self, text: String, pattern: Arc<Pattern>) {
        self.weight += pattern.size.weight();
        // Two threads may have compiled the same text.
        self.weight -= self.patterns.put(text, pattern).map_or(0, |same| same.size.weight());
        while self.weight > self.weight_max && self.patterns.len() > 1 {
            self.weight -= self.patterns.pop_lru().map_or(0, |(_, oldest)| oldest.size.weight());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_in_use_is_compiled_once_and_the_others_are_dropped() {
        let cache = Cache::new(4);
        let first = find(&cache, "a", regex_bounds::compile).unwrap();
        for number in 0..20 {
            find(&cache, &number.to_string(), regex_bounds::compile).unwrap();
            let again = find(&cache, "a", |_| panic!("compiled again")).unwrap();
            assert!(Arc::ptr_eq(&first, &again));
        }
        assert_eq!(cache.lock().patterns.len(), 4);
    }

    #[test]
    fn a_choice_of_words_costs_one_step_for_each_byte() {
        let steps = |text| find(&Cache::new(4), text, regex_bounds::compile).unwrap().steps_per_byte;
        assert_eq!(["connection refused|timed out", "^(web|api)$"].map(steps), [1, 1]);
        assert_eq!(["a.{9}", "(a|b)(a|b)"].map(steps), [10, 4]);
    }

    #[test]
    fn a_stored_expression_beyond_the_limits_keeps_working() {
        let texts = ["x".repeat(spine_core::limits::REGEX_BYTES_MAX + 1)];
        assert!(compile_stored(&texts).unwrap()[&texts[0]].regex.is_match(&texts[0]));
        assert!(cached(&texts).is_none() && compile(&texts).is_err());
    }
}
