//! Flags of `consul agent` and `etcd`, with their equivalents.

/// Process that a command line starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Server,
    Agent,
}

/// Names of flags, separated by spaces, and the advice for them.
type Row = (&'static str, &'static str);

/// Flags of Consul, at a server.
const CONSUL_SERVER: &[Row] = &[
    ("client", "use --http-addr, --grpc-addr and --dns-addr, each with HOST:PORT"),
    ("bind server-port", "use --peer-addr HOST:PORT"),
    ("advertise", "use --advertise-peer-addr and --advertise-http-addr, each with HOST:PORT"),
    ("https-port", "use --https-addr HOST:PORT with --tls-cert and --tls-key"),
    ("retry-join", "use --join HOST:PORT, or `spine join` with an invitation"),
    ("recursor", "use --dns-recursors"),
    (
        "config-file hcl config-format",
        "use options, or --config with a file in TOML; --config-dir has services and checks",
    ),
    ("enable-script-checks enable-local-script-checks", "servers run no scripts; `spine agent` does"),
    ("encrypt", "there is no gossip; use --peer-tls, which `spine init` sets up"),
    ("non-voting-server read-replica", "every server votes once it has caught up"),
];

/// Flags of Consul, at the agent of a host.
const CONSUL_AGENT: &[Row] = &[
    ("client", "use --http-addr, --grpc-addr and --dns-addr, each with HOST:PORT"),
    ("bind advertise", "use --advertise-addr HOST"),
    ("https-port", "the agent serves local programs without TLS; servers have HTTPS"),
    ("retry-join", "use --join"),
    ("recursor", "use --recursors"),
    ("config-file hcl config-format", "use options; --config-dir has services and checks"),
    ("enable-script-checks", "scripts come only from files; use --enable-local-script-checks"),
    ("encrypt", "there is no gossip; an invitation in --join sets up TLS"),
];

/// Flags of Consul, at both.
const CONSUL: &[Row] = &[
    ("dev", "`spine dev` starts a server for development"),
    (
        "server",
        "`spine dev --servers 3` starts three for development, `spine serve` one server, and `spine init` the first one \
         of a secure cluster",
    ),
    (
        "bootstrap bootstrap-expect",
        "`spine init` creates a cluster, and so does `spine serve --initial-cluster`",
    ),
    ("node", "use --name"),
    ("datacenter", "an agent is in the datacenter of its servers"),
    ("http-port", "use --http-addr HOST:PORT"),
    ("grpc-port", "use --grpc-addr HOST:PORT"),
    ("grpc-tls-port", "`spine serve --grpc-tls` enables TLS on the port for gRPC"),
    ("dns-port", "use --dns-addr HOST:PORT"),
    ("domain alt-domain", "use --dns-domain"),
    ("log-json", "use --log-format json"),
    ("ui ui-dir ui-content-path", "the web UI is always at /ui/ of a server's HTTP port"),
    ("allow-write-http-from", "`spine serve --governance writes` makes writes need a credential"),
    ("node-id disable-host-node-id", "the id is random, and kept in --data-dir"),
    (
        "log-file syslog log-rotate-bytes log-rotate-duration log-rotate-max-files",
        "the log goes to standard error",
    ),
    ("pid-file", "there is no such file; the process stays in the foreground"),
    ("rejoin retry-interval retry-max", "leave it out: --join tries until it succeeds"),
    (
        "serf-lan-bind serf-lan-port serf-wan-bind serf-wan-port server-port disable-keyring-file segment",
        "leave it out: there is no gossip",
    ),
    (
        "advertise-wan join-wan retry-join-wan retry-interval-wan retry-max-wan",
        "a cluster is one datacenter, and joins no others",
    ),
    ("protocol raft-protocol", "leave it out: servers agree on their protocol"),
    ("check_output_max_size default-query-time max-query-time", "this limit can't be set"),
];

/// Flags of etcd.
const ETCD: &[Row] = &[
    ("listen-client-urls listen-client-http-urls", "use --etcd-addr HOST:PORT"),
    ("advertise-client-urls", "use --advertise-etcd-addr HOST:PORT"),
    ("listen-peer-urls", "use --peer-addr HOST:PORT"),
    ("initial-advertise-peer-urls", "use --advertise-peer-addr HOST:PORT"),
    ("listen-metrics-urls", "use --metrics-addr HOST:PORT"),
    ("initial-cluster-state", "use --initial-cluster for a new cluster, and --join for an existing one"),
    ("initial-cluster-token", "leave it out: each cluster gets a random id"),
    ("force-new-cluster", "`spine recover` makes a new cluster from the data of one server"),
    ("cert-file", "use --tls-cert, and on loopback also --etcd-tls require"),
    ("key-file", "use --tls-key"),
    ("trusted-ca-file", "use --tls-client-ca"),
    ("client-cert-auth", "use --tls-client-auth require"),
    ("client-crl-file", "use --tls-crl"),
    ("peer-cert-file", "use --peer-tls-cert with --peer-tls require"),
    ("peer-key-file", "use --peer-tls-key"),
    ("peer-trusted-ca-file", "use --peer-tls-ca"),
    ("peer-client-cert-auth", "use --peer-tls require"),
    ("peer-crl-file", "use --peer-tls-crl"),
    ("peer-cert-allowed-cn peer-cert-allowed-hostname", "use --peer-tls-name"),
    ("auto-tls peer-auto-tls", "`spine init` makes the certificates"),
    ("auth-token auth-token-ttl", "use --etcd-auth-token"),
    ("quota-backend-bytes", "use --state-quota-bytes"),
    ("auto-compaction-mode auto-compaction-retention", "use --history-revisions or --history-age"),
    ("heartbeat-interval election-timeout", "use --peer-round-trip"),
    (
        "watch-progress-notify-interval experimental-watch-progress-notify-interval",
        "use --etcd-progress-interval",
    ),
    (
        "snapshot-count max-snapshots max-wals wal-dir",
        "leave it out: the server manages the files in --data-dir",
    ),
    ("max-request-bytes max-txn-ops", "this limit can't be set"),
    ("logger log-outputs", "the log goes to standard error; --log-format sets its form"),
];

/// Returns the advice for a flag. `None`: neither Consul nor etcd has it.
pub(super) fn advice(name: &str, role: Role) -> Option<&'static str> {
    match role {
        Role::Server => find(name, &[CONSUL_SERVER, CONSUL, ETCD]),
        Role::Agent => find(name, &[CONSUL_AGENT, CONSUL]),
    }
}

/// Returns true for a flag with which a command line of etcd may begin.
pub(super) fn starts_etcd(name: &str) -> bool {
    matches!(name, "name" | "data-dir" | "config-file" | "initial-cluster") || find(name, &[ETCD]).is_some()
}

fn find(name: &str, tables: &[&[Row]]) -> Option<&'static str> {
    let mut rows = tables.iter().copied().flatten();
    rows.find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use clap::Args;

    use super::*;

    #[test]
    fn the_advice_for_servers_names_options_that_exist() {
        let serve = spine_server::config::Options::augment_args(clap::Command::new("serve"));
        let options: Vec<_> =
            serve.get_arguments().filter_map(clap::Arg::get_long).chain(["config", "servers"]).collect();
        for (_, advice) in [CONSUL_SERVER, CONSUL, ETCD].concat() {
            for option in advice.split([' ', ',', '`']).filter_map(|word| word.strip_prefix("--")) {
                assert!(options.contains(&option), "{advice}");
            }
        }
    }
}
