//! JSON types of responses, with the names, the order and the formats of Consul's fields.
//! The forms of nodes, services and checks are in [`spine_model::wire`].

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Serialize, Serializer, ser::SerializeMap};
use spine_core::{Endpoint, Key, KvRow, LeaseId, Status};
pub(crate) use spine_model::wire::{
    AgentServiceWire, CatalogServiceWire, CheckWire, EndpointWire, NodeWire, ServiceWire, checks_of,
};

/// Encoding of bytes in JSON, which depends on the mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    /// Base64, like Consul.
    #[default]
    Base64,
    /// Hexadecimal, on the mount `/hex`.
    Hex,
}

impl Encoding {
    /// Encodes bytes. No bytes become `null`.
    fn write(self, bytes: &[u8]) -> Option<String> {
        match self {
            _ if bytes.is_empty() => None,
            Self::Base64 => Some(STANDARD.encode(bytes)),
            Self::Hex => Some(hex::encode(bytes)),
        }
    }
}

/// Key with its value.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct KvWire {
    lock_index: u64,
    key: String,
    flags: u64,
    value: Option<String>,
    create_index: u64,
    modify_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
}

impl KvWire {
    pub(crate) fn of(key: &Key, row: &KvRow, encoding: Encoding) -> Self {
        Self {
            lock_index: row.lock_index,
            key: key_text(key),
            flags: row.flags,
            value: encoding.write(&row.value),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
            session: row.lock.map(session_text),
        }
    }
}

/// Converts a key to text, because JSON has no bytes.
pub(crate) fn key_text(key: &Key) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Formats the ID of a session as a UUID.
pub(crate) fn session_text(LeaseId(id): LeaseId) -> String {
    uuid::Uuid::from_u128(id).to_string()
}

/// Health of an instance as its agent shows it: `agent/health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentHealthWire<'a> {
    aggregated_status: &'static str,
    service: AgentServiceWire<'a>,
    checks: Vec<CheckWire<'a>>,
}

impl<'a> AgentHealthWire<'a> {
    pub(crate) fn of(endpoint: &'a Endpoint, datacenter: &'a str) -> Self {
        Self {
            aggregated_status: aggregated(endpoint),
            service: AgentServiceWire::of(&endpoint.instance, datacenter),
            checks: checks_of(endpoint),
        }
    }
}

/// Worst status of an instance's checks. Maintenance mode takes precedence.
pub(crate) fn aggregated(endpoint: &Endpoint) -> &'static str {
    let mut checks = endpoint.checks.iter();
    let maintained =
        checks.any(|check| check.status == Status::Critical && check.definition.id.is_maintenance());
    if maintained { "maintenance" } else { endpoint.status().as_str() }
}

/// Map that is serialized in the given order.
#[derive(Debug)]
pub(crate) struct InOrder<K, V>(pub(crate) Vec<(K, V)>);

impl<K: Serialize, V: Serialize> Serialize for InOrder<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (key, value) in &self.0 {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}
