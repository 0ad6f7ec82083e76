//! Carries out a plan. Each item is written only if it is still as it was read.

use std::collections::BTreeSet;

use futures::future::join_all;
use spine_client::{
    Client, Error, Guard,
    proto::{self as v1, PutOutcome},
};
use spine_core::ConfigKind;

use super::{
    CONCURRENT_CALLS, cluster, concurrent_calls, diff,
    item::{Content, ItemId, Kind},
    plan::{Action, Plan, Repair, Step, StoredItem, WantedItem},
    record::{Claim, SetName},
};
use crate::{
    effects::{self, Planned},
    exit::Failure,
    items::{ObjectWrite, delete_object},
};

/// End of a run before its last step.
pub(super) struct Stop {
    /// Outcome of the step at which it ended.
    pub(super) state: String,
    pub(super) failure: Failure,
    /// True if that step, or its record, may have been written.
    is_unknown: bool,
}

/// Makes the changes in their order, up to the first [group](next_group) with a failure. Reports each as soon as its
/// group is written.
pub(super) async fn carry_out<'a, 'b>(
    client: &Client,
    plan: &'a Plan<'b>,
    set: Option<&SetName>,
    mut on_written: impl FnMut(&'a Step<'b>),
) -> Result<(), Stop> {
    let records = set.map(|set| Records { client, set });
    if let Some(records) = &records {
        for repair in &plan.repairs {
            records.repair(repair).await.map_err(|error| Stop::at_record(repair.id, error))?;
        }
    }
    let records_of = |step: &Step<'_>| records.as_ref().filter(|_| step.is_recorded());
    let mut done = 0;
    while let group @ [_, ..] = next_group(&plan.steps, done) {
        let results = join_all(group.iter().map(|step| write_step(client, records_of(step), step))).await;
        let (mut finishing, mut stops) = (Vec::new(), Vec::new());
        for (step, result) in group.iter().zip(results) {
            match result {
                Ok(index) => {
                    on_written(step);
                    finishing.extend(records_of(step).map(|records| records.finish(step, index)));
                }
                Err(stop) => stops.push(stop),
            }
        }
        stops.extend(join_all(finishing).await.into_iter().filter_map(Result::err));
        if let Some(stop) = Stop::of_group(stops) {
            return Err(stop);
        }
        done += group.len();
    }
    Ok(())
}

/// Steps after the first `done` that are sent together, so that they share the servers' flushes.
///
/// Groups grow with the progress. A refusal that would meet every item thus ends the run after few requests.
fn next_group<'a, 'b>(steps: &'a [Step<'b>], done: usize) -> &'a [Step<'b>] {
    let are_independent = |one: &Step<'_>, other: &Step<'_>| {
        (one.id.kind, one.action()) == (other.id.kind, other.action())
            && match one.id.kind {
                // Two changes may move the right that this run needs from one to the other.
                Kind::Policy | Kind::Role => one.action() != Action::Change,
                kind => matches!(kind, Kind::Key | Kind::Config(ConfigKind::ServiceIntentions)),
            }
    };
    let end = steps.len().min(done + (done / 4).clamp(1, CONCURRENT_CALLS));
    let group = steps[done..end].chunk_by(are_independent).next().unwrap_or_default();
    let written = group.iter().filter_map(|step| Some(step.after.as_ref()?.item));
    &group[..group.len().min(concurrent_calls(written))]
}

/// Makes one change, after the set's record has announced it. Returns the create index of a new item.
async fn write_step(client: &Client, records: Option<&Records<'_>>, step: &Step<'_>) -> Result<u64, Stop> {
    let mut intention = None;
    if let (Some(records), Some(after)) = (records, &step.after) {
        let claim = Claim::Creating(diff::checksum(&after.view));
        let recorded = records.put(step.id, claim, Some(Guard::Absent)).await;
        let index = recorded.map_err(|error| Stop::at_record(step.id, error))?;
        intention = Some((records, index.ok_or_else(|| Stop::conflict(step))?));
    }
    match change(client, step).await {
        Ok(Some(index)) => Ok(index),
        Err(error) if !error.is_not_applied() => {
            let state = format!("it is unknown whether {} is {}", step.id, step.action().past());
            Err(Stop { state, failure: error.into(), is_unknown: true })
        }
        unwritten => {
            // The intention must not claim what somebody else has created meanwhile.
            if let Some((records, index)) = intention {
                let _ = records.forget(step.id, index).await;
            }
            Err(unwritten.map_or_else(|error| Stop::before(step, error.into()), |_| Stop::conflict(step)))
        }
    }
}

/// Requests of a plan, for their preview. That takes no creations, so a removal that one may replace is left out.
pub(super) fn planned(plan: &Plan<'_>) -> Vec<Planned> {
    let created = plan.steps.iter().filter(|step| step.action() == Action::Create);
    let created: BTreeSet<_> = created
        .filter_map(|step| Some((step.id.kind, step.after.as_ref()?.view["Service"].as_str())))
        .collect();
    let may_be_replaced = |step: &Step<'_>| {
        let service = step.before.and_then(|before| before.view["Service"].as_str());
        step.action() == Action::Remove
            && !matches!(step.id.kind, Kind::Config(_))
            && created.contains(&(step.id.kind, service))
    };
    plan.steps.iter().filter(|step| !may_be_replaced(step)).filter_map(request).collect()
}

/// `None` for a step that can take nothing from anybody.
fn request(step: &Step<'_>) -> Option<Planned> {
    let id = step.id;
    match (step.after.as_ref().map(|after| &after.item.content), id.kind) {
        (Some(Content::Config(_, json)), _) => Some(effects::put_config(json)),
        (Some(Content::Object(kind, fields)), _) => {
            step.before.map(|_| effects::put_object(*kind, fields.to_string()))
        }
        (Some(Content::Key { .. } | Content::Registration(_)), _) => None,
        (None, Kind::Config(kind)) => Some(effects::delete_config(kind.as_str(), &id.name)),
        (None, kind) => match &step.before?.instance {
            Some(instance) => Some(effects::deregister(&instance.node, &instance.id)),
            None => Some(effects::delete_object(kind.object()?, &id.object_name())),
        },
    }
}

/// Makes one change. `None` if the item isn't as it was read. Otherwise its create index, if it is new.
async fn change(client: &Client, step: &Step<'_>) -> Result<Option<u64>, Error> {
    if matches!(step.id.kind, Kind::Node | Kind::ExternalService)
        && !is_in_catalog_as_read(client, step).await?
    {
        return Ok(None);
    }
    match (&step.after, step.before) {
        (Some(after), before) => put(client, after, before).await,
        (None, Some(before)) => Ok(remove(client, step.id, before).await?.then_some(0)),
        (None, None) => Ok(None),
    }
}

/// Writes an item if it is still as it was read.
async fn put(
    client: &Client,
    after: &WantedItem<'_>,
    before: Option<&StoredItem>,
) -> Result<Option<u64>, Error> {
    let expected = before.map_or(0, |before| before.modify_index);
    match &after.item.content {
        Content::Object(kind, fields) => {
            let written = ObjectWrite::new(*kind, fields).put(client, expected).await?;
            Ok(written.map(|object| cluster::object(&object).create_index))
        }
        Content::Config(_, json) => client.mesh.put_config_if(json, expected).await,
        Content::Key { value, flags } => {
            let guard = if expected == 0 { Guard::Absent } else { Guard::ModifyIndex(expected) };
            put_key(client, after.item.id.name.clone(), value.clone(), *flags, Some(guard)).await
        }
        Content::Registration(request) => {
            let mut request = (**request).clone();
            if let Some(node) = &mut request.node_definition {
                after.view["ID"].as_str().unwrap_or_default().clone_into(&mut node.id);
            }
            // The request replaces all checks, and must not end a maintenance.
            let maintenance = before.and_then(|before| before.instance.as_ref()?.maintenance.clone());
            let critical = |check| v1::CheckDefinition { status: v1::Status::Critical.into(), ..check };
            request.checks.extend(maintenance.map(critical));
            Ok(Some(client.catalog.register(request).await?.index))
        }
    }
}

/// Removes an item. Returns false if it has changed.
async fn remove(client: &Client, id: &ItemId, before: &StoredItem) -> Result<bool, Error> {
    let expected = before.modify_index;
    if let Some(kind) = id.kind.object() {
        delete_object(client, kind, id.object_name(), Some(expected)).await
    } else if let Kind::Config(kind) = id.kind {
        Ok(client.mesh.delete_config_if(kind.as_str(), &id.name, expected).await?.is_some())
    } else if let Some(instance) = &before.instance {
        client.catalog.deregister(Some(&instance.node), &instance.id).await
    } else {
        Ok(client.kv.delete_if(id.name.clone(), Guard::ModifyIndex(expected)).await?.deleted > 0)
    }
}

/// The catalog's calls take no condition, so its rows are read again just before they are written.
async fn is_in_catalog_as_read(client: &Client, step: &Step<'_>) -> Result<bool, Error> {
    let view = step.before.map(|before| &before.view).or(step.after.as_ref().map(|after| &after.view));
    let rows = match view.and_then(|view| view["Service"].as_str()) {
        Some(service) => cluster::instances(client, service).await?,
        None => cluster::nodes(client).await?,
    };
    Ok(match (rows.get(step.id), step.before) {
        (Some(now), Some(before)) => {
            now.create_index == before.create_index
                && now.view == before.view
                && now.instance == before.instance
        }
        (now, before) => now.is_none() && before.is_none(),
    })
}

/// Writes a key. Returns the index of the request, or `None` if the guard doesn't hold.
async fn put_key(
    client: &Client,
    key: String,
    value: Vec<u8>,
    flags: u64,
    guard: Option<Guard>,
) -> Result<Option<u64>, Error> {
    let (key, value, guard) = (key.into(), value.into(), guard.map(Into::into));
    let answer =
        client.kv.put_with(v1::PutRequest { key, value, flags, guard, ..v1::PutRequest::default() }).await?;
    Ok((answer.outcome() != PutOutcome::GuardFailed).then_some(answer.index))
}

/// Writer of a set's records.
struct Records<'a> {
    client: &'a Client,
    set: &'a SetName,
}

impl Records<'_> {
    async fn put(&self, id: &ItemId, claim: Claim, guard: Option<Guard>) -> Result<Option<u64>, Error> {
        let value = serde_json::to_vec(&claim).expect("a claim has a JSON form");
        put_key(self.client, self.set.key(id), value, 0, guard).await
    }

    /// Completes the record of a step that was written at this index.
    async fn finish(&self, step: &Step<'_>, index: u64) -> Result<(), Stop> {
        let recorded = if step.action() == Action::Create {
            self.put(step.id, Claim::CreatedAt(index), None).await.map(drop)
        } else {
            self.forget_item(step).await
        };
        recorded.map_err(|error| Stop::at_record(step.id, error))
    }

    /// Removes a record, unless another run has written it since this index.
    async fn forget(&self, id: &ItemId, index: u64) -> Result<(), Error> {
        self.client.kv.delete_if(self.set.key(id), Guard::ModifyIndex(index)).await.map(drop)
    }

    /// Removes the record of an item that was just removed.
    async fn forget_item(&self, step: &Step<'_>) -> Result<(), Error> {
        let row = self.client.kv.get(self.set.key(step.id)).await?;
        match row.and_then(|row| self.set.decode(&row)).zip(step.before) {
            Some(((_, record), removed)) if record.covers(removed) => {
                self.forget(step.id, record.index).await
            }
            _ => Ok(()),
        }
    }

    async fn repair(&self, Repair { id, record, created_at }: &Repair<'_>) -> Result<(), Error> {
        let Some(index) = created_at else {
            return self.forget(id, record.index).await;
        };
        let guard = if record.index == 0 { Guard::Absent } else { Guard::ModifyIndex(record.index) };
        self.put(id, Claim::CreatedAt(*index), Some(guard)).await.map(drop)
    }
}

impl Stop {
    fn before(step: &Step<'_>, failure: Failure) -> Self {
        Self { state: format!("{} is not {}", step.id, step.action().past()), failure, is_unknown: false }
    }

    fn conflict(step: &Step<'_>) -> Self {
        Self::before(step, Failure::GuardFailed(format!("somebody else has just changed {}", step.id)))
    }

    fn at_record(id: &ItemId, error: Error) -> Self {
        let state = format!("the set's record of {id} may be unfinished");
        Self { state, is_unknown: !error.is_not_applied(), failure: error.into() }
    }

    /// The first stop of a group, with the number of the others. An unknown outcome comes first, for its exit code.
    fn of_group(stops: Vec<Self>) -> Option<Self> {
        let others = stops.len().checked_sub(1)?;
        let mut first = stops.into_iter().min_by_key(|stop| !stop.is_unknown)?;
        if others > 0 {
            first.state = format!("{}; {others} more in progress may be unfinished", first.state);
        }
        Some(first)
    }
}
