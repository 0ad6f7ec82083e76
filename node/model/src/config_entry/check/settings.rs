//! Checks of the settings for proxies. A mistake is reported to the author of an entry, before a proxy
//! rejects it.

use http::{HeaderName, HeaderValue};

use super::Check;
use crate::config_entry::settings::{HeaderChanges, LoadBalancer, ServiceDefaults, UpstreamSettings};

/// Policies by which a load balancer chooses instances.
const LOAD_BALANCER_POLICIES: [&str; 6] =
    ["", "random", "round_robin", "least_request", "ring_hash", "maglev"];

pub(crate) fn check_protocol(protocol: &str) -> Result<(), String> {
    match &*protocol.to_ascii_lowercase() {
        "" | "tcp" | "http" | "http2" | "grpc" => Ok(()),
        other => Err(format!("Protocol must be tcp, http, http2 or grpc, not {other:?}")),
    }
}

impl Check for ServiceDefaults {
    fn check(&self) -> Result<(), String> {
        let config = &self.upstream_config;
        if !config.defaults.name.is_empty() {
            return Err("UpstreamConfig.Defaults must not have a Name".into());
        }
        if config.overrides.iter().any(|own| matches!(&*own.name, "" | "*")) {
            return Err("each of UpstreamConfig.Overrides needs the Name of one service".into());
        }
        config.overrides.iter().chain([&config.defaults]).try_for_each(UpstreamSettings::check)
    }
}

impl Check for UpstreamSettings {
    /// Checks the ranges of the values.
    fn check(&self) -> Result<(), String> {
        self.passive_health_check.check()?;
        check_protocol(&self.protocol)
    }
}

impl Check for LoadBalancer {
    fn check(&self) -> Result<(), String> {
        let policy = self.policy.as_str();
        if !LOAD_BALANCER_POLICIES.contains(&policy) {
            return Err(format!("Bad LoadBalancer policy: {policy:?} is not supported"));
        }
        if !self.hash_policies.is_empty() && !matches!(policy, "ring_hash" | "maglev") {
            return Err("Bad LoadBalancer: HashPolicies need the policy ring_hash or maglev".into());
        }
        for (position, hash) in self.hash_policies.iter().enumerate() {
            let cookie = &hash.cookie_config;
            let is_path = cookie.path.bytes().all(|c| c.is_ascii_graphic() && c != b';');
            if cookie.lifetime().is_some() && hash.field != "cookie"
                || cookie.session && cookie.ttl.is_some()
                || !is_path
            {
                let needs = "the Field cookie, a Path without spaces, and either Session or a TTL";
                return Err(format!("Bad LoadBalancer HashPolicy[{position}]: CookieConfig needs {needs}"));
            }
            match (&*hash.field, hash.field_value.is_empty(), hash.source_ip) {
                ("header" | "cookie" | "query_parameter", false, false) | ("", true, true) => {}
                _ => {
                    let needs =
                        "either SourceIP, or a Field (header, cookie, query_parameter) with its FieldValue";
                    return Err(format!("Bad LoadBalancer HashPolicy[{position}]: it needs {needs}"));
                }
            }
        }
        Ok(())
    }
}

impl Check for HeaderChanges {
    fn check(&self) -> Result<(), String> {
        let written = self.add.iter().chain(&self.set).map(|(name, value)| (name, value.as_str()));
        for (name, value) in written.chain(self.remove.iter().map(|name| (name, ""))) {
            let is_changeable = HeaderName::try_from(name).is_ok_and(|name| name != http::header::HOST);
            if !is_changeable || HeaderValue::try_from(value).is_err() {
                return Err(format!("header {name:?} can't be changed, or not to this value"));
            }
        }
        Ok(())
    }
}
