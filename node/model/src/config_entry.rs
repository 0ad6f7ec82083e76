//! Config entries: their reader, the checks of their content, and one structure for each kind. The core checks what
//! discovery chains depend on.
//!
//! ```text
//! JSON, or a file's blocks ──► names ──► the kind's structure, check ──► ConfigEntry
//!                                                                            │ its text
//!                      proxies, editors, ignored_fields ◄── the kind's structure
//! ```
//!
//! Unlike other objects, an entry is stored as JSON, with the fields that Spine doesn't use.

mod check;
mod dormant;
pub mod edit;
pub mod gateway;
mod ignored;
pub mod mesh;
mod names;
pub mod permissions;
mod resolver;
pub mod secrets;
pub mod settings;
mod splitter;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use spine_core::stored::{ChainPart, ConfigEntry, ConfigKind};

pub use self::{
    check::Check,
    dormant::dormant_fields,
    edit::Editable,
    ignored::ignored_fields,
    names::{fields_of_block, is_opaque},
    permissions::{Intentions, Source},
    resolver::{Failover, Resolver, Subset, Target},
    splitter::{Split, Splitter},
};
use self::{
    gateway::{Gateway, JwtProvider},
    mesh::Mesh,
    settings::ServiceDefaults,
};
use crate::Reader;

/// Fields of a JSON object.
pub type Fields = Map<String, Value>;

/// Reason why an entry is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is no JSON object, or a field has an unknown name or a wrong type.
    #[error("{0}")]
    Malformed(String),
    /// A value is wrong, or doesn't fit the others.
    #[error("{0}")]
    Invalid(String),
    /// It needs a feature that Spine lacks.
    #[error("not supported by this Spine release: {0}")]
    Unsupported(String),
}

impl Error {
    fn malformed(field: impl Display, problem: impl Display) -> Self {
        Self::Malformed(format!("{field}: {problem}"))
    }

    fn invalid(problem: impl Into<String>) -> Self {
        Self::Invalid(problem.into())
    }

    fn unsupported(feature: impl Into<String>) -> Self {
        Self::Unsupported(feature.into())
    }
}

/// Decodes and checks an entry. That compiles the filters of a resolver and the regular expressions of a
/// router.
pub fn decode(json: &[u8]) -> Result<ConfigEntry, Error> {
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    let fields = serde_json::from_slice(json).map_err(|error| Error::Malformed(error.to_string()))?;
    let mut fields = names::normalize("", fields)?;
    let missing = "Payload does not contain a kind/Kind key at the top level";
    let kind = take_text(&mut fields, "Kind")?.ok_or_else(|| Error::invalid(missing))?;
    let mut entry = ConfigEntry::default();
    entry.kind = parse_kind(&kind)?;
    let only_name = || entry.kind.only_name().map(str::to_owned);
    let name = take_text(&mut fields, "Name")?.filter(|name| !name.is_empty());
    entry.name = name.or_else(only_name).unwrap_or_default().into();
    for unset in ["CreateIndex", "ModifyIndex", "Hash"] {
        fields.remove(unset);
    }
    secrets::check_nothing_hidden(entry.kind, &fields).map_err(Error::Invalid)?;
    read_content(&mut entry, &mut fields)?;
    entry.text = dormant::text(entry.kind, Value::Object(fields)).into();
    Ok(entry)
}

/// Parses the name of a kind.
pub fn parse_kind(kind: &str) -> Result<ConfigKind, Error> {
    ConfigKind::parse(kind).ok_or_else(|| Error::invalid(format!("invalid config entry kind: {kind}")))
}

/// Fields of an entry without kind, name and indexes.
pub fn fields(entry: &ConfigEntry) -> Fields {
    serde_json::from_str(&entry.text).unwrap_or_default()
}

/// Whole entry in JSON, with the names and types that every release reads.
pub fn encode(entry: &ConfigEntry) -> String {
    let mut fields = fields(entry);
    fields.extend([("Kind".into(), entry.kind.as_str().into()), ("Name".into(), (*entry.name).into())]);
    Value::Object(fields).to_string()
}

/// Checks the fields of an entry's kind, and gives the entry those that the core needs.
fn read_content(entry: &mut ConfigEntry, fields: &mut Fields) -> Result<(), Error> {
    if let Some(name) = names::unknown(entry.kind, "", fields) {
        return Err(Error::Malformed(format!("invalid config key {name:?}")));
    }
    check_extensions(fields)?;
    let mut meta = fields.get("Meta").and_then(Value::as_object).into_iter().flatten();
    if let Some((key, _)) = meta.find(|(_, value)| !value.is_string() && !value.is_null()) {
        return Err(Error::malformed(format_args!("Meta.{key:.64}"), NOT_A_TEXT));
    }
    match entry.kind {
        ConfigKind::Mesh => read::<Mesh>(fields)?.check().map_err(Error::Invalid)?,
        ConfigKind::ServiceDefaults => {
            let protocol = take_text(fields, "Protocol")?.unwrap_or_default().to_ascii_lowercase();
            entry.part = protocol_part(&protocol)?;
            if !protocol.is_empty() {
                fields.insert("Protocol".into(), protocol.into());
            }
            read::<ServiceDefaults>(fields)?.check().map_err(Error::Invalid)?;
        }
        ConfigKind::ProxyDefaults => {
            let defaults: settings::ProxyDefaults = read(fields)?;
            let protocol = match defaults.config.get(settings::PROTOCOL) {
                None | Some(Value::Null) => "",
                Some(Value::String(protocol)) => protocol,
                Some(_) => return Err(Error::malformed("Config.protocol", NOT_A_TEXT)),
            };
            entry.part = protocol_part(&protocol.to_ascii_lowercase())?;
        }
        ConfigKind::ServiceResolver => entry.part = resolver::chain_part(read(fields)?)?,
        ConfigKind::ServiceSplitter => entry.part = splitter::chain_part(fields)?,
        ConfigKind::ServiceRouter => entry.part = check::route::router(read(fields)?)?,
        ConfigKind::ServiceIntentions => entry.intentions = check::intentions::decode(&entry.name, fields)?,
        ConfigKind::IngressGateway => read::<Gateway>(fields)?.check().map_err(Error::Invalid)?,
        ConfigKind::JwtProvider => {
            read::<JwtProvider>(fields)?.keys().map_err(Error::Invalid)?;
            // Serde also takes a list for an object. Proxies and the hiding of secrets go by names.
            let by_names = Reader::LENIENT.read::<JwtProvider>(&Value::Object(fields.clone()).into());
            by_names.map_err(|error| Error::Malformed(error.to_string()))?;
        }
        _ => {}
    }
    Ok(())
}

/// Refuses extensions of Envoy. Consul applies also those that aren't `Required`, and one may authorize calls.
fn check_extensions(fields: &Fields) -> Result<(), Error> {
    let first = fields.get("EnvoyExtensions").and_then(|extensions| extensions.get(0));
    first.map_or(Ok(()), |extension| {
        let name = extension["Name"].as_str().unwrap_or_default();
        Err(Error::unsupported(format!(
            "the Envoy extension {name:.64}; do its work elsewhere, and remove it from EnvoyExtensions"
        )))
    })
}

fn protocol_part(protocol: &str) -> Result<ChainPart, Error> {
    check::settings::check_protocol(protocol).map_err(Error::Invalid)?;
    Ok(ChainPart::Protocol(protocol.into()))
}

/// Reads normalized fields as strictly as a proxy reads them later, so that it never gets an entry that it
/// can't read.
fn read<T: DeserializeOwned>(fields: &Fields) -> Result<T, Error> {
    serde_path_to_error::deserialize(fields)
        .map_err(|error| Error::malformed(error.path(), without_value(error.inner().to_string())))
}

/// Takes the value out of serde's message about a wrong type. It may be a secret, such as that of a header.
fn without_value(message: String) -> String {
    match message.strip_prefix("invalid type: ").and_then(|rest| rest.rsplit_once(", expected ")) {
        Some((_, "a string")) => NOT_A_TEXT.to_owned(),
        Some((found, expected)) => {
            let found = found.split(['"', '`']).next().unwrap_or_default().trim_end();
            format!("invalid type: {found}, expected {expected}")
        }
        None => message,
    }
}

const NOT_A_TEXT: &str = "it must be a text; put it in quotes";

fn take_text(fields: &mut Fields, name: &str) -> Result<Option<String>, Error> {
    match fields.remove(name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(Error::malformed(name, NOT_A_TEXT)),
    }
}
