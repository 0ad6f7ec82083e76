//! Commands of the operator: cutover, confirmation, comparison and end.
//!
//! The functions return boxed futures, so that their machine code is in this crate.

use std::collections::BTreeSet;

use futures::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};
use serde::Serialize;
use spine_client::{
    Client,
    proto::{self as v1, update_mirror_request::Update},
};
use spine_core::{
    Key,
    mirror::{Cutover, Ownership, Side},
};
use tokio::time::sleep;

use crate::{
    Error, OldRegistry, Result, consul,
    keys::{
        Entry, KeyStore, SpineKeyStore, check_prefix,
        copier::restore,
        plan::{KnownKeys, Verdict},
        quoted,
    },
    note::Note,
    overwrite::END_MARKER,
    pair::{self, Pair, SIDES},
    record::RecordStore,
    run::POLL_INTERVAL,
    services::{Catalog, Catalogs, plan},
    spine::{self, Spine},
};

/// Services that are read at the same time.
const READS_AT_ONCE: usize = 16;
/// Missing keys that a refusal names.
const EXAMPLES: usize = 5;

/// Result of a cutover.
#[derive(Debug)]
pub struct CutoverOutcome {
    /// New owner. `None` if the cutover was given up.
    pub owner: Option<Side>,
    /// Steps of the mirror, for people.
    pub notes: Vec<String>,
}

/// Asks the running mirror to give a prefix to a side, and waits for the result. `None` is the side that
/// doesn't own it. With `force`, the owner changes even if keys are missing or held.
///
/// # Errors
/// No mirror runs, the prefix is invalid or isn't mirrored, or another cutover is under way.
pub fn cut_over(
    client: Client,
    prefix: Key,
    to: Option<Side>,
    force: bool,
) -> BoxFuture<'static, Result<CutoverOutcome>> {
    let waiting = async move {
        let spine = Spine::without_lock(client);
        let status = spine.status().await?;
        let ownership = spine::ownership(&status);
        // A cutover records its prefix for good, so an invalid one is refused first. One that release 0.4.0
        // has recorded can still be given back by force.
        if status.origin.starts_with(consul::ORIGIN_PREFIX) && !ownership.owners.contains_key(&prefix) {
            check_prefix(&prefix, consul::objection_to_key)?;
        }
        let other = ownership.owner(&prefix).map(Side::other);
        let cutover = Cutover { prefix, to: to.or(other).unwrap_or(Side::Spine) };
        spine.begin_cutover(&cutover, force).await?;
        let unknown = |why: &str| {
            let text = format!(
                "the cutover has begun, but {why}. A mirror will finish it: see `spine mirror status`"
            );
            Error::Spine(spine_client::Error::Unknown(text.into()))
        };
        loop {
            sleep(POLL_INTERVAL).await;
            let status = spine.status().await.map_err(|error| unknown(&error.to_string()))?;
            let ownership = spine::ownership(&status);
            if ownership.cutover.as_ref() != Some(&cutover) {
                let mut within =
                    ownership.owners.iter().filter(|(prefix, _)| prefix.starts_with(&cutover.prefix));
                let owner = within.all(|(_, owner)| *owner == cutover.to).then_some(cutover.to);
                // A repeated cutover ends with the wanted owner even if the mirror gives it up.
                let reworded = |note: String| match Note::decode(&note) {
                    Note::CutoverRefused(why) if owner.is_some() => {
                        format!("the owner was right already, but: {why}")
                    }
                    _ => note,
                };
                let notes = status.cutover_notes.into_iter().map(reworded).collect();
                return Ok(CutoverOutcome { owner, notes });
            }
            if !status.running {
                return Err(unknown("the mirror has stopped"));
            }
        }
    };
    waiting.boxed()
}

/// Lets the mirror carry out the held plan with this id. Returns its description.
///
/// # Errors
/// No such plan is held.
pub fn confirm(client: Client, plan: String) -> BoxFuture<'static, Result<String>> {
    let confirming = async move {
        let spine = Spine::without_lock(client);
        let mut safeguards = spine.status().await?.safeguards.into_iter();
        let Some(held) = safeguards.find(|held| !plan.is_empty() && held.plan == plan) else {
            return Err(Error::Conflict(format!(
                "no plan {plan:?} is held; it may have changed: see `spine mirror status`"
            )));
        };
        let request = v1::MirrorSafeguard { subject: held.subject, plan, ..Default::default() };
        spine.update(Update::Confirm(request)).await?;
        Ok(held.summary)
    };
    confirming.boxed()
}

/// Result of comparing both registries.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    /// Number of compared keys.
    pub keys: usize,
    /// Number of compared instances, without their copies.
    pub instances: usize,
    /// Copies that are missing, outdated or left over.
    pub differences: Vec<Finding>,
    /// Locks, sessions and keys with leases, which are never copied.
    pub not_copied: Vec<Finding>,
}

/// Row that isn't the same in both registries.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// `key`, `instance` or `session`.
    pub kind: &'static str,
    /// Name of the row.
    pub name: String,
    /// Description of the difference.
    pub state: String,
}

/// Compares the mirrored keys and all services. It writes nothing, and needs no running mirror.
///
/// # Errors
/// A registry can't be read completely, the old one is another cluster, or none is mirrored.
pub fn compare(client: Client, old: OldRegistry) -> BoxFuture<'static, Result<Comparison>> {
    let comparing = async move {
        let spine = &Spine::without_lock(client);
        let mut comparison = Comparison::default();
        let record = spine.record().await?;
        old.check(spine, &record.ownership.roots(), &record).await?;
        for root in record.ownership.roots() {
            comparison.add_keys(&read_keys(&*old.keys, spine, &root).await?, &root, &record.ownership);
        }
        if let Some(old) = old.catalog.as_deref() {
            comparison.add_services(Catalogs { old, spine }).await?;
        }
        let sessions = old.keys.sessions().await?.into_iter();
        comparison.not_copied.extend(sessions.map(|name| Finding {
            kind: "session",
            name,
            state: "not copied".into(),
        }));
        Ok(comparison)
    };
    comparing.boxed()
}

async fn read_keys(old: &dyn KeyStore, spine: &Spine, root: &Key) -> Result<KnownKeys> {
    let (old, spine) = tokio::try_join!(old.list(root), spine.list(root))?;
    Ok(KnownKeys(Pair { old: old.keys, spine: spine.keys }))
}

impl Comparison {
    fn add_keys(&mut self, known: &KnownKeys, root: &Key, ownership: &Ownership) {
        for key in known.names(root) {
            self.keys += 1;
            let finding = |state| Finding { kind: "key", name: String::from_utf8_lossy(&key).into(), state };
            match known.verdict(ownership, &key) {
                Verdict::Equal => {}
                Verdict::Held if known.is_on_both_sides(&key) => {
                    self.not_copied.push(finding("not copied: locked or leased; blocks a cutover".into()));
                }
                Verdict::Held => self.not_copied.push(finding("not copied: locked or leased".into())),
                Verdict::Outdated(side, content) => {
                    self.differences.push(finding(difference(side, content.is_some())));
                }
            }
        }
    }

    async fn add_services(&mut self, catalogs: Catalogs<'_>) -> Result<()> {
        let services = Vec::from_iter(catalogs.services().await?);
        for services in services.chunks(READS_AT_ONCE) {
            let all = try_join_all(services.iter().map(|service| catalogs.instances(service))).await?;
            for (found, side) in all.iter().flat_map(|found| SIDES.map(|side| (found, side))) {
                self.instances += found[side].iter().filter(|instance| instance.is_original()).count();
                let plan = plan::plan(side, found);
                for (copies, has_original) in
                    [(plan.register, true), (plan.replaced, false), (plan.vanished, false)]
                {
                    self.differences.extend(copies.iter().map(|copy| Finding {
                        kind: "instance",
                        name: format!("{}/{}", copy.node, copy.service.id),
                        state: difference(side, has_original),
                    }));
                }
            }
        }
        Ok(())
    }
}

fn difference(side: Side, has_original: bool) -> String {
    let state = if has_original { "missing or outdated" } else { "left over" };
    format!("{state} in {}", pair::name(side))
}

/// Result of ending a migration.
#[derive(Debug)]
#[non_exhaustive]
pub struct EndOutcome {
    /// Number of copies of instances that were removed.
    pub removed: usize,
    /// Warnings for people, such as keys that stay behind in the old registry.
    pub warnings: Vec<String>,
}

/// Ends mirroring: lets clients write all keys in Spine, and removes the copies of instances from Spine and
/// from `old`. It may be repeated.
///
/// # Errors
/// A registry can't be used. Without `force`: the mirror still runs, or anything is missing or held.
pub fn end(client: Client, old: Option<OldRegistry>, force: bool) -> BoxFuture<'static, Result<EndOutcome>> {
    let ending = async move {
        let spine = Spine::without_lock(client);
        let mut warnings = Vec::new();
        if let Some(status) = spine.client.admin.mirror().await? {
            if !force {
                if status.running {
                    return Err(Error::Conflict("the mirror still runs: stop it first".into()));
                }
                let left = check_nothing_is_missing(&spine, &status, old.as_ref()).await?;
                warnings.extend(left_behind(&left));
            }
            if (force || old.is_none()) && !status.owners.is_empty() {
                warnings.push(
                    "no keys were compared: locked and leased ones that only the old registry has stay behind"
                        .to_owned(),
                );
            }
        }
        spine.update(Update::End(v1::MirrorEnd {})).await?;
        // Before the end, the old registry may own this key. A repeated command writes it too, because the
        // first one may have been interrupted here.
        match spine.client.kv.put(END_MARKER, "see `spine mirror consul --help`, option --again").await {
            Ok(_) => {}
            Err(spine_client::Error::Refused(refusal)) => warnings.push(format!(
                "the end isn't recorded, so a mirror that starts with --overwrite may replace Spine's keys: {}. \
                 Repeat this command with the right to write the key {END_MARKER}",
                refusal.message
            )),
            Err(error) => return Err(error.into()),
        }
        let mut removed = remove_copies(&spine, Side::Spine).await?;
        if let Some(old) = old.and_then(|old| old.catalog) {
            removed += remove_copies(&*old, Side::Old).await?;
        }
        Ok(EndOutcome { removed, warnings })
    };
    ending.boxed()
}

/// Warning about the locked and leased keys that only the old registry has.
fn left_behind(keys: &[Key]) -> Option<String> {
    let examples: Vec<_> = keys.iter().take(EXAMPLES).map(|key| quoted(key)).collect();
    (!keys.is_empty()).then(|| {
        let (count, examples) = (keys.len(), examples.join(", "));
        format!("locked or leased keys that stay behind in the old registry: {count}, such as {examples}")
    })
}

/// Warning for the time from a restore of Spine until a mirror has copied the keys again. The status doesn't
/// tell that by itself: at first, its lock and its report are those of the backup.
#[must_use]
pub fn restore_problem(status: &v1::MirrorStatus, cluster_id: &str) -> Option<String> {
    restore::is_unsettled(&spine::record(status), cluster_id).then(|| {
        format!("no mirror has caught up since Spine was restored or recovered. {}", restore::FORGOTTEN)
    })
}

/// Uses a comparison if the old registry is given, and otherwise the last report of the mirror. Returns the
/// locked and leased keys that the comparison has found only in the old registry.
async fn check_nothing_is_missing(
    spine: &Spine,
    status: &v1::MirrorStatus,
    old: Option<&OldRegistry>,
) -> Result<Vec<Key>> {
    let mut obstacles = unfinished_work(status);
    let mut left = Vec::new();
    let record = spine::record(status);
    if let Some(old) = old {
        let mut comparison = Comparison::default();
        old.check(spine, &record.ownership.roots(), &record).await?;
        for root in record.ownership.roots() {
            let known = read_keys(&*old.keys, spine, &root).await?;
            comparison.add_keys(&known, &root, &record.ownership);
            obstacles.extend(known.lock_note(&record.ownership, known.0.old.keys(), Side::Spine));
            let held = known.0.old.iter().filter(|(_, entry)| **entry == Entry::Held);
            left.extend(held.map(|(key, _)| key).filter(|key| !known.has(Side::Spine, key)).cloned());
        }
        let differences = comparison.differences;
        let examples = differences.iter().take(EXAMPLES);
        obstacles.extend(examples.map(|Finding { name, state, .. }| format!("the key {name:?} is {state}")));
        let more = differences.len().saturating_sub(EXAMPLES);
        obstacles.extend((more > 0).then(|| format!("{more} more keys differ")));
        // The comparison covers only the prefixes that the record has.
        let is_lost = |note: &&String| matches!(Note::decode(note), Note::NoLongerMirrored(_));
        obstacles.extend(status.notes.iter().filter(is_lost).cloned());
    } else {
        obstacles.extend(reported_problems(status));
    }
    // Equal keys don't settle a restore: the backup may lack a prefix, which only a mirror can report.
    obstacles.extend(restore_problem(status, &spine.cluster_id().await?));
    if obstacles.is_empty() {
        return Ok(left);
    }
    Err(Error::Conflict(format!(
        "the move isn't complete: {}. Resolve that, start the mirror and let it catch up. Or add --force",
        obstacles.join("; ")
    )))
}

/// Held plans, and a cutover that has begun.
fn unfinished_work(status: &v1::MirrorStatus) -> Vec<String> {
    let held = status.safeguards.iter().filter(|held| !held.plan.is_empty());
    let held = held.map(|held| format!("the plan {} is held: {}", held.plan, held.summary));
    let cutover = status.cutover.iter();
    let cutover =
        cutover.map(|cutover| format!("the cutover of {} hasn't finished", quoted(&cutover.prefix)));
    held.chain(cutover).collect()
}

/// Problems in the last report. A late write is none: it was undone, or is held. A refused cutover may have
/// found more, because the mirror may have stopped before its next report.
fn reported_problems(status: &v1::MirrorStatus) -> Vec<String> {
    let notes = status.notes.iter().filter(|note| !matches!(Note::decode(note), Note::LateWrites(_)));
    let incomplete = status.age_ms.is_none().then(|| "the first copy isn't complete".to_owned());
    let refused = status.cutover_notes.iter().filter_map(|note| match Note::decode(note) {
        Note::CutoverRefused(why) => Some(format!("the last cutover was refused: {why}")),
        _ => None,
    });
    notes.cloned().chain(incomplete).chain(refused).collect()
}

async fn remove_copies(catalog: &dyn Catalog, side: Side) -> Result<usize> {
    let mut removed = 0;
    let mut used = BTreeSet::new();
    for service in catalog.services().await? {
        for instance in catalog.instances(&service).await? {
            if instance.is_copy_on(side) {
                catalog.deregister(&instance.node, Some(&instance.service.id)).await?;
                removed += 1;
            } else {
                used.insert(instance.node);
            }
        }
    }
    for (name, node) in catalog.nodes().await? {
        if plan::is_own_node(side, &name, &node) && !used.contains(&name) {
            catalog.deregister(&name, None).await?;
        }
    }
    Ok(removed)
}
