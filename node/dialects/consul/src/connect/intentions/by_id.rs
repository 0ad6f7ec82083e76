//! `/v1/connect/intentions/ID`: intentions by ID, the older form of Consul's API.
//!
//! As in Consul, a source that is created here has its ID, metadata and times in the fields `Legacy…`. Every
//! other source has an ID that follows from its names, so that older clients can use it too.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use spine_core::{ConfigEntriesOfKind, ConfigEntry, StoredRow};
use spine_model::{NoEffect, Unread};
use spine_registry::{read::Read, registry::Consistency};

use super::{IntentionWire, KIND, change_sources, intentions, is_named};
use crate::{
    body,
    call::{Call, HandlerResult},
    error::Failure,
    moment,
};

/// Fields of an intention that only this form of the API writes.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Record {
    #[serde(rename = "ID")]
    id: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at: Option<String>,
}

impl Record {
    /// Reads a source. The author of a config entry can write anything into these fields, and what has
    /// another form is left out: it would make the whole list unreadable for Go's client.
    pub(super) fn of(destination: &str, source: &Value) -> Self {
        let time = |field: &str| moment::parse(source[field].as_str()?).map(moment::rfc3339);
        Self {
            id: id_of(destination, source),
            meta: BTreeMap::deserialize(&source["LegacyMeta"]).unwrap_or_default(),
            created_at: time("LegacyCreateTime"),
            updated_at: time("LegacyUpdateTime"),
        }
    }
}

fn stored_id(source: &Value) -> Option<&str> {
    source["LegacyID"]
        .as_str()
        .filter(|id| spine_model::objects::is_uuid(id) && !id.contains(char::is_uppercase))
}

fn id_of(destination: &str, source: &Value) -> String {
    let derived = || derived_id(source["Name"].as_str().unwrap_or_default(), destination);
    stored_id(source).map_or_else(derived, str::to_owned)
}

/// UUID of version 8 from the names of an intention. Clients store it, so it must never change.
fn derived_id(source: &str, destination: &str) -> String {
    let hash = Sha256::digest(format!("{source}\0{destination}").to_ascii_lowercase());
    let bytes = *hash.first_chunk().expect("the hash has 32 bytes");
    uuid::Builder::from_custom_bytes(bytes).into_uuid().to_string()
}

/// Gives a source the ID, the creation time and, unless it has its own, the metadata of the one that it
/// replaces.
pub(super) fn succeeding(mut source: Value, before: Option<&Value>) -> Value {
    for field in ["LegacyID", "LegacyCreateTime", "LegacyMeta"] {
        if let Some(kept) = before.and_then(|before| before.get(field)).filter(|_| source[field].is_null()) {
            source[field] = kept.clone();
        }
    }
    source
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionBody {
    #[serde(rename = "ID")]
    id: String,
    source_name: String,
    destination_name: String,
    action: String,
    description: String,
    meta: BTreeMap<String, String>,
    permissions: Value,
    #[serde(rename = "JWT")]
    jwt: Value,
    source_type: String,
    source_peer: String,
    source_sameness_group: String,
    #[serde(rename = "SourceNS")]
    source_ns: String,
    source_partition: String,
    #[serde(rename = "DestinationNS")]
    destination_ns: String,
    destination_partition: String,
    _default_addr: NoEffect,
    _default_port: NoEffect,
    // Clients send these unasked.
    _precedence: Unread,
    _created_at: Unread,
    _updated_at: Unread,
}

impl IntentionBody {
    fn decode(call: &Call) -> Result<Self, Failure> {
        let body: Self = body::decode(call)?;
        let realms =
            [&body.source_ns, &body.source_partition, &body.destination_ns, &body.destination_partition];
        let problem = if body.source_name.is_empty() || body.destination_name.is_empty() {
            "SourceName and DestinationName must be set"
        } else if !body::says_nothing(&body.permissions) || !body::says_nothing(&body.jwt) {
            "Permissions and JWT must not be set on intentions by ID; use /v1/connect/intentions/exact"
        } else if !matches!(&*body.action, "allow" | "deny") {
            "Action must be set to 'allow' or 'deny'"
        } else if !matches!(&*body.source_type, "" | "consul") {
            "SourceType must be set to 'consul'"
        } else if realms.iter().any(|name| !matches!(name.as_str(), "" | "default" | "*")) {
            "Namespaces and partitions are a Consul Enterprise feature"
        } else {
            return Ok(body);
        };
        Err(Failure::bad_request(problem))
    }

    /// Source of a config entry, without the fields that an intention keeps for ever.
    fn source(&self, call: &Call) -> Value {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        json!({
            "Name": self.source_name, "Action": self.action, "Description": given(&self.description),
            "Peer": given(&self.source_peer), "SamenessGroup": given(&self.source_sameness_group),
            "LegacyMeta": self.meta, "LegacyUpdateTime": moment::rfc3339(call.settings().host.wall()),
        })
    }

    /// Refuses the intention if one of these sources has its name.
    fn check_unique(&self, others: &[Value]) -> Result<(), Failure> {
        let Some(other) = others.iter().find(|other| is_named(other, &self.source_name)) else {
            return Ok(());
        };
        let Self { source_name: source, destination_name: destination, .. } = self;
        let id = id_of(destination, other);
        Err(Failure::Config(format!("duplicate intention found: {source} => {destination} (ID: {id})")))
    }
}

/// Creates an intention, unless there is one between its services.
pub(in crate::connect) async fn create(call: Call) -> HandlerResult {
    let body = IntentionBody::decode(&call)?;
    if !(body.id.is_empty() && call.rest.is_empty()) {
        return Err(Failure::bad_request("ID must be empty when creating a new intention"));
    }
    let id = call.objects().new_id();
    let mut source = body.source(&call);
    source["LegacyID"] = id.as_str().into();
    source["LegacyCreateTime"] = source["LegacyUpdateTime"].clone();
    let add = |sources: &mut Vec<Value>| {
        body.check_unique(sources)?;
        sources.push(source.clone());
        Ok(())
    };
    change_sources(&call, &body.destination_name, add).await?;
    Ok(call.json(&json!({"ID": id})))
}

/// Reads the intention that the path names, or lists all.
pub(in crate::connect) async fn get(call: Call) -> HandlerResult {
    if call.rest.is_empty() {
        return super::list(call).await;
    }
    let id = id_in_path(&call)?;
    call.respond(ConfigEntriesOfKind(KIND), move |call, rows| {
        find(&rows, &id).map_or_else(|failure| failure.reply(), |wire| call.json(&wire))
    })
    .await
}

/// Replaces an intention. Its destination stays, because a move between two entries wouldn't be one step.
pub(in crate::connect) async fn update(call: Call) -> HandlerResult {
    let id = id_in_path(&call)?;
    let body = IntentionBody::decode(&call)?;
    let destination = destination_of(&call, &id).await?;
    if !destination.eq_ignore_ascii_case(&body.destination_name) {
        let text =
            "Cannot modify the DestinationName of an intention once it exists; delete it and create another";
        return Err(Failure::bad_request(text));
    }
    let replace = |sources: &mut Vec<Value>| {
        let before = take(sources, &destination, &id)?;
        if stored_id(&before).is_none() && !is_named(&before, &body.source_name) {
            let text = "Cannot modify the SourceName of an intention that wasn't created by ID; delete it and create another";
            return Err(Failure::bad_request(text));
        }
        body.check_unique(sources)?;
        sources.push(succeeding(body.source(&call), Some(&before)));
        Ok(())
    };
    change_sources(&call, &destination, replace).await?;
    Ok(call.json(&json!({"ID": id})))
}

/// Removes an intention.
pub(in crate::connect) async fn delete(call: Call) -> HandlerResult {
    let id = id_in_path(&call)?;
    let destination = destination_of(&call, &id).await?;
    change_sources(&call, &destination, |sources| take(sources, &destination, &id).map(drop)).await?;
    Ok(call.json(&true))
}

fn id_in_path(call: &Call) -> Result<String, Failure> {
    let id = call.name()?;
    if !spine_model::objects::is_uuid(&id) {
        return Err(Failure::bad_request("failed intention lookup: the ID must be a UUID of 36 characters"));
    }
    Ok(id.to_ascii_lowercase())
}

/// Destination of an intention that the sender may read.
async fn destination_of(call: &Call, id: &str) -> Result<String, Failure> {
    let cx = call.context(Consistency::Linearizable);
    let rows = call.registry().read(&cx, &ConfigEntriesOfKind(KIND), None).await?.value;
    Ok(find(&rows, id)?.destination_name.to_owned())
}

/// Finds the only intention with an ID. Whoever writes a config entry can repeat the ID of somebody else's
/// intention, and must not get the deletion that is meant for that one.
fn find<'a>(rows: &'a [Arc<StoredRow<ConfigEntry>>], id: &str) -> Result<IntentionWire<'a>, Failure> {
    // Only the entries that may have it are parsed.
    let may_have = |entry: &ConfigEntry| {
        entry.text.contains(id) || entry.intentions.iter().any(|it| derived_id(&it.source, &entry.name) == id)
    };
    let rows = rows.iter().filter(|row| may_have(&row.content));
    let all = rows.flat_map(|row| intentions(std::slice::from_ref(row)));
    let mut found = all.filter(|wire| wire.record.id == id);
    match (found.next(), found.next()) {
        (None, _) => Err(Failure::NoIntention),
        (Some(only), None) => Ok(only),
        (Some(one), Some(other)) => Err(Failure::bad_request(format!(
            "Several intentions have this ID, for {:?} and {:?}; use /v1/connect/intentions/exact",
            one.destination_name, other.destination_name
        ))),
    }
}

fn take(sources: &mut Vec<Value>, destination: &str, id: &str) -> Result<Value, Failure> {
    let at = sources.iter().position(|source| id_of(destination, source) == id);
    Ok(sources.remove(at.ok_or(Failure::NoIntention)?))
}
