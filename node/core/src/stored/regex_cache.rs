//! Compiled regular expressions of the templates that were executed last.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use regex::Regex;

use crate::{limits, regex_bounds};

/// Compiled expressions by their text. Clones share them, and so do all states that follow from one another.
/// The cache is no part of the replicated state: it only saves time, and commands never use it.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegexCache(Arc<Mutex<Kept>>);

/// Expression that its first user compiles, while the others wait. `None` if it doesn't compile.
type Compiled = Arc<OnceLock<Option<Regex>>>;

#[derive(Debug, Default)]
struct Kept {
    /// Each expression with the number of its last use.
    by_text: BTreeMap<Arc<str>, (Compiled, u64)>,
    uses: u64,
}

impl RegexCache {
    /// Calls `user` with the compiled expression, or with `None` if the text is empty or doesn't compile.
    pub(crate) fn with<T>(&self, text: &Arc<str>, user: impl FnOnce(Option<&Regex>) -> T) -> T {
        if text.is_empty() {
            return user(None);
        }
        let compiled = self.lock().entry(text);
        user(compiled.get_or_init(|| regex_bounds::compile_stored(text).ok()).as_ref())
    }

    /// True if the next use of an expression compiles nothing.
    pub(crate) fn has(&self, text: &str) -> bool {
        let is_done = |(compiled, _): &(Compiled, u64)| compiled.get().is_some();
        text.is_empty() || self.lock().by_text.get(text).is_some_and(is_done)
    }

    /// The lock is held only for a search, never while an expression is compiled or matched.
    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    fn entry(&mut self, text: &Arc<str>) -> Compiled {
        self.uses += 1;
        let (compiled, used) = self.by_text.entry(text.clone()).or_default();
        *used = self.uses;
        let compiled = compiled.clone();
        if self.by_text.len() > limits::QUERY_REGEXES_KEPT_MAX {
            let oldest = self.by_text.values().map(|(_, used)| *used).min();
            self.by_text.retain(|_, (_, used)| Some(*used) != oldest);
        }
        compiled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    #[test]
    fn an_expression_is_compiled_once_until_too_many_others_were_used() {
        let cache = RegexCache::default();
        let address = |text: &str| cache.clone().with(&text.into(), |regex| regex.unwrap().as_str().as_ptr());
        let first = address("often");
        for number in 0..limits::QUERY_REGEXES_KEPT_MAX {
            address(&number.to_string());
            assert_eq!(address("often"), first);
        }
        assert!(cache.has("often") && cache.has("1") && !cache.has("0"));
    }
}
