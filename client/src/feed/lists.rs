//! Lists of a feed, and the pieces that a stream has sent of their next states. Pure.
//!
//! A change costs time for the instances that it names, and not for the rest of their list.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    mem,
    ops::Bound,
    sync::Arc,
};

use spine_proto::v1;

use super::InstanceChange;
use crate::{
    error::{Error, Result},
    limits::FEED_ROWS_MAX,
};

/// Node and id of an instance.
type InstanceKey = (String, String);
type Instances = BTreeMap<InstanceKey, Arc<v1::Endpoint>>;

static NO_INSTANCES: Instances = BTreeMap::new();

/// Complete lists, by the name of their service in lower case. None is empty.
#[derive(Debug, Default)]
pub(super) struct Lists {
    by_service: BTreeMap<Arc<str>, List>,
    instances: usize,
    pub(super) cluster_id: String,
    /// Index that a server must have reached to continue the lists.
    pub(super) index: u64,
}

#[derive(Debug, Default)]
struct List {
    instances: Instances,
    digest: u64,
}

/// Updates of one stream that aren't in the [`Lists`] yet.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// Pieces whose end is still to come.
    open: BTreeMap<String, Delta>,
    complete: BTreeMap<String, Delta>,
    /// Sum of the sizes of both.
    rows: usize,
    pub(super) cluster_id: String,
    /// Greatest index of a complete update.
    pub(super) index: u64,
}

/// Difference between two states of a list.
#[derive(Debug, Default)]
struct Delta {
    /// True if the instances that it doesn't name are removed.
    is_reset: bool,
    /// `None` removes one.
    instances: BTreeMap<InstanceKey, Option<v1::Endpoint>>,
    digest: u64,
}

impl Delta {
    fn size(&self) -> usize {
        1 + self.instances.len()
    }

    /// Adds a delta to the one that the service has there. Returns the change of their sizes: before, and after.
    fn append_to(self, deltas: &mut BTreeMap<String, Self>, service: String) -> (usize, usize) {
        match deltas.entry(service) {
            Entry::Vacant(vacant) => (0, vacant.insert(self).size()),
            Entry::Occupied(occupied) => {
                let earlier = occupied.into_mut();
                let before = earlier.size();
                if self.is_reset {
                    *earlier = self;
                } else {
                    earlier.instances.extend(self.instances);
                    earlier.digest = self.digest;
                }
                (before, earlier.size())
            }
        }
    }
}

impl Incoming {
    /// Takes a piece of a list.
    pub(super) fn collect(&mut self, update: v1::ListUpdate) -> Result<()> {
        let removed = update.removed.into_iter().map(|instance| ((instance.node, instance.id), None));
        let changed = update.endpoints.into_iter().filter_map(|endpoint| {
            let key = crate::catalog::key(&endpoint)?;
            Some(((key.node, key.id), Some(endpoint)))
        });
        let mut piece = Delta { is_reset: update.reset, instances: removed.collect(), digest: update.digest };
        piece.instances.extend(changed);
        let (before, after) = piece.append_to(&mut self.open, update.service.clone());
        self.rows = self.rows + after - before;
        if update.complete
            && let Some(whole) = self.open.remove(&update.service)
        {
            let size = whole.size();
            let (before, after) = whole.append_to(&mut self.complete, update.service);
            self.rows = self.rows + after - before - size;
            self.index = self.index.max(update.index);
        }
        if self.rows > FEED_ROWS_MAX { Err(too_many()) } else { Ok(()) }
    }
}

impl Lists {
    pub(super) fn services(&self) -> impl Iterator<Item = &str> {
        self.by_service.keys().map(|service| &**service)
    }

    pub(super) fn instances(
        &self,
        service: &str,
    ) -> impl ExactSizeIterator<Item = &Arc<v1::Endpoint>> + use<'_> {
        let list = self.by_service.get(service.to_ascii_lowercase().as_str());
        list.map_or(&NO_INSTANCES, |list| &list.instances).values()
    }

    /// Digests of the lists, from this name on.
    pub(super) fn digests_from(&self, name: &str) -> impl Iterator<Item = (&str, u64)> + use<'_> {
        let lists = self.by_service.range::<str, _>((Bound::Included(name), Bound::Unbounded));
        lists.map(|(service, list)| (&**service, list.digest))
    }

    /// Takes the snapshot of a new stream. A service that it hasn't mentioned is gone.
    pub(super) fn replace(&mut self, incoming: &mut Incoming) -> Result<Vec<InstanceChange>> {
        for service in self.by_service.keys() {
            incoming.complete.entry(service.to_string()).or_insert_with(|| {
                incoming.rows += 1;
                Delta { is_reset: true, ..Delta::default() }
            });
        }
        if self.cluster_id != incoming.cluster_id {
            self.index = 0;
        }
        self.cluster_id.clone_from(&incoming.cluster_id);
        self.update(incoming)
    }

    /// Takes the complete updates. Returns the instances that differ.
    pub(super) fn update(&mut self, incoming: &mut Incoming) -> Result<Vec<InstanceChange>> {
        if self.instances > FEED_ROWS_MAX {
            return Err(too_many());
        }
        self.index = self.index.max(incoming.index);
        let mut changes = Vec::new();
        for (service, delta) in mem::take(&mut incoming.complete) {
            incoming.rows -= delta.size();
            let service = Arc::<str>::from(service);
            let mut list = self.by_service.remove(&service).unwrap_or_default();
            self.instances -= list.instances.len();
            list.apply(delta, |before, after| {
                changes.push(InstanceChange { service: service.clone(), before, after });
            });
            self.instances += list.instances.len();
            if !list.instances.is_empty() {
                self.by_service.insert(service, list);
            }
        }
        Ok(changes)
    }
}

impl List {
    /// Calls `changed` with each instance that differs, before and after.
    fn apply(
        &mut self,
        delta: Delta,
        mut changed: impl FnMut(Option<Arc<v1::Endpoint>>, Option<Arc<v1::Endpoint>>),
    ) {
        self.digest = delta.digest;
        if delta.is_reset {
            for (_, gone) in self.instances.extract_if(.., |key, _| !delta.instances.contains_key(key)) {
                changed(Some(gone), None);
            }
        }
        for (key, after) in delta.instances {
            if self.instances.get(&key).map(|before| &**before) == after.as_ref() {
                continue;
            }
            let after = after.map(Arc::new);
            let before = match &after {
                Some(after) => self.instances.insert(key, after.clone()),
                None => self.instances.remove(&key),
            };
            changed(before, after);
        }
    }
}

fn too_many() -> Error {
    Error::BrokenOff(format!("the server has sent more than {FEED_ROWS_MAX} instances").into())
}

#[cfg(test)]
pub(super) mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Ports by service and number of the instance.
    type Model = BTreeMap<(String, u32), u32>;

    /// Piece with instances as number and port, and the numbers of removed ones.
    pub(in crate::feed) fn piece(
        service: &str,
        reset: bool,
        changed: &[(u32, u32)],
        removed: &[u32],
        complete: bool,
    ) -> v1::ListUpdate {
        let endpoint = |&(number, port): &(u32, u32)| {
            let service = Some(v1::Service { id: number.to_string(), port, ..Default::default() });
            let instance = Some(v1::Instance { node: "n1".into(), service, ..Default::default() });
            v1::Endpoint { instance, ..Default::default() }
        };
        let reference = |number: &u32| v1::InstanceRef { node: "n1".into(), id: number.to_string() };
        v1::ListUpdate {
            service: service.into(),
            reset,
            removed: removed.iter().map(reference).collect(),
            endpoints: changed.iter().map(endpoint).collect(),
            complete,
            ..Default::default()
        }
    }

    fn row(service: &str, endpoint: &v1::Endpoint) -> ((String, u32), u32) {
        let instance = endpoint.instance.as_ref().unwrap().service.as_ref().unwrap();
        ((service.to_owned(), instance.id.parse().unwrap()), instance.port)
    }

    #[test]
    fn lists_and_changes_show_only_complete_states_whatever_the_pieces_and_breaks() {
        for seed in 0..100 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut lists, mut incoming, mut is_live) = (Lists::default(), Incoming::default(), false);
            // State after all pieces, after the complete ones, in the lists, and from the reported changes.
            let [mut sent, mut complete, mut shown, mut replayed] = [(); 4].map(|()| Model::new());
            let mut mentioned = Vec::new();
            for _ in 0..100 {
                let service = ["a", "b", "c"][rng.random_range(0..3)];
                let (reset, is_end) = (rng.random_bool(0.2), rng.random_bool(0.6));
                let (gone, new) = (rng.random_range(0..4), (rng.random_range(0..4), rng.random_range(0..2)));
                sent.retain(|(of, number), _| of != service || !reset && *number != gone);
                sent.insert((service.to_owned(), new.0), new.1);
                incoming.collect(piece(service, reset, &[new], &[gone], is_end)).unwrap();
                if is_end {
                    complete.retain(|(of, _), _| of != service);
                    complete.extend(sent.clone().into_iter().filter(|((of, _), _)| of == service));
                    mentioned.push(service);
                }
                let mut changes = Vec::new();
                if is_live {
                    changes = lists.update(&mut incoming).unwrap();
                } else if is_end && incoming.open.is_empty() && rng.random_bool(0.5) {
                    complete.retain(|(of, _), _| mentioned.contains(&of.as_str()));
                    sent.clone_from(&complete);
                    (changes, is_live) = (lists.replace(&mut incoming).unwrap(), true);
                }
                if is_live {
                    shown.clone_from(&complete);
                }
                for InstanceChange { service, before, after } in changes {
                    assert_ne!(before, after, "seed {seed}");
                    if let Some((key, port)) = before.map(|before| row(&service, &before)) {
                        assert_eq!(replayed.remove(&key), Some(port), "seed {seed}");
                    }
                    replayed.extend(after.map(|after| row(&service, &after)));
                }
                let rows = lists.services().flat_map(|name| lists.instances(name).map(|it| row(name, it)));
                assert_eq!((&rows.collect::<Model>(), &replayed), (&shown, &shown), "seed {seed}");
                let deltas = incoming.open.values().chain(incoming.complete.values());
                assert_eq!((incoming.rows, lists.instances), (deltas.map(Delta::size).sum(), shown.len()));
                if rng.random_bool(0.1) {
                    (incoming, is_live, mentioned) = (Incoming::default(), false, Vec::new());
                    (sent, complete) = (shown.clone(), shown.clone());
                }
            }
        }
    }

    #[test]
    fn the_rows_of_a_feed_are_limited() {
        let mut incoming = Incoming { rows: FEED_ROWS_MAX - 2, ..Incoming::default() };
        assert!(incoming.collect(piece("a", true, &[(1, 80)], &[], false)).is_ok());
        assert!(incoming.collect(piece("a", false, &[(2, 80)], &[], false)).is_err());
        let mut lists = Lists { instances: FEED_ROWS_MAX + 1, ..Lists::default() };
        assert!(lists.update(&mut Incoming::default()).is_err());
    }
}
