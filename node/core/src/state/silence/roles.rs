//! Silent instances that no lookup serves, because they may announce a role that they have lost:
//!
//! - Their host has [lost a lock](crate::state::lost_locks).
//! - They share a tag with exactly one other instance, and that one is healthy. This needs no feature level,
//!   and also covers locks whose host isn't known.
//! - Their metadata opts out.
//!
//! They still count for a mass failure, and stay registered. Otherwise the hold of the others could end.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    catalog::Instance,
    command::Status,
    id::{InstanceId, InstanceKey},
    query::Endpoint,
    state::State,
};

/// Key of the metadata by which an instance opts out.
const HOLD_KEY: &str = "spine-hold";
/// Values of that key that opt out.
const OFF: [&str; 3] = ["off", "false", "no"];

impl State {
    /// Tags that one healthy instance of a service has, and one suspect.
    pub(super) fn tags_passed_on(&self, endpoints: &[Endpoint]) -> BTreeSet<Arc<str>> {
        let healthy = single_tags(endpoints.iter().filter(|row| row.status() != Status::Critical));
        if healthy.is_empty() {
            return healthy;
        }
        let is_suspect = |row: &&Endpoint| row.status() == Status::Critical && self.has_held_check(row);
        &healthy & &single_tags(endpoints.iter().filter(is_suspect))
    }

    /// True if a hold may show an instance as passing. A sidecar follows its instance.
    pub(super) fn may_serve(&self, endpoint: &Endpoint, passed_on: &BTreeSet<Arc<str>>) -> bool {
        let is_excluded = |row: &Endpoint| opts_out(&row.instance) || self.has_lost_lock(row);
        !endpoint.instance.service.tags.iter().any(|tag| passed_on.contains(tag))
            && !is_excluded(endpoint)
            && !self.proxied_by(&endpoint.instance).is_some_and(|row| is_excluded(&Endpoint::of(self, row)))
    }

    fn proxied_by(&self, sidecar: &Instance) -> Option<&Arc<Instance>> {
        let id = InstanceId::parse(&sidecar.details.proxy.as_ref()?.destination_id).ok()?;
        let row = self.catalog.instance(&InstanceKey { node: sidecar.node.clone(), id })?;
        (sidecar.proxied_service() == Some(row.service.name.folded())).then_some(row)
    }
}

/// Tags that exactly one of some instances has.
fn single_tags<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> BTreeSet<Arc<str>> {
    let mut counts = BTreeMap::<_, usize>::new();
    for tag in endpoints.flat_map(|row| BTreeSet::from_iter(&row.instance.service.tags)) {
        *counts.entry(tag).or_default() += 1;
    }
    counts.into_iter().filter(|(_, count)| *count == 1).map(|(tag, _)| tag.clone()).collect()
}

fn opts_out(instance: &Instance) -> bool {
    let value = instance.service.meta.get(HOLD_KEY);
    value.is_some_and(|value| OFF.iter().any(|off| value.eq_ignore_ascii_case(off)))
}
