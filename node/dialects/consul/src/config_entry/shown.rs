//! Fields of config entries that Consul shows in another form than they are stored in.

use serde_json::{Map, Value};
use spine_core::{ConfigEntry, ConfigKind};
use spine_model::config_entry;

use crate::duration::GoDuration;

/// Durations that Go's client reads only as nanoseconds in a `jwt-provider` and an `http-route`.
const NUMBER_DURATIONS: [&str; 6] =
    ["BaseInterval", "CacheDuration", "ConnectTimeout", "IdleTimeout", "MaxInterval", "RequestTimeout"];

/// Limits that the `Defaults` of an `ingress-gateway` always have. 0 means that one isn't set.
const GATEWAY_LIMITS: [&str; 3] = ["MaxConcurrentRequests", "MaxConnections", "MaxPendingRequests"];

/// Fields of an entry without kind, name and indexes.
pub(super) fn fields(entry: &ConfigEntry) -> Map<String, Value> {
    let mut fields = config_entry::fields(entry);
    if matches!(entry.kind, ConfigKind::JwtProvider | ConfigKind::HttpRoute) {
        fields.iter_mut().for_each(|(name, value)| write_nanoseconds(name, value));
    }
    if entry.kind == ConfigKind::IngressGateway
        && let Some(Value::Object(defaults)) = fields.get_mut("Defaults")
    {
        for name in GATEWAY_LIMITS {
            defaults.entry(name).or_insert(0.into());
        }
    }
    fields
}

fn write_nanoseconds(name: &str, value: &mut Value) {
    match value {
        Value::String(text) if NUMBER_DURATIONS.contains(&name) => {
            if let Ok(GoDuration(nanoseconds)) = GoDuration::parse(text) {
                *value = nanoseconds.into();
            }
        }
        Value::Array(elements) => elements.iter_mut().for_each(|element| write_nanoseconds(name, element)),
        Value::Object(fields) if !config_entry::is_opaque(name) => {
            fields.iter_mut().for_each(|(name, value)| write_nanoseconds(name, value));
        }
        _ => {}
    }
}
