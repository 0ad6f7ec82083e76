//! `/v1/spine/secret/`: secrets for services. Consul has no such endpoint; clients that speak its API over
//! HTTP use it.

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;
use spine_core::{ListSecrets, OneSecret};
use spine_registry::{
    registry::Consistency,
    secrets::{self, NewValue, Written},
};

use super::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
};
use crate::limits;

/// Version of a secret with its value.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SecretWire<'a> {
    name: &'a str,
    version: u64,
    /// Value in base64.
    value: String,
    /// Time at which the version was written, in milliseconds since 1970.
    written: u64,
}

/// Secret without its values.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SummaryWire<'a> {
    name: &'a str,
    /// Numbers of the versions that are kept, the oldest first.
    versions: Vec<u64>,
}

/// Page of secrets.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PageWire<'a> {
    secrets: Vec<SummaryWire<'a>>,
    more: bool,
}

/// Result of a write.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WrittenWire {
    version: u64,
}

/// Reads the newest version of a secret, or the one in `?version`. A blocking query waits for the next one.
pub(crate) async fn get(call: Call) -> HandlerResult {
    let name = name(&call)?;
    let version = call.params.number("version")?;
    let query = OneSecret(name.as_str().into());
    let requested = call.requested_view(&|view| view.head(&query)).await?;
    let reply = match secrets::read_in(call.registry(), &requested.view, &name, version)? {
        Some(plain) => call.json(&SecretWire {
            name: &name,
            version: plain.version.number,
            value: BASE64_STANDARD.encode(plain.value),
            written: plain.version.written.0,
        }),
        None => missing(&name),
    };
    let headers = requested.headers(requested.view.head(&query)?.index, &call.registry().status());
    Ok(reply.with_all(headers).with(header::CACHE_CONTROL, HeaderValue::from_static("no-store")))
}

/// Stores the body as the next version of a secret, or with `?rotate` a random value. With `?cas`, only if
/// that is the newest version; 0 stands for a new secret.
pub(crate) async fn put(call: Call) -> HandlerResult {
    call.params.at_most_one_of(&["rotate", "cas"])?;
    let name = name(&call)?;
    let expected = call.params.number("cas")?;
    let value = if call.params.has("rotate") { NewValue::Random } else { NewValue::Given(&call.body) };
    let cx = call.context(Consistency::Linearizable);
    match secrets::write(call.registry(), &cx, &name, value, expected).await? {
        Written::Version(version) => Ok(call.json(&WrittenWire { version })),
        Written::Conflict(newest) => Ok(conflict(&name, newest)),
    }
}

/// Deletes a secret with all its versions. With `?cas`, only if that is the newest version. With `?version`, it destroys
/// that version alone.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    let name = name(&call)?;
    let expected = call.params.number("cas")?;
    let cx = call.context(Consistency::Linearizable);
    call.params.at_most_one_of(&["cas", "version"])?;
    if call.params.has("version") {
        // An empty parameter must not delete all versions.
        let version = call.params.number("version")?.unwrap_or(0);
        return Ok(call.json(&secrets::destroy(call.registry(), &cx, &name, version).await?));
    }
    match secrets::delete(call.registry(), &cx, &name, expected).await? {
        Ok(found) => Ok(call.json(&found)),
        Err(newest) => Ok(conflict(&name, newest)),
    }
}

/// Lists the secrets that the sender may read: those whose names begin with `?prefix` and follow `?after`.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let text = |name| call.params.text(name).unwrap_or_default().into();
    let query = ListSecrets { prefix: text("prefix"), after: text("after") };
    let rows = call.query_local(&query).await?;
    let secrets = rows.iter().take(limits::PAGE_ROWS_MAX);
    let secrets = secrets.map(|(name, secret)| SummaryWire {
        name,
        versions: secret.versions.iter().map(|version| version.number).collect(),
    });
    Ok(call.json(&PageWire { secrets: secrets.collect(), more: rows.len() > limits::PAGE_ROWS_MAX }))
}

fn name(call: &Call) -> Result<String, Failure> {
    call.name_or(Failure::BadRequest("Missing secret name".into()))
}

fn missing(name: &str) -> Reply {
    let text = format!("There is no secret {name:?}, or not this version");
    Reply::text(StatusCode::NOT_FOUND, text)
}

fn conflict(name: &str, newest: u64) -> Reply {
    if newest == 0 {
        return missing(name);
    }
    let text = format!("The newest version of {name:?} is {newest}: nothing was written");
    Reply::text(StatusCode::CONFLICT, text)
}
