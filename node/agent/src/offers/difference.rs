//! Search for work that visits only what has changed since offers and catalog last agreed.
//!
//! [`Offers::learn`] and [`Offers::plan`] decide about an instance by its own rows, its checks and its sidecar. So both
//! first run on copies without the instances for which all of these are as they were.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::InstanceId;

use super::{Offers, Row, Step};
use crate::catalog::Catalog;

/// Offers, and a catalog to compare them with.
#[derive(Clone, Copy)]
pub(crate) struct Sides<'a> {
    pub(crate) offers: &'a Offers,
    pub(crate) catalog: &'a Catalog,
}

/// Work that a round would find.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// True if the offers have something to learn from the catalog.
    pub(crate) changes_offers: bool,
    pub(crate) steps: Vec<Step>,
}

impl Difference {
    /// Compares all rows.
    pub(crate) fn of(Sides { offers, catalog }: Sides<'_>) -> Self {
        let mut learned = offers.clone();
        learned.learn(catalog);
        Self {
            changes_offers: learned != *offers,
            steps: learned.plan(catalog).into_iter().flatten().collect(),
        }
    }

    /// The same result, given earlier sides that had a complete catalog and no difference.
    pub(crate) fn since(agreed: Sides<'_>, now: Sides<'_>) -> Self {
        if agreed.catalog.node_created != now.catalog.node_created {
            return Self::of(now);
        }
        let (offers, catalog) = now.restricted(&changed_instances(agreed, now));
        let of_changed = Self::of(Sides { offers: &offers, catalog: &catalog });
        // The copies may show work that isn't there: the two sides may have an adopted check at different instances.
        if of_changed.is_empty() { of_changed } else { Self::of(now) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.changes_offers && self.steps.is_empty()
    }
}

impl<'a> Sides<'a> {
    /// Pairs of an instance and its sidecar.
    fn sidecar_pairs(self) -> impl Iterator<Item = [&'a InstanceId; 2]> {
        let services = self.offers.services.iter();
        let defined = services.filter_map(|(id, offer)| Some([id, &offer.content.sidecar.as_ref()?.id]));
        defined.chain(self.offers.sidecars.iter().map(|(id, offer)| [&offer.content.instance, id]))
    }

    /// Copies with only these instances, their checks, and the checks of the host.
    fn restricted(self, ids: &BTreeSet<&InstanceId>) -> (Offers, Catalog) {
        let Self { offers, catalog } = self;
        let is_kept = |service: Option<&InstanceId>| service.is_none_or(|id| ids.contains(id));
        let offers = Offers {
            services: picked(&offers.services, ids),
            checks: filtered(&offers.checks, |offer| is_kept(offer.content.definition.service.as_ref())),
            sidecars: picked(&offers.sidecars, ids),
            sidecar_ports: picked(&offers.sidecar_ports, ids),
            unfinished_moves: offers.unfinished_moves.clone(),
            retired: offers.retired.clone(),
            has_adopted: offers.has_adopted,
        };
        let catalog = Catalog {
            instances: picked(&catalog.instances, ids),
            checks: filtered(&catalog.checks, |row| is_kept(row.definition.service.as_ref())),
            removed: catalog.removed.clone(),
            ..*catalog
        };
        (offers, catalog)
    }
}

/// Instances about which a round may decide otherwise than before.
fn changed_instances<'a>(before: Sides<'a>, now: Sides<'a>) -> BTreeSet<&'a InstanceId> {
    let mut ids = BTreeSet::new();
    ids.extend(differing(&before.offers.services, &now.offers.services).map(|(id, _)| id));
    ids.extend(differing(&before.offers.sidecars, &now.offers.sidecars).map(|(id, _)| id));
    ids.extend(differing(&before.offers.sidecar_ports, &now.offers.sidecar_ports).map(|(id, _)| id));
    ids.extend(differing(&before.catalog.instances, &now.catalog.instances).map(|(id, _)| id));

    let mut checks: Vec<_> = differing(&before.offers.checks, &now.offers.checks).map(|(id, _)| id).collect();
    checks.extend(differing(&before.catalog.checks, &now.catalog.checks).map(|(id, _)| id));
    for row in now.offers.retired() {
        match row {
            Row::Service(id) => ids.extend(now.catalog.instances.contains_key(id).then_some(id)),
            Row::Check(id) => checks.extend(now.catalog.checks.contains_key(id).then_some(id)),
        }
    }
    // A check may have moved, so it can name four instances.
    for Sides { offers, catalog } in [before, now] {
        for id in &checks {
            ids.extend(offers.checks.get(*id).and_then(|offer| offer.content.definition.service.as_ref()));
            ids.extend(catalog.checks.get(*id).and_then(|row| row.definition.service.as_ref()));
        }
    }

    let mut pairs: Vec<_> = before.sidecar_pairs().chain(now.sidecar_pairs()).collect();
    loop {
        let reached: Vec<_> = pairs.extract_if(.., |pair| pair.iter().any(|id| ids.contains(id))).collect();
        if reached.is_empty() {
            return ids;
        }
        ids.extend(reached.into_iter().flatten());
    }
}

/// Entries that only one of two maps has in this form. Shared keys and values are compared by their addresses.
fn differing<'a, K: Ord, V: PartialEq>(
    one: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let (mut one, mut other) = (one.iter().peekable(), other.iter().peekable());
    std::iter::from_fn(move || {
        while one.peek().is_some() && one.peek() == other.peek() {
            one.next();
            other.next();
        }
        one.next_if(|(key, _)| other.peek().is_none_or(|(next, _)| key <= next)).or_else(|| other.next())
    })
}

fn picked<V: Clone>(map: &BTreeMap<InstanceId, V>, ids: &BTreeSet<&InstanceId>) -> BTreeMap<InstanceId, V> {
    ids.iter().filter_map(|&id| Some((id.clone(), map.get(id)?.clone()))).collect()
}

fn filtered<K: Ord + Clone, V: Clone>(map: &BTreeMap<K, V>, is_kept: impl Fn(&V) -> bool) -> BTreeMap<K, V> {
    map.iter().filter(|(_, value)| is_kept(value)).map(|(key, value)| (key.clone(), value.clone())).collect()
}
