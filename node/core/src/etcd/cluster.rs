//! Announced members and alarms.
//!
//! In etcd an operator adds a member, and then starts it. In Spine a server joins by itself. An announcement
//! bridges the two: it reserves a member id for the server that joins with one of its addresses. It is no
//! part of Raft's configuration, so it never counts for a quorum and its addresses are never dialled.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::member::Member;

/// Records of etcd's API about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdCluster {
    /// Announcements by member id.
    pub announced: BTreeMap<u64, Announcement>,
    /// Alarms that an operator has raised.
    pub alarms: BTreeSet<Alarm>,
}

/// Announcement of a server, or of its next addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Addresses for other servers, as `SCHEME://HOST:PORT`. Empty if the server has moved elsewhere since.
    pub peer_urls: Vec<Arc<str>>,
    /// True if the server gets no vote until it is promoted.
    pub is_learner: bool,
    /// Raft node id of the server, once it has joined.
    pub node: Option<u64>,
}

/// Alarm. It holds for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alarm {
    /// Id of the member that it names.
    pub member: u64,
    /// Effect.
    pub kind: AlarmKind,
}

/// Effect of an alarm on the requests of etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// Puts and new leases are rejected.
    NoSpace,
    /// All requests on keys and leases are rejected.
    Corrupt,
}

impl Announcement {
    /// Announced addresses, as `HOST:PORT`.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        let urls = self.peer_urls.iter();
        urls.map(|url| url.split_once("://").map_or(&**url, |(_, address)| address))
    }

    pub(crate) fn names(&self, address: &str) -> bool {
        self.addresses().any(|announced| announced == address)
    }

    fn is_of(&self, node: u64, address: &str) -> bool {
        self.node.map_or_else(|| self.names(address), |joined| joined == node)
    }
}

impl EtcdCluster {
    /// Member id of a server: the announced one, or else its Raft node id.
    pub fn member_id(&self, node: u64) -> u64 {
        let mut announced = self.announced.iter();
        let found = announced.find(|(_, announcement)| announcement.node == Some(node));
        found.map_or(node, |(id, _)| *id)
    }

    /// True if a server must stay a learner, because nobody has promoted it yet.
    pub fn withholds_vote(&self, node: u64, peer_address: &str) -> bool {
        let mut announced = self.announced.values();
        announced.any(|announcement| announcement.is_learner && announcement.is_of(node, peer_address))
    }

    /// True if an operator has raised an alarm of this kind.
    pub fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// Records a change of a member's row.
    pub(crate) fn record_member(&mut self, before: Option<&Member>, after: Option<&Member>) {
        let is_gone = |before: &&Member| after.is_none_or(|after| after.id != before.id);
        if let Some(gone) = before.filter(is_gone) {
            self.announced.retain(|_, announcement| announcement.node != Some(gone.id));
        }
        let Some(member) = after else { return };
        let is_new = before.is_none_or(|before| before.id != member.id);
        let has_moved = before.is_some_and(|before| before.peer_address != member.peer_address);
        for announcement in self.announced.values_mut() {
            let is_named = announcement.names(&member.peer_address);
            match announcement.node {
                None if is_new && is_named => announcement.node = Some(member.id),
                Some(node) if node == member.id && has_moved && !is_named => announcement.peer_urls.clear(),
                None | Some(_) => {}
            }
        }
    }
}
