//! The newest list of each service that the agent has had, for the time when no server answers. Nothing here blocks.
//!
//! Every form of a lookup is then made from the same list, so no form brings back an instance that another has dropped.
//! A list stays after its subscription has ended, and is saved for the agent's next start.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use spine_core::{Endpoint, ServiceName, WallTime};
use spine_native::feed::{decode_stored, encode_stored};
use spine_registry::view::remove_secrets;
use tokio::time::Instant;

use super::CopyKey;
use crate::{kept::Age, tokens::TokenHash};

/// Identity of a list. Unlike a [`CopyKey`] it has no secret, so it can be saved.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ListId {
    /// In lower case.
    pub(crate) service: ServiceName,
    pub(crate) credential: TokenHash,
    /// Tag by which the servers have selected, if the list is what their credential for DNS shows.
    dns_tag: Option<String>,
}

/// List as a leader has last confirmed it, or newer.
#[derive(Clone)]
pub(crate) struct LastList {
    pub(crate) endpoints: Arc<Vec<Arc<Endpoint>>>,
    pub(crate) facts: ListFacts,
    pub(crate) age: Age,
    /// Estimate of its memory.
    pub(super) bytes: usize,
}

/// Properties of a list that its responses show.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListFacts {
    pub(crate) index: u64,
    pub(crate) is_restricted: bool,
    pub(crate) credential_expires: Option<WallTime>,
    pub(crate) datacenter: Arc<str>,
    pub(crate) allows_by_default: bool,
    /// Shares of the service's versions, for DNS.
    #[serde(default)]
    pub(crate) shares: BTreeMap<String, u32>,
}

/// List on disk.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedList {
    id: ListId,
    /// Instances in the encoding of the feed, in base64.
    rows: Vec<String>,
    facts: ListFacts,
    age: Duration,
    bytes: usize,
}

impl ListId {
    /// List that a credential may read of a service.
    pub(crate) fn new(service: &ServiceName, credential: TokenHash) -> Self {
        Self { service: service.folded(), credential, dns_tag: None }
    }

    pub(crate) fn of(key: &CopyKey) -> Self {
        // The agent's own token changes with each renewal of its identity, and doesn't decide what DNS shows.
        let token = key.token.as_ref().filter(|_| key.dns.is_none());
        let dns_tag = key.dns.as_ref().map(|(_, tag)| tag.clone());
        Self { dns_tag, ..Self::new(&key.service, TokenHash::of(token)) }
    }

    /// True if it is a list of this service that no tag has selected. The name is in lower case.
    pub(crate) fn is_all_of(&self, service: &ServiceName) -> bool {
        self.service == *service && self.dns_tag.as_ref().is_none_or(String::is_empty)
    }

    /// List of the whole service, if the servers have selected this one by a tag.
    pub(crate) fn without_tag(&self) -> Option<Self> {
        self.dns_tag.as_ref().filter(|tag| !tag.is_empty())?;
        Some(Self { dns_tag: Some(String::new()), ..self.clone() })
    }
}

impl LastList {
    /// Takes the removals and the health from a list of the whole service, if that is newer. It adds no instance: that
    /// list may lack the tags, or be another credential's.
    pub(crate) fn update_from(&mut self, whole: &Self, now: Instant) {
        if whole.age.at(now) < self.age.at(now) {
            let own: BTreeSet<_> = self.endpoints.iter().map(|row| row.instance.key()).collect();
            let rows = whole.endpoints.iter().filter(|row| own.contains(&row.instance.key()));
            self.endpoints = Arc::new(rows.cloned().collect());
        }
    }
}

impl SavedList {
    /// Leaves out the secrets of checks.
    pub(crate) fn new(id: ListId, list: LastList, now: Instant) -> Self {
        let encode = |endpoint: &Arc<Endpoint>| {
            let mut endpoint = Endpoint::clone(endpoint);
            for check in endpoint.checks.iter_mut().filter(|check| check.may_have_secrets()) {
                remove_secrets(Arc::make_mut(check));
            }
            BASE64_STANDARD.encode(encode_stored(&endpoint))
        };
        let rows = list.endpoints.iter().map(encode).collect();
        Self { id, rows, facts: list.facts, age: list.age.at(now), bytes: list.bytes }
    }

    /// Reads a list that was saved some time ago. `None` if a later release has saved it.
    pub(crate) fn restore(self, since: Duration, now: Instant) -> Option<(ListId, LastList)> {
        let decode = |row: &String| Some(Arc::new(decode_stored(&BASE64_STANDARD.decode(row).ok()?).ok()?));
        let endpoints = Arc::new(self.rows.iter().map(decode).collect::<Option<_>>()?);
        let age = Age::of(self.age.saturating_add(since), now);
        Some((self.id, LastList { endpoints, facts: self.facts, age, bytes: self.bytes }))
    }
}
