//! List of the founders of a cluster: the servers of `--initial-cluster`, which create it together.

use std::{collections::BTreeMap, fmt};

use crate::raft::Peer;

/// Maximum number of founders. A cluster with more voters is slower and not safer.
pub const FOUNDERS_MAX: usize = 9;

/// Servers that create the cluster together, by name. Each has its own address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founders(BTreeMap<String, String>);

/// Error in a list of founders.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FoundersError {
    /// A name is listed twice.
    #[error("names {0:?} twice; give each server its own name")]
    NameTwice(String),
    /// Two servers have the same address.
    #[error("has the address {address} for {first:?} and for {second:?}; give each server its own address")]
    AddressTwice {
        /// The address.
        address: String,
        /// First server with this address.
        first: String,
        /// Second server with this address.
        second: String,
    },
    /// This server is not in the list.
    #[error("names {names}, but this server is {own:?} (--name)")]
    OwnNameMissing {
        /// Names in the list.
        names: String,
        /// Name of this server.
        own: String,
    },
    /// The list has more than [`FOUNDERS_MAX`] servers.
    #[error("names {0} servers; at most {FOUNDERS_MAX} can found a cluster")]
    TooMany(usize),
}

impl Founders {
    /// Checks the list of founders that the server `own` was given.
    ///
    /// # Errors
    /// [`FoundersError`] if the list is invalid.
    pub fn new(own: &str, list: impl IntoIterator<Item = Peer>) -> Result<Self, FoundersError> {
        let founders = Self::of(list)?;
        if founders.0.contains_key(own) {
            return Ok(founders);
        }
        let names: Vec<_> = founders.0.keys().map(|name| format!("{name:?}")).collect();
        Err(FoundersError::OwnNameMissing { names: names.join(", "), own: own.to_owned() })
    }

    /// Checks a list of founders that another server was given.
    pub(crate) fn of(list: impl IntoIterator<Item = Peer>) -> Result<Self, FoundersError> {
        let mut founders = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for Peer { name, address } in list {
            if let Some(first) = addresses.insert(address.clone(), name.clone())
                && first != name
            {
                return Err(FoundersError::AddressTwice { address, first, second: name });
            }
            if founders.insert(name.clone(), address).is_some() {
                return Err(FoundersError::NameTwice(name));
            }
        }
        if founders.len() > FOUNDERS_MAX {
            return Err(FoundersError::TooMany(founders.len()));
        }
        Ok(Self(founders))
    }

    /// Returns the list that has led to a cluster with these first voters.
    pub(super) fn from_members<'a>(members: impl Iterator<Item = &'a Peer>) -> Self {
        Self(members.map(|peer| (peer.name.clone(), peer.address.clone())).collect())
    }

    /// Returns the address of a founder.
    pub fn address(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns all founders, sorted by name.
    pub fn peers(&self) -> impl Iterator<Item = Peer> + '_ {
        self.0.iter().map(|(name, address)| Peer { name: name.clone(), address: address.clone() })
    }

    /// Returns all founders except the server `own`.
    pub fn others(&self, own: &str) -> impl Iterator<Item = Peer> + '_ {
        let own = own.to_owned();
        self.peers().filter(move |peer| peer.name != own)
    }

    /// Number of founders.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if there are no founders.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Founders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (name, address)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{name}={address}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "a=h:1,b=h:2,c=h:3";

    #[test]
    fn a_list_names_each_server_and_each_address_once() {
        let peers = |text: &str| {
            let peers = text.split(',').map(|entry| {
                let (name, address) = entry.split_once('=').unwrap();
                Peer { name: name.to_owned(), address: address.to_owned() }
            });
            peers.collect::<Vec<_>>()
        };
        let founders = Founders::new("b", peers("c=h:3,a=h:1,b=h:2")).unwrap();
        assert_eq!(founders, Founders::of(peers(LIST)).unwrap(), "in any order");
        assert_eq!(founders.to_string(), LIST);
        assert!(
            matches!(Founders::new("a", peers("a=h:1,a=h:2")), Err(FoundersError::NameTwice(name)) if name == "a")
        );
        assert!(matches!(Founders::new("a", peers("a=h:1,a=h:1")), Err(FoundersError::NameTwice(_))));
        assert!(matches!(Founders::new("a", peers("a=h:1,b=h:1")), Err(FoundersError::AddressTwice { .. })));
        let error = Founders::new("x", peers(LIST)).unwrap_err().to_string();
        assert!(error.contains("\"a\", \"b\", \"c\"") && error.contains("\"x\""), "{error}");
        let many: Vec<_> =
            (0..=FOUNDERS_MAX).map(|n| Peer { name: format!("n{n}"), address: format!("h:{n}") }).collect();
        assert_eq!(Founders::new("n0", many), Err(FoundersError::TooMany(FOUNDERS_MAX + 1)));
    }
}
