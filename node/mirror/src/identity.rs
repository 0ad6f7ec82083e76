//! Decisions about the old registry as a whole: is it the same cluster, and has it gone back to an older
//! state?

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Error, Result, record::short_id};

/// Marks by which a cluster is recognized. Consul has no id that every token can read, so each may be unknown
/// and empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Identity {
    /// etcd's cluster id, or the trust domain of Consul's CA.
    pub(crate) id: BTreeSet<String>,
    /// Node ids of the servers.
    pub(crate) servers: BTreeSet<String>,
    /// Addresses of the servers. They count only if no other mark is known, because servers move.
    pub(crate) addresses: BTreeSet<String>,
}

impl Identity {
    /// Name for people, and for `--old-cluster`.
    pub(crate) fn name(&self) -> String {
        let has_ids = !self.id.is_empty() || !self.servers.is_empty();
        let addresses = self.addresses.iter().filter(|_| !has_ids);
        short_id(self.id.iter().chain(&self.servers).chain(addresses))
    }

    /// True if `found` counts as this cluster: they share an id, and an address if `found` has any, and no
    /// mark differs. The id alone isn't enough, because a cluster restored from a snapshot keeps the CA. If
    /// such a cluster also keeps an address, only the ids of the servers tell the two apart.
    pub(crate) fn is_same_cluster(&self, found: &Self) -> bool {
        let shares_address = found.addresses.is_empty() || !self.addresses.is_disjoint(&found.addresses);
        !self.id.is_disjoint(&found.id) && shares_address && !self.contradicts(found)
    }

    /// True if a mark that both have differs. Servers are replaced one by one, so one common server is
    /// enough.
    fn contradicts(&self, other: &Self) -> bool {
        let differs = |one: &BTreeSet<String>, other: &BTreeSet<String>| {
            (!one.is_empty() && !other.is_empty()).then(|| one.is_disjoint(other))
        };
        match [differs(&self.id, &other.id), differs(&self.servers, &other.servers)] {
            [None, None] => differs(&self.addresses, &other.addresses) == Some(true),
            strong => strong.contains(&Some(true)),
        }
    }
}

/// Old registry, as the mirror has last seen it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KnownCluster {
    pub(crate) identity: Identity,
    /// Index or revision of its keys.
    position: u64,
    /// Number of breaks in its history. What the mirror knew about its keys before a break isn't true any
    /// more.
    pub(crate) epoch: u64,
}

impl KnownCluster {
    /// Checks the cluster that answers now. Another one is taken only if the operator has named it.
    pub(crate) fn meet(&mut self, found: Identity, accepted: Option<&str>) -> Result<()> {
        if self.identity.contradicts(&found) {
            let name = found.name();
            if accepted != Some(&name) {
                return Err(Error::Conflict(format!(
                    "the old registry is another cluster: {name} answers, but the copies are from {}. Check its address. If \
                     this one is to replace the other, start the mirror with --old-cluster {name}",
                    self.identity.name()
                )));
            }
            *self = Self { epoch: self.epoch + 1, ..Self::default() };
        }
        let known = &mut self.identity;
        for (known, found) in [
            (&mut known.id, found.id),
            (&mut known.servers, found.servers),
            (&mut known.addresses, found.addresses),
        ] {
            if !found.is_empty() {
                *known = found;
            }
        }
        Ok(())
    }

    /// Records the position of the keys. Returns true if it has gone back, as after a restore.
    pub(crate) fn reach(&mut self, position: u64) -> bool {
        let is_older = position < std::mem::replace(&mut self.position, position);
        self.epoch += u64::from(is_older);
        is_older
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `ID|SERVERS|ADDRESSES`. Each letter is one value.
    fn identity(text: &str) -> Identity {
        let mut marks = text.split('|').map(|mark| mark.chars().map(String::from).collect());
        Identity {
            id: marks.next().unwrap(),
            servers: marks.next().unwrap(),
            addresses: marks.next().unwrap(),
        }
    }

    #[test]
    fn a_cluster_is_recognized_by_the_marks_that_are_known() {
        for (history, is_same) in [
            (&["a|xyz|1", "a|zuv|2", "a|v|3"][..], true),
            (&["a|x|1", "b|x|1"], false),
            (&["a|x|1", "a|y|1"], false),
            (&["|x|1", "a|x|2"], true),
            (&["a|x|1", "||1", "|y|1"], false),
            (&["||12", "||23"], true),
            (&["a||1", "||2"], false),
        ] {
            let mut known = KnownCluster::default();
            let met = history.iter().try_for_each(|text| known.meet(identity(text), None));
            assert_eq!((met.is_ok(), known.epoch), (is_same, 0), "{history:?}");
        }
    }

    #[test]
    fn a_restored_cluster_is_not_taken_for_its_source() {
        for (own, found, is_same) in [
            ("ab|xy|12", "a|x|1", true),
            ("ab|xy|12", "a||2", true),
            ("ab||", "b||", true),
            ("ab|xy|12", "a|z|1", false),
            ("ab|xy|12", "a|x|3", false),
            ("ab||", "a||1", false),
            ("ab|xy|12", "|x|1", false),
        ] {
            assert_eq!(identity(own).is_same_cluster(&identity(found)), is_same, "{own} {found}");
        }
    }

    #[test]
    fn another_cluster_or_an_older_state_is_a_break() {
        let (mut known, other) = (KnownCluster::default(), identity("b||"));
        known.meet(identity("a||"), None).unwrap();
        assert_eq!([5, 5, 9, 8].map(|at| known.reach(at)), [false, false, false, true]);
        assert!(known.meet(other.clone(), Some(&identity("c||").name())).is_err());
        known.meet(other.clone(), Some(&other.name())).unwrap();
        assert_eq!((known.reach(1), known.epoch), (false, 2));
    }

    #[test]
    fn addresses_are_part_of_the_name_only_without_other_marks() {
        for (one, other, is_same) in [("a||1", "a||2", true), ("|x|1", "|x|2", true), ("||1", "||2", false)] {
            assert_eq!(identity(one).name() == identity(other).name(), is_same, "{one}");
        }
    }
}
