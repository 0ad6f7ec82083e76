//! Reads and writes of a rollout. They wait through an election or the loss of a server.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use spine_client::{Client, Error, proto as v1};
use spine_core::{CheckId, Ttl};
use spine_model::config_entry::{Resolver, Splitter};
use spine_proto::split::version_of;
use spine_replica::world::clock::{Clock, OsClock};
use tokio::time::{Instant, sleep, timeout};

use super::{
    PROGRESS, Rollout,
    capacity::{Health, PeakSize},
    plan::{self, Progress},
    say,
};
use crate::{
    Connection, Streams,
    config::EditedEntry,
    connect::status::{await_acknowledged, stuck_proxies},
    exit::Failure,
    split::entries::{self, Share},
};

/// Time for which a call is repeated while the cluster doesn't answer.
const PATIENCE: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time in which the proxies must acknowledge a step.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(30);
/// Time in which a proxy leaves a server that hangs.
const PROXIES_MOVE_WITHIN: Duration = Duration::from_secs(20);
/// Time that a step may take beyond its options: for proxies, the last check, and an election.
const STEP_OVERHEAD: Duration = Duration::from_mins(3);
/// Time for recording that the command has stopped. Whoever has sent the signal waits.
const STOP_RECORDED_WITHIN: Duration = Duration::from_secs(2);

/// Service of a rollout in its cluster.
pub(super) struct Cluster {
    connection: Connection,
    client: Client,
    service: String,
    /// Filters of the subsets, by version.
    filters: BTreeMap<String, String>,
    /// Versions whose instances count as healthy with a warning.
    serving_with_warning: BTreeSet<String>,
    /// True if the service got calls through sidecars at the start.
    is_in_mesh: bool,
    /// False if the credential may not list the proxies.
    sees_proxies: bool,
    /// Proxies that took no changes before the rollout began. They would fail every step.
    stuck: Vec<String>,
    /// Index of the split's last change before this command.
    first_index: u64,
    /// True once this command has changed it. The index 0 stands for a split that was never written, and for a deleted one.
    has_written: AtomicBool,
    /// True if the proxies of the servers that hang now have had their time to move.
    has_waited_for_moves: AtomicBool,
    /// Size that each version has had during the rollout.
    sizes: Mutex<BTreeMap<String, PeakSize>>,
    /// Part of it, in percent, that calls must reach.
    pub(super) min_healthy: u8,
    /// Longest time from one write of this command to its next.
    step_time_max: Duration,
}

impl Cluster {
    /// Finds where the rollout begins, and writes what a split needs. No traffic moves yet.
    pub(super) async fn prepare(
        rollout: &Rollout,
        connection: &Connection,
        client: Client,
        streams: &mut Streams<'_>,
    ) -> Result<(Self, Progress), Failure> {
        let (service, mesh) = (&rollout.service, &client.mesh);
        let instances = client.catalog.instances(service).await?;
        if instances.is_empty() {
            return Err(Failure::NotFound(format!(
                "no instance of {service:?} is registered, or you may not read its nodes"
            )));
        }
        let mut splitter = EditedEntry::<Splitter>::read(mesh, service).await?;
        let resolver = EditedEntry::<Resolver>::read(mesh, service).await?.content;
        if !resolver.default_subset.is_empty() && splitter.content.splits.is_empty() {
            splitter.content.set_shares([(resolver.default_subset.as_str(), 100.0)]);
        }
        let [a, b, c, d, ..] = RandomState::new().hash_one(0).to_le_bytes();
        let progress =
            Progress::begin(&rollout.to, &splitter.content, &instances, u32::from_le_bytes([a, b, c, d]))
                .and_then(|progress| progress.with_options(rollout))
                .map_err(Failure::GuardFailed)?;
        let is_done = progress.remaining(&rollout.steps).is_empty();
        let filters =
            progress.first.iter().map(|it| (it.version.clone(), entries::filter_in(&resolver, &it.version)));
        let sidecars = client.catalog.mesh_instances(service, "").await?;
        let sees_proxies = !matches!(client.proxies.list().await, Err(Error::Refused(_)))
            && !client.stale().members.list().await?.is_empty();
        let stuck =
            if sees_proxies && !is_done { stuck_proxies(connection, &client).await? } else { Vec::new() };
        if !stuck.is_empty() {
            let names = stuck.join(", ");
            say(
                streams.err,
                &format!(
                    "warning: no step waits for these proxies, which take no changes: {names}; see spine connect status"
                ),
            );
        }
        let is_in_mesh = sidecars.iter().any(|sidecar| sidecar.status() != v1::Status::Critical);
        // Proxies call such an instance unless its subset forbids that, and lookups don't. No warning bars the way back.
        let takes_warnings = |version: &String| {
            *version != progress.to
                || is_in_mesh && resolver.subsets.get(version).is_none_or(|it| !it.only_passing)
        };
        let cluster = Self {
            serving_with_warning: progress
                .first
                .iter()
                .map(|it| it.version.clone())
                .filter(takes_warnings)
                .collect(),
            connection: connection.clone(),
            service: service.clone(),
            filters: filters.collect(),
            is_in_mesh,
            sees_proxies,
            stuck,
            first_index: splitter.modify_index,
            has_written: false.into(),
            has_waited_for_moves: false.into(),
            sizes: Mutex::new(
                progress
                    .most_instances
                    .iter()
                    .map(|(version, most)| (version.clone(), PeakSize::resumed(*most)))
                    .collect(),
            ),
            min_healthy: rollout.min_healthy,
            step_time_max: rollout.step_time_max().saturating_add(STEP_OVERHEAD),
            client: client.clone(),
        };
        if Progress::of(&splitter.content).is_some() {
            // A new version that has failed meanwhile is rolled back.
            say(
                streams.err,
                "note: this goes on with an earlier rollout, whose command stops if it still runs",
            );
        } else if !is_done {
            cluster.begin(rollout, &progress, &splitter.content, streams).await?;
        }
        Ok((cluster, progress))
    }

    /// Refuses a new rollout that couldn't end well. Otherwise it writes the protocol and the subsets.
    async fn begin(
        &self,
        rollout: &Rollout,
        progress: &Progress,
        before: &Splitter,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let Self { client, service, .. } = self;
        let refusal = |problem| {
            Failure::GuardFailed(format!(
                "{problem}, so nothing was changed; see `spine service list {service}`"
            ))
        };
        let health = self.health(&progress.to).await?;
        health.check_serves(&progress.to).map_err(refusal)?;
        if let Some(problem) = self.obstacle_to_rollback(progress).await? {
            return Err(Failure::GuardFailed(format!(
                "{problem}, so there would be no way back; give the shares to versions that run, with `spine split`"
            )));
        }
        self.check_lookups(progress)?;
        entries::ensure_protocol(client, service, rollout.protocol.as_deref(), streams).await?;
        entries::add_subsets(&client.mesh, service, &progress.first).await?;
        let mut warnings = self.warnings(progress, before);
        if rollout.every < health.noticed_within && !rollout.check.is_given() {
            let time = humantime::format_duration(health.noticed_within);
            warnings.push(format!("the health checks of {} need {time} to notice a failure, so a step may pass without them; raise --every", progress.to));
        }
        for warning in warnings {
            say(streams.err, &format!("warning: {warning}"));
        }
        Ok(())
    }

    /// Fails if the new version is one for lookups, and another share is only a subset. They would ignore each step.
    fn check_lookups(&self, progress: &Progress) -> Result<(), Failure> {
        let to = &progress.to;
        match self.filters.iter().find(|(_, filter)| version_of(filter).is_none()) {
            Some((other, _)) if version_of(&self.filters[to]).is_some() => {
                Err(Failure::GuardFailed(format!(
                    "{other} is a subset and no version, so lookups would ignore the share of {to}; give the shares to \
                     versions, with `spine split`"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn warnings(&self, progress: &Progress, before: &Splitter) -> Vec<String> {
        let mut warnings = Vec::new();
        if before.splits.is_empty() {
            let to = &progress.to;
            warnings.push(format!("without a split, {to} has got traffic since it was healthy; the split stays for the next version"));
        }
        if self.is_in_mesh && !self.sees_proxies {
            warnings.push("no step waits for the proxies, because the credential may not read `mesh` and the servers' nodes".into());
        }
        if self.filters.values().any(|filter| version_of(filter).is_none()) {
            warnings.push(entries::ONLY_IN_MESH.into());
        }
        warnings
    }

    /// Reads the instances of one of the rollout's versions.
    pub(super) async fn health(&self, version: &str) -> Result<Health, Failure> {
        let (catalog, filter) = (&self.client.catalog, &self.filters[version]);
        let first =
            v1::ServiceInstancesRequest { service: self.service.clone(), limit: 1, ..Default::default() };
        let is_partial = catalog.instances_page(first).await?.header.is_some_and(|header| header.restricted);
        let mut health = Health { is_partial, ..Health::default() };
        for endpoint in catalog.instances_where(&self.service, filter).await? {
            let Some(v1::Instance { node, service: Some(service), .. }) = &endpoint.instance else {
                continue;
            };
            let mut ids = endpoint
                .checks
                .iter()
                .filter_map(|check| CheckId::parse(&check.definition.as_ref()?.id).ok());
            let name = format!("{} on {node}", service.id);
            let gets_calls = endpoint.status() != v1::Status::Warning
                || self.serving_with_warning.contains(version)
                    && service.weights.is_none_or(|it| it.warning > 0);
            let is_critical = endpoint.held || endpoint.status() == v1::Status::Critical;
            if is_critical && !ids.any(|id| id.is_maintenance()) {
                health.failing.insert(name);
            } else if is_critical || service.weights.is_some_and(|it| it.passing == 0) {
                health.resting.insert(name);
            } else if !gets_calls {
                health.failing.insert(name);
            } else {
                health.serving.insert(name);
                health.noticed_within = health.noticed_within.max(plan::time_to_notice(&endpoint));
            }
        }
        if self.is_in_mesh {
            let sidecars = catalog.mesh_instances(&self.service, filter).await?;
            health.sidecars = Some(sidecars.iter().filter(|it| it.status() != v1::Status::Critical).count());
        }
        let mut sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
        let expected = sizes.entry(version.to_owned()).or_default().observe(&health);
        Ok(Health { expected, ..health })
    }

    /// Reason why one of the first versions couldn't take its share again.
    pub(super) async fn obstacle_to_rollback(&self, progress: &Progress) -> Result<Option<String>, Failure> {
        for share in progress.first.iter().filter(|share| share.percent > 0.0 && share.version != progress.to)
        {
            let health = patiently(|| self.health(&share.version)).await?;
            // Instances that can't be seen aren't gone, and they had these shares before.
            if let Some(problem) =
                health.check_has_enough(&share.version, self.min_healthy).err().filter(|_| !health.is_partial)
            {
                return Ok(Some(problem));
            }
        }
        Ok(None)
    }

    /// Fails if somebody else has changed the split.
    pub(super) async fn check_is_own(&self, progress: &Progress) -> Result<(), Failure> {
        let splitter = patiently(|| EditedEntry::read(&self.client.mesh, &self.service)).await?;
        self.require_own(&splitter, progress)
    }

    fn require_own(&self, splitter: &EditedEntry<Splitter>, progress: &Progress) -> Result<(), Failure> {
        let is_own = Progress::of(&splitter.content).is_some_and(|stored| stored.run == progress.run);
        if is_own || splitter.modify_index == self.first_index && !self.has_written.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(Failure::GuardFailed(format!(
            "somebody else has changed the split of {}, so this rollout has stopped",
            self.service
        )))
    }

    /// Stores a step, and returns the index of the split.
    pub(super) async fn store(&self, step: &Progress) -> Result<u64, Failure> {
        self.store_until(step, OsClock.wall().0.saturating_add(Ttl::from(self.step_time_max).0)).await
    }

    /// Records that nothing watches this rollout any more, so that the overview says so at once.
    pub(super) async fn record_stop(&self, progress: &Progress) {
        let recording = async {
            let splitter = EditedEntry::<Splitter>::read(&self.client.mesh, &self.service).await.ok()?;
            let step = Progress::of(&splitter.content).filter(|stored| stored.run == progress.run)?;
            self.store_until(&step, 0).await.ok()
        };
        // Otherwise the overview says it when the step is overdue.
        let _ = timeout(STOP_RECORDED_WITHIN, recording).await;
    }

    async fn store_until(&self, step: &Progress, watched_until_ms: u64) -> Result<u64, Failure> {
        let most_instances = {
            let sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
            sizes.iter().map(|(version, size)| (version.clone(), size.expected())).collect()
        };
        let stored = Progress { most_instances, watched_until_ms: Some(watched_until_ms), ..step.clone() };
        let text = serde_json::to_string(&stored).expect("it has only texts and numbers");
        let shares = step.shares();
        patiently(|| self.write(step, &shares, Some(&text))).await
    }

    /// Stores the shares with which the rollout ends.
    pub(super) async fn finish(&self, progress: &Progress, shares: &[Share]) -> Result<u64, Failure> {
        patiently(|| self.write(progress, shares, None)).await
    }

    /// Changes the split by compare-and-set. It can be repeated after an unknown outcome.
    async fn write(
        &self,
        progress: &Progress,
        shares: &[Share],
        stored: Option<&String>,
    ) -> Result<u64, Failure> {
        loop {
            let mut splitter = EditedEntry::<Splitter>::read(&self.client.mesh, &self.service).await?;
            if entries::shares(&splitter.content) == shares && splitter.content.meta.get(PROGRESS) == stored {
                self.has_written.store(true, Ordering::Relaxed);
                return Ok(splitter.modify_index);
            }
            self.require_own(&splitter, progress)?;
            entries::set_shares(&mut splitter.content, shares, |version| self.filters[version].clone());
            splitter.content.meta.remove(PROGRESS);
            splitter.content.meta.extend(stored.map(|text| (PROGRESS.to_owned(), text.clone())));
            if let Some(index) = splitter.try_store(&self.client.mesh).await? {
                self.has_written.store(true, Ordering::Relaxed);
                return Ok(index);
            }
        }
    }

    /// Waits until the connected proxies have the split with this index.
    pub(super) async fn await_proxies(&self, index: u64, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if !self.sees_proxies {
            return Ok(());
        }
        let Self { connection, client, stuck, .. } = self;
        let acknowledged =
            || patiently(|| await_acknowledged(connection, client, index, ACKNOWLEDGED_WITHIN, stuck));
        let mut survey = acknowledged().await?;
        if survey.has_hung_server && !self.has_waited_for_moves.swap(true, Ordering::Relaxed) {
            say(
                streams.err,
                "note: a server hangs, so this waits until its proxies have moved to another one",
            );
            sleep(PROXIES_MOVE_WITHIN).await;
            survey = acknowledged().await?;
        }
        self.has_waited_for_moves.store(survey.has_hung_server, Ordering::Relaxed);
        survey.warn_of_silent(streams)
    }
}

/// Repeats a call while the cluster doesn't answer.
pub(super) async fn patiently<T, F: Future<Output = Result<T, Failure>>>(
    mut call: impl FnMut() -> F,
) -> Result<T, Failure> {
    let end = Instant::now() + PATIENCE;
    loop {
        match call().await {
            Err(failure) if may_pass(&failure) && Instant::now() < end => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn may_pass(failure: &Failure) -> bool {
    matches!(failure, Failure::Client(error) if !matches!(error, Error::Refused(_) | Error::Config(_)))
}
