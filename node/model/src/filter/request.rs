//! Filter of one request, from before its handler runs until its response is made.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use super::{
    Fields, Filter, FilterError,
    lex::Token,
    parse,
    patterns::{self, Patterns},
    tokens_of,
};
use crate::limits;

/// Number of tokens up to which a filter without regular expressions costs about as much as encoding an
/// element.
const CHEAP_TOKENS: usize = 64;
/// Steps for each byte, of all regular expressions together, up to which a filter is simple.
const SIMPLE_STEPS_PER_BYTE: usize = 64;

/// Filter of a request whose regular expressions aren't compiled yet.
#[derive(Debug)]
pub struct ScannedFilter(Result<(Vec<Token>, Vec<String>), FilterError>);

impl ScannedFilter {
    /// Splits an expression into tokens, which costs little.
    pub fn new(text: &str) -> Self {
        Self(tokens_of(text))
    }

    /// True if it has regular expressions.
    pub fn has_patterns(&self) -> bool {
        self.0.as_ref().is_ok_and(|(_, texts)| !texts.is_empty())
    }

    /// Result of [`compile`](Self::compile), if that needs no work. Otherwise the filter is returned.
    pub fn cached(self) -> Result<RequestFilter, Self> {
        match self.0 {
            Ok((tokens, texts)) => match patterns::cached(&texts) {
                Some(patterns) => Ok(RequestFilter::new(Ok((tokens, patterns)))),
                None => Err(Self(Ok((tokens, texts)))),
            },
            Err(error) => Ok(RequestFilter::new(Err(error))),
        }
    }

    /// Compiles the regular expressions. Each may take some tens of milliseconds.
    pub fn compile(self) -> RequestFilter {
        RequestFilter::new(self.0.and_then(|(tokens, texts)| Ok((tokens, patterns::compile(&texts)?))))
    }
}

/// A filter used up its steps before the end of a list.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the filter takes more than {} steps on this list; use fewer comparisons, shorter regular expressions, or a shorter list",
    limits::FILTER_STEPS_MAX
)]
pub struct TooManySteps;

/// Filter of a request with its regular expressions compiled, before the fields of the listed elements are known.
#[derive(Debug)]
pub struct RequestFilter {
    /// An error counts only for the endpoints that have filters.
    compiled: Result<(Vec<Token>, Patterns), FilterError>,
    steps_left: Arc<AtomicUsize>,
}

/// Ends the evaluation of a filter when it is dropped. Its thread would go on after the client has left.
#[derive(Debug)]
pub struct Cancellation(pub Arc<RequestFilter>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        self.0.steps_left.store(0, Ordering::Relaxed);
    }
}

impl RequestFilter {
    fn new(compiled: Result<(Vec<Token>, Patterns), FilterError>) -> Self {
        Self { compiled, steps_left: Arc::new(limits::FILTER_STEPS_MAX.into()) }
    }

    /// Reason why the filter is invalid for all elements.
    pub fn error(&self) -> Option<&FilterError> {
        self.compiled.as_ref().err()
    }

    /// Filter for elements with these fields. It holds for none once its steps are used up.
    pub fn for_fields(&self, fields: &'static Fields) -> Result<Filter, FilterError> {
        let (tokens, patterns) = self.compiled.as_ref().map_err(Clone::clone)?;
        Ok(Filter {
            expr: parse::parse(tokens, patterns, fields)?,
            steps_left: Some(self.steps_left.clone()),
        })
    }

    /// True if the filter may take long even for a few elements.
    pub fn is_costly(&self) -> bool {
        let compiled = self.compiled.as_ref();
        compiled.is_ok_and(|(tokens, patterns)| tokens.len() > CHEAP_TOKENS || !patterns.is_empty())
    }

    /// True if the filter is short, and its regular expressions are small.
    pub fn is_simple(&self) -> bool {
        self.compiled.as_ref().is_ok_and(|(tokens, patterns)| {
            // An expression counts as often as it is used.
            let used = patterns::texts(tokens).unwrap_or_default();
            let used = used.iter().filter_map(|text| patterns.get(text));
            let steps = used.fold(0, |sum, pattern| pattern.steps_per_byte.saturating_add(sum));
            tokens.len() <= CHEAP_TOKENS && steps <= SIMPLE_STEPS_PER_BYTE
        })
    }

    /// Checks that the steps were enough for all elements. Otherwise the response is incomplete, and must not
    /// be sent.
    pub fn check_completed(&self) -> Result<(), TooManySteps> {
        if self.steps_left.load(Ordering::Relaxed) > 0 { Ok(()) } else { Err(TooManySteps) }
    }
}
