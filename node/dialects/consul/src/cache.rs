//! `?cached`: reads that may be answered without the leader.
//!
//! Every server holds the whole state and receives each change, so the cache only stores which reads were
//! made before. The first read is a miss and goes through the leader; the following ones are hits and use the
//! state of this server. Their age is the time since the last contact with the leader.

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use http::{HeaderMap, header};
use parking_lot::Mutex;

use super::{blocking::Source, call::Call};
use crate::limits;

/// Reads that were made with `?cached`.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// Hashes of the reads. The set is cleared when it is full, which costs each reader one miss.
    asked: Mutex<HashSet<u64>>,
}

impl Cache {
    /// Records a read. Returns true if it was made before.
    fn note(&self, read: u64) -> bool {
        let mut asked = self.asked.lock();
        if asked.len() >= limits::CACHED_READS_MAX && !asked.contains(&read) {
            asked.clear();
        }
        !asked.insert(read)
    }
}

/// Permitted age of a result, from the request's `Cache-Control` header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CacheControl {
    /// Greatest age of a result from this server. The leader is asked for an older one.
    max: Option<Duration>,
    /// Greatest age of a result if there is no leader.
    if_error: Option<Duration>,
    /// Always ask the leader.
    must_revalidate: bool,
}

impl CacheControl {
    fn of(headers: &HeaderMap) -> Self {
        let lines = headers.get_all(header::CACHE_CONTROL).into_iter().filter_map(|line| line.to_str().ok());
        let mut ages = Self::default();
        for part in lines.flat_map(|line| line.split(',')) {
            let (name, value) = part.trim().split_once('=').unwrap_or((part.trim(), ""));
            let seconds = value.parse().ok().map(Duration::from_secs);
            match name {
                "max-age" => ages.max = seconds,
                "stale-if-error" => ages.if_error = seconds,
                "must-revalidate" => ages.must_revalidate = true,
                _ => {}
            }
        }
        ages
    }
}

impl Call {
    /// Source of a read with `?cached`. Records the read.
    pub(crate) fn cached_source(&self) -> Source {
        let asked_before = self.dialect.cache.note(self.cache_key());
        let ages = CacheControl::of(&self.headers);
        let age = self.registry().status().last_contact;
        let within = |limit: Option<Duration>| age.is_some_and(|age| limit.is_none_or(|limit| age <= limit));
        if asked_before && !ages.must_revalidate && within(ages.max) {
            return Source::CacheHit;
        }
        Source::CacheMiss {
            or_hit: !ages.must_revalidate && ages.if_error.is_some() && within(ages.if_error),
        }
    }

    /// Hash of the path and the parameters, except those that don't affect the result.
    fn cache_key(&self) -> u64 {
        let ignored = ["index", "wait", "token", "pretty", "stale", "consistent"];
        let relevant = self.params.iter().filter(|(name, _)| !ignored.contains(name));
        let mut hasher = DefaultHasher::new();
        self.path.hash(&mut hasher);
        relevant.for_each(|parameter| parameter.hash(&mut hasher));
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn it_remembers_a_bounded_number_of_reads() {
        let cache = Cache::default();
        assert!(!cache.note(1) && cache.note(1));
        for n in 2..2 + limits::CACHED_READS_MAX as u64 {
            cache.note(n);
        }
        assert!(cache.asked.lock().len() <= limits::CACHED_READS_MAX);
        assert!(!cache.note(1), "forgotten, so a miss");
    }

    #[test]
    fn ages_come_from_cache_control() {
        let line = HeaderValue::from_static("max-age=30, stale-if-error=3600,junk,max-stale=x");
        let ages = CacheControl::of(&HeaderMap::from_iter([(header::CACHE_CONTROL, line)]));
        assert_eq!(ages.max, Some(Duration::from_secs(30)));
        assert_eq!(ages.if_error, Some(Duration::from_hours(1)));
        assert!(!ages.must_revalidate);
        assert_eq!(CacheControl::of(&HeaderMap::new()), CacheControl::default());
        let line = HeaderValue::from_static("must-revalidate, max-age=5");
        let ages = CacheControl::of(&HeaderMap::from_iter([(header::CACHE_CONTROL, line)]));
        assert!(ages.must_revalidate && ages.max == Some(Duration::from_secs(5)));
    }
}
