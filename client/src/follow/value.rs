//! Copy of a range of keys, and the newest good value that a parser makes of it.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;

use super::{Problem, Update};
use crate::kv::Listing;

/// Values by their keys.
pub(super) type Keys = BTreeMap<Bytes, Bytes>;
/// Keys with their new values; `None` deletes one.
type Edits = Vec<(Bytes, Option<Bytes>)>;
type Parser<T> = Box<dyn FnMut(&Keys) -> Result<T, Problem> + Send>;

/// Copy of a range with its parser.
pub(super) struct ParsedKeys<T> {
    /// Key or prefix that is followed.
    pub(super) name: Bytes,
    keys: Keys,
    parser: Parser<T>,
}

/// Result of changes.
#[derive(Debug, PartialEq)]
pub(super) struct Parsed<T> {
    /// Newest good value that they led to.
    pub(super) value: Option<T>,
    /// Reason for which the keys after the last change don't yield a value.
    pub(super) rejected: Option<Problem>,
}

impl<T> ParsedKeys<T> {
    pub(super) fn new(name: Bytes, parser: Parser<T>) -> Self {
        Self { name, keys: Keys::new(), parser }
    }

    pub(super) fn first(&mut self, listing: Listing) -> Result<T, Problem> {
        self.edit(self.edits_of(Update::Listed(listing)));
        self.parse()
    }

    /// Applies updates. Returns `None` if they change no value.
    pub(super) fn apply(&mut self, updates: Vec<Update>) -> Option<Parsed<T>> {
        let mut undo: Vec<_> = updates.into_iter().map(|update| self.edit(self.edits_of(update))).collect();
        undo.retain(|edits| !edits.is_empty());
        if undo.is_empty() {
            return None;
        }
        let rejected = match self.parse() {
            Ok(value) => return Some(Parsed { value: Some(value), rejected: None }),
            Err(problem) => Some(problem),
        };
        // The last good value must not depend on which requests arrived together. The state before the first
        // of them was parsed earlier.
        let mut redo = Vec::new();
        let value = undo.into_iter().skip(1).rev().find_map(|edits| {
            redo.push(self.edit(edits));
            self.parse().ok()
        });
        for edits in redo.into_iter().rev() {
            self.edit(edits);
        }
        Some(Parsed { value, rejected })
    }

    fn edits_of(&self, update: Update) -> Edits {
        match update {
            Update::Listed(listing) => {
                let mut edits: BTreeMap<_, _> = self.keys.keys().map(|key| (key.clone(), None)).collect();
                edits.extend(listing.kvs.into_iter().map(|kv| (kv.key, Some(kv.value))));
                edits.into_iter().collect()
            }
            Update::Changed { changes, .. } => {
                changes.into_iter().map(|change| (change.key, change.after.map(|kv| kv.value))).collect()
            }
            Update::Interrupted(_) => Edits::new(),
        }
    }

    /// Makes edits, and returns those that undo them.
    fn edit(&mut self, edits: Edits) -> Edits {
        let mut undo = Edits::new();
        for (key, value) in edits {
            if self.keys.get(&key) != value.as_ref() {
                // Copies, because a slice would keep its whole message in memory.
                let before = match value {
                    Some(value) => self.keys.insert(key.to_vec().into(), value.to_vec().into()),
                    None => self.keys.remove(&key),
                };
                undo.push((key, before));
            }
        }
        undo.reverse();
        undo
    }

    fn parse(&mut self) -> Result<T, Problem> {
        let parsed = catch_unwind(AssertUnwindSafe(|| (self.parser)(&self.keys)));
        parsed.unwrap_or_else(|_| Err(Problem::invalid(&self.name, "the parser panicked")))
    }
}

#[cfg(test)]
mod tests {
    use spine_proto::v1;

    use super::*;

    fn put(value: &'static str) -> Update {
        let after = Some(v1::KeyValue { value: value.into(), ..v1::KeyValue::default() });
        Update::Changed { changes: vec![v1::KeyChange { key: "k".into(), before: None, after }], index: 0 }
    }

    #[test]
    fn the_last_good_value_among_several_requests_is_found() {
        let parse = |keys: &Keys| Ok(str::from_utf8(&keys[&b"k"[..]]).unwrap().parse::<u8>().unwrap());
        let mut keys = ParsedKeys::new("k".into(), Box::new(parse));
        let rejected = Some(Problem::invalid(b"k", "the parser panicked"));
        let parsed = keys.apply(vec![put("1"), put("2"), put("x"), put("y")]);
        assert_eq!(parsed, Some(Parsed { value: Some(2), rejected: rejected.clone() }));
        assert_eq!(keys.apply(vec![put("y")]), None);
        assert_eq!(keys.apply(vec![put("3")]), Some(Parsed { value: Some(3), rejected: None }));
        assert_eq!(keys.apply(vec![put("z")]), Some(Parsed { value: None, rejected }));
    }
}
