//! The work of a replica while it holds the lock: it plans and writes after each change of either side.

use std::{collections::BTreeMap, time::Duration};

use spine_client::{
    Batch, CatalogKey, CatalogOp, Client, LockGuard, Op, Topic,
    proto::{self as v1, check_definition::Kind, event::Change},
};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tracing::{info, warn};

use super::{Endless, PAUSE, check_owner, decide};
use crate::{
    Error, Report, Result, Settings,
    lists::Lists,
    objects::ObjectKey,
    plan::{Memory, without_pods},
    rows::{CLUSTER_UID, KUBERNETES, NODE_CHECK, SOURCE, StoredNode},
    status::{REPORT_INTERVAL, now_ms},
    writer::Writer,
};

/// Pause between two plans, in which the changes for the next one gather.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// Interval of plans without a change, which renew the node's check and the report.
const TICK: Duration = Duration::from_secs(5);
/// Interval at which a name that others use is looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
/// Time without Kubernetes after which a waiting replica gets its turn. Its network may be better.
const OUTAGE_TURN: Duration = Duration::from_secs(20);

pub(super) struct Term<'a> {
    client: &'a Client,
    lock: &'a LockGuard,
    settings: &'a Settings,
    uid: &'a str,
    node: String,
    lists: watch::Receiver<Lists>,
    writer: Writer<'a>,
    stored: StoredNode,
    memory: Memory,
    problems: BTreeMap<ObjectKey, String>,
    report: Report,
    /// Last report that was stored, without its time.
    reported: Option<(Instant, Report)>,
    renewed: Option<Instant>,
    outage_since: Option<Instant>,
    has_copied: bool,
}

impl<'a> Term<'a> {
    pub(super) fn new(
        client: &'a Client,
        lock: &'a LockGuard,
        settings: &'a Settings,
        uid: &'a str,
        lists: watch::Receiver<Lists>,
    ) -> Self {
        let node = settings.name.node();
        Self {
            client,
            lock,
            settings,
            uid,
            writer: Writer::new(client, lock, node.clone()),
            node,
            lists,
            stored: StoredNode::default(),
            memory: Memory::default(),
            problems: BTreeMap::new(),
            report: Report::default(),
            reported: None,
            renewed: None,
            outage_since: None,
            has_copied: false,
        }
    }

    /// True once the catalog has followed Kubernetes.
    pub(super) fn has_copied(&self) -> bool {
        self.has_copied
    }

    /// Returns when the lock should be given up. `has_started` says that an earlier term has copied.
    pub(super) async fn run(&mut self, has_started: bool) -> Endless {
        self.report = Report::read(self.client, &self.settings.name).await?;
        self.memory.idle.clone_from(&self.report.idle);
        loop {
            let Err(error) = self.follow(has_started).await;
            let is_transient = matches!(error, Error::Spine(_) | Error::Unmet(_)) && !error.is_lasting();
            if !is_transient {
                return Err(error);
            }
            warn!("{error}; comparing everything again");
            sleep(PAUSE).await;
        }
    }

    /// Reads the node, and keeps it in step until a request fails. A failed write may have taken effect.
    async fn follow(&mut self, has_started: bool) -> Endless {
        let topics = [Topic::Node(self.node.clone()), Topic::Instances, Topic::Checks];
        // It begins before the read, so that no change falls between them.
        let mut changes = self.client.watch.topics(topics).start().await?;
        self.read_node().await?;
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut lookups = interval(LOOKUP_INTERVAL);
        lookups.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = self.lists.changed() => {}
                _ = tick.tick() => {}
                _ = lookups.tick() => {
                    self.memory.neighbours.clear();
                    if self.stored.has_hidden {
                        self.read_node().await?;
                    }
                }
                batch = changes.next() => {
                    if !self.take(&batch?).await? {
                        continue;
                    }
                }
            }
            let contact = self.lists.borrow_and_update().are_current();
            match contact {
                Ok(true) => self.copy().await?,
                Ok(false) => {}
                Err(error) if error.is_lasting() && !has_started && !self.has_copied => return Err(error),
                Err(error) => self.endure(error).await?,
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn read_node(&mut self) -> Result<()> {
        self.stored = StoredNode::read(self.client, &self.node).await?;
        self.renewed = None;
        check_owner(&self.stored, self.settings, self.uid)
    }

    /// Reads the node again if somebody else has changed it. Returns true if so.
    async fn take(&mut self, batch: &Batch) -> Result<bool> {
        let mut of_others = batch.events.iter().filter(|event| !self.writer.written.contains(&event.index));
        let is_touched = of_others.any(|event| match &event.change {
            Some(Change::Node(change)) => change.name == self.node,
            Some(Change::Instance(change)) => change.node == self.node,
            Some(Change::Check(change)) => change.node == self.node && !is_renewal(change),
            _ => false,
        });
        self.writer.written.retain(|index| *index > batch.index);
        if is_touched {
            self.read_node().await?;
        }
        Ok(is_touched)
    }

    /// Brings the node in step with lists that are current.
    async fn copy(&mut self) -> Result<()> {
        let mut planned =
            decide(self.client, &self.lists, &self.stored.rows, self.settings, &mut self.memory).await?;
        for (service, reason) in &planned.dropped {
            warn!("removing the instances of {service}: {reason}");
        }
        self.prepare_node().await?;
        self.writer.write(&planned.writes, &mut self.stored.rows).await?;
        // Also after refusals: a failed check of the node would take all other Services out.
        self.renew().await?;
        planned.problems.extend(self.writer.refusals.reasons());
        for (service, reason) in &planned.problems {
            if self.problems.get(service) != Some(reason) {
                warn!("{service}: {reason}");
            }
        }
        self.problems = planned.problems;
        if self.outage_since.take().is_some() || !self.has_copied {
            info!("{} follows Kubernetes, with {} instances", self.node, self.stored.rows.len());
        }
        self.has_copied = true;
        self.report.set_problems(&self.problems);
        self.report.set_idle(&self.memory.idle);
        let dead = self.writer.refusals.dead_but_listed(&planned.writes, &self.stored.rows);
        if let Some(first) = dead.first() {
            self.report.outage = format!(
                "callers still get instances that are gone or not ready, such as {first} ({} in all), because Spine \
                 refuses their removal; give the sync's token the right, or deregister them",
                dead.len()
            );
        } else if self.stored.has_hidden {
            self.report.outage = format!(
                "{} has instances that the sync's token may not read, so they don't follow their pods; give the \
                 token the right, or deregister them",
                self.node
            );
        } else {
            self.report.outage.clear();
            self.report.contact_ms = now_ms();
        }
        self.report.instances = self.stored.rows.len() as u64;
        self.store_report().await
    }

    /// Creates the node, and gives it the check that `--keep` asks for.
    async fn prepare_node(&mut self) -> Result<()> {
        let mut ops = Vec::new();
        let definition = self.stored.definition.clone().unwrap_or_else(|| {
            let meta = [(SOURCE, KUBERNETES), (CLUSTER_UID, self.uid)];
            let definition = v1::NodeDefinition {
                // Clients of Consul expect an address. Each instance has its own.
                address: "127.0.0.1".into(),
                meta: meta.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
                ..v1::NodeDefinition::default()
            };
            ops.push(CatalogOp::put_node(&self.node, definition.clone(), Some(spine_client::Guard::Absent)));
            definition
        });
        let check = self.settings.keep.map(|keep| v1::CheckDefinition {
            id: NODE_CHECK.into(),
            name: "Kubernetes sync".into(),
            notes: "Critical if no sync has followed Kubernetes for too long: see `spine sync status`".into(),
            kind: Some(Kind::TtlMs(keep.as_millis().try_into().unwrap_or(u64::MAX))),
            // One that has expired stays critical until the rows were compared.
            status: if self.stored.check.is_none() {
                v1::Status::Passing.into()
            } else {
                v1::Status::Unspecified.into()
            },
            ..v1::CheckDefinition::default()
        });
        let kind = |check: &Option<v1::CheckDefinition>| check.as_ref().map(|check| check.kind.clone());
        if kind(&check) != kind(&self.stored.check) {
            ops.push(match &check {
                Some(check) => CatalogOp::put_check(&self.node, check.clone(), None),
                None => CatalogOp::delete(CatalogKey::check(&self.node, NODE_CHECK)),
            });
        }
        if !ops.is_empty() {
            self.writer.commit(ops).await?;
            (self.stored.definition, self.stored.check) = (Some(definition), check);
        }
        Ok(())
    }

    /// A renewal can't check the lock in the cluster. So a replica that was paused must notice that here.
    async fn renew(&mut self) -> Result<()> {
        if self.lock.is_lost().is_some() {
            return Err(Error::LockLost);
        }
        if self.settings.keep.is_some() && self.renewed.is_none_or(|at| at.elapsed() >= TICK / 2) {
            let (node, check) = (self.node.clone(), NODE_CHECK.into());
            let request = v1::UpdateCheckRequest {
                node,
                check,
                status: v1::Status::Passing.into(),
                output: String::new(),
            };
            self.client.health.report_with(request).await?;
            self.renewed = Some(Instant::now());
        }
        Ok(())
    }

    /// Reports that Kubernetes can't be followed. The rows stay as they are, but pods only for the time of `--keep`.
    async fn endure(&mut self, error: Error) -> Result<()> {
        if self.outage_since.is_none() {
            warn!("{error}; the instances stay as they are");
        }
        let since = *self.outage_since.get_or_insert_with(Instant::now);
        self.report.outage = error.to_string();
        self.store_report().await?;
        // Just before the node's check would fail all instances. An earlier renewal would prolong the pods' time, if this
        // replica died after it. A wrong setting may mean another cluster, of which nothing should stay.
        let away = Duration::from_millis(now_ms().saturating_sub(self.report.contact_ms));
        let is_overdue = self.settings.keep.is_some_and(|keep| away + 2 * TICK >= keep);
        if is_overdue && self.stored.check.is_some() && !matches!(error, Error::Config(_)) {
            self.writer.write(&without_pods(&self.stored.rows), &mut self.stored.rows).await?;
            if without_pods(&self.stored.rows).is_empty() {
                self.renew().await?;
            }
        }
        if since.elapsed() >= OUTAGE_TURN
            && self.client.lock(self.settings.name.lock()).holder().await?.waiting > 0
        {
            return Err(error);
        }
        Ok(())
    }

    /// Stores news at once if it is about an outage, and otherwise once a tick.
    async fn store_report(&mut self) -> Result<()> {
        let timeless = Report { contact_ms: 0, ..self.report.clone() };
        let is_due = self.reported.as_ref().is_none_or(|(at, last)| {
            let pause = if *last == timeless { REPORT_INTERVAL } else { TICK / 2 };
            last.outage.is_empty() != timeless.outage.is_empty() || at.elapsed() >= pause
        });
        if is_due {
            let json = serde_json::to_vec(&self.report).expect("a report has only texts and numbers");
            let stored =
                self.writer.commit(vec![Op::put(self.settings.name.report_key(), json).into()]).await;
            // A full quota must not keep dead pods listed.
            match stored {
                Err(error) if error.is_refusal() => warn!("can't store the sync's status: {error}"),
                stored => stored?,
            }
            self.reported = Some((Instant::now(), timeless));
        }
        Ok(())
    }
}

/// True if the node's check has begun to pass again, which is the sync's own doing.
fn is_renewal(change: &v1::CheckChange) -> bool {
    change.id == NODE_CHECK
        && change.after.as_ref().is_some_and(|check| check.status() == v1::Status::Passing)
}
