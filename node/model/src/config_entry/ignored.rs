//! Fields of an entry that are stored and have no effect.
//!
//! No list names them. A field has an effect if the type through which its kind is read declares it. The tests
//! of the xDS server compare that with what proxies get.

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use spine_core::{ConfigEntry, ConfigKind};

use super::{
    chain_part::{ResolverBody, SplitterBody},
    gateway::{Gateway, JwtProvider, OtherFields},
    mesh::Mesh,
    permissions::Intentions,
    settings::{IDLE_TIMEOUT, PROTOCOL, Router, ServiceDefaults},
};
use crate::{Ignored, Reader, syntax::Node};

/// Object none of whose fields has an effect.
#[derive(Default, Deserialize)]
struct Unused {}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ProxyDefaults {
    #[serde(rename = "Config")]
    _config: Unused,
}

/// Fields of a decoded entry that have no effect. Empty ones don't count, nor do those for people, such as
/// `Meta`.
pub fn ignored_fields(entry: &ConfigEntry) -> Ignored {
    let mut fields = super::fields(entry);
    fields.remove("Meta");
    // These are read by their names.
    match (entry.kind, fields.get_mut("Config")) {
        (ConfigKind::ServiceDefaults, _) => drop(fields.remove("Protocol")),
        (ConfigKind::ProxyDefaults, Some(Value::Object(config))) => {
            config.retain(|key, _| key != PROTOCOL && key != IDLE_TIMEOUT);
        }
        _ => {}
    }
    let node = &Value::Object(fields).into();
    match entry.kind {
        ConfigKind::ServiceDefaults => read::<ServiceDefaults>(node).1,
        ConfigKind::ProxyDefaults => read::<ProxyDefaults>(node).1,
        ConfigKind::ServiceResolver => read::<ResolverBody>(node).1,
        ConfigKind::ServiceSplitter => read::<SplitterBody>(node).1,
        ConfigKind::ServiceIntentions => read::<Intentions>(node).1,
        ConfigKind::Mesh => read::<Mesh>(node).1,
        ConfigKind::ServiceRouter => of_router(read(node)),
        ConfigKind::IngressGateway => of_gateway(read(node)),
        ConfigKind::JwtProvider => {
            let (provider, mut ignored) = read::<JwtProvider>(node);
            provider.other.set_names().for_each(|name| ignored.add(name));
            ignored
        }
        _ => read::<Unused>(node).1,
    }
}

fn read<T: DeserializeOwned + Default>(node: &Node) -> (T, Ignored) {
    Reader::LENIENT.read(node).unwrap_or_default()
}

/// Query parameters share their type with headers, but can't be inverted.
fn of_router((router, mut ignored): (Router, Ignored)) -> Ignored {
    for (at, route) in router.routes.iter().enumerate() {
        for (number, _) in route.condition.http.query_param.iter().enumerate().filter(|(_, it)| it.invert) {
            ignored.add(&format!("Routes[{at}].Match.HTTP.QueryParam[{number}].Invert"));
        }
    }
    ignored
}

/// A gateway collects its other fields itself, because it doesn't serve what has them.
fn of_gateway((gateway, mut ignored): (Gateway, Ignored)) -> Ignored {
    let mut add = |path: &str, other: &OtherFields| {
        other.set_names().for_each(|name| ignored.add(&format!("{path}.{name}")));
    };
    add("", &gateway.other);
    add("TLS", &gateway.tls.other);
    add("Defaults", &gateway.defaults.other);
    for (at, listener) in gateway.listeners.iter().enumerate() {
        add(&format!("Listeners[{at}]"), &listener.other);
        listener.tls.iter().for_each(|tls| add(&format!("Listeners[{at}].TLS"), &tls.other));
        for (number, route) in listener.services.iter().enumerate() {
            add(&format!("Listeners[{at}].Services[{number}]"), &route.other);
        }
    }
    ignored
}
