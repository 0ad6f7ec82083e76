//! Links: read-only copies of the services that other clusters export.
//!
//! ```text
//!  exporter: identity with patterns ──feed──► importer's leader ──Import──► copy ──► queries
//! ```
//!
//! | status | copy | ends with |
//! |---|---|---|
//! | importing | isn't read | a complete snapshot |
//! | up | is read | the leader's report that the exporter is silent |
//! | down | is read, with its age | a report that it is current again, or the end of the time to keep it |
//! | unavailable | isn't read | a complete snapshot |
//!
//! Invariants:
//! - Copies are apart from the catalog, so no probe, hold, expiry or export sees them.
//! - An incomplete copy is an error, never a short list.
//! - Each link has an equal share of a quarter of the quota, so no exporter can take another one's room.

mod change;
mod copy;
mod export;
mod rejection;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use self::export::check_patterns;
pub use self::{
    change::{Import, LinkChange, LinkReport, NewLink},
    copy::{CopyKey, LinkCopy},
    export::{ServicePattern, exported},
    rejection::LinkRejection,
};
pub use crate::query::{AllLinks, CopyQuery, InLink, LinkView};
use crate::{
    command::EncryptedValue,
    id::{Index, ServiceName},
    stored::QueryFailover,
    table::Table,
    tagged::tagged_fields,
    time::{Ttl, WallTime},
    tree::Stamped,
};

tagged_fields! {
    /// Link to another cluster.
    pub Link encoded as LinkField {
        /// Name by which readers choose the copy, as that of a data centre.
        name: Arc<str> => Name,
        /// Time for which the copy is read after the link has gone down.
        keep: Ttl => Keep,
        /// True if instances get their tagged address `wan` as their address.
        uses_wan_addresses: bool => UsesWanAddresses,
        /// Key, token, and the exporter's CA and addresses.
        identity: Option<EncryptedValue> => Identity,
        /// Index at which it was added or replaced.
        added: Index => Added,
        /// Index of the last change of the copy. An [`Import`] must name it.
        version: Index => Version,
        /// Id of the cluster whose rows the copy has. Empty before the first import.
        cluster_id: Arc<str> => ClusterId,
        /// Ids of the clusters from which that one was restored, the oldest first.
        former_cluster_ids: Vec<Arc<str>> => FormerClusterIds,
        /// Index of the exporter that the copy has reached.
        exporter_index: Index => ExporterIndex,
        /// True if the copy has had a complete snapshot. Only then it is read.
        is_complete: bool => IsComplete,
        /// True while a restored exporter may still lack instances that its agents will register again.
        delays_removals: bool => DelaysRemovals,
        /// Reason why the link is down. `None` if it isn't.
        problem: Option<Arc<str>> => Problem,
        /// Last time at which the copy is known to have been current.
        current_at: Option<WallTime> => CurrentAt,
        /// Round trip to the exporter.
        round_trip: Ttl => RoundTrip,
    }
}

impl Stamped for Link {
    fn index(&self) -> Index {
        self.version
    }
}

/// Status of a link: see the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkStatus {
    /// The first snapshot is on its way.
    Importing,
    /// The copy is current.
    Up,
    /// The copy is read, and may be outdated.
    Down,
    /// The link is down, and has no copy to read.
    Unavailable,
}

impl LinkStatus {
    /// Name of the status in every API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Importing => "importing",
            Self::Up => "up",
            Self::Down => "down",
            Self::Unavailable => "unavailable",
        }
    }
}

impl Link {
    /// Status of the link.
    pub fn status(&self) -> LinkStatus {
        match (self.is_complete, &self.problem) {
            (false, None) => LinkStatus::Importing,
            (true, None) => LinkStatus::Up,
            (true, Some(_)) => LinkStatus::Down,
            (false, Some(_)) => LinkStatus::Unavailable,
        }
    }

    /// Time since the copy was last known to be current. It is 0 while the link is up, because an idle link writes
    /// nothing. `None` if the copy has never been current.
    pub fn age(&self, now: WallTime) -> Option<Ttl> {
        if self.status() == LinkStatus::Up { Some(Ttl(0)) } else { self.since_current(now) }
    }

    /// Time since the last record that the copy was current.
    pub fn since_current(&self, now: WallTime) -> Option<Ttl> {
        // The clocks of two servers may differ, and 0 would mean that the link is up.
        Some(Ttl(now.0.saturating_sub(self.current_at?.0).max(1_000)))
    }
}

/// Links with their copies.
#[derive(Clone, Debug, Default)]
pub struct Links {
    pub(crate) rows: Table<Arc<str>, Arc<Link>>,
    /// Each copy is a table of its own, so that dropping one visits no row. An empty one may be missing.
    pub(crate) copies: Arc<BTreeMap<Arc<str>, LinkCopy>>,
}

impl Links {
    /// Link with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<Link>> {
        self.rows.tree().get(name)
    }

    /// All links, by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.rows.iter().map(|(_, link)| link)
    }

    /// All links, the nearest first.
    pub fn by_round_trip(&self) -> Vec<&Arc<Link>> {
        let mut links: Vec<_> = self.all().collect();
        links.sort_by_key(|link| (link.current_at.is_none(), link.round_trip));
        links
    }

    /// Rows of a link, whether they are complete or not.
    pub fn copy(&self, name: &str) -> LinkCopy {
        self.copies.get(name).cloned().unwrap_or_else(|| LinkCopy::new(name.into()))
    }

    pub(crate) fn copy_mut(&mut self, name: &Arc<str>) -> &mut LinkCopy {
        Arc::make_mut(&mut self.copies).entry(name.clone()).or_insert_with(|| LinkCopy::new(name.clone()))
    }

    /// Link whose copy may be read.
    ///
    /// # Errors
    /// There is no such link, or its copy isn't complete.
    pub fn readable(&self, name: &str) -> Result<&Arc<Link>, LinkRejection> {
        let link = self.get(name).ok_or_else(|| LinkRejection::Unknown(name.into()))?;
        if link.is_complete { Ok(link) } else { Err(LinkRejection::Unavailable(name.into())) }
    }

    /// Checks that a copy may answer for a service.
    ///
    /// # Errors
    /// The link is down, and has no instance of it. The exporter may have some, which are new or didn't fit.
    pub fn check_known(&self, name: &str, service: &ServiceName) -> Result<(), LinkRejection> {
        let is_known =
            self.readable(name)?.problem.is_none() || self.copy(name).of_service(service).next().is_some();
        if is_known { Ok(()) } else { Err(LinkRejection::Unavailable(name.into())) }
    }

    /// Links that a failover names: the nearest ones, and then the listed ones. Unknown names are skipped.
    pub(crate) fn named_by(&self, failover: &QueryFailover) -> Vec<&Arc<Link>> {
        let mut nearest = self.by_round_trip();
        nearest.sort_by_key(|link| (!link.is_complete, link.problem.is_some()));
        nearest.truncate(failover.nearest as usize);
        let targets = failover.targets.iter().flat_map(|target| [&target.datacenter, &target.peer]);
        for link in failover.datacenters.iter().chain(targets).filter_map(|name| self.get(name)) {
            if nearest.iter().all(|other| other.name != link.name) {
                nearest.push(link);
            }
        }
        nearest
    }

    /// Links that a failover asks, in that order. Those that are down come last.
    pub(crate) fn asked_by(&self, failover: &QueryFailover) -> Vec<&Arc<Link>> {
        let mut links = self.named_by(failover);
        links.retain(|link| link.is_complete);
        links.sort_by_key(|link| link.problem.is_some());
        links
    }

    /// Part of a quota, or of a limit of memory, that each of so many links may take.
    pub fn share(of: u64, links: usize) -> u64 {
        of / 4 / links.max(1) as u64
    }
}
