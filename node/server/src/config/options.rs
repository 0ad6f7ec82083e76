//! Options of `spine dev` and `spine serve`. Each has the same name as a flag, as an environment variable and
//! in a TOML file. They are only parsed here; [`super::Config`] validates them.

use std::path::PathBuf;

use spine_replica::tls::TlsMode;
use spine_storage::log::LogEngine;

use super::{
    BackupTo, ClientAuth, Founder, HostPort, Listen, LogFormat, LogLevel, OrAlways, OrOff, Recursor, Secret,
    ServiceTtl, Span, TlsVersion,
    addresses::addresses_in_file,
    declare::options,
    values::{network, parse_string, size, size_in_file},
};

// Headings of the help, which lists them in the order of their first options.
const SERVER: &str = "This server";
const CLUSTER: &str = "Cluster";
const PORTS: &str = "Ports for clients";
const CLIENT_TLS: &str = "TLS for clients";
const PEER_TLS: &str = "TLS between servers";
const ACCESS: &str = "Access control";
const SECRETS: &str = "Secrets";
const SERVICES: &str = "Services and health checks";
const DNS: &str = "DNS";
const ETCD: &str = "etcd's API";
const STORAGE: &str = "Storage and history";
const BACKUPS: &str = "Backups";
const LIMITS: &str = "Limits for clients";
const TELEMETRY: &str = "Logs, metrics and traces";

options! {
    /// Name of this server, also its node's name in the catalog [default: the machine's host name]
    #[arg(long, env = "SPINE_NAME", value_name = "NAME", help_heading = SERVER)]
    pub name: Option<String>,

    /// Name of the datacenter [default: dc1]
    #[arg(long, env = "SPINE_DATACENTER", value_name = "NAME", help_heading = SERVER)]
    pub datacenter: Option<String>,

    /// Metadata of this server's node in the catalog [default: none]
    #[arg(
        long,
        env = "SPINE_NODE_META",
        value_name = "KEY=VALUE,…",
        value_delimiter = ',',
        help_heading = SERVER
    )]
    pub node_meta: Option<Vec<String>>,

    /// Directory of the log and the checkpoints [default: serve needs it; dev a temporary one, removed at the
    /// end; init and join /var/lib/spine for root, else ~/.local/state/spine/server]
    #[arg(long, env = "SPINE_DATA_DIR", value_name = "DIR", help_heading = SERVER)]
    pub data_dir: Option<PathBuf>,

    /// Time within which the server ends after SIGTERM. A longer one lets slow requests and the checkpoint of
    /// a large state finish [default: 2s, or ten times --peer-round-trip if that is longer]
    #[arg(long, env = "SPINE_STOP_WITHIN", value_name = "DURATION", help_heading = SERVER)]
    pub stop_within: Option<Span>,

    /// Address for the other servers [default: off; this server's address in --initial-cluster, if that names
    /// several servers; 127.0.0.1:8300 with --join]
    #[arg(long, env = "SPINE_PEER_ADDR", value_name = "HOST:PORT|off", help_heading = CLUSTER)]
    pub peer_addr: Option<Listen>,

    /// Address that the other servers use for this one, if it differs from the one bound. It must be the one
    /// in --initial-cluster, if that is given
    #[arg(long, env = "SPINE_ADVERTISE_PEER_ADDR", value_name = "HOST:PORT", help_heading = CLUSTER)]
    pub advertise_peer_addr: Option<HostPort>,

    /// Servers that form the cluster on their first start, this one included, each with its peer address.
    /// Give all of them the same list [default: this server alone]
    #[arg(
        long,
        env = "SPINE_INITIAL_CLUSTER",
        value_name = "NAME=HOST:PORT,…",
        value_delimiter = ',',
        help_heading = CLUSTER
    )]
    pub initial_cluster: Option<Vec<Founder>>,

    /// Peer addresses of servers of an existing cluster. A server with an empty data directory joins it as a
    /// learner, and votes once it has caught up. A member uses them as well, to find the other servers
    /// [default: none]
    #[arg(
        long,
        env = "SPINE_JOIN",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        help_heading = CLUSTER
    )]
    pub join: Option<Vec<HostPort>>,

    /// With --join: name of the member that this server replaces. That member is removed once this server
    /// votes, whether it runs or not [default: none]
    #[arg(long, env = "SPINE_REPLACE", value_name = "NAME", help_heading = CLUSTER)]
    pub replace: Option<String>,

    /// Longest round trip between two servers, at busy hours too. It sets the heartbeat interval and the
    /// election timeout. The default tolerates round trips of 250ms and pauses of 0.7s. On a LAN with idle
    /// machines, 50ms replaces a lost leader sooner [default: 180ms]
    #[arg(long, env = "SPINE_PEER_ROUND_TRIP", value_name = "DURATION", help_heading = CLUSTER)]
    pub peer_round_trip: Option<Span>,

    /// Time that all servers must have run a newer release before the upgrade becomes final. After that, no
    /// server can go back to the older release. `always`: only `spine upgrade finalize` makes it final. The
    /// leader's value counts [default: 7d]
    #[arg(long, env = "SPINE_RULES_HOLD", value_name = "DURATION|always", help_heading = CLUSTER)]
    pub rules_hold: Option<OrAlways<Span>>,

    /// Addresses for Consul's HTTP API, the web UI, metrics and readiness [default: 127.0.0.1:8500]
    #[arg(
        id = "http_addr",
        long = "http-addr",
        env = "SPINE_HTTP_ADDR",
        value_name = "HOST:PORT,…|off",
        value_delimiter = ',',
        help_heading = PORTS
    )]
    #[serde(rename = "http-addr", default, deserialize_with = "addresses_in_file")]
    pub http_addrs: Option<Vec<Listen>>,

    /// Addresses for the same services over TLS; needs --tls-cert and --tls-key [default: off]
    #[arg(
        id = "https_addr",
        long = "https-addr",
        env = "SPINE_HTTPS_ADDR",
        value_name = "HOST:PORT,…|off",
        value_delimiter = ',',
        help_heading = PORTS
    )]
    #[serde(rename = "https-addr", default, deserialize_with = "addresses_in_file")]
    pub https_addrs: Option<Vec<Listen>>,

    /// Unix socket with the same services as the HTTP port, for local users in the server's group [default:
    /// none]
    #[arg(long, env = "SPINE_HTTP_SOCKET", value_name = "PATH", help_heading = PORTS)]
    pub http_socket: Option<PathBuf>,

    /// Address that clients use for the HTTP API, if it differs from the one bound
    #[arg(long, env = "SPINE_ADVERTISE_HTTP_ADDR", value_name = "HOST:PORT", help_heading = PORTS)]
    pub advertise_http_addr: Option<HostPort>,

    /// Addresses for the gRPC API [default: 127.0.0.1:8502]
    #[arg(
        id = "grpc_addr",
        long = "grpc-addr",
        env = "SPINE_GRPC_ADDR",
        value_name = "HOST:PORT,…|off",
        value_delimiter = ',',
        help_heading = PORTS
    )]
    #[serde(rename = "grpc-addr", default, deserialize_with = "addresses_in_file")]
    pub grpc_addrs: Option<Vec<Listen>>,

    /// Address that clients use for the gRPC API, if it differs from the one bound
    #[arg(long, env = "SPINE_ADVERTISE_GRPC_ADDR", value_name = "HOST:PORT", help_heading = PORTS)]
    pub advertise_grpc_addr: Option<HostPort>,

    /// Certificate of the ports for HTTPS, gRPC and etcd's API in PEM form, followed by its chain towards the
    /// root
    #[arg(long, env = "SPINE_TLS_CERT", value_name = "FILE", help_heading = CLIENT_TLS)]
    pub tls_cert: Option<PathBuf>,

    /// Private key of that certificate in PEM form
    #[arg(long, env = "SPINE_TLS_KEY", value_name = "FILE", help_heading = CLIENT_TLS)]
    pub tls_key: Option<PathBuf>,

    /// TLS on the port of the gRPC API, with the certificate of --tls-cert. `prefer`: also accepts plain
    /// text. `require`: accepts only TLS [default: require, if there is a certificate and the port is beyond
    /// loopback, or if the mode `open` demands clients' certificates; otherwise off]
    #[arg(long, env = "SPINE_GRPC_TLS", value_name = "off|prefer|require", help_heading = CLIENT_TLS)]
    pub grpc_tls: Option<OrOff<TlsMode>>,

    /// CAs in PEM form that sign the certificates of clients. In the mode `open` each client needs one, and
    /// only the ports that options name are on [default: none is asked for]
    #[arg(long, env = "SPINE_TLS_CLIENT_CA", value_name = "FILE", help_heading = CLIENT_TLS)]
    pub tls_client_ca: Option<PathBuf>,

    /// With --tls-client-ca: lists of revoked certificates (CRLs), in PEM or DER form
    #[arg(long, env = "SPINE_TLS_CRL", value_name = "FILE", help_heading = CLIENT_TLS)]
    pub tls_crl: Option<PathBuf>,

    /// With --tls-client-ca: whether clients without a certificate are refused [default: require in the
    /// mode `open`, in a dry run and without --governance; otherwise optional]
    #[arg(long, env = "SPINE_TLS_CLIENT_AUTH", value_name = "optional|require", help_heading = CLIENT_TLS)]
    pub tls_client_auth: Option<ClientAuth>,

    /// Lowest version of TLS on the ports for clients. Between servers it is always 1.3 [default: 1.2]
    #[arg(long, env = "SPINE_TLS_MIN_VERSION", value_name = "1.2|1.3", help_heading = CLIENT_TLS)]
    #[serde(default, deserialize_with = "parse_string")]
    pub tls_min_version: Option<TlsVersion>,

    /// TLS between servers. `prefer`: also accepts plain text, while you enable TLS on a running cluster.
    /// `require`: accepts only TLS, as soon as every member speaks it. Servers show each other their
    /// certificates [default: off]
    #[arg(long, env = "SPINE_PEER_TLS", value_name = "off|prefer|require", help_heading = PEER_TLS)]
    pub peer_tls: Option<OrOff<TlsMode>>,

    /// Certificate of this server for the other servers in PEM form, followed by its chain towards the root
    #[arg(long, env = "SPINE_PEER_TLS_CERT", value_name = "FILE", help_heading = PEER_TLS)]
    pub peer_tls_cert: Option<PathBuf>,

    /// Private key of that certificate in PEM form. Only the server's user may read the file
    #[arg(long, env = "SPINE_PEER_TLS_KEY", value_name = "FILE", help_heading = PEER_TLS)]
    pub peer_tls_key: Option<PathBuf>,

    /// CAs in PEM form that sign the certificates of the servers
    #[arg(long, env = "SPINE_PEER_TLS_CA", value_name = "FILE", help_heading = PEER_TLS)]
    pub peer_tls_ca: Option<PathBuf>,

    /// Lists of the servers' certificates that these CAs have revoked (CRLs), in PEM or DER form
    #[arg(long, env = "SPINE_PEER_TLS_CRL", value_name = "FILE", help_heading = PEER_TLS)]
    pub peer_tls_crl: Option<PathBuf>,

    /// DNS name that the certificates of all servers carry, and those of clients don't [default:
    /// server.DATACENTER.spine]
    #[arg(long, env = "SPINE_PEER_TLS_NAME", value_name = "NAME", help_heading = PEER_TLS)]
    pub peer_tls_name: Option<String>,

    /// Requests that need a credential. `open`: none, so every client that reaches a port may do everything.
    /// `writes`: all writes. `all`: reads as well. A new cluster gets this mode; `spine governance mode` changes it later.
    /// In a cluster with a lower mode, the server enforces this one on its own ports [default: the cluster's mode; a new
    /// one gets `all --keep-discovery` from init, or from serve with a first management token; dev open]
    #[arg(long, env = "SPINE_GOVERNANCE", value_name = "open|writes|all", help_heading = ACCESS)]
    pub governance: Option<String>,

    /// With the modes `writes` and `all`: only count and log what would be refused. It applies only when the
    /// cluster is created
    #[arg(
        long,
        env = "SPINE_GOVERNANCE_DRY_RUN",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = ACCESS
    )]
    pub governance_dry_run: Option<bool>,

    /// Allow the modes `writes` and `all` although other machines reach a port without TLS, because the
    /// network itself is protected
    #[arg(
        long,
        env = "SPINE_GOVERNANCE_WITHOUT_TLS",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = ACCESS
    )]
    pub governance_without_tls: Option<bool>,

    /// Secret of the first management token. Use the variable or the file: other users of the machine see
    /// flags
    #[arg(
        long,
        env = "SPINE_INITIAL_MANAGEMENT_TOKEN",
        value_name = "SECRET",
        hide = true,
        hide_env_values = true,
        help_heading = ACCESS
    )]
    pub initial_management_token: Option<Secret>,

    /// File with the secret of the first management token, which may do everything. The leader creates the
    /// token if the cluster never had one. The variable `SPINE_INITIAL_MANAGEMENT_TOKEN` can hold the secret
    /// itself
    #[arg(long, env = "SPINE_INITIAL_MANAGEMENT_TOKEN_FILE", value_name = "FILE", help_heading = ACCESS)]
    pub initial_management_token_file: Option<PathBuf>,

    /// File with the public key of the root authority, which signs grants: root.pub of
    /// `spine governance init`. The leader registers it if the cluster never had an authority. Later
    /// `spine authority` changes it
    #[arg(long, env = "SPINE_GOVERNANCE_ROOT", value_name = "FILE", help_heading = ACCESS)]
    pub governance_root: Option<PathBuf>,

    /// File with the token of a service account for the Kubernetes API, for auth methods of the type
    /// `kubernetes`. It is read for each login
    #[arg(long, env = "SPINE_KUBERNETES_TOKEN_FILE", value_name = "FILE", help_heading = ACCESS)]
    pub kubernetes_token_file: Option<PathBuf>,

    /// File with a key of 32 random bytes that protects secrets and the mesh CA's private key. All servers
    /// need the same one. Without it, there are no secrets, and the private key is discarded when the CA is
    /// made
    #[arg(long, env = "SPINE_SEAL_KEY", value_name = "FILE", help_heading = SECRETS)]
    pub seal_key: Option<PathBuf>,

    /// File with the sealing key that --seal-key replaces, until `spine seal rotate` has run
    #[arg(long, env = "SPINE_OLD_SEAL_KEY", value_name = "FILE", help_heading = SECRETS)]
    pub old_seal_key: Option<PathBuf>,

    /// Deprecated: use --seal-key. If both are given, this one acts as --old-seal-key
    #[arg(long, env = "SPINE_CA_SEAL_KEY", value_name = "FILE", help_heading = SECRETS)]
    pub ca_seal_key: Option<PathBuf>,

    /// Allow core dumps. They contain secrets [default: false]
    #[arg(
        long,
        env = "SPINE_CORE_DUMPS",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = SECRETS
    )]
    pub core_dumps: Option<bool>,

    /// Directory with definitions of services and checks, as Consul's agents read them: files in JSON and
    /// HCL. They are read again at SIGHUP [default: none]
    #[arg(long, env = "SPINE_CONFIG_DIR", value_name = "DIR", help_heading = SERVICES)]
    pub config_dir: Option<PathBuf>,

    /// Time after its last heartbeat at which an instance without checks is removed, unless its port is open. Three
    /// repeats of a registration are a heartbeat, at even gaps of up to half this time [default: 30s]
    #[arg(long, env = "SPINE_DEFAULT_SERVICE_TTL", value_name = "DURATION|off", help_heading = SERVICES)]
    pub default_service_ttl: Option<OrOff<Span>>,

    /// Networks that health probes may reach. Link-local addresses, cloud metadata services and Spine's own
    /// ports are always denied [default: all others]
    #[arg(
        long,
        env = "SPINE_PROBE_ALLOW",
        value_name = "CIDR,…",
        value_delimiter = ',',
        value_parser = network,
        help_heading = SERVICES
    )]
    pub probe_allow: Option<Vec<ipnet::IpNet>>,

    /// Addresses for DNS, over UDP and TCP. If another process uses the default one, the server starts
    /// without DNS [default: dev 127.0.0.1:8600, serve off]
    #[arg(
        id = "dns_addr",
        long = "dns-addr",
        env = "SPINE_DNS_ADDR",
        value_name = "HOST:PORT,…|off",
        value_delimiter = ',',
        help_heading = DNS
    )]
    #[serde(rename = "dns-addr", default, deserialize_with = "addresses_in_file")]
    pub dns_addrs: Option<Vec<Listen>>,

    /// Address that clients use for DNS, if it differs from the one bound
    #[arg(long, env = "SPINE_ADVERTISE_DNS_ADDR", value_name = "HOST:PORT", help_heading = DNS)]
    pub advertise_dns_addr: Option<HostPort>,

    /// Domains whose names DNS answers [default: consul,spine]
    #[arg(long, env = "SPINE_DNS_DOMAIN", value_name = "DOMAIN,…", value_delimiter = ',', help_heading = DNS)]
    pub dns_domain: Option<Vec<String>>,

    /// DNS servers to which queries for all other names are forwarded, in this order [default: none, so these
    /// are refused]
    #[arg(
        long,
        env = "SPINE_DNS_RECURSORS",
        value_name = "IP[:PORT],…",
        value_delimiter = ',',
        help_heading = DNS
    )]
    pub dns_recursors: Option<Vec<Recursor>>,

    /// TTL of DNS answers for all services, or for the service NAME. `NAME*` matches a prefix [default: 0s]
    #[arg(
        long,
        env = "SPINE_DNS_SERVICE_TTL",
        value_name = "[NAME=]DURATION,…",
        value_delimiter = ',',
        help_heading = DNS
    )]
    pub dns_service_ttl: Option<Vec<ServiceTtl>>,

    /// TTL of DNS answers for nodes [default: 0s]
    #[arg(long, env = "SPINE_DNS_NODE_TTL", value_name = "DURATION", help_heading = DNS)]
    pub dns_node_ttl: Option<Span>,

    /// Leave instances with warnings out of DNS answers, too. Critical ones always are [default: false]
    #[arg(
        long,
        env = "SPINE_DNS_ONLY_PASSING",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = DNS
    )]
    pub dns_only_passing: Option<bool>,

    /// Tell DNS clients to use TCP if an answer over UDP has only some of a service's addresses [default:
    /// false]
    #[arg(
        long,
        env = "SPINE_DNS_TRUNCATE",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        help_heading = DNS
    )]
    pub dns_truncate: Option<bool>,

    /// File with the token whose rights decide which services and nodes DNS shows in the mode `all` [default:
    /// the anonymous token]
    #[arg(long, env = "SPINE_DNS_TOKEN_FILE", value_name = "FILE", help_heading = DNS)]
    pub dns_token_file: Option<PathBuf>,

    /// Addresses for etcd's API. If another process uses the default one, the server starts without it
    /// [default: dev 127.0.0.1:2379, serve off]
    #[arg(
        id = "etcd_addr",
        long = "etcd-addr",
        env = "SPINE_ETCD_ADDR",
        value_name = "HOST:PORT,…|off",
        value_delimiter = ',',
        help_heading = ETCD
    )]
    #[serde(rename = "etcd-addr", default, deserialize_with = "addresses_in_file")]
    pub etcd_addrs: Option<Vec<Listen>>,

    /// Address that clients use for etcd's API, if it differs from the one bound
    #[arg(long, env = "SPINE_ADVERTISE_ETCD_ADDR", value_name = "HOST:PORT", help_heading = ETCD)]
    pub advertise_etcd_addr: Option<HostPort>,

    /// TLS on the port of etcd's API, like --grpc-tls [default: as there]
    #[arg(long, env = "SPINE_ETCD_TLS", value_name = "off|prefer|require", help_heading = ETCD)]
    pub etcd_tls: Option<OrOff<TlsMode>>,

    /// Version of etcd that is reported to its clients [default: 3.6.0]
    #[arg(long, env = "SPINE_ETCD_VERSION", value_name = "VERSION", help_heading = ETCD)]
    pub etcd_version: Option<String>,

    /// Interval between the progress notices of an idle watcher of etcd's API [default: 5s]
    #[arg(long, env = "SPINE_ETCD_PROGRESS_INTERVAL", value_name = "DURATION", help_heading = ETCD)]
    pub etcd_progress_interval: Option<Span>,

    /// Tokens of etcd's users: `simple` or `jwt,priv-key=FILE,sign-method=ES256` [default: simple,ttl=5m]
    #[arg(long, env = "SPINE_ETCD_AUTH_TOKEN", value_name = "KIND", help_heading = ETCD)]
    pub etcd_auth_token: Option<String>,

    /// Storage engine of the log: segment files or sled. Needed only at the first start, because a data
    /// directory keeps its engine [default: segment]
    #[arg(long, env = "SPINE_LOG_ENGINE", value_name = "segment|sled", help_heading = STORAGE)]
    #[serde(default, deserialize_with = "parse_string")]
    pub log_engine: Option<LogEngine>,

    /// Memory that this server may use, at least 256MiB. It refuses what doesn't fit [default: the limit of its
    /// container or unit, or else the machine's memory]
    #[arg(long, env = "SPINE_MEMORY_LIMIT", value_name = "SIZE", value_parser = size, help_heading = STORAGE)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub memory_limit: Option<u64>,

    /// Size of the state in bytes, history included, above which this server rejects writes that make it
    /// grow, while it leads; from 16MiB to 4GiB [default: what the memory of most servers holds, up to 4GiB]
    #[arg(
        long,
        env = "SPINE_STATE_QUOTA_BYTES",
        value_name = "SIZE",
        value_parser = size,
        help_heading = STORAGE
    )]
    #[serde(default, deserialize_with = "size_in_file")]
    pub state_quota_bytes: Option<u64>,

    /// Revisions of the keys' history that this server keeps while it leads [default: 100000, and more while
    /// clients of etcd's API may need them]
    #[arg(long, env = "SPINE_HISTORY_REVISIONS", value_name = "NUMBER", help_heading = STORAGE)]
    pub history_revisions: Option<u64>,

    /// Time after which an overwritten revision is removed from the history [default: off]
    #[arg(long, env = "SPINE_HISTORY_AGE", value_name = "DURATION|off", help_heading = STORAGE)]
    pub history_age: Option<OrOff<Span>>,

    /// Bytes of old key versions that this server keeps at most while it leads, even if that means fewer
    /// revisions; at least 16MiB [default: 128MiB, and more while clients of etcd's API may need them;
    /// at most an eighth of the memory]
    #[arg(
        long,
        env = "SPINE_HISTORY_BYTES",
        value_name = "SIZE",
        value_parser = size,
        help_heading = STORAGE
    )]
    #[serde(default, deserialize_with = "size_in_file")]
    pub history_bytes: Option<u64>,

    /// Destination of the backups that this server writes while it leads: a directory that all servers share,
    /// or an S3 bucket. The usual AWS environment variables give its credentials, region and endpoint
    /// [default: each server with an identity writes into its data directory]
    #[arg(long, env = "SPINE_BACKUP_TO", value_name = "DIR|s3://BUCKET/PREFIX", help_heading = BACKUPS)]
    pub backup_to: Option<BackupTo>,

    /// Interval between two backups [default: 1h]
    #[arg(long, env = "SPINE_BACKUP_EVERY", value_name = "DURATION", help_heading = BACKUPS)]
    pub backup_every: Option<Span>,

    /// Number of this cluster's newest backups to keep. Without --backup-to, 0 turns backups off [default: 48, or 6 in
    /// the data directory]
    #[arg(long, env = "SPINE_BACKUP_KEEP", value_name = "NUMBER", help_heading = BACKUPS)]
    pub backup_keep: Option<usize>,

    /// Limit of open connections on each port [default: 16384]
    #[arg(long, env = "SPINE_CONNECTIONS_MAX", value_name = "NUMBER", help_heading = LIMITS)]
    pub connections_max: Option<usize>,

    /// Limit of the requests that each client may send in a second. Heartbeats, registrations and renewals
    /// are always accepted. A client is the holder of a credential, or a network address if there is none
    /// [default: no limit]
    #[arg(long, env = "SPINE_CLIENT_RATE", value_name = "NUMBER", help_heading = LIMITS)]
    pub client_rate: Option<u32>,

    /// Limit of the requests that each client may have in progress, with blocking queries and watches
    /// [default: no limit]
    #[arg(long, env = "SPINE_CLIENT_REQUESTS_MAX", value_name = "NUMBER", help_heading = LIMITS)]
    pub client_requests_max: Option<u32>,

    /// Limit of open connections from each network address, on all ports for clients [default: no limit]
    #[arg(long, env = "SPINE_CLIENT_CONNECTIONS_MAX", value_name = "NUMBER", help_heading = LIMITS)]
    pub client_connections_max: Option<u32>,

    /// Lowest level that is logged: error, warn, info, debug or trace. Read again at SIGHUP. `RUST_LOG` takes
    /// precedence [default: info]
    #[arg(long, env = "SPINE_LOG_LEVEL", value_name = "LEVEL", hide_possible_values = true, help_heading = TELEMETRY)]
    pub log_level: Option<LogLevel>,

    /// Format of the log on standard error [default: text]
    #[arg(long, env = "SPINE_LOG_FORMAT", value_name = "text|json", help_heading = TELEMETRY)]
    pub log_format: Option<LogFormat>,

    /// Addresses for metrics and health alone, without TLS and without credentials [default: off]
    #[arg(
        long,
        env = "SPINE_METRICS_ADDR",
        value_name = "HOST:PORT,…|off",
        value_delimiter = ',',
        help_heading = TELEMETRY
    )]
    #[serde(default, deserialize_with = "addresses_in_file")]
    pub metrics_addr: Option<Vec<Listen>>,

    /// Send traces to this OpenTelemetry collector, by OTLP over HTTP, which usually has port 4318 [default:
    /// none]
    #[arg(
        long,
        env = "SPINE_OTLP_ENDPOINT",
        value_name = "URL",
        hide_env_values = true,
        help_heading = TELEMETRY
    )]
    pub otlp_endpoint: Option<String>,
}
