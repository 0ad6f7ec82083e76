//! Filter of one request, from before its handler runs until its response is made.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use spine_registry::access::Demand;

use super::{
    Fields, Filter, FilterError,
    lex::Token,
    parse,
    patterns::{self, Patterns},
    tokens_of,
};
use crate::{call::Call, error::Failure, limits};

/// Number of tokens up to which a filter without regular expressions costs about as much as encoding an
/// element.
const CHEAP_TOKENS: usize = 64;
/// Steps for each byte, of all regular expressions together, up to which a filter is simple.
const SIMPLE_STEPS_PER_BYTE: usize = 64;

/// `?filter` with its regular expressions compiled, before the fields of the listed elements are known.
#[derive(Debug)]
pub(crate) struct RequestFilter {
    /// An error counts only for the endpoints that have filters.
    compiled: Result<(Vec<Token>, Patterns), FilterError>,
    steps_left: Arc<AtomicUsize>,
}

/// Ends the evaluation of a filter when it is dropped. Its thread would go on after the client has left.
pub(crate) struct Cancellation(pub(crate) Arc<RequestFilter>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        self.0.steps_left.store(0, Ordering::Relaxed);
    }
}

impl RequestFilter {
    /// Compiles the regular expressions of a filter on another thread.
    ///
    /// # Errors
    /// There are some, and the sender may read nothing, or too many filters wait.
    pub(crate) async fn prepare(call: &Call, text: &str) -> Result<Self, Failure> {
        let compiled = match tokens_of(text) {
            Ok((tokens, texts)) => {
                if !texts.is_empty() {
                    call.precheck(&Demand::AnyAccess).await?;
                }
                let patterns = match patterns::cached(&texts) {
                    Some(patterns) => Ok(patterns),
                    None => {
                        call.dialect
                            .answers
                            .compile_filter(Box::new(move || patterns::compile(&texts)))
                            .await?
                    }
                };
                patterns.map(|patterns| (tokens, patterns))
            }
            Err(error) => Err(error),
        };
        Ok(Self { compiled, steps_left: Arc::new(limits::FILTER_STEPS_MAX.into()) })
    }

    /// Reason why the filter is invalid for all elements.
    pub(crate) fn error(&self) -> Option<&FilterError> {
        self.compiled.as_ref().err()
    }

    /// Filter for elements with these fields. It holds for none once its steps are used up.
    pub(crate) fn for_fields(&self, fields: &'static Fields) -> Result<Filter, FilterError> {
        let (tokens, patterns) = self.compiled.as_ref().map_err(Clone::clone)?;
        Ok(Filter {
            expr: parse::parse(tokens, patterns, fields)?,
            steps_left: Some(self.steps_left.clone()),
        })
    }

    /// True if the filter may take long even for a few elements.
    pub(crate) fn is_costly(&self) -> bool {
        let compiled = self.compiled.as_ref();
        compiled.is_ok_and(|(tokens, patterns)| tokens.len() > CHEAP_TOKENS || !patterns.is_empty())
    }

    /// True if the filter is short, and its regular expressions are small.
    pub(crate) fn is_simple(&self) -> bool {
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
    pub(crate) fn check_completed(&self) -> Result<(), Failure> {
        if self.steps_left.load(Ordering::Relaxed) > 0 {
            return Ok(());
        }
        Err(Failure::bad_request(format!(
            "the filter takes more than {} steps on this list; use fewer comparisons, shorter regular expressions, or a shorter list",
            limits::FILTER_STEPS_MAX
        )))
    }
}
