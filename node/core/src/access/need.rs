//! Needs: the accesses that a request requires.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Access, NamePattern, Resource};
use crate::kv::KeyRange;

/// Access that a request needs. A need for several names is met if the access to every one of them is
/// allowed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Need {
    /// Kind of item.
    pub resource: Resource,
    /// Names of the items.
    pub names: NamePattern,
    /// Needed access: [`Read`](Access::Read), [`List`](Access::List) or [`Write`](Access::Write).
    pub access: Access,
}

impl Need {
    /// Need for access to one item.
    pub fn one(access: Access, resource: Resource, name: impl Into<Bytes>) -> Self {
        Self { resource, names: NamePattern::Exact(name.into()), access }
    }

    /// Need for access to one item that has a name in text.
    pub fn named(access: Access, resource: Resource, name: &str) -> Self {
        Self::one(access, resource, Bytes::copy_from_slice(name.as_bytes()))
    }

    /// Need for access to every key of an interval.
    pub fn keys(access: Access, range: &KeyRange) -> Self {
        Self { resource: Resource::Key, names: NamePattern::of(range.clone()), access }
    }

    /// Need for access to all items of a resource.
    pub fn all(access: Access, resource: Resource) -> Self {
        Self { resource, names: NamePattern::ALL, access }
    }

    /// Need for access to a resource without names.
    pub fn unnamed(access: Access, resource: Resource) -> Self {
        Self::one(access, resource, Bytes::new())
    }
}

/// Formats the need as in `write service "photo"`.
impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.access.as_str(), self.resource.as_str())?;
        if self.resource.has_names() {
            write!(f, " {}", self.names)?;
        }
        Ok(())
    }
}
