//! `/v1/connect/intentions`: single intentions. Each is a source in the config entry `service-intentions` of
//! its destination.

pub(super) mod by_id;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spine_core::{
    Command, ConfigEntriesOfKind, ConfigEntry, ConfigKind, ConfigUpdate, Guard, IntentionsFor,
    MatchingIntentions, MayCall, MeshCa, OneConfigEntry, Outcome, StoredDone, StoredRow,
    mesh::{ANY_SERVICE, spiffe_id},
    stored::{ConfigChange, ConfigKey},
};
use spine_model::{NoEffect, Unread, config_entry};
use spine_registry::{read::Read, registry::Consistency};

use crate::{
    body,
    call::{Call, HandlerResult},
    error::Failure,
    unsupported,
};

const KIND: ConfigKind = ConfigKind::ServiceIntentions;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct IntentionWire<'a> {
    #[serde(flatten)]
    record: by_id::Record,
    #[serde(skip_serializing_if = "body::says_nothing")]
    description: Value,
    #[serde(rename = "SourceNS")]
    source_namespace: &'static str,
    source_name: &'a str,
    #[serde(rename = "DestinationNS")]
    destination_namespace: &'static str,
    destination_name: &'a str,
    source_type: &'static str,
    #[serde(skip_serializing_if = "body::says_nothing")]
    action: Value,
    #[serde(skip_serializing_if = "body::says_nothing")]
    permissions: Value,
    precedence: u8,
    create_index: u64,
    modify_index: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionBody {
    action: String,
    description: Option<String>,
    permissions: Value,
    source_peer: Value,
    source_sameness_group: Value,
    _meta: NoEffect,
    _default_addr: NoEffect,
    _default_port: NoEffect,
    // Clients send these unasked.
    #[serde(rename = "ID")]
    _id: Unread,
    #[serde(rename = "SourceNS")]
    _source_ns: Unread,
    _source_name: Unread,
    _source_type: Unread,
    #[serde(rename = "DestinationNS")]
    _destination_ns: Unread,
    _destination_name: Unread,
    _precedence: Unread,
    _created_at: Unread,
    _updated_at: Unread,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AuthorizeBody {
    target: String,
    #[serde(rename = "ClientCertURI")]
    uri: String,
    _client_cert_serial: Unread,
}

/// Intentions of config entries, by precedence.
fn intentions(rows: &[Arc<StoredRow<ConfigEntry>>]) -> Vec<IntentionWire<'_>> {
    let mut all = Vec::new();
    for row in rows {
        let entry = &row.content;
        let text = Value::from(config_entry::fields(&row.content));
        for (position, intention) in entry.intentions.iter().enumerate() {
            all.push(IntentionWire {
                record: by_id::Record::of(&entry.name, &text["Sources"][position]),
                description: text["Sources"][position]["Description"].clone(),
                source_namespace: "default",
                source_name: &intention.source,
                destination_namespace: "default",
                destination_name: &entry.name,
                source_type: "consul",
                action: text["Sources"][position]["Action"].clone(),
                permissions: text["Sources"][position]["Permissions"].clone(),
                precedence: intention.precedence(&entry.name),
                create_index: row.create_index.0,
                modify_index: row.modify_index.0,
            });
        }
    }
    all.sort_by_key(|wire| (Reverse(wire.precedence), wire.source_name, wire.destination_name));
    all
}

/// Service in a query parameter, which may begin with the default partition and namespace.
fn service<'a>(call: &'a Call, parameter: &str) -> Result<&'a str, Failure> {
    let missing = || Failure::bad_request(format!("required query parameter '{parameter}' not set"));
    Ok(call.params.text(parameter).ok_or_else(missing)?.trim_start_matches("default/"))
}

/// Lists all intentions.
async fn list(call: Call) -> HandlerResult {
    if call.params.has("filter") {
        return Err(unsupported::error("filters for intentions"));
    }
    call.respond(ConfigEntriesOfKind(KIND), |call, rows| call.json(&intentions(&rows))).await
}

/// Lists the intentions that match a source or a destination.
pub(super) async fn matching(call: Call) -> HandlerResult {
    let by_source = match call.params.text("by") {
        Some("source") => true,
        Some("destination") => false,
        _ => {
            return Err(Failure::bad_request("'by' parameter must be one of 'source' or 'destination'"));
        }
    };
    if call.params.all("name").count() > 1 {
        return Err(unsupported::error("several names in one request for intentions"));
    }
    let name = Arc::<str>::from(service(&call, "name")?);
    let query = if by_source {
        MatchingIntentions::Source(name.clone())
    } else {
        MatchingIntentions::Destination(name.clone())
    };
    call.respond(query, move |call, rows| {
        let mut all = intentions(&rows);
        if by_source {
            all.retain(|wire| {
                wire.source_name == ANY_SERVICE || wire.source_name.eq_ignore_ascii_case(&name)
            });
        }
        let asked = call.params.text("name").unwrap_or(&name);
        call.json(&BTreeMap::from([(asked, all)]))
    })
    .await
}

/// Says whether a source may call a destination.
pub(super) async fn check(call: Call) -> HandlerResult {
    let query = MayCall {
        source: service(&call, "source")?.into(),
        destination: service(&call, "destination")?.into(),
    };
    call.respond(query, |call, allowed| call.json(&json!({"Allowed": allowed}))).await
}

/// Says whether the holder of a certificate may call a service. It is for services without a proxy, and needs
/// no leader.
pub(super) async fn authorize(call: Call) -> HandlerResult {
    let AuthorizeBody { target, uri, .. } = body::decode(&call)?;
    if target.is_empty() {
        return Err(Failure::bad_request("Target service must be specified"));
    }
    let source = uri.strip_prefix("spiffe://").and_then(|id| id.split_once("/svc/"));
    let (_, source) =
        source.ok_or_else(|| Failure::bad_request("ClientCertURI must be the SPIFFE ID of a service"))?;
    let source = percent_decode_str(source).decode_utf8_lossy();
    let callers = call.query_local(&IntentionsFor(target.into())).await?;
    let expected = spiffe_id(call.query_local(&MeshCa).await?.trust_domain(), call.datacenter(), &source);
    let (authorized, reason) = if expected.eq_ignore_ascii_case(&uri) {
        (callers.allows(&source), "Decided by the intentions and their default")
    } else {
        (false, "The certificate belongs to another cluster")
    };
    Ok(call.json(&json!({"Authorized": authorized, "Reason": reason})))
}

/// Reads the intention between a source and a destination.
pub(super) async fn get(call: Call) -> HandlerResult {
    let source = service(&call, "source")?;
    let key = ConfigKey::new(KIND, service(&call, "destination")?);
    let found = call.query(&OneConfigEntry(key)).await?;
    let all = intentions(found.value.as_slice());
    let reply = match all.iter().find(|wire| wire.source_name.eq_ignore_ascii_case(source)) {
        Some(wire) => call.json(wire),
        None => Failure::NoIntention.reply(),
    };
    Ok(reply.with_all(found.headers))
}

/// Creates or replaces the intention between a source and a destination.
pub(super) async fn put(call: Call) -> HandlerResult {
    let body: IntentionBody = body::decode(&call)?;
    let source = json!({
        "Name": service(&call, "source")?, "Action": body.action, "Description": body.description,
        "Permissions": body.permissions, "Peer": body.source_peer, "SamenessGroup": body.source_sameness_group,
    });
    replace_source(&call, Some(&source)).await
}

/// Removes the intention between a source and a destination.
pub(super) async fn delete(call: Call) -> HandlerResult {
    replace_source(&call, None).await
}

/// Replaces one source in the entry of a destination. The intention keeps its ID.
async fn replace_source(call: &Call, replacement: Option<&Value>) -> HandlerResult {
    let name = service(call, "source")?;
    let change = |sources: &mut Vec<Value>| {
        let before = sources.iter().position(|source| is_named(source, name)).map(|at| sources.remove(at));
        sources.extend(replacement.map(|source| by_id::succeeding(source.clone(), before.as_ref())));
        Ok(())
    };
    change_sources(call, service(call, "destination")?, change).await?;
    Ok(call.json(&true))
}

fn is_named(source: &Value, name: &str) -> bool {
    source["Name"].as_str().is_some_and(|own| own.eq_ignore_ascii_case(name))
}

/// Changes the sources in the entry of a destination. If others write the entry in between, it tries again
/// until the deadline.
async fn change_sources<C>(call: &Call, destination: &str, change: C) -> Result<(), Failure>
where
    C: Fn(&mut Vec<Value>) -> Result<(), Failure> + Send + Sync,
{
    let registry = call.registry();
    let cx = call.context(Consistency::Linearizable);
    let query = OneConfigEntry(ConfigKey::new(KIND, destination));
    loop {
        let (guard, mut text) = match registry.read(&cx, &query, None).await?.value {
            Some(row) => (Guard::ModifyIndex(row.modify_index), config_entry::fields(&row.content).into()),
            None => (Guard::Absent, json!({})),
        };
        let mut sources = text["Sources"].as_array().cloned().unwrap_or_default();
        change(&mut sources)?;
        let change = if sources.is_empty() {
            ConfigChange::Remove(query.0.clone())
        } else {
            text["Kind"] = KIND.as_str().into();
            text["Name"] = destination.into();
            text["Sources"] = sources.into();
            ConfigChange::Set(config_entry::decode(text.to_string().as_bytes())?)
        };
        let command = Command::ConfigEntry(Box::new(ConfigUpdate { change, guard }));
        if registry.propose(&cx, command).await?.result? != Outcome::Stored(StoredDone::GuardFailed) {
            return Ok(());
        }
    }
}
