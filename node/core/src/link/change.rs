//! Changes of links and their copies, with what holds for them in every state.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::CopyKey;
use crate::{
    codec,
    command::EncryptedValue,
    id::{Index, check_name},
    limits,
    outcome::Rejection,
    query::Endpoint,
    time::{Ttl, WallTime},
    validate::{check_count, check_size, check_ttl},
};

/// Longest label of DNS.
const LABEL_BYTES: usize = 63;
/// Labels that have a meaning of their own in the place of a data centre.
const DNS_WORDS: [&str; 9] =
    ["service", "node", "addr", "query", "connect", "ingress", "virtual", "dc", "peer"];

/// Change of a link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LinkChange {
    /// Add a link, or replace its identity and its settings.
    Add(NewLink),
    /// Remove a link with its copy.
    Remove(Arc<str>),
    /// Store what a link has learned of the exporter's CA and addresses.
    SetIdentity {
        /// Name of the link.
        link: Arc<str>,
        /// [`Link::added`](super::Link::added) of the link that has learned it.
        added: Index,
        /// New content.
        identity: EncryptedValue,
    },
    /// Change a copy.
    Import(Import),
    /// Record that a link is up or down.
    Report(LinkReport),
}

/// Link that has enrolled at its exporter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLink {
    /// Name: a label of DNS in lower case.
    pub name: Arc<str>,
    /// Time for which the copy is read after the link has gone down.
    pub keep: Ttl,
    /// True if instances get their tagged address `wan` as their address.
    pub uses_wan_addresses: bool,
    /// Key, token, and the exporter's CA and addresses.
    pub identity: EncryptedValue,
    /// True if a link with this name may exist. Its copy is read until the new exporter's replaces it.
    pub replaces: bool,
}

/// Changed rows of a copy, and how far it has come with them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Import {
    /// Name of the link.
    pub link: Arc<str>,
    /// [`Link::version`](super::Link::version) with which the rows were compared. So a former leader's late import
    /// is refused.
    pub follows: Index,
    /// Id of the exporting cluster.
    pub cluster_id: Arc<str>,
    /// Greatest index of the exporter that the importer has seen.
    pub exporter_index: Index,
    /// New and changed instances.
    pub puts: Vec<Arc<Endpoint>>,
    /// Instances that have left.
    pub removals: Vec<CopyKey>,
    /// True if the copy now has a whole snapshot.
    pub completes: bool,
    /// New value of [`Link::delays_removals`](super::Link::delays_removals).
    pub delays_removals: bool,
}

/// Statement of the leader on a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// Name of the link.
    pub link: Arc<str>,
    /// Reason why it is down. `None` if it is up.
    pub problem: Option<Arc<str>>,
    /// Last time at which this leader has known the copy to be current, and the round trip then.
    pub contact: Option<(WallTime, Ttl)>,
}

impl LinkChange {
    /// Name of the link.
    pub fn link(&self) -> &Arc<str> {
        match self {
            Self::Add(NewLink { name: link, .. })
            | Self::Remove(link)
            | Self::SetIdentity { link, .. }
            | Self::Import(Import { link, .. })
            | Self::Report(LinkReport { link, .. }) => link,
        }
    }

    /// Label in metrics and audit records.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Add(_) => "link_add",
            Self::Remove(_) => "link_remove",
            Self::SetIdentity { .. } => "link_identity",
            Self::Import(_) => "link_import",
            Self::Report(_) => "link_report",
        }
    }

    /// True if only a server itself may send the change.
    pub(crate) const fn is_internal(&self) -> bool {
        match self {
            Self::Add(_) | Self::Remove(_) => false,
            Self::SetIdentity { .. } | Self::Import(_) | Self::Report(_) => true,
        }
    }

    /// A full cluster must still learn that a link is down, and how to reach its exporter.
    pub(crate) fn grows(&self) -> bool {
        match self {
            Self::Add(_) => true,
            Self::Import(import) => !import.puts.is_empty(),
            Self::Remove(_) | Self::SetIdentity { .. } | Self::Report(_) => false,
        }
    }

    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let check_identity = |identity: &EncryptedValue| {
            check_size("identity of a link", identity.bytes.len() as u64, limits::ENCRYPTED_VALUE_BYTES_MAX)
        };
        check_name("link name", self.link())?;
        match self {
            Self::Add(new) => {
                NewLink::check_terms(&new.name, new.keep)?;
                check_identity(&new.identity)
            }
            Self::Remove(_) => Ok(()),
            Self::SetIdentity { identity, .. } => check_identity(identity),
            Self::Import(import) => import.check(),
            Self::Report(LinkReport { problem, .. }) => {
                let bytes = problem.as_ref().map_or(0, |text| text.len());
                check_size("problem of a link", bytes as u64, limits::LINK_PROBLEM_BYTES_MAX)
            }
        }
    }
}

impl NewLink {
    /// Validates the name of a link, and the time for which its copy is kept.
    ///
    /// # Errors
    /// [`Rejection::Invalid`].
    pub fn check_terms(name: &str, keep: Ttl) -> Result<(), Rejection> {
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if !(1..=LABEL_BYTES).contains(&name.len())
            || name.starts_with(['-', '_'])
            || !name.bytes().all(is_plain)
        {
            return Err(Rejection::invalid(format!(
                "the name of a link is part of names in DNS: use up to {LABEL_BYTES} lower-case letters, digits, - and _, \
                 and begin with a letter or a digit"
            )));
        }
        if DNS_WORDS.contains(&name) {
            return Err(Rejection::invalid(format!(
                "{name:?} has a meaning of its own in DNS: choose another name"
            )));
        }
        check_ttl("the time to keep a copy", keep)
    }
}

impl Import {
    /// The rows come from another cluster, and nothing has validated them.
    fn check(&self) -> Result<(), Rejection> {
        check_name("cluster ID", &self.cluster_id)?;
        check_count("rows of an import", self.puts.len() + self.removals.len(), limits::IMPORT_ROWS_MAX)?;
        check_size("import", codec::encoded_len(self), limits::IMPORT_BYTES_MAX)?;
        for row in &self.puts {
            let Endpoint { node, instance, checks, .. } = &**row;
            node.name.check()?;
            instance.service.id.check()?;
            instance.service.name.check()?;
            // Rights are decided by these names.
            let is_own = |check: &Arc<crate::health::Check>| {
                check.node == node.name
                    && check.definition.service.as_ref().is_none_or(|id| *id == instance.service.id)
            };
            if instance.node != node.name || !checks.iter().all(is_own) {
                return Err(Rejection::invalid("an imported row has parts of different instances"));
            }
        }
        Ok(())
    }
}
