//! Reads what a plan needs from the cluster, and asks it about objects and rights. Nothing is written.

use std::collections::{BTreeMap, BTreeSet};

use futures::{
    StreamExt, TryStreamExt, future,
    stream::{self, BoxStream},
};
use serde_json::{Map, Value};
use spine_client::{
    Client, Error, KeyRange,
    proto::{self as v1, GovernanceMode, ObjectKind},
};
use spine_core::{
    CheckId, ConfigEntry, ConfigKind,
    access::{Access, NamePattern, Need, Resource},
    limits,
};
use spine_model::objects::{BindingRule, Link, Role, Stored, Token};
use spine_server::unquoted::without_values;

use super::{
    CONCURRENT_CALLS, concurrent_calls,
    external::instance_id,
    item::{Content, Item, ItemId, Kind},
    plan::{Holder, Observed, Plan, Step, StoredInstance, StoredItem},
    record::{self, SetName},
    view,
};
use crate::{
    exit::Failure,
    items::{ObjectWrite, config_kinds, policy_warnings, stored, warnings},
};

/// Reads the items of the files and of the set's record. An item that the cluster refuses adds a problem.
pub(super) async fn observe(
    client: &Client,
    items: &[Item],
    set: Option<&SetName>,
    problems: &mut Vec<String>,
) -> Result<Observed, Failure> {
    let mut observed = Observed::default();
    if let Some(set) = set {
        let rows = client.kv.list(KeyRange::Prefix(set.prefix().into())).await?;
        observed.records = rows.iter().filter_map(|row| set.decode(row)).collect();
        // Another credential may hide the records of other sets.
        let others = unless_refused(client.kv.list(KeyRange::prefix(record::PREFIX)).await)?;
        for (id, record) in others.iter().filter_map(|row| set.decode_foreign(row)) {
            observed.foreign_records.entry(id).or_default().push(record);
        }
        let too_long = items.iter().filter(|item| set.key(&item.id).len() > limits::KEY_BYTES_MAX);
        problems
            .extend(too_long.map(|item| format!("{}: the name is too long for a set's record", item.place)));
    }
    let ids: BTreeSet<_> =
        items.iter().map(|item| &item.id).chain(observed.records.keys()).cloned().collect();
    let is_unlisted = |id: &&ItemId| items.binary_search_by(|item| item.id.cmp(id)).is_err();
    // Only the files tell how large an item is likely to be.
    let (unlisted, listed): (Vec<_>, Vec<_>) = ids.iter().partition(is_unlisted);
    for (ids, width) in [(listed, concurrent_calls(items)), (unlisted, 1)] {
        let mut found = concurrently(width, ids.into_iter().map(|id| read_item(client, id)));
        while let Some(stored) = found.try_next().await? {
            observed.stored.extend(stored);
        }
    }
    let kinds: BTreeSet<_> = ids.iter().map(|id| id.kind).collect();
    let has_chains = config_kinds().any(|kind| kind.is_in_chains() && kinds.contains(&Kind::Config(kind)));
    for kind in config_kinds() {
        if kinds.contains(&Kind::Config(kind)) || has_chains && kind.is_in_chains() {
            for (entry, stored) in config_entries(client, kind).await? {
                observed.stored.insert(ItemId::new(Kind::Config(kind), &entry.name), stored);
                observed.config_entries.push(entry);
            }
        }
    }
    if kinds.contains(&Kind::ExternalService) {
        read_catalog(client, items, &ids, &mut observed.stored).await?;
    }
    if observed.records.keys().any(|id| id.kind == Kind::AuthMethod) {
        for rule in client.objects().list(ObjectKind::BindingRule).await? {
            let method = stored::<BindingRule>(&rule).unwrap_or_default().object.auth_method;
            observed.binding_rules.insert(rule.id, method);
        }
    }
    if observed.records.keys().filter(is_unlisted).any(|id| matches!(id.kind, Kind::Policy | Kind::Role)) {
        observed.holders = holders(client).await?;
    }
    check_objects(client, items, &mut observed, problems).await?;
    Ok(observed)
}

/// Reads an object or a key. Other kinds are read as lists.
async fn read_item(client: &Client, id: &ItemId) -> Result<Option<(ItemId, StoredItem)>, Error> {
    let stored = match id.kind.object() {
        Some(kind) => client.objects().get(kind, id.object_name()).await?.as_ref().map(object),
        None if id.kind == Kind::Key => client.kv.get(id.name.clone()).await?.as_ref().map(key),
        None => None,
    };
    Ok(stored.map(|stored| (id.clone(), stored)))
}

/// Results of calls in their order, with `width` of them in progress at a time.
fn concurrently<'a, T: Send + 'a>(
    width: usize,
    calls: impl Iterator<Item = impl Future<Output = T> + Send + 'a> + Send + 'a,
) -> BoxStream<'a, T> {
    stream::iter(calls).buffered(width).boxed()
}

fn unless_refused<T: Default>(answer: Result<T, Error>) -> Result<T, Error> {
    answer.or_else(|error| if matches!(error, Error::Refused(_)) { Ok(T::default()) } else { Err(error) })
}

/// Policies and roles that are in use, each with its holder.
async fn holders(client: &Client) -> Result<Vec<(ItemId, Holder)>, Error> {
    let mut found = Vec::new();
    let mut add = |kind, links: &[Link], holder: Holder| {
        found.extend(links.iter().map(|link| (ItemId::new(kind, &link.name), holder.clone())));
    };
    for role in client.objects().list(ObjectKind::Role).await?.iter().filter_map(stored::<Role>) {
        let Role { id, name, policies, .. } = role.object;
        // The role of a team has the same ID as its first policy.
        let team =
            name.strip_prefix("team-").filter(|_| policies.first().is_some_and(|policy| policy.id == id));
        let item = team.map_or_else(|| ItemId::new(Kind::Role, &name), |team| ItemId::new(Kind::Team, team));
        add(Kind::Policy, &policies, Holder::Item(item));
    }
    // The token of a login gets its rights anew at the next one.
    let tokens = client.objects().list(ObjectKind::Token).await?;
    for token in
        tokens.iter().filter_map(stored::<Token>).map(|it| it.object).filter(|it| it.auth_method.is_empty())
    {
        let holder = Holder::Other(format!("token {} ({:?})", token.accessor_id, token.description));
        add(Kind::Policy, &token.policies, holder.clone());
        add(Kind::Role, &token.roles, holder);
    }
    for rule in client.objects().list(ObjectKind::BindingRule).await?.iter().filter_map(stored::<BindingRule>)
    {
        let BindingRule { id, bind_type, bind_name, .. } = rule.object;
        for kind in [Kind::Policy, Kind::Role].into_iter().filter(|kind| kind.as_str() == bind_type) {
            add(kind, &[Link::named(&bind_name)], Holder::BindingRule(id.clone()));
        }
    }
    let invitations = client.identities().invitations().await?;
    for invitation in invitations.iter().filter(|it| crate::invite::is_open(it)) {
        let links: Vec<_> = invitation.policies.iter().map(|name| Link::named(name)).collect();
        add(Kind::Policy, &links, Holder::Other(format!("invitation {}", invitation.id)));
    }
    Ok(found)
}

/// Has the cluster check the objects. Notes those that differ from the stored ones.
async fn check_objects(
    client: &Client,
    items: &[Item],
    observed: &mut Observed,
    problems: &mut Vec<String>,
) -> Result<(), Failure> {
    let checks = items.iter().filter_map(|item| {
        let Content::Object(kind, fields) = &item.content else { return None };
        let mut defined = item.references();
        defined.retain(|id| items.binary_search_by(|other| other.id.cmp(id)).is_ok());
        Some(async move {
            let answer = ObjectWrite::new(*kind, fields).check(client, &defined).await;
            let of_rules = match &answer {
                Ok(answer) if answer.changed => policy_warnings(client, answer).await,
                _ => Vec::new(),
            };
            (item, kind, answer, of_rules)
        })
    });
    let mut checks = concurrently(concurrent_calls(items), checks);
    while let Some((item, kind, answer, of_rules)) = checks.next().await {
        match answer {
            Ok(answer) if answer.changed => {
                observed.warnings.extend(
                    warnings(&answer)
                        .chain(of_rules)
                        .map(|text| format!("{}: {}: {text}", item.place, item.id)),
                );
                observed
                    .differing_objects
                    .insert(item.id.clone(), object(&answer.object.unwrap_or_default()).view);
            }
            Ok(_) => {}
            // The error may quote a secret.
            Err(Error::Refused(refusal)) if *kind == ObjectKind::AuthMethod => {
                problems.push(item.place.problem(&without_values(&refusal.message)));
            }
            Err(Error::Refused(refusal)) => problems.push(item.place.problem(&refusal.message)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Reads all nodes, and the instances with these ids.
async fn read_catalog(
    client: &Client,
    items: &[Item],
    ids: &BTreeSet<ItemId>,
    stored: &mut BTreeMap<ItemId, StoredItem>,
) -> Result<(), Error> {
    let nodes = nodes(client).await?;
    let is_on_a_node = |id: &&ItemId| {
        let mut ends = id.name.match_indices('/').map(|(at, _)| at);
        id.kind == Kind::ExternalService
            && ends.any(|end| nodes.contains_key(&ItemId::new(Kind::Node, &id.name[..end])))
    };
    let mut missing: BTreeSet<_> = ids.iter().filter(is_on_a_node).collect();
    // Instances are listed by service. One that isn't found under its name may be stored under another.
    let named = items.iter().filter_map(|item| match &item.content {
        Content::Registration(request) => Some(request.service.as_ref()?.name.clone()),
        _ => None,
    });
    let named: BTreeSet<_> = named.collect();
    let mut services: Vec<_> =
        client.catalog.services().await?.into_iter().map(|service| service.name).collect();
    services.sort_by_key(|service| !named.contains(service));
    for service in services {
        if missing.is_empty() {
            break;
        }
        stored.extend(instances(client, &service).await?.into_iter().filter(|(id, _)| missing.remove(id)));
    }
    stored.extend(nodes);
    Ok(())
}

pub(super) async fn nodes(client: &Client) -> Result<BTreeMap<ItemId, StoredItem>, Error> {
    let stored = client.catalog.nodes().await?.into_iter().map(|node| {
        let v1::Node { name, definition, create_index, modify_index } = node;
        let view = view::node(&definition.unwrap_or_default());
        (ItemId::new(Kind::Node, &name), StoredItem { view, create_index, modify_index, instance: None })
    });
    Ok(stored.collect())
}

pub(super) async fn instances(client: &Client, service: &str) -> Result<BTreeMap<ItemId, StoredItem>, Error> {
    let stored = client.catalog.instances(service).await?.into_iter().filter_map(|endpoint| {
        let v1::Instance { node, service, create_index, modify_index } = endpoint.instance?;
        let service = service?;
        let checks = endpoint.checks.into_iter().filter_map(|check| check.definition);
        let (mut maintenance, checks): (Vec<_>, Vec<_>) = checks
            .filter(|check| check.instance == service.id)
            .partition(|check| check.id.strip_prefix(CheckId::MAINTENANCE_PREFIX) == Some(&service.id));
        let (id, view) = (instance_id(&node, &service.id), view::instance(&service, &checks));
        let instance = Some(StoredInstance { node, id: service.id, maintenance: maintenance.pop() });
        Some((id, StoredItem { view, create_index, modify_index, instance }))
    });
    Ok(stored.collect())
}

/// Config entries that discovery chains are compiled from.
pub(crate) async fn chain_entries(client: &Client) -> Result<Vec<ConfigEntry>, Error> {
    let mut all = Vec::new();
    for kind in config_kinds().filter(|kind| kind.is_in_chains()) {
        all.extend(config_entries(client, kind).await?.into_iter().map(|(entry, _)| entry));
    }
    Ok(all)
}

async fn config_entries(client: &Client, kind: ConfigKind) -> Result<Vec<(ConfigEntry, StoredItem)>, Error> {
    let stored = client.mesh.list_config(kind.as_str()).await?.into_iter().map(|row| {
        // An earlier release may have stored what this one refuses. It can still be replaced.
        let entry = spine_model::config_entry::decode(row.json.as_bytes()).unwrap_or_else(|_| {
            let mut entry = ConfigEntry::default();
            (entry.kind, entry.name, entry.text) = (kind, row.name.as_str().into(), row.json.as_str().into());
            entry
        });
        let (view, create_index, modify_index) =
            (view::config_entry(&entry), row.create_index, row.modify_index);
        (entry, StoredItem { view, create_index, modify_index, instance: None })
    });
    Ok(stored.collect())
}

pub(super) fn object(object: &v1::Object) -> StoredItem {
    let Stored { object: fields, create_index, .. } =
        stored::<Map<String, Value>>(object).unwrap_or_default();
    StoredItem { view: view::object(fields), create_index, modify_index: object.modify_index, instance: None }
}

fn key(row: &v1::KeyValue) -> StoredItem {
    let view = view::key(&row.value, row.flags);
    StoredItem { view, create_index: row.create_index, modify_index: row.modify_index, instance: None }
}

/// Returns a problem for each step that the credential may not make, or not record.
pub(super) async fn missing_rights(
    client: &Client,
    plan: &Plan<'_>,
    set: Option<&SetName>,
) -> Result<Vec<String>, Failure> {
    match client.governance.status().await {
        Ok(status) if status.mode() == GovernanceMode::Open || status.dry_run => return Ok(Vec::new()),
        Ok(_) | Err(Error::Refused(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let problems =
        concurrently(CONCURRENT_CALLS, plan.steps.iter().map(|step| missing_right(client, step, set)));
    Ok(problems.try_filter_map(future::ok).try_collect().await?)
}

async fn missing_right(
    client: &Client,
    step: &Step<'_>,
    set: Option<&SetName>,
) -> Result<Option<String>, Error> {
    let record = set.filter(|_| step.is_recorded());
    let record = record.map(|set| Need::named(Access::Write, Resource::Key, &set.key(step.id)));
    for need in step.needs().into_iter().chain(record) {
        let name = match &need.names {
            _ if !need.resource.has_names() => Vec::new(),
            NamePattern::Exact(name) => name.to_vec(),
            // The cluster explains one name at a time. It checks the others at the write.
            NamePattern::Prefix(_) | NamePattern::Range(_) => continue,
        };
        if !client.governance.explain(need.access.as_str(), need.resource.as_str(), name).await?.allowed {
            return Ok(Some(step.problem(&format!("the credential lacks the right to {need}"))));
        }
    }
    Ok(None)
}
