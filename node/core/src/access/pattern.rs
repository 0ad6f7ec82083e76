//! Patterns of names.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::steps::compare;
use crate::kv::KeyRange;

/// Names of items: one name, all names with a prefix, or an interval. Names are bytes, because keys are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NamePattern {
    /// This name.
    Exact(Bytes),
    /// All names with this prefix. The empty prefix matches all names.
    Prefix(Bytes),
    /// All names of an interval in byte order. Rules with intervals come from etcd's permissions.
    Range(KeyRange),
}

impl NamePattern {
    /// Pattern that matches every name.
    pub const ALL: Self = Self::Prefix(Bytes::new());

    /// Shortest pattern for the names of an interval.
    pub fn of(range: KeyRange) -> Self {
        if range.single_key().is_some() {
            Self::Exact(range.start)
        } else if range == KeyRange::prefix(range.start.clone()) {
            Self::Prefix(range.start)
        } else {
            Self::Range(range)
        }
    }

    /// Converts the pattern to the form in which names of services and nodes are compared: ASCII letters in
    /// lower case.
    #[must_use]
    pub fn folded(self) -> Self {
        match self {
            Self::Exact(name) => Self::Exact(folded(name)),
            Self::Prefix(prefix) => Self::Prefix(folded(prefix)),
            Self::Range(KeyRange { start, end }) => {
                Self::Range(KeyRange { start: folded(start), end: end.map(folded) })
            }
        }
    }

    /// First name in byte order that the pattern can match.
    pub(crate) fn first(&self) -> &Bytes {
        match self {
            Self::Exact(name) => name,
            Self::Prefix(prefix) => prefix,
            Self::Range(range) => &range.start,
        }
    }

    /// Names as an interval.
    pub(crate) fn range(&self) -> KeyRange {
        match self {
            Self::Exact(name) => KeyRange::one(name.clone()),
            Self::Prefix(prefix) => KeyRange::prefix(prefix.clone()),
            Self::Range(range) => range.clone(),
        }
    }

    /// True if the pattern matches `name`, which isn't before its first name.
    pub(super) fn reaches(&self, name: &[u8], ignores_case: bool) -> bool {
        match self {
            Self::Exact(exact) => compare(name, exact, ignores_case).is_eq(),
            Self::Prefix(prefix) => {
                name.get(..prefix.len()).is_some_and(|start| compare(start, prefix, ignores_case).is_eq())
            }
            Self::Range(range) => {
                range.end.as_ref().is_none_or(|end| compare(name, end, ignores_case).is_lt())
            }
        }
    }
}

fn folded(name: Bytes) -> Bytes {
    if name.iter().any(u8::is_ascii_uppercase) { name.to_ascii_lowercase().into() } else { name }
}

/// Formats the pattern as in `"photo"`, `prefix "app/"` or `range "a".."b"`.
impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |name: &Bytes| format!("{:?}", String::from_utf8_lossy(name));
        match self {
            Self::Exact(name) => f.write_str(&text(name)),
            Self::Prefix(prefix) => write!(f, "prefix {}", text(prefix)),
            Self::Range(range) => {
                let end = range.end.as_ref().map_or_default(text);
                write!(f, "range {}..{end}", text(&range.start))
            }
        }
    }
}
