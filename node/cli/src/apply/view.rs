//! Views: the content of an item as JSON, in the same form for files and for the cluster. A view has nothing
//! that the cluster assigns, so two items are equal if their views are.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};
use spine_client::proto::{self as v1, check_definition::Kind as Probe};
use spine_core::ConfigEntry;

use crate::HIDDEN;

pub(super) fn object(mut fields: Map<String, Value>) -> Value {
    fields.remove("ID");
    // A policy that is yet to be created has no id.
    for link in fields.get_mut("Policies").and_then(Value::as_array_mut).into_iter().flatten() {
        *link = link["Name"].take();
    }
    fields.into()
}

pub(super) fn config_entry(entry: &ConfigEntry) -> Value {
    let mut fields: Map<_, _> = serde_json::from_str(&entry.text).unwrap_or_default();
    // An entry that couldn't be decoded has its kind among the fields.
    fields.remove("Kind");
    fields.insert("Name".to_owned(), (*entry.name).into());
    fields.into()
}

/// Gives the fields that the cluster has hidden the texts of another view. True if there was one.
pub(super) fn fill_hidden(view: &mut Value, other: &Value) -> bool {
    if let Value::Object(fields) = view {
        let mut found = false;
        for (name, value) in fields {
            found |= fill_hidden(value, &other[name]);
        }
        return found;
    }
    let is_hidden = view == HIDDEN && other.is_string();
    if is_hidden {
        view.clone_from(other);
    }
    is_hidden
}

pub(super) fn key(value: &[u8], flags: u64) -> Value {
    match str::from_utf8(value) {
        Ok(text) => json!({"Value": text, "Flags": flags}),
        Err(_) => json!({"Value (base64)": BASE64_STANDARD.encode(value), "Flags": flags}),
    }
}

pub(super) fn node(node: &v1::NodeDefinition) -> Value {
    let v1::NodeDefinition { id, address, tagged_addresses, meta, locality: place } = node;
    json!({
        "ID": id, "Address": address, "TaggedAddresses": tagged_addresses, "NodeMeta": meta,
        "Locality": place.as_ref().map(locality),
    })
}

/// View of an instance. The status of a check isn't part of it, because the check itself sets that.
pub(super) fn instance<'a>(
    service: &v1::Service,
    checks: impl IntoIterator<Item = &'a v1::CheckDefinition>,
) -> Value {
    let tagged = service.tagged_addresses.iter();
    let tagged = tagged.map(|(tag, at)| (tag.clone(), json!({"Address": at.address, "Port": at.port})));
    let ports = service.ports.iter();
    let ports = ports.map(|port| json!({"Name": port.name, "Port": port.port, "Default": port.is_default}));
    let weights = service.weights.filter(|weights| (weights.passing, weights.warning) != (1, 1));
    let checks: Map<_, _> =
        checks.into_iter().map(|definition| (definition.id.clone(), check(definition))).collect();
    json!({
        "Service": service.name, "Kind": service.kind, "Address": service.address, "Port": service.port,
        "SocketPath": service.socket_path, "Tags": service.tags, "Meta": service.meta,
        "TaggedAddresses": tagged.collect::<Map<_, _>>(), "Ports": ports.collect::<Value>(),
        "Weights": weights.map(|weights| json!({"Passing": weights.passing, "Warning": weights.warning})),
        "Locality": service.locality.as_ref().map(locality), "Checks": checks,
    })
}

fn check(check: &v1::CheckDefinition) -> Value {
    let (mut view, pace) = match &check.kind {
        None | Some(Probe::External(_)) => (json!({}), None),
        Some(Probe::Alias(alias)) => (json!({"AliasService": alias.instance, "AliasNode": alias.node}), None),
        Some(Probe::TtlMs(ttl)) => (json!({"TTL": duration(*ttl)}), None),
        Some(Probe::Http(probe)) => {
            let headers: Value = probe.headers.iter().map(|line| json!([line.name, line.value])).collect();
            let view = json!({
                "HTTP": probe.url, "Method": probe.method, "Header": headers, "Body": probe.body,
                "DisableRedirects": !probe.follow_redirects,
                "TLSSkipVerify": probe.tls_skip_verify, "TLSServerName": probe.tls_server_name,
            });
            (view, probe.pace)
        }
        Some(Probe::Tcp(probe)) => {
            let view = json!({
                "TCP": probe.address, "TCPUseTLS": probe.tls,
                "TLSSkipVerify": probe.tls_skip_verify, "TLSServerName": probe.tls_server_name,
            });
            (view, probe.pace)
        }
        Some(Probe::Grpc(probe)) => {
            let view = json!({
                "GRPC": probe.address, "GRPCService": probe.service, "GRPCUseTLS": probe.tls,
                "TLSSkipVerify": probe.tls_skip_verify, "TLSServerName": probe.tls_server_name,
            });
            (view, probe.pace)
        }
    };
    let (pace, thresholds) = (pace.unwrap_or_default(), check.thresholds.unwrap_or_default());
    view["Name"] = check.name.as_str().into();
    view["Notes"] = check.notes.as_str().into();
    view["Interval"] = duration(pace.interval_ms);
    view["Timeout"] = duration(pace.timeout_ms);
    view["DeregisterCriticalServiceAfter"] = duration(check.deregister_after_ms);
    view["SuccessBeforePassing"] = thresholds.success_before_passing.into();
    view["FailuresBeforeWarning"] = thresholds.failures_before_warning.into();
    view["FailuresBeforeCritical"] = thresholds.failures_before_critical.into();
    view
}

fn duration(ms: u64) -> Value {
    (ms > 0).then(|| humantime::format_duration(Duration::from_millis(ms)).to_string()).into()
}

fn locality(locality: &v1::Locality) -> Value {
    json!({"Region": locality.region, "Zone": locality.zone})
}
