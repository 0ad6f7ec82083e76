//! Fields of an entry that are stored and have no effect.
//!
//! No list names them. A field has an effect if the type through which its kind is read declares it. The tests
//! of the xDS server compare that with what proxies get.

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use spine_core::{ConfigEntry, ConfigKind};

use super::{
    Resolver, Splitter,
    gateway::{Gateway, JwtProvider, OtherFields},
    mesh::Mesh,
    settings::{IDLE_TIMEOUT, PROTOCOL, ProxyDefaults, Router, ServiceDefaults},
};
use crate::{Ignored, Reader, syntax::Node};

/// Object none of whose fields has an effect.
#[derive(Default, Deserialize)]
struct Unused {}

/// Fields of a decoded entry that have no effect. Empty ones don't count, nor do those for people, such as
/// `Meta`.
pub fn ignored_fields(entry: &ConfigEntry) -> Ignored {
    let mut fields = super::fields(entry);
    fields.remove("Meta");
    match entry.kind {
        ConfigKind::ProxyDefaults => return of_proxy_defaults(fields.into()),
        // A source with a field without effect is refused.
        ConfigKind::ServiceIntentions => drop(fields.remove("Sources")),
        _ => {}
    }
    let node = &Value::Object(fields).into();
    match entry.kind {
        ConfigKind::ServiceDefaults => read::<ServiceDefaults>(node).1,
        ConfigKind::ServiceResolver => read::<Resolver>(node).1,
        ConfigKind::ServiceSplitter => read::<Splitter>(node).1,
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

/// The keys of `Config` belong to the author, and are read by their exact names.
fn of_proxy_defaults(ProxyDefaults { mut config, other }: ProxyDefaults) -> Ignored {
    config.retain(|key, _| key != PROTOCOL && key != IDLE_TIMEOUT);
    let mut ignored = read::<Unused>(&Value::Object(other).into()).1;
    ignored.add_below(|| "Config".into(), read::<Unused>(&Value::Object(config).into()).1);
    ignored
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
