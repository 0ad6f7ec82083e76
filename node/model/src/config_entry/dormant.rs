//! Settings that release 0.5.0 has stored without effect. No upgrade brings them to life: they stay *dormant* until
//! their entry is written again.
//!
//! So the text of a new entry with such a setting ends with a line break. No reader of JSON sees that, and servers of
//! all releases store it.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use spine_core::{ConfigEntry, ConfigKind};

use crate::says_nothing;

const MARK: char = '\n';

const LIMITS: &str = "MaxConnections MaxPendingRequests MaxConcurrentRequests";
const TLS: &str = "Enabled TLSMinVersion TLSMaxVersion CipherSuites";

/// Fields that have an effect since release 0.6.0, by the path of their object. A list stands for its elements.
const NEW_FIELDS: [(ConfigKind, &[&str], &str); 8] = [
    (ConfigKind::Mesh, &[], "TLS HTTP"),
    (ConfigKind::ServiceResolver, &["LoadBalancer", "HashPolicies"], "CookieConfig"),
    (ConfigKind::IngressGateway, &["Defaults"], LIMITS),
    (ConfigKind::IngressGateway, &["TLS"], TLS),
    (ConfigKind::IngressGateway, &["Listeners"], "TrustedHops"),
    (ConfigKind::IngressGateway, &["Listeners", "TLS"], TLS),
    (ConfigKind::IngressGateway, &["Listeners", "Services"], LIMITS),
    (ConfigKind::IngressGateway, &["Listeners", "Services"], "RequestHeaders ResponseHeaders PassPreflights"),
];

/// Text of a new entry with these fields.
pub(super) fn text(kind: ConfigKind, mut fields: Value) -> String {
    let mut text = fields.to_string();
    if !set_aside(kind, &mut fields).is_empty() {
        text.push(MARK);
    }
    text
}

/// Names of the dormant fields of a stored entry.
pub fn dormant_fields(entry: &ConfigEntry) -> Vec<String> {
    if !may_have_some(entry) {
        return Vec::new();
    }
    set_aside(entry.kind, &mut serde_json::from_str(&entry.text).unwrap_or_default())
}

/// Reads a stored entry. Its dormant fields count as unknown ones.
pub(super) fn read<T: DeserializeOwned>(entry: &ConfigEntry) -> serde_json::Result<T> {
    if !may_have_some(entry) {
        return serde_json::from_str(&entry.text);
    }
    let mut fields = serde_json::from_str(&entry.text)?;
    set_aside(entry.kind, &mut fields);
    serde_json::from_value(fields)
}

fn may_have_some(entry: &ConfigEntry) -> bool {
    !entry.text.ends_with(MARK) && NEW_FIELDS.iter().any(|(kind, ..)| *kind == entry.kind)
}

/// Gives the new fields names that no type has. Returns the paths of those that were set.
fn set_aside(kind: ConfigKind, fields: &mut Value) -> Vec<String> {
    let mut found = Vec::new();
    for (_, path, names) in NEW_FIELDS.iter().filter(|(of, ..)| *of == kind) {
        for_objects_at(fields, path, &mut |object| {
            for name in names.split(' ') {
                let has_files = object.get("CertFile").is_some_and(|file| !says_nothing(file));
                // With files, TLS has always worked.
                if name == "Enabled" && has_files {
                    continue;
                }
                if let Some(value) = object.remove(name).filter(|value| !says_nothing(value)) {
                    object.insert(format!("{name} of an older release"), value);
                    found.push([*path, &[name]].concat().join("."));
                }
            }
        });
    }
    found.sort();
    found.dedup();
    found
}

fn for_objects_at(value: &mut Value, path: &[&str], visit: &mut dyn FnMut(&mut Map<String, Value>)) {
    match (value, path) {
        (Value::Array(elements), _) => {
            for element in elements {
                for_objects_at(element, path, visit);
            }
        }
        (Value::Object(object), []) => visit(object),
        (Value::Object(object), [name, rest @ ..]) => {
            if let Some(inner) = object.get_mut(*name) {
                for_objects_at(inner, rest, visit);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config_entry::{Resolver, decode, gateway::Gateway, mesh::Mesh};

    /// The entry as this release stores it, and as release 0.5.0 did.
    fn new_and_old(entry: &Value) -> [ConfigEntry; 2] {
        let new = decode(entry.to_string().as_bytes()).unwrap();
        let mut old = new.clone();
        old.text = new.text.trim_end().into();
        assert_eq!(dormant_fields(&new), [""; 0]);
        [new, old]
    }

    #[test]
    fn settings_of_an_older_release_stay_without_effect() {
        let [new, old] =
            new_and_old(&json!({"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}}}));
        assert_ne!(Mesh::of(&new), Mesh::default());
        assert_eq!((Mesh::of(&old), dormant_fields(&old)), (Mesh::default(), vec!["TLS".to_owned()]));

        let cookie = json!({"Field": "cookie", "FieldValue": "a", "CookieConfig": {"TTL": "1h"}});
        let balancer = json!({"Policy": "maglev", "HashPolicies": [cookie]});
        let [new, mut old] =
            new_and_old(&json!({"Kind": "service-resolver", "Name": "a", "LoadBalancer": balancer}));
        // That release took any value there.
        old.text = old.text.replace("1h", "long").into();
        let lifetime = |entry| Resolver::of(entry).load_balancer.hash_policies[0].cookie_config.lifetime();
        assert_eq!([lifetime(&new).is_some(), lifetime(&old).is_some()], [true, false]);
    }

    #[test]
    fn a_port_that_an_older_release_kept_closed_stays_so() {
        let is_closed = |entry: &ConfigEntry| !Gateway::of(entry).unwrap().problems().is_empty();
        for (settings, was_closed) in [
            (json!({"Defaults": {"MaxConnections": 7}}), true),
            (json!({"TLS": {"Enabled": true}}), true),
            (json!({"TLS": {"Enabled": true, "CertFile": "a", "KeyFile": "b"}}), false),
        ] {
            let mut entry = json!({"Kind": "ingress-gateway", "Name": "a", "Listeners": [{"Port": 1, "Services": [{"Name": "a"}]}]});
            entry.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
            let [new, old] = &new_and_old(&entry);
            assert_eq!([is_closed(new), is_closed(old)], [false, was_closed], "{settings}");
        }
    }
}
