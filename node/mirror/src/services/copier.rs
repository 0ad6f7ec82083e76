//! Keeps the copies of all services up to date.
//!
//! A hint only names a service. The copier then reads that service on both sides, so the order of hints doesn't matter. Consul
//! doesn't name the service of each change. Those changes are found by a sweep, which reads all services at a limited rate.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{join_all, try_join_all},
    stream,
};
use spine_core::mirror::NODE_PREFIX;
use tokio::time::{Instant, sleep_until};

use super::{
    Catalogs, Hint,
    plan::{self, Plan},
};
use crate::{
    Error, Result,
    condition::Condition,
    pair::{self, Pair, SIDES},
};

/// Services that are updated at the same time, and writes at the same time for each. Consul allows a client 200 connections.
const SERVICES_AT_ONCE: usize = 16;
const WRITES_AT_ONCE: usize = 4;
/// Pause between two steps of a sweep, which makes at most 320 services a second.
const SWEEP_PAUSE: Duration = Duration::from_millis(50);
/// Interval at which empty nodes are removed, and services are tried again after an error.
const TIDY_INTERVAL: Duration = Duration::from_secs(2);

/// Copies services until it is dropped.
pub(crate) async fn run(catalogs: Catalogs<'_>, condition: &Condition) {
    loop {
        let Err(error) = ServiceCopier::default().copy(catalogs, condition).await;
        condition.failed(error).await;
    }
}

#[derive(Default)]
struct ServiceCopier {
    /// Services that hints have named, the oldest first, each once.
    changed: VecDeque<String>,
    /// Services that the present sweep has yet to read.
    sweep: BTreeSet<String>,
    needs_sweep: bool,
    /// True once each service was read.
    has_swept: bool,
    /// Nodes of each service's instances, on either side.
    nodes: BTreeMap<String, BTreeSet<String>>,
    /// Nodes of others whose names look like those of the mirror.
    foreign_nodes: Pair<BTreeSet<String>>,
    /// Services whose last update has failed.
    failed: BTreeMap<String, Error>,
}

impl ServiceCopier {
    async fn copy(
        mut self,
        catalogs: Catalogs<'_>,
        condition: &Condition,
    ) -> Result<std::convert::Infallible> {
        let mut hints = stream::select(catalogs.old.follow().await?, catalogs.spine.follow().await?);
        self.sweep = catalogs.services().await?;
        let (mut sweep_at, mut tidy_at) = (Instant::now(), Instant::now());
        loop {
            while let Some(Some(found)) = hints.next().now_or_never() {
                self.note(found?);
            }
            if tidy_at <= Instant::now() {
                self.tidy(catalogs).await?;
                tidy_at = Instant::now() + TIDY_INTERVAL;
            }
            let count = self.changed.len().min(SERVICES_AT_ONCE);
            let mut due: BTreeSet<_> = self.changed.drain(..count).collect();
            if !self.has_swept || sweep_at <= Instant::now() {
                due.extend(self.sweep_step());
                sweep_at = Instant::now() + SWEEP_PAUSE;
            }
            self.update_all(catalogs, due).await;
            self.has_swept |= self.sweep.is_empty();
            self.report(condition);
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
        let (mut services, mut nodes) = (BTreeSet::new(), BTreeSet::new());
        for hint in hints {
            match hint {
                Hint::Service(service) => services.extend([service.to_ascii_lowercase()]),
                Hint::Node(node) => nodes.extend([node]),
                Hint::AnyService => self.needs_sweep = true,
            }
        }
        let on_nodes = self.nodes.iter().filter(|(_, used)| !used.is_disjoint(&nodes));
        services.extend(on_nodes.map(|(service, _)| service.clone()));
        self.enqueue(services);
    }

    fn enqueue(&mut self, mut services: BTreeSet<String>) {
        for waiting in &self.changed {
            services.remove(waiting);
        }
        self.changed.extend(services);
    }

    /// Takes the next services of the sweep. A sweep that was asked for begins when the one before has ended.
    fn sweep_step(&mut self) -> Vec<String> {
        if self.sweep.is_empty() && std::mem::take(&mut self.needs_sweep) {
            self.sweep = self.nodes.keys().cloned().collect();
        }
        std::iter::from_fn(|| self.sweep.pop_first())
            .take(SERVICES_AT_ONCE)
            .collect()
    }

    /// Updates services. An error concerns one service, and doesn't hold up the others.
    async fn update_all(&mut self, catalogs: Catalogs<'_>, services: BTreeSet<String>) {
        let results = join_all(services.iter().map(|service| self.update(catalogs, service))).await;
        for (service, result) in services.into_iter().zip(results) {
            self.sweep.remove(&service);
            let has_failed_before = self.failed.remove(&service).is_some();
            match result {
                Ok(nodes) if nodes.is_empty() => drop(self.nodes.remove(&service)),
                Ok(nodes) => drop(self.nodes.insert(service, nodes)),
                Err(error) => {
                    if !has_failed_before {
                        self.enqueue([service.clone()].into());
                    }
                    self.failed.insert(service, error);
                }
            }
        }
    }

    /// Brings the copies of a service up to date, and returns the nodes that may have instances of it.
    async fn update(&self, catalogs: Catalogs<'_>, service: &str) -> Result<BTreeSet<String>> {
        let found = catalogs.instances(service).await?;
        let mut nodes = BTreeSet::new();
        let mut outcome = Ok(());
        for side in SIDES {
            let Plan { mut register, remove } = plan::plan(side, &found);
            nodes.extend(
                found[side]
                    .iter()
                    .chain(&register)
                    .map(|instance| instance.node.clone()),
            );
            for copy in register.extract_if(.., |copy| self.foreign_nodes[side].contains(&copy.node)) {
                let text = format!(
                    "{} has a node {:?} that isn't the mirror's: rename it",
                    pair::name(side),
                    copy.node
                );
                outcome = Err(Error::Conflict(text));
            }
            // New copies come first, so that the service is never empty in between. A refused one must not keep dead ones listed.
            for copies in register.chunks(WRITES_AT_ONCE) {
                let results = join_all(copies.iter().map(|copy| catalogs[side].register(copy))).await;
                outcome = outcome.and(results.into_iter().collect());
            }
            for copies in remove.chunks(WRITES_AT_ONCE) {
                try_join_all(
                    copies
                        .iter()
                        .map(|copy| catalogs[side].deregister(&copy.node, Some(&copy.service.id))),
                )
                .await?;
            }
        }
        outcome.map(|()| nodes)
    }

    /// Removes the mirror's empty nodes, learns those of others, and tries failed services again.
    async fn tidy(&mut self, catalogs: Catalogs<'_>) -> Result<()> {
        let knows_all = self.has_swept && self.failed.is_empty() && self.changed.is_empty();
        let used: BTreeSet<_> = self.nodes.values().flatten().collect();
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

    fn report(&self, condition: &Condition) {
        if let Some((service, error)) = self.failed.first_key_value() {
            condition.behind(format!(
                "{} can't be copied, such as {service:?}: {error}",
                self.failed.len()
            ));
        } else if self.has_swept {
            condition.synced(Vec::new());
        }
    }
}
