//! Rules and their accesses.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{NamePattern, Resource};

/// Access to an item. Each one includes those before it, except [`WriteOnly`](Self::WriteOnly). Secrets have
/// [another order](Rule::allows).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Access {
    /// No access.
    Deny,
    /// Read single items.
    Read,
    /// List the names of items.
    List,
    /// Create, change and delete items.
    Write,
    /// Write without reading. Only rules have it, for etcd's permission `WRITE`. A request needs
    /// [`Write`](Self::Write).
    WriteOnly,
}

impl Access {
    /// All accesses, in their order.
    pub const ALL: [Self; 5] = [Self::Deny, Self::Read, Self::List, Self::Write, Self::WriteOnly];

    /// Name of the access in grants, messages and scripts.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deny => "deny",
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
            Self::WriteOnly => "write-only",
        }
    }

    /// Parses the name of an access.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|access| access.as_str() == word)
    }

    /// True if a rule with this access allows a request that needs `needed`.
    pub const fn allows(self, needed: Self) -> bool {
        match needed {
            Self::Deny => false,
            Self::Read => matches!(self, Self::Read | Self::List | Self::Write),
            Self::List => matches!(self, Self::List | Self::Write),
            Self::Write | Self::WriteOnly => matches!(self, Self::Write | Self::WriteOnly),
        }
    }
}

/// Access to all items of one resource whose names match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rule {
    /// Kind of item.
    pub resource: Resource,
    /// Names to which the rule applies.
    pub names: NamePattern,
    /// Access to these items.
    pub access: Access,
}

impl Rule {
    /// True if the rule allows a request that needs `needed`, for a name that it matches. Listing secrets gives
    /// their names alone, so there reading includes listing, and listing doesn't include reading.
    pub const fn allows(&self, needed: Access) -> bool {
        match (self.resource, self.access, needed) {
            (Resource::Secret, Access::List, Access::Read) => false,
            (Resource::Secret, Access::Read, Access::List) => true,
            _ => self.access.allows(needed),
        }
    }
}

/// Formats the rule as in `write service "photo"`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.access.as_str(), self.resource.as_str())?;
        if self.resource.has_names() {
            write!(f, " {}", self.names)?;
        }
        Ok(())
    }
}
