//! Comparison of a gateway's stored entry with the one that replaces it. Pure.

use std::collections::BTreeSet;

use clap::Args;
use serde::Deserialize;
use serde_json::Value;
use spine_model::{config_entry::gateway::Gateway, says_nothing};

/// Fields of a route that check its callers, with their options.
const CHECKS: [(&str, &str); 2] = [("JWT", "--jwt-issuer"), ("ExtAuthz", "--authz")];
/// Fields of `TLS` that name no certificate.
const TLS_LIMITS: [&str; 3] = ["TLSMinVersion", "TLSMaxVersion", "CipherSuites"];

/// Options by which a user agrees to a loss.
#[derive(Args, Debug)]
pub(super) struct Consent {
    /// Remove the stored TLS
    #[arg(long, requires = "routes", conflicts_with = "tls_cert")]
    no_tls: bool,
    /// Remove the stored checks of callers that this command doesn't repeat
    #[arg(long, requires = "routes")]
    no_auth: bool,
    /// Close the stored ports other than that of --listen
    #[arg(long, requires = "routes")]
    close_other_ports: bool,
}

impl Consent {
    /// Refuses the losses that the user hasn't agreed to. Returns warnings about the harmless ones.
    pub(super) fn check(&self, old: &Value, new: &Value) -> Result<Vec<String>, String> {
        let port = &new["Listeners"][0]["Port"];
        let other =
            listeners(old).find(|listener| listener["Port"] != *port).filter(|_| !self.close_other_ports);
        if let Some(other) = other {
            return Err(format!(
                "this would close port {} of the gateway; add --close-other-ports, or keep it with `spine config write`",
                other["Port"]
            ));
        }
        if has_tls(old) && !has_tls(new) && !self.no_tls {
            return Err(
                "this would remove the gateway's TLS; repeat --tls-cert and --tls-key, or add --no-tls"
                    .into(),
            );
        }
        let has = |entry, field: &str| routes(entry).any(|route| !says_nothing(&route[field]));
        let lost = CHECKS.into_iter().find(|(field, _)| has(old, field) && !has(new, field));
        if let Some((_, option)) = lost.filter(|_| !self.no_auth) {
            return Err(format!(
                "this would remove a check of the gateway's callers; repeat {option}, or add --no-auth"
            ));
        }
        let (before, after) = (field_names(old), field_names(new));
        let is_agreed = |name: &str| CHECKS.iter().any(|(field, _)| *field == name) || name == "TLS";
        let dropped: Vec<_> = before.difference(&after).copied().filter(|name| !is_agreed(name)).collect();
        Ok(Vec::from_iter(
            (!dropped.is_empty()).then(|| format!("this removes the stored {}", dropped.join(", "))),
        ))
    }
}

/// Copies the stored versions and cipher suites of TLS into the new entry. The command has no options for them.
pub(super) fn keep_tls_limits(old: &Value, new: &mut Value) {
    let port = new["Listeners"][0]["Port"].clone();
    let Some(tls) = new["Listeners"][0].get_mut("TLS") else { return };
    let same_port = listeners(old).filter(|listener| listener["Port"] == port);
    for stored in [old].into_iter().chain(same_port) {
        for name in TLS_LIMITS {
            if !says_nothing(&stored["TLS"][name]) {
                tls[name] = stored["TLS"][name].clone();
            }
        }
    }
}

fn listeners(entry: &Value) -> impl Iterator<Item = &Value> {
    entry["Listeners"].as_array().into_iter().flatten()
}

fn routes(entry: &Value) -> impl Iterator<Item = &Value> {
    listeners(entry).filter_map(|listener| listener["Services"].as_array()).flatten()
}

/// True if a listener has TLS. An entry that can't be read has no open port.
fn has_tls(entry: &Value) -> bool {
    Gateway::deserialize(entry)
        .is_ok_and(|gateway| gateway.listeners.iter().any(|it| gateway.tls_of(it).is_on()))
}

/// Names of the fields that are set in the entry, its listeners or its routes.
fn field_names(entry: &Value) -> BTreeSet<&str> {
    let objects =
        [entry].into_iter().chain(listeners(entry)).chain(routes(entry)).filter_map(Value::as_object);
    objects.flatten().filter(|(_, value)| !says_nothing(value)).map(|(name, _)| name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_listener_with_only_limits_has_the_gateways_tls() {
        let with = |own| json!({"TLS": {"CertFile": "a"}, "Listeners": [{"Port": 1, "TLS": own}]});
        let found =
            [json!({"TLSMinVersion": "TLSv1_3"}), Value::Null, json!({})].map(|own| has_tls(&with(own)));
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn a_new_certificate_keeps_the_stored_limits() {
        let old = json!({"TLS": {"TLSMinVersion": "TLSv1_2"}, "Listeners": [{"Port": 1, "TLS": {"TLSMinVersion": "TLSv1_3"}}]});
        let mut new = json!({"Listeners": [{"Port": 1, "TLS": {"CertFile": "a"}}]});
        keep_tls_limits(&old, &mut new);
        assert_eq!(new["Listeners"][0]["TLS"], json!({"CertFile": "a", "TLSMinVersion": "TLSv1_3"}));
    }
}
