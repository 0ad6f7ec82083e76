//! Configuration as it may be shown to others. Secrets and paths appear only as "set" or "not set".
//!
//! The function destructures `Config` by field name. So a new field doesn't compile before it has been
//! decided here whether to show it. Paths are not shown, because they reveal user names and the locations of
//! keys.

use std::{collections::BTreeMap, time::Duration};

use spine_core::Ttl;
use spine_replica::{
    leader::{HistoryKept, Quota, RulesHold},
    tls::TlsMode,
};

use super::{
    Backups, ClientLimits, Config, DnsConfig, Endpoint, Founders, GovernanceConfig, Https, Mode, ModeSource,
};

impl Config {
    /// Returns each option with the value that may be shown.
    pub fn shown(&self) -> BTreeMap<String, String> {
        let Self {
            mode,
            name,
            datacenter,
            node_meta,
            data_dir,
            log_engine,
            http,
            https,
            http_socket,
            metrics,
            grpc,
            grpc_tls,
            etcd,
            dns,
            peer,
            peer_tls,
            timing,
            founders,
            join,
            replace,
            default_service_ttl,
            history: HistoryKept { revisions, age, bytes },
            history_ceiling,
            rules_hold,
            quota: Quota(quota),
            memory_limit,
            given_limits,
            backups,
            governance,
            seal_keys,
            probe_allow,
            connections_max,
            client_limits,
            drain,
            stop_within,
            log_level,
            log_format,
            core_dumps,
            definitions_dir,
            otlp_endpoint,
            // Its settings are among the others.
            identity: _,
        } = self;
        let https_endpoint = https.as_ref().map(|Https { endpoint, .. }| endpoint);
        let port_tls = https.as_ref().map(|https| &https.tls);
        let port_tls = port_tls.or(grpc_tls.as_ref().or(etcd.tls.as_ref()).map(|port| &port.tls));
        let rows = [
            ("mode", server_mode(*mode)),
            ("name", name.to_string()),
            ("datacenter", datacenter.clone()),
            ("node-meta", is_set(!node_meta.is_empty())),
            ("data-dir", is_set(data_dir.is_some())),
            ("log-engine", log_engine.to_string()),
            ("http-addr", endpoint(http.as_ref())),
            ("https-addr", endpoint(https_endpoint)),
            ("metrics-addr", endpoint(metrics.as_ref())),
            ("tls-min-version", port_tls.map_or_default(|tls| tls.min_version).name().to_owned()),
            ("tls-cert", is_set(port_tls.is_some())),
            ("tls-key", is_set(port_tls.is_some())),
            ("http-socket", is_set(http_socket.is_some())),
            ("grpc-addr", endpoint(grpc.as_ref())),
            ("grpc-tls", tls_mode(grpc_tls.as_ref().map(|grpc| grpc.mode))),
            ("tls-client-ca", is_set(port_tls.is_some_and(|tls| tls.clients.is_some()))),
            ("etcd-addr", endpoint(etcd.endpoint.as_ref())),
            ("etcd-tls", tls_mode(etcd.tls.as_ref().map(|tls| tls.mode))),
            ("peer-addr", endpoint(peer.as_ref())),
            ("peer-tls", tls_mode(peer_tls.as_ref().map(|tls| tls.mode))),
            ("peer-round-trip", format!("{:?}", timing.round_trip())),
            ("initial-cluster", founder_list(founders)),
            ("join", listed(join.iter().map(ToString::to_string))),
            ("replace", listed(replace.iter().map(ToString::to_string))),
            ("default-service-ttl", or_off(default_service_ttl.at(spine_core::RULES_KNOWN))),
            ("history-revisions", revisions.to_string()),
            ("history-age", age.map_or_else(|| "off".to_owned(), |age: Duration| format!("{age:?}"))),
            ("history-bytes", bytes.to_string()),
            (
                "history-bytes-for-etcd",
                or_by_memory(given_limits.history_bytes.then_some(history_ceiling.bytes)),
            ),
            ("rules-hold", held(*rules_hold)),
            ("state-quota-bytes", quota.to_string()),
            (
                "memory-limit",
                memory_limit.map_or_else(|| "that of the process".to_owned(), |limit| limit.to_string()),
            ),
            ("backups", backup_schedule(backups.as_ref())),
            ("seal-key", is_set(!seal_keys.is_empty())),
            ("old-seal-key", is_set(seal_keys.len() > 1)),
            ("core-dumps", core_dumps.to_string()),
            ("config-dir", is_set(definitions_dir.is_some())),
            ("otlp-endpoint", is_set(otlp_endpoint.is_some())),
            ("probe-allow", is_set(probe_allow.is_some())),
            ("drain", format!("{drain:?}")),
            ("stop-within", format!("{stop_within:?}")),
            ("log-level", log_level.name().to_owned()),
            ("log-format", format!("{log_format:?}").to_lowercase()),
        ];
        let rows = rows
            .into_iter()
            .chain(connections(*connections_max, *client_limits))
            .chain(names(dns))
            .chain(governed(governance));
        rows.map(|(option, value)| (option.to_owned(), value)).collect()
    }
}

fn or_by_memory(given: Option<u64>) -> String {
    given.map_or_else(|| "by the memory".to_owned(), |bytes| bytes.to_string())
}

/// Limits for connections and clients.
fn connections(connections_max: usize, clients: ClientLimits) -> [(&'static str, String); 4] {
    let ClientLimits { rate, requests, connections } = clients;
    [
        ("connections-max", connections_max.to_string()),
        ("client-rate", limit(rate)),
        ("client-requests-max", limit(requests)),
        ("client-connections-max", limit(connections)),
    ]
}

/// DNS.
fn names(dns: &DnsConfig) -> [(&'static str, String); 8] {
    let DnsConfig {
        endpoint: address,
        is_optional: _,
        domains,
        recursors,
        service_ttls,
        node_ttl,
        only_passing,
        truncate,
        token,
    } = dns;
    [
        ("dns-addr", endpoint(address.as_ref())),
        ("dns-domain", listed(domains.iter().map(ToString::to_string))),
        ("dns-recursors", listed(recursors.iter().map(ToString::to_string))),
        ("dns-service-ttl", service_ttls.to_string()),
        ("dns-node-ttl", format!("{node_ttl:?}")),
        ("dns-only-passing", only_passing.to_string()),
        ("dns-truncate", truncate.to_string()),
        ("dns-token-file", is_set(token.is_some())),
    ]
}

/// Access control.
fn governed(governance: &GovernanceConfig) -> [(&'static str, String); 6] {
    let management_token = is_set(governance.management_token.is_some());
    let kubernetes_token = is_set(governance.kubernetes_token_file.is_some());
    [
        (
            "governance",
            if governance.mode_source == ModeSource::Cluster { "" } else { governance.mode.as_str() }
                .to_owned(),
        ),
        ("governance-dry-run", governance.dry_run.to_string()),
        ("governance-without-tls", governance.without_tls.to_string()),
        ("initial-management-token", management_token),
        ("governance-root", is_set(governance.root.is_some())),
        ("kubernetes-token-file", kubernetes_token),
    ]
}

fn or_off(value: Option<Ttl>) -> String {
    value.map_or_else(|| "off".to_owned(), |value| value.to_string())
}

fn founder_list(founders: &Founders) -> String {
    let founders = founders.peers();
    listed(founders.map(|peer| format!("{}={}", peer.name, peer.address)))
}

fn server_mode(mode: Mode) -> String {
    match mode {
        Mode::Dev => "dev".to_owned(),
        Mode::Serve => "serve".to_owned(),
    }
}

fn backup_schedule(backups: Option<&Backups>) -> String {
    backups.map_or_else(
        || "none".to_owned(),
        |Backups { every, keep, .. }| format!("every {every:?}, {keep} kept"),
    )
}

fn held(hold: RulesHold) -> String {
    match hold {
        RulesHold::For(hold) => format!("{hold:?}"),
        RulesHold::Always => "always".to_owned(),
    }
}

fn tls_mode(mode: Option<TlsMode>) -> String {
    mode.map_or("off", TlsMode::name).to_owned()
}

fn limit(limit: Option<u32>) -> String {
    limit.map_or_else(|| "none".to_owned(), |limit| limit.to_string())
}

fn is_set(set: bool) -> String {
    if set { "(set)" } else { "(not set)" }.to_owned()
}

fn endpoint(endpoint: Option<&Endpoint>) -> String {
    let Some(endpoint) = endpoint else { return "off".to_owned() };
    let binds = listed(endpoint.binds().map(ToString::to_string));
    match &endpoint.advertise {
        None => binds,
        Some(advertise) => format!("{binds}, advertised as {advertise}"),
    }
}

fn listed(items: impl Iterator<Item = String>) -> String {
    let items: Vec<_> = items.collect();
    if items.is_empty() { "none".to_owned() } else { items.join(",") }
}
