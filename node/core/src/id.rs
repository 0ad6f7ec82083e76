//! Names and numbers of the registry. Each has its own type, so that they can't be confused.

use std::{borrow::Borrow, cmp::Ordering, fmt, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Next number.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// Index: counter of the core. It is raised by 1 for each applied request, and stored in each row that
    /// the request changed. It is the index of Consul's API, and blocking queries and watches wait for it. It
    /// is not a position of the Raft log.
    Index
}
counter! {
    /// Revision: counter of etcd, only for keys. It is raised by 1 for each request that changes at least one
    /// key. A new store is at revision 1.
    Revision
}
counter! {
    /// Id of a request session, see [`crate::dedup`]. It equals the `Index` at which the session was opened.
    SessionId
}

/// Error of an invalid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{what} {problem}")]
pub struct NameError {
    /// Kind of the name.
    pub what: Arc<str>,
    /// Problem of the name.
    pub problem: Arc<str>,
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub struct $name(Arc<str>);

        /// Byte order. Keys of neighbouring rows often share a name, which then needn't be read.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                if Arc::ptr_eq(&self.0, &other.0) {
                    return Ordering::Equal;
                }
                self.0.cmp(&other.0)
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Validates and creates a name.
            ///
            /// # Errors
            /// The name is empty, longer than [`crate::limits::NAME_BYTES_MAX`], or has a control character.
            pub fn parse(text: &str) -> Result<Self, NameError> {
                check_name($what, text).map(|()| Self(text.into()))
            }

            /// Name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Empty name, which sorts before all valid names. It is the start of ranges.
            pub fn least() -> Self {
                Self(Arc::default())
            }

            /// Converts the name to the form in which names are compared: ASCII letters in lower case.
            #[must_use]
            pub fn folded(&self) -> Self {
                if self.0.bytes().any(|byte| byte.is_ascii_uppercase()) {
                    Self(self.0.to_ascii_lowercase().into())
                } else {
                    self.clone()
                }
            }

            /// Validates this name. It may have been decoded from the log without validation.
            pub(crate) fn check(&self) -> Result<(), NameError> {
                check_name($what, &self.0)
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        /// Formats the name as a quoted string. Error messages use it.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

name! {
    /// Name of a catalog node: a machine or a Spine server.
    NodeName, "node name"
}
name! {
    /// Name of a service. All its instances have it.
    ServiceName, "service name"
}
impl NodeName {
    /// Next possible name, as for services.
    pub(crate) fn next(&self) -> Self {
        Self(format!("{}\0", self.0).into())
    }
}
impl ServiceName {
    /// Next possible name. It sorts after this name and before all longer names with this prefix.
    pub(crate) fn next(&self) -> Self {
        Self(format!("{}\0", self.0).into())
    }
}

name! {
    /// Id of a service instance, unique on its node.
    InstanceId, "service ID"
}
name! {
    /// Id of a check, unique on its node.
    CheckId, "check ID"
}

/// Checks that a name is neither empty nor too long, and has no control characters.
pub(crate) fn check_name(what: &str, text: &str) -> Result<(), NameError> {
    let refuse = |problem: String| Err(NameError { what: what.into(), problem: problem.into() });
    if text.is_empty() {
        return refuse("must not be empty".into());
    }
    if text.len() > crate::limits::NAME_BYTES_MAX {
        return refuse(format!(
            "is {} bytes long, at most {} are allowed",
            text.len(),
            crate::limits::NAME_BYTES_MAX
        ));
    }
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Ok(());
    }
    match text.chars().find(|c| c.is_control()) {
        Some(c) => refuse(format!("holds the control character {c:?}")),
        None => Ok(()),
    }
}

/// Key of the key/value store: raw bytes in byte order. A slash has no meaning.
pub type Key = Bytes;

/// Id of a lease. Rows that must not outlive their owner belong to a lease. An etcd lease id is the lower 64
/// bits, and the UUID of a Consul session is the whole number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub u128);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Identity of an instance. It includes the node, because the same id may exist on several nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceKey {
    /// Node under which the instance is registered.
    pub node: NodeName,
    /// Id on that node.
    pub id: InstanceId,
}

impl CheckId {
    /// Id of the check that puts a node into maintenance, as in Consul.
    pub const NODE_MAINTENANCE: &str = "_node_maintenance";
    /// Prefix of the id of the check that puts an instance into maintenance. The instance's id follows.
    pub const MAINTENANCE_PREFIX: &str = "_service_maintenance:";
    /// Beginning of the id of the check that fails an instance at an address that its host has lost. The id of the
    /// instance follows.
    pub const LOST_ADDRESS_PREFIX: &str = "_address_lost:";

    /// True for the check that fails an instance at an address that its host has lost.
    pub fn is_lost_address(&self) -> bool {
        self.as_str().starts_with(Self::LOST_ADDRESS_PREFIX)
    }

    /// True for the check that puts an instance or a node into maintenance.
    pub fn is_maintenance(&self) -> bool {
        self.as_str() == Self::NODE_MAINTENANCE || self.as_str().starts_with(Self::MAINTENANCE_PREFIX)
    }
}

/// Identity of a check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CheckKey {
    /// Node under which the check is registered.
    pub node: NodeName,
    /// Id on that node.
    pub id: CheckId,
}
