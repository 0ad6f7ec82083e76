//! Keeps the copies of all services up to date.
//!
//! A hint only names a service. The copier then reads that service on both sides, so the order of hints
//! doesn't matter. Consul doesn't name the service of each change. Those changes are found by a sweep, which
//! reads all services at a limited rate. Sweeps also run without a hint: a right that is lost and comes back
//! between two checks hides changes, and neither registry reports that.
//!
//! A copy whose original has vanished is removed in a step of its own: the rights are checked, the
//! [guard](super::guard) decides, and the service is read once more.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{join_all, try_join_all},
    stream,
};
use spine_core::{
    access::{Access, Need, Resource},
    mirror::{NODE_PREFIX, Side, Subject},
};
use tokio::time::{Instant, sleep_until};

use super::{
    Catalogs, Hint, Instance,
    guard::{CopyName, Guard},
    plan::{self, Plan},
};
use crate::{
    Error, Result,
    condition::Condition,
    inspector::{Age, CHECK_INTERVAL, Inspector},
    pair::{self, Pair, SIDES},
    record::{Record, RecordStore, Slot},
};

/// Services that are updated at the same time, and writes at the same time for each. Consul allows a client
/// 200 connections.
const SERVICES_AT_ONCE: usize = 16;
const WRITES_AT_ONCE: usize = 4;
/// Pause between two steps of a sweep, which makes at most 320 services a second.
const SWEEP_PAUSE: Duration = Duration::from_millis(50);
/// Interval of the sweeps that no hint has asked for.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Copies services until it is dropped.
pub(crate) async fn run(
    catalogs: Catalogs<'_>,
    inspector: &Inspector<'_>,
    store: &dyn RecordStore,
    record: &Record,
    condition: &Condition,
) {
    let mut safety = Safety {
        inspector,
        store,
        guard: Guard::new(record.memory(&Subject::Catalog).unwrap_or_default()),
        slot: Slot::new(store, Subject::Catalog),
    };
    loop {
        let Err(error) = ServiceCopier::default().copy(catalogs, &mut safety, condition).await;
        condition.failed(error).await;
    }
}

/// Checks and holds, which outlive an error.
struct Safety<'a, 'b> {
    inspector: &'a Inspector<'b>,
    store: &'a dyn RecordStore,
    guard: Guard,
    slot: Slot<'a>,
}

/// Result of the last read of a service.
#[derive(Default)]
struct Census {
    /// Nodes that may have instances of it, on either side.
    nodes: BTreeSet<String>,
    has_originals: Pair<bool>,
    /// Copies that have lost their original.
    vanished: Pair<BTreeSet<CopyName>>,
}

/// Copies that may be removed on each side, if they still have no original.
type Removals = Pair<BTreeSet<CopyName>>;

#[derive(Default)]
struct ServiceCopier {
    /// Services that hints have named, the oldest first, each once.
    changed: VecDeque<String>,
    /// Services that the present sweep has yet to read.
    sweep: BTreeSet<String>,
    needs_sweep: bool,
    /// True once each service was read.
    has_swept: bool,
    /// Services with instances on either side.
    services: BTreeMap<String, Census>,
    /// Error of the last check of the rights. No copy is removed for a missing original while there is one.
    blindness: Option<Error>,
    /// Nodes of others whose names look like those of the mirror.
    foreign_nodes: Pair<BTreeSet<String>>,
    /// Services whose last update has failed.
    failed: BTreeMap<String, Error>,
}

impl ServiceCopier {
    async fn copy(
        mut self,
        catalogs: Catalogs<'_>,
        safety: &mut Safety<'_, '_>,
        condition: &Condition,
    ) -> Result<std::convert::Infallible> {
        let mut hints = stream::select(catalogs.old.follow().await?, catalogs.spine.follow().await?);
        self.sweep = catalogs.services().await?;
        let mut sweep_at = Instant::now();
        let mut tidy_at = Instant::now();
        let mut list_at = Instant::now() + SWEEP_INTERVAL;
        loop {
            while let Some(Some(found)) = hints.next().now_or_never() {
                self.note(found?);
            }
            safety.inspector.check_identity(Age::Recent).await?;
            if tidy_at <= Instant::now() {
                self.check(catalogs, safety).await?;
                self.tidy(catalogs).await?;
                tidy_at = Instant::now() + CHECK_INTERVAL;
            }
            if list_at <= Instant::now() {
                self.request_sweep(catalogs.services().await?);
                list_at = Instant::now() + SWEEP_INTERVAL;
            }
            let count = self.changed.len().min(SERVICES_AT_ONCE);
            let mut due: BTreeSet<_> = self.changed.drain(..count).collect();
            if !self.has_swept || sweep_at <= Instant::now() {
                due.extend(self.sweep_step());
                sweep_at = Instant::now() + SWEEP_PAUSE;
            }
            self.update_all(catalogs, due, &Removals::default()).await;
            self.has_swept |= self.sweep.is_empty();
            if self.has_swept && self.blindness.is_none() {
                self.remove_vanished(catalogs, safety).await?;
            }
            self.report(safety, condition);
            if self.has_swept && self.changed.is_empty() {
                let is_sweeping = self.needs_sweep || !self.sweep.is_empty();
                tokio::select! {
                    Some(found) = hints.next() => self.note(found?),
                    () = sleep_until(if is_sweeping { sweep_at } else { tidy_at }) => {}
                }
            }
        }
    }

    fn note(&mut self, hints: Vec<Hint>) {
        let mut services = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for hint in hints {
            match hint {
                Hint::Service(service) => services.extend([service.to_ascii_lowercase()]),
                Hint::Node(node) => nodes.extend([node]),
                Hint::AnyService => self.needs_sweep = true,
            }
        }
        let on_nodes = self.services.iter().filter(|(_, census)| !census.nodes.is_disjoint(&nodes));
        services.extend(on_nodes.map(|(service, _)| service.clone()));
        self.enqueue(services);
    }

    fn enqueue(&mut self, mut services: BTreeSet<String>) {
        for waiting in &self.changed {
            services.remove(waiting);
        }
        self.changed.extend(services);
    }

    /// Makes sweeps read the known services, and the `listed` ones. Only new names join the present sweep,
    /// because one that began again each time might never reach its last services.
    fn request_sweep(&mut self, listed: BTreeSet<String>) {
        self.sweep.extend(listed.into_iter().filter(|service| !self.services.contains_key(service)));
        self.needs_sweep = true;
    }

    /// Takes the next services of the sweep. A sweep that was asked for begins when the one before has ended.
    fn sweep_step(&mut self) -> Vec<String> {
        if self.sweep.is_empty() && std::mem::take(&mut self.needs_sweep) {
            self.sweep = self.services.keys().cloned().collect();
        }
        std::iter::from_fn(|| self.sweep.pop_first()).take(SERVICES_AT_ONCE).collect()
    }

    /// Updates services. An error concerns one service, and doesn't hold up the others.
    async fn update_all(&mut self, catalogs: Catalogs<'_>, services: BTreeSet<String>, removals: &Removals) {
        let results = join_all(services.iter().map(|service| self.update(catalogs, service, removals))).await;
        for (service, result) in services.into_iter().zip(results) {
            self.sweep.remove(&service);
            let has_failed_before = self.failed.remove(&service).is_some();
            let outcome = result.and_then(|(census, outcome)| {
                if census.nodes.is_empty() {
                    self.services.remove(&service);
                } else {
                    self.services.insert(service.clone(), census);
                }
                outcome
            });
            if let Err(error) = outcome {
                // After a failed removal the plain update would succeed, and both would follow each other
                // without a pause.
                if !has_failed_before && removals.old.is_empty() && removals.spine.is_empty() {
                    self.enqueue([service.clone()].into());
                }
                self.failed.insert(service, error);
            }
        }
    }

    /// Brings the copies of a service up to date. Returns what it has found, and the outcome of the
    /// registrations.
    async fn update(
        &self,
        catalogs: Catalogs<'_>,
        service: &str,
        removals: &Removals,
    ) -> Result<(Census, Result<()>)> {
        let found = catalogs.instances(service).await?;
        let mut census = Census::default();
        let mut outcome = Ok(());
        for side in SIDES {
            let Plan { mut register, replaced: mut remove, mut vanished } = plan::plan(side, &found);
            remove.extend(vanished.extract_if(.., |copy| removals[side].contains(&name(copy))));
            census.vanished[side] = vanished.iter().map(name).collect();
            census.has_originals[side] = found[side].iter().any(Instance::is_original);
            let instances = found[side].iter().chain(&register);
            census.nodes.extend(instances.map(|instance| instance.node.clone()));
            for copy in register.extract_if(.., |copy| self.foreign_nodes[side].contains(&copy.node)) {
                let text = format!(
                    "{} has a node {:?} that isn't the mirror's: rename it",
                    pair::name(side),
                    copy.node
                );
                outcome = Err(Error::Conflict(text));
            }
            // New copies come first, so that the service is never empty in between. A refused one must not
            // keep dead ones listed.
            for copies in register.chunks(WRITES_AT_ONCE) {
                let results = join_all(copies.iter().map(|copy| catalogs[side].register(copy))).await;
                outcome = outcome.and(results.into_iter().collect());
            }
            for copies in remove.chunks(WRITES_AT_ONCE) {
                try_join_all(
                    copies.iter().map(|copy| catalogs[side].deregister(&copy.node, Some(&copy.service.id))),
                )
                .await?;
            }
            if !remove.is_empty() {
                let (count, side) = (remove.len(), pair::name(side));
                tracing::info!("deleted {count} of the copies of {service:?} in {side}");
            }
        }
        Ok((census, outcome))
    }

    /// Copies on a side that have lost their original.
    fn vanished(&self, side: Side) -> impl Iterator<Item = &CopyName> {
        self.services.values().flat_map(move |census| &census.vanished[side])
    }

    /// Checks the rights and what Spine has stored, and takes a confirmation.
    async fn check(&mut self, catalogs: Catalogs<'_>, safety: &mut Safety<'_, '_>) -> Result<()> {
        let mut checked = catalogs.check_reads().await;
        if self.blindness.is_some() && checked.is_ok() {
            checked = self.check_originals(catalogs, &safety.guard).await;
        }
        if std::mem::replace(&mut self.blindness, checked.err()).is_some() && self.blindness.is_none() {
            // No hint names what was hidden.
            self.sweep = catalogs.services().await?;
            self.has_swept = false;
        }
        let record = safety.store.record().await?;
        safety.slot.compare_with(&record);
        safety.inspector.compare_with(&record).await;
        if let Some(id) = record.confirmed(&Subject::Catalog) {
            safety.guard.confirm(id);
        }
        Ok(())
    }

    /// Checks that the originals of the vanished copies could be read, apart from those of held ones.
    async fn check_originals(&self, catalogs: Catalogs<'_>, guard: &Guard) -> Result<()> {
        for side in SIDES {
            let copies: Vec<_> = self.vanished(side).filter(|copy| !guard.holds(side, copy)).collect();
            if !copies.is_empty() {
                catalogs[side.other()].check_reads(&needs_of_originals(&copies)).await?;
            }
        }
        Ok(())
    }

    /// Removes the copies that have lost their original, unless they are held.
    async fn remove_vanished(&mut self, catalogs: Catalogs<'_>, safety: &mut Safety<'_, '_>) -> Result<()> {
        let mut has_originals = Pair { old: true, spine: true };
        let mut has_news = false;
        for side in SIDES {
            if self.vanished(side).any(|copy| !safety.guard.holds(side, copy)) {
                has_originals[side.other()] = self.find_original(catalogs, side.other()).await;
                has_news = true;
            }
        }
        if has_news {
            safety.inspector.check_identity(Age::Fresh).await?;
            self.blindness = self.check_originals(catalogs, &safety.guard).await.err();
            if self.blindness.is_some() {
                return Ok(());
            }
        }
        let mut removals = Removals::default();
        let is_complete = self.failed.keys().all(|service| self.services.contains_key(service));
        for side in SIDES {
            let vanished = self.vanished(side).cloned().collect();
            removals[side] = safety.guard.admit(side, vanished, has_originals[side.other()], is_complete);
        }
        let Safety { guard, slot, .. } = safety;
        slot.save(&guard.memory(), guard.plan().as_deref(), guard.summary()).await?;
        let services = removals.old.iter().chain(&removals.spine);
        let services: BTreeSet<_> = services.map(|copy| copy.service.to_ascii_lowercase()).collect();
        for services in Vec::from_iter(services).chunks(SERVICES_AT_ONCE) {
            self.update_all(catalogs, services.iter().cloned().collect(), &removals).await;
        }
        Ok(())
    }

    /// Reads the services that had originals on a side again, until one still has. The hints for the others
    /// may be on their way.
    async fn find_original(&mut self, catalogs: Catalogs<'_>, side: Side) -> bool {
        let has = |census: &Census| census.has_originals[side];
        let services = self.services.iter().filter(|(_, census)| has(census));
        for service in services.map(|(service, _)| service.clone()).collect::<Vec<_>>() {
            self.update_all(catalogs, [service.clone()].into(), &Removals::default()).await;
            if self.services.get(&service).is_some_and(has) {
                return true;
            }
        }
        false
    }

    /// Removes the mirror's empty nodes, learns those of others, and tries failed services again.
    async fn tidy(&mut self, catalogs: Catalogs<'_>) -> Result<()> {
        let knows_all =
            self.has_swept && self.blindness.is_none() && self.failed.is_empty() && self.changed.is_empty();
        let used: BTreeSet<_> = self.services.values().flat_map(|census| &census.nodes).collect();
        for side in SIDES {
            self.foreign_nodes[side].clear();
            for (name, node) in catalogs[side].nodes().await? {
                if !plan::is_own_node(side, &name, &node) {
                    let name = Some(name.to_ascii_lowercase());
                    self.foreign_nodes[side].extend(name.filter(|name| name.starts_with(NODE_PREFIX)));
                } else if knows_all && !used.contains(&name) {
                    catalogs[side].deregister(&name, None).await?;
                }
            }
        }
        self.enqueue(self.failed.keys().cloned().collect());
        Ok(())
    }

    fn report(&self, safety: &Safety<'_, '_>, condition: &Condition) {
        if let Some(error) = &self.blindness {
            condition.behind(format!("no copy is removed, because the check of rights fails: {error}"));
        } else if let Some((service, error)) = self.failed.first_key_value() {
            condition.behind(format!("{} can't be copied, such as {service:?}: {error}", self.failed.len()));
        } else if safety.guard.memory().contains(&true) {
            condition.holding(Vec::new());
        } else if self.has_swept {
            condition.synced(Vec::new());
        } else {
            condition.comparing();
        }
    }
}

fn name(copy: &Instance) -> CopyName {
    CopyName { service: copy.service.name.clone(), node: copy.node.clone(), id: copy.service.id.clone() }
}

/// Needs to read the originals of these copies. A rule for one name may be all that hides an original.
fn needs_of_originals(copies: &[&CopyName]) -> Vec<Need> {
    let names = copies.iter().flat_map(|copy| {
        let node = copy.node.strip_prefix(NODE_PREFIX).unwrap_or(&copy.node);
        [(Resource::Service, &*copy.service), (Resource::Node, node)]
    });
    let named = names.collect::<BTreeSet<_>>().into_iter();
    let named = named.map(|(resource, name)| Need::named(Access::Read, resource, name));
    let all = [Resource::Service, Resource::Node].map(|resource| Need::all(Access::Read, resource));
    all.into_iter().chain(named).collect()
}
