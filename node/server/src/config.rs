//! Configuration of a server. Flags take precedence over environment variables, these over the file of
//! `--config`, that over the settings of a [`ServerIdentity`], and those over the defaults. The result is one
//! validated [`Config`], which needs no further checks.
//!
//! An option that this release doesn't support is an error here, before anything is opened. A server never
//! runs with only a part of its configuration.

mod addresses;
mod backups;
mod clients;
mod declare;
mod dns;
mod etcd;
mod file;
mod governance;
mod history;
mod memory;
mod node_meta;
mod options;
mod shown;
mod tls;
mod values;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use spine_core::{Command, NodeName};
use spine_registry::memory::MemoryLimit;
use spine_registry::registration::HeartbeatTtl;
pub use spine_replica::Malformed;
use spine_replica::{
    World,
    leader::{GivenLimits, HistoryCeiling, HistoryKept, Quota, RulesHold},
    log_directory::LogDirectory,
    peer::PeerTlsSettings,
    raft::{Peer, Timing},
    startup::{data_directory::has_cluster, founders::Founders},
};
use spine_storage::log::{LogEngine, LogHooks, LogOptions};

use self::addresses::{advertised, endpoint};
pub(crate) use self::backups::LOCAL_BACKUPS;
pub use self::{
    addresses::Endpoint,
    backups::{BackupTo, Backups},
    clients::ClientLimits,
    dns::{DnsConfig, Recursor, ServiceTtl},
    etcd::EtcdConfig,
    file::is_pipe,
    governance::{GovernanceConfig, ModeSource, Secret},
    options::Options,
    tls::{ClientAuth, ClientCertificates, GrpcTls, Https, PortTls, TlsVersion},
    values::{Founder, HostPort, Listen, LogFormat, LogLevel, OrAlways, OrOff, Span},
};
pub use crate::identity::ServerIdentity;
use crate::unquoted::without_values;

/// Default values of options.
pub mod defaults {
    use std::time::Duration;

    /// Consul's default, which clients send as `?dc=`.
    pub const DATACENTER: &str = "dc1";
    /// Loopback. An operator who wants access from other machines has to ask for it, knowing how writes are
    /// governed.
    pub const BIND_HOST: &str = "127.0.0.1";
    /// Consul's port for the HTTP API, which its clients assume.
    pub const HTTP_PORT: u16 = 8500;
    /// Consul's port for HTTPS.
    pub const HTTPS_PORT: u16 = 8501;
    /// Consul's gRPC port, where the proxies of a service mesh will look for xDS.
    pub const GRPC_PORT: u16 = 8502;
    /// etcd's port for clients.
    pub const ETCD_PORT: u16 = 2379;
    /// Consul's port for DNS.
    pub const DNS_PORT: u16 = 8600;
    /// Consul's domain, which its users have in their configurations, and our own.
    pub(crate) const DNS_DOMAINS: [&str; 2] = ["consul", "spine"];
    /// Consul's port for servers.
    pub const PEER_PORT: u16 = 8300;
    /// Shortest allowed age limit of the keys' history. A watcher that loses its connection comes back within
    /// this time.
    pub(crate) const HISTORY_AGE_MIN: Duration = Duration::from_mins(1);
    /// Open connections on each port. A blocking query holds one, and each takes about 20 KiB.
    pub const CONNECTIONS_MAX: usize = 16_384;
    /// Time limit of a stop, unless the servers are far apart.
    pub(crate) const STOP_WITHIN: Duration = Duration::from_secs(2);
    /// Part of that time for the requests in flight.
    pub const DRAIN: Duration = super::drain(STOP_WITHIN);
}

/// Command that started the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// `spine dev`: for development. No option is required, and the data is temporary unless a directory is
    /// given.
    Dev,
    /// `spine serve`: for production.
    Serve,
}

/// A validated configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Command that started the server.
    pub mode: Mode,
    /// Name of this server.
    pub name: NodeName,
    /// Name of the datacenter.
    pub datacenter: String,
    /// Metadata of this server's node in the catalog.
    pub node_meta: BTreeMap<Arc<str>, Arc<str>>,
    /// Directory of the log and the checkpoints. `None`: a temporary directory.
    pub data_dir: Option<PathBuf>,
    /// Storage engine of the log.
    pub log_engine: LogEngine,
    /// Address for Consul's HTTP API, the web UI and the metrics.
    pub http: Option<Endpoint>,
    /// Address for the same services over TLS.
    pub https: Option<Https>,
    /// Path of a Unix socket with the same services.
    pub http_socket: Option<PathBuf>,
    /// Address for metrics and health alone.
    pub metrics: Option<Endpoint>,
    /// Address for the native gRPC API.
    pub grpc: Option<Endpoint>,
    /// TLS on that address. `None`: plain text only.
    pub grpc_tls: Option<GrpcTls>,
    /// etcd's API.
    pub etcd: EtcdConfig,
    /// DNS.
    pub dns: DnsConfig,
    /// Address for the other servers.
    pub peer: Option<Endpoint>,
    /// TLS between servers. `None`: plain text.
    pub peer_tls: Option<PeerTlsSettings>,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// Servers that form the cluster on their first start, this one included. Empty if the option wasn't
    /// given: this server is alone.
    pub founders: Founders,
    /// Peer addresses of an existing cluster. A server with an empty data directory joins it. A member uses
    /// them to find the other servers.
    pub join: Vec<HostPort>,
    /// Member that this server replaces when it joins.
    pub replace: Option<NodeName>,
    /// Time to live of the heartbeats that are inferred from repeated registrations.
    pub default_service_ttl: HeartbeatTtl,
    /// History of the keys that this server keeps while it leads.
    pub history: HistoryKept,
    /// Limits up to which it keeps more for clients of etcd's API.
    pub history_ceiling: HistoryCeiling,
    /// Time that a newer feature level waits before this server enables it as leader.
    pub rules_hold: RulesHold,
    /// Size limit of the state that this server enforces while it leads.
    pub quota: Quota,
    /// Memory that this server may use. `None`: it follows that of the process.
    pub memory_limit: Option<MemoryLimit>,
    /// Limits of the state that hold whatever the memory is.
    pub given_limits: GivenLimits,
    /// Scheduled backups. `None`: no backups.
    pub backups: Option<Backups>,
    /// Requests that need a credential, and the first credential.
    pub governance: GovernanceConfig,
    /// Files with the sealing keys, the newest first.
    pub seal_keys: Vec<PathBuf>,
    /// Networks that probes may reach. `None`: all except those that are always denied.
    pub probe_allow: Option<Vec<ipnet::IpNet>>,
    /// Limit of open connections on each port.
    pub connections_max: usize,
    /// Limits for each client.
    pub client_limits: ClientLimits,
    /// Time limit for the requests in flight when the server stops.
    pub drain: Duration,
    /// Time limit of the whole stop.
    pub stop_within: Duration,
    /// Lowest level that is logged.
    pub log_level: LogLevel,
    /// Format of the log.
    pub log_format: LogFormat,
    /// True if core dumps are allowed.
    pub core_dumps: bool,
    /// Directory with definitions of services and checks.
    pub definitions_dir: Option<PathBuf>,
    /// URL of the collector of traces.
    pub otlp_endpoint: Option<url::Url>,
    /// Identity that `spine init` or `spine join` has left in the data directory.
    pub identity: Option<ServerIdentity>,
}

/// Error in the configuration. The command ends with exit code 2.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The configuration file can't be read.
    #[error("can't read the configuration file {}: {source}", .path.display())]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The configuration file is not valid TOML, or has a wrong option or value.
    #[error("the configuration file {} is wrong: {problem}", .path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The parser's error, with the line.
        problem: Box<toml::de::Error>,
    },
    /// An option has an invalid value.
    #[error("{option}: {problem}")]
    Invalid {
        /// Name of the option, as a flag.
        option: &'static str,
        /// Description of the error.
        problem: String,
    },
    /// An option asks for a feature that this release doesn't have.
    #[error("{option}: {what} is not built in this release")]
    NotBuilt {
        /// Name of the option, as a flag.
        option: &'static str,
        /// Name of the feature.
        what: String,
    },
    /// A new server has no option that says how writes are governed.
    #[error(
        "this server has no identity. To add it to a cluster, run `spine join` with an invitation; to found a secure one, \
         run `spine init`.\nWithout them, spine serve needs an option for access control; give one of\n  \
         --initial-management-token-file FILE  everybody finds services, and all else needs a credential\n  \
         --governance all     reads and writes need a credential\n  \
         --governance writes  writes need a credential, and everybody reads all keys\n  \
         --governance open    everybody who reaches a port may do everything"
    )]
    Ungoverned,
}

impl Config {
    /// Warning about the configuration for the log, if there is one.
    pub fn warning(&self) -> Option<String> {
        let data_dir = self.data_dir.as_deref().filter(|path| path.starts_with("~"))?;
        let path = data_dir.display();
        Some(format!(
            "--data-dir: the data is in {path:?}, in a directory with the name `~`, which release 0.3.0 created; stop the server and move \
             the data to your home directory, which `~` stands for now"
        ))
    }

    /// Effects of the settings that their names don't tell, each as a warning.
    pub fn side_effects(&self) -> Vec<String> {
        let mut effects = Vec::new();
        if !self.dns.recursors.is_empty() && self.dns.endpoint.as_ref().is_some_and(|it| !it.is_loopback()) {
            effects.push(
                "--dns-recursors: everybody who reaches the port for DNS can resolve any name; keep it closed to the \
                 internet"
                    .to_owned(),
            );
        }
        let ceilings = [
            ("--history-revisions", self.history_ceiling.revisions.is_some()),
            ("--history-age", self.history.age.is_some()),
            ("--history-bytes", self.history_ceiling.bytes < spine_core::limits::STATE_BYTES_MAX),
        ];
        let given = ceilings.iter().filter(|(_, is_given)| *is_given && self.etcd.endpoint.is_some());
        effects.extend(given.map(|(option, _)| {
            format!(
                "{option}: this also removes history that clients of etcd's API still need; leave it out if they \
                 compact it themselves, as Kubernetes does"
            )
        }));
        effects
    }

    /// Combines the flags with the environment, the file and the defaults, in this order of precedence.
    ///
    /// # Errors
    /// The first invalid value. With a file, the error quotes no text that an option was given.
    pub fn resolve(mode: Mode, flags: Options, file: Option<&Path>) -> Result<Self, ConfigError> {
        Self::resolve_with(flags, file, |options| {
            let identity = options.data_dir.as_deref().map(ServerIdentity::read).transpose();
            let identity = identity.map_err(|error| invalid("--data-dir", error.to_string()))?;
            Self::of(mode, options, identity.flatten())
        })
    }

    /// Combines the flags with the file, and lets `complete` do the rest.
    pub(crate) fn resolve_with(
        flags: Options,
        file: Option<&Path>,
        complete: impl FnOnce(Options) -> Result<Self, ConfigError>,
    ) -> Result<Self, ConfigError> {
        complete(combined(flags, file)?).map_err(|error| match error {
            // The file may hold a token under any option, and errors of a reload reach the log and a client.
            ConfigError::Invalid { option, problem } if file.is_some() => {
                invalid(option, without_values(&problem))
            }
            other => other,
        })
    }

    pub(crate) fn of(
        mode: Mode,
        options: Options,
        identity: Option<ServerIdentity>,
    ) -> Result<Self, ConfigError> {
        let options = options.with_address_lists();
        let (given_engine, is_mode_given) = (options.log_engine, options.governance.is_some());
        let options = match &identity {
            Some(identity) => {
                identity.complete(options).map_err(|error| invalid("--data-dir", error.to_string()))?
            }
            None => options,
        };
        let options = tls::with_defaults(options);
        check_governance(mode, &options)?;
        let name = name(&options)?;
        let founders = founders(&name, options.initial_cluster.as_deref())?;
        let join = options.join.clone().unwrap_or_default();
        let backups = Backups::resolve(&options, identity.is_some())?;
        let governance = GovernanceConfig::resolve(mode, &options, is_mode_given, identity.as_ref())?;
        let replace = replace(&name, &join, options.replace.as_deref())?;
        let datacenter = datacenter(&options)?;
        let peer_tls = tls::peers(&options, &datacenter)?;
        let client_ports = tls::client_ports(&options)?;
        let client_limits = ClientLimits::of(&options)?;
        let (history, history_ceiling) = history::resolve(&options)?;
        let timing = timing(options.peer_round_trip)?;
        let stop_within = stop_within(options.stop_within, timing)?;
        let dns = DnsConfig::resolve(mode, &options)?;
        let config = Self {
            mode,
            datacenter,
            node_meta: node_meta::resolve(options.node_meta.as_deref())?,
            etcd: EtcdConfig::resolve(mode, &options, client_ports.etcd)?,
            data_dir: data_dir(mode, &options)?,
            log_engine: given_engine
                .unwrap_or_else(|| kept_log_engine(options.data_dir.as_deref(), options.log_engine)),
            http: http(&options)?,
            grpc: grpc(&options)?,
            metrics: endpoint("--metrics-addr", options.metrics_addr.as_deref(), None)?,
            https: client_ports.https,
            http_socket: http_socket(options.http_socket)?,
            grpc_tls: client_ports.grpc,
            dns,
            peer: peer(&name, &founders, &join, options.peer_addr, options.advertise_peer_addr.as_ref())?,
            peer_tls,
            timing,
            founders,
            join,
            replace,
            default_service_ttl: service_ttl(options.default_service_ttl)?,
            history,
            history_ceiling,
            rules_hold: rules_hold(options.rules_hold),
            quota: quota(options.state_quota_bytes)?,
            memory_limit: memory::resolve(options.memory_limit)?,
            given_limits: GivenLimits {
                quota: options.state_quota_bytes.is_some(),
                history_bytes: options.history_bytes.is_some(),
            },
            backups,
            governance,
            client_limits,
            seal_keys: seal_keys(options.seal_key, options.ca_seal_key, options.old_seal_key)?,
            probe_allow: options.probe_allow,
            connections_max: at_least_one(
                "--connections-max",
                options.connections_max,
                defaults::CONNECTIONS_MAX,
            )?,
            drain: drain(stop_within),
            stop_within,
            log_level: options.log_level.unwrap_or_default(),
            log_format: options.log_format.unwrap_or_default(),
            core_dumps: options.core_dumps.unwrap_or_default(),
            definitions_dir: options.config_dir,
            otlp_endpoint: options.otlp_endpoint.as_deref().map(otlp_endpoint).transpose()?,
            identity,
            name,
        };
        config.check_protection()?;
        Ok(config)
    }
}

/// Combines the flags with the file.
pub(crate) fn combined(flags: Options, file: Option<&Path>) -> Result<Options, ConfigError> {
    let in_file = file.map(|path| file::read(&at_home(path))).transpose()?;
    Ok(with_home(flags.or(in_file.unwrap_or_default())))
}

fn otlp_endpoint(text: &str) -> Result<url::Url, ConfigError> {
    let url = url::Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or_else(|| invalid("--otlp-endpoint", "expected a URL such as http://localhost:4318"))
}

/// Replaces a leading `~` in paths by the user's home directory. A shell does this only at the beginning of a
/// word.
fn with_home(options: Options) -> Options {
    let at_home = |path: Option<PathBuf>| path.as_deref().map(at_home);
    Options {
        data_dir: at_home(options.data_dir),
        config_dir: at_home(options.config_dir),
        tls_cert: at_home(options.tls_cert),
        tls_key: at_home(options.tls_key),
        tls_client_ca: at_home(options.tls_client_ca),
        tls_crl: at_home(options.tls_crl),
        peer_tls_crl: at_home(options.peer_tls_crl),
        peer_tls_cert: at_home(options.peer_tls_cert),
        peer_tls_key: at_home(options.peer_tls_key),
        peer_tls_ca: at_home(options.peer_tls_ca),
        http_socket: at_home(options.http_socket),
        ca_seal_key: at_home(options.ca_seal_key),
        seal_key: at_home(options.seal_key),
        old_seal_key: at_home(options.old_seal_key),
        initial_management_token_file: at_home(options.initial_management_token_file),
        kubernetes_token_file: at_home(options.kubernetes_token_file),
        dns_token_file: at_home(options.dns_token_file),
        ..options
    }
}

/// Files with the sealing keys, the newest first. `ca_key` comes from the earlier name of the option for the
/// newest one.
fn seal_keys(
    newest: Option<PathBuf>,
    ca_key: Option<PathBuf>,
    old: Option<PathBuf>,
) -> Result<Vec<PathBuf>, ConfigError> {
    if newest.is_none() && ca_key.is_none() && old.is_some() {
        return Err(invalid("--old-seal-key", "needs --seal-key, the key that replaces it"));
    }
    Ok([newest, ca_key, old].into_iter().flatten().collect())
}

fn at_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        // Release 0.3.0 created a directory with the name `~`. If it exists, it is used further.
        (Ok(below), Some(home)) if !path.exists() => home.join(below),
        _ => path.to_owned(),
    }
}

/// Refuses a new server that is told nothing about access control. A member has the mode of its cluster, and a first
/// management token asks for a governed one.
fn check_governance(mode: Mode, options: &Options) -> Result<(), ConfigError> {
    let is_member = |data_dir: &Path| {
        let log = LogOptions { engine: kept_log_engine(Some(data_dir), None), ..LogOptions::default() };
        // A directory that can't be read is reported when the node starts.
        has_cluster(&World::real(), data_dir, log).unwrap_or(true)
    };
    let is_known = mode == Mode::Dev
        || options.governance.is_some()
        || options.initial_management_token.is_some()
        || options.initial_management_token_file.is_some()
        || options.data_dir.as_deref().is_some_and(is_member);
    if is_known { Ok(()) } else { Err(ConfigError::Ungoverned) }
}

/// Path of an unreadable file as an error may show it. The value may be the token or the key itself, so it is
/// `...` unless its first directory exists, or it has an extension such as `.pem`.
pub(crate) fn shown_path(path: &Path) -> &Path {
    let has_extension = path.extension().is_some_and(|extension| extension.len() <= "token".len());
    let is_path = has_extension || path.ancestors().any(|start| start.parent().is_some() && start.exists());
    if is_path { path } else { Path::new("...") }
}

/// Error in an option. `problem` must have given texts in double quotes, by which [`Config::resolve`] finds
/// and removes them.
pub(crate) fn invalid(option: &'static str, problem: impl Into<String>) -> ConfigError {
    ConfigError::Invalid { option, problem: problem.into() }
}

fn name(options: &Options) -> Result<NodeName, ConfigError> {
    let machine = || rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = options.name.clone().unwrap_or_else(machine);
    // The name is part of URLs, and later of DNS names and certificates.
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if !name.chars().all(plain) {
        return Err(invalid("--name", format!("{name:?} holds more than letters, digits, '-', '_' and '.'")));
    }
    NodeName::parse(&name).map_err(|error| invalid("--name", error.to_string()))
}

fn datacenter(options: &Options) -> Result<String, ConfigError> {
    let name = options.datacenter.as_deref().unwrap_or(defaults::DATACENTER);
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    if name.is_empty() || name.len() > 64 || !name.chars().all(plain) {
        return Err(invalid("--datacenter", format!("{name:?} is not 1 to 64 of a-z, 0-9, '-' and '_'")));
    }
    Ok(name.to_owned())
}

fn data_dir(mode: Mode, options: &Options) -> Result<Option<PathBuf>, ConfigError> {
    match (mode, &options.data_dir) {
        (Mode::Serve, None) => Err(invalid("--data-dir", "spine serve needs a directory for its data")),
        (_, Some(path)) if path.as_os_str().is_empty() => {
            Err(invalid("--data-dir", "it is empty; name a directory"))
        }
        (Mode::Dev | Mode::Serve, given) => Ok(given.clone()),
    }
}

/// Engine of a server that is given none: that of its log, or else the one that it was set up with.
pub(crate) fn kept_log_engine(data_dir: Option<&Path>, set_up: Option<LogEngine>) -> LogEngine {
    let engine = set_up.unwrap_or_default();
    let options = LogOptions { engine, ..LogOptions::default() };
    // A directory that can't be read is reported when the node starts.
    let log = data_dir
        .and_then(|dir| LogDirectory::of_either(&World::real(), dir, options, LogHooks::fatal(|_| {})).ok());
    log.map_or(engine, |log| log.engine())
}

fn http(options: &Options) -> Result<Option<Endpoint>, ConfigError> {
    let endpoint = endpoint("--http-addr", options.http_addrs.as_deref(), Some(defaults::HTTP_PORT))?;
    advertised(endpoint, "--advertise-http-addr", options.advertise_http_addr.as_ref())
}

fn grpc(options: &Options) -> Result<Option<Endpoint>, ConfigError> {
    let endpoint = endpoint("--grpc-addr", options.grpc_addrs.as_deref(), Some(defaults::GRPC_PORT))?;
    advertised(endpoint, "--advertise-grpc-addr", options.advertise_grpc_addr.as_ref())
}

fn http_socket(given: Option<PathBuf>) -> Result<Option<PathBuf>, ConfigError> {
    match given {
        Some(path) if path.as_os_str().is_empty() => Err(invalid("--http-socket", "the path is empty")),
        given => Ok(given),
    }
}

fn founders(name: &NodeName, given: Option<&[Founder]>) -> Result<Founders, ConfigError> {
    let Some(given) = given else {
        return Ok(Founders::default());
    };
    let peers =
        given.iter().map(|founder| Peer { name: founder.name.clone(), address: founder.peer.to_string() });
    Founders::new(name.as_str(), peers).map_err(|error| invalid("--initial-cluster", error.to_string()))
}

/// Parses the member to replace. Only a server that joins can replace one.
fn replace(name: &NodeName, join: &[HostPort], given: Option<&str>) -> Result<Option<NodeName>, ConfigError> {
    let Some(given) = given else { return Ok(None) };
    let wrong = |problem: String| Err(invalid("--replace", problem));
    if join.is_empty() {
        return wrong(
            "only a server that joins a cluster can replace a member; use `spine join` or --join".to_owned(),
        );
    }
    match NodeName::parse(given) {
        Ok(old) if old == *name => wrong(format!(
            "{old} is this server's own name; a server replaces a member of the same name without this option, so leave it out"
        )),
        Ok(old) => Ok(Some(old)),
        Err(error) => wrong(error.to_string()),
    }
}

/// Resolves the address for the other servers. If --initial-cluster has an address for this server, that is
/// the default.
fn peer(
    name: &NodeName,
    founders: &Founders,
    join: &[HostPort],
    listen: Option<Listen>,
    advertise: Option<&HostPort>,
) -> Result<Option<Endpoint>, ConfigError> {
    let joins = !join.is_empty();
    let listed = founders.address(name.as_str());
    let listed: Option<HostPort> =
        listed.map(|address| address.parse().expect("the address was made from a HostPort"));
    if let (Some(listed), Some(advertise)) = (&listed, advertise)
        && listed != advertise
    {
        let problem = format!(
            "{advertise}, but --initial-cluster has {listed} for this server; give the same address in both"
        );
        return Err(invalid("--advertise-peer-addr", problem));
    }
    let bind = match (listen, &listed) {
        (Some(OrOff::On(bind)), _) => Some(bind),
        (Some(OrOff::Off), _) if founders.len() > 1 => {
            let problem = "off, but --initial-cluster names other servers, which must reach this one";
            return Err(invalid("--peer-addr", problem));
        }
        (Some(OrOff::Off), _) if joins => {
            let problem = "off, but --join names other servers, which must reach this one";
            return Err(invalid("--peer-addr", problem));
        }
        (None, Some(listed)) if founders.len() > 1 => Some(listed.clone()),
        (None, None) if joins => Some(HostPort::new(defaults::BIND_HOST, defaults::PEER_PORT)),
        (None | Some(OrOff::Off), _) => None,
    };
    match (bind, listed.or(advertise.cloned())) {
        (Some(bind), advertise) => {
            let peer = Endpoint { advertise, ..Endpoint::at(bind) };
            check_reachable(&peer, join)?;
            Ok(Some(peer))
        }
        (None, _) if advertise.is_some() => {
            Err(invalid("--advertise-peer-addr", "the listener is off, so there is no address to advertise"))
        }
        (None, _) => Ok(None),
    }
}

/// Rejects a loopback address for a server that joins a cluster on other machines. The cluster would accept
/// it, but could never reach it.
fn check_reachable(peer: &Endpoint, join: &[HostPort]) -> Result<(), ConfigError> {
    let own = peer.advertise.as_ref().unwrap_or(&peer.bind);
    match join.iter().find(|seed| !seed.is_loopback()) {
        Some(seed) if own.is_loopback() => Err(invalid(
            "--peer-addr",
            format!(
                "{own} is a loopback address, and the server at {seed} (--join) can't reach this server there; give an address \
                 that the other servers can reach"
            ),
        )),
        _ => Ok(()),
    }
}

fn service_ttl(given: Option<OrOff<Span>>) -> Result<HeartbeatTtl, ConfigError> {
    match given.map(OrOff::on) {
        None => Ok(HeartbeatTtl::Default),
        Some(None) => Ok(HeartbeatTtl::Off),
        // With less, the delays of requests would decide whether repeats are even.
        Some(Some(Span(ttl))) if ttl < Duration::from_secs(2) => {
            Err(invalid("--default-service-ttl", format!("{ttl:?} is too short; the least is 2s")))
        }
        Some(Some(Span(ttl))) => Ok(HeartbeatTtl::Given(ttl.into())),
    }
}

fn stop_within(given: Option<Span>, timing: Timing) -> Result<Duration, ConfigError> {
    match given {
        // A transfer of leadership takes up to three round trips, and gets three tenths of the time.
        None => Ok(defaults::STOP_WITHIN.max(timing.round_trip() * 10)),
        Some(Span(time)) if (defaults::STOP_WITHIN..=Duration::from_hours(1)).contains(&time) => Ok(time),
        Some(_) => Err(invalid("--stop-within", "it must be from 2s to 1h")),
    }
}

const fn drain(stop_within: Duration) -> Duration {
    stop_within.saturating_mul(7).checked_div(20).expect("not divided by 0")
}

fn timing(round_trip: Option<Span>) -> Result<Timing, ConfigError> {
    let Some(Span(round_trip)) = round_trip else {
        return Ok(Timing::default());
    };
    let too_long = || {
        let problem = format!("{round_trip:?} is too long; the most is 1s");
        invalid("--peer-round-trip", problem)
    };
    Timing::for_round_trip(round_trip).ok_or_else(too_long)
}

fn rules_hold(given: Option<OrAlways<Span>>) -> RulesHold {
    match given {
        None => RulesHold::default(),
        Some(OrAlways::Always) => RulesHold::Always,
        Some(OrAlways::As(Span(hold))) => RulesHold::For(hold),
    }
}

fn quota(given: Option<u64>) -> Result<Quota, ConfigError> {
    let Some(bytes) = given else {
        return Ok(Quota::default());
    };
    let set = Command::QuotaSet(bytes);
    set.check().map_err(|error| invalid("--state-quota-bytes", error.to_string()))?;
    Ok(Quota(bytes))
}

fn at_least_one(option: &'static str, given: Option<usize>, default: usize) -> Result<usize, ConfigError> {
    match given {
        Some(0) => Err(invalid(option, "must be at least 1")),
        given => Ok(given.unwrap_or(default)),
    }
}
