//! Options of `spine agent`, made into checked [`Settings`].

mod join;

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use clap::builder::BoolishValueParser;
use spine_core::NodeName;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::Invitation;
use spine_server::{
    config::{HostPort, Listen, LogFormat, LogLevel, OrOff, Secret, Span, defaults},
    definitions::{ClientSettings, DefinitionFiles, FileOptions},
};

use self::join::Join;
use super::{
    address, joining, lease,
    servers::{ServerAddress, TlsSettings, with_port},
    tokens::{Token, TokenKind},
};
use crate::limits::{AGENT_LEASE_MAX, AGENT_LEASE_MIN};

/// Port on which today's programs look for the DNS of Consul's agent.
pub(super) const DNS_PORT: u16 = 8600;
/// Port of a recursor that names none.
const RECURSOR_PORT: u16 = 53;
/// Default time to live of the host's lease. An agent may be restarted within this time.
const LEASE_DEFAULT: Duration = Duration::from_secs(30);

// Headings of the help, which lists them in the order of their first options.
const CLUSTER: &str = "Joining a cluster";
const HOST: &str = "This host";
const SERVICES: &str = "Services and health checks";
const PORTS: &str = "Ports for local programs";
const DNS: &str = "DNS";
const ACCESS: &str = "Credentials and TLS";
const LOGS: &str = "Logs";

/// Options of the agent on a host.
#[derive(clap::Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command")]
pub struct Options {
    /// Invitation from `spine invite host`, or addresses of servers. `https://` stands for TLS. The agent learns
    /// the other servers from these [default: the cluster that it has joined, else `retry_join` of the files in
    /// --config-dir]
    #[arg(
        long,
        env = "SPINE_AGENT_JOIN",
        hide_env_values = true,
        value_name = "INVITATION|HOST[:PORT],…",
        value_delimiter = ',',
        help_heading = CLUSTER
    )]
    join: Vec<Secret>,
    /// File with the invitation. The variable `SPINE_INVITATION` takes the invitation itself
    #[arg(long, env = "SPINE_INVITATION_FILE", value_name = "FILE", help_heading = CLUSTER)]
    invitation_file: Option<PathBuf>,
    /// Join with the invitation and exit. The systemd unit then runs the agent
    #[arg(long, help_heading = CLUSTER)]
    setup_only: bool,
    /// Name of this host's node in the catalog [default: the one in its identity or invitation, else the
    /// machine's host name]
    #[arg(long, env = "SPINE_NAME", value_name = "NAME", help_heading = HOST)]
    name: Option<String>,
    /// Address of this host for the clients of its services [default: the one from which it reaches the
    /// servers]
    #[arg(long, env = "SPINE_ADVERTISE_ADDR", value_name = "HOST", help_heading = HOST)]
    advertise_addr: Option<String>,
    /// Its address for DNS questions of the type A, if --advertise-addr is of IPv6 [default: none]
    #[arg(long, env = "SPINE_ADVERTISE_IPV4_ADDR", value_name = "IP", help_heading = HOST)]
    advertise_ipv4_addr: Option<Ipv4Addr>,
    /// Its address for DNS questions of the type AAAA, if --advertise-addr is of IPv4 [default: none]
    #[arg(long, env = "SPINE_ADVERTISE_IPV6_ADDR", value_name = "IP", help_heading = HOST)]
    advertise_ipv6_addr: Option<Ipv6Addr>,
    /// Its address for the clusters that import its services with --wan-addresses [default: the same]
    #[arg(long, env = "SPINE_ADVERTISE_WAN_ADDR", value_name = "HOST", help_heading = HOST)]
    advertise_wan_addr: Option<String>,
    /// Metadata of this host's node, as KEY=VALUE
    #[arg(
        long,
        env = "SPINE_NODE_META",
        value_name = "KEY=VALUE,…",
        value_delimiter = ',',
        help_heading = HOST
    )]
    node_meta: Vec<NodeMeta>,
    /// Directory for the id of this host's node, and for its services with their tokens [default:
    /// /var/lib/spine-agent for root, else ~/.local/state/spine-agent]
    #[arg(long, env = "SPINE_AGENT_DATA_DIR", value_name = "DIR", help_heading = HOST)]
    data_dir: Option<PathBuf>,
    /// Time after which the services of this host count as critical if nothing is heard from the agent
    /// [default: 30s]
    #[arg(long, env = "SPINE_AGENT_LEASE", value_name = "TIME", help_heading = HOST)]
    lease: Option<Span>,
    /// Remove this host from the catalog when the agent is stopped
    #[arg(long, env = "SPINE_LEAVE_ON_STOP", value_parser = BoolishValueParser::new(), help_heading = HOST)]
    leave_on_stop: bool,
    /// Directory with definitions of this host's services and checks, as Consul's agents read them: files in
    /// JSON and HCL. They are read again at SIGHUP [default: none]
    #[arg(long, env = "SPINE_AGENT_CONFIG_DIR", value_name = "DIR", help_heading = SERVICES)]
    config_dir: Option<PathBuf>,
    /// Run the script checks of definition files, as the agent's user
    #[arg(
        long,
        env = "SPINE_ENABLE_LOCAL_SCRIPT_CHECKS",
        value_parser = BoolishValueParser::new(),
        help_heading = SERVICES
    )]
    pub enable_local_script_checks: bool,
    /// Networks that health probes may reach. Link-local addresses and cloud metadata services are always
    /// denied [default: all others]
    #[arg(
        long,
        env = "SPINE_PROBE_ALLOW",
        value_name = "CIDR,…",
        value_delimiter = ',',
        help_heading = SERVICES
    )]
    probe_allow: Option<Vec<ipnet::IpNet>>,
    /// Address for Consul's HTTP API [default: 127.0.0.1:8500]
    #[arg(long, env = "SPINE_HTTP_ADDR", value_name = "HOST:PORT|off", help_heading = PORTS)]
    http_addr: Option<Listen>,
    /// Address for the gRPC API and xDS [default: 127.0.0.1:8502 if HTTP has
    /// port 8500, unless a server on this machine has that port]
    #[arg(long, env = "SPINE_AGENT_GRPC_ADDR", value_name = "HOST:PORT|off", help_heading = PORTS)]
    grpc_addr: Option<Listen>,
    /// Pass every lookup on to a server. Without this, the agent answers DNS for services, and lists of instances
    /// that block or have `?stale` or `?cached`, from a copy that a new lookup finds at most 7 s old
    #[arg(
        long,
        env = "SPINE_AGENT_NO_SERVICE_COPY",
        value_parser = BoolishValueParser::new(),
        help_heading = PORTS
    )]
    no_service_copy: bool,
    /// Address for DNS [default: 127.0.0.1:8600]
    #[arg(long, env = "SPINE_DNS_ADDR", value_name = "HOST:PORT|off", help_heading = DNS)]
    dns_addr: Option<Listen>,
    /// Domains of the cluster, which never go to --recursors [default: consul]
    #[arg(
        long,
        env = "SPINE_AGENT_DNS_DOMAIN",
        value_name = "DOMAIN,…",
        value_delimiter = ',',
        help_heading = DNS
    )]
    dns_domain: Vec<String>,
    /// DNS servers for names outside of --dns-domain [default: those of the servers]
    #[arg(
        long,
        env = "SPINE_AGENT_RECURSORS",
        value_name = "HOST[:PORT],…",
        value_delimiter = ',',
        help_heading = DNS
    )]
    recursors: Vec<String>,
    /// DNS ports of the servers, which are then asked directly [default: queries use the HTTP connections]
    #[arg(
        long,
        env = "SPINE_AGENT_DNS_SERVERS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        help_heading = DNS
    )]
    dns_servers: Option<Vec<HostPort>>,
    /// Credential of the agent itself. It needs `node:write` for this host's node [default: the one that it got
    /// with its invitation]
    #[arg(long, env = "SPINE_TOKEN", hide_env_values = true, help_heading = ACCESS)]
    token: Option<String>,
    /// File that holds this credential. It is read again for each call
    #[arg(long, env = "SPINE_TOKEN_FILE", value_name = "FILE", help_heading = ACCESS)]
    token_file: Option<PathBuf>,
    /// File with a credential for the services of definition files that have no token, and for services whose
    /// own token has ended
    #[arg(long, env = "SPINE_AGENT_REGISTRATION_TOKEN_FILE", value_name = "FILE", help_heading = ACCESS)]
    registration_token_file: Option<PathBuf>,
    /// Credential for DNS, and for the HTTP requests of programs that send none. Every program of this host
    /// then has its rights
    #[arg(
        long,
        env = "SPINE_AGENT_DEFAULT_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = ACCESS
    )]
    default_token: Option<Secret>,
    /// File with the CAs that sign the certificates of the servers [default: those of the cluster that it has
    /// joined, else those of this machine]
    #[arg(long, alias = "ca-file", env = "SPINE_CA_FILE", value_name = "FILE", help_heading = ACCESS)]
    tls_ca: Option<PathBuf>,
    /// File with a certificate that the servers may ask for
    #[arg(
        long,
        env = "SPINE_CLIENT_CERT",
        value_name = "FILE",
        requires = "client_key",
        help_heading = ACCESS
    )]
    client_cert: Option<PathBuf>,
    /// File with the private key of that certificate
    #[arg(
        long,
        env = "SPINE_CLIENT_KEY",
        value_name = "FILE",
        requires = "client_cert",
        help_heading = ACCESS
    )]
    client_key: Option<PathBuf>,
    /// Lowest level that is logged: error, warn, info, debug or trace
    #[arg(long, env = "SPINE_LOG_LEVEL", value_name = "LEVEL", hide_possible_values = true, default_value = "info", help_heading = LOGS)]
    pub log_level: LogLevel,
    /// Format of the log on standard error
    #[arg(long, env = "SPINE_LOG_FORMAT", value_name = "text|json", default_value = "text", help_heading = LOGS)]
    pub log_format: LogFormat,
}

/// Checked settings of an agent.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Settings {
    /// HTTP addresses of the servers. Empty until the host's identity has told them.
    pub(super) servers: Vec<ServerAddress>,
    pub(super) invitation: Option<Invitation>,
    /// True if the command only joins: see [`Agent::set_up`](crate::Agent::set_up).
    pub is_setup_only: bool,
    /// True if neither an option nor an invitation names the host, and its identity does.
    pub(super) name_is_from_identity: bool,
    /// Name of the host's node.
    pub name: NodeName,
    /// Directory for the node's id and the store.
    pub(super) data_dir: PathBuf,
    /// Address for Consul's HTTP API.
    pub(super) http: Option<HostPort>,
    /// Address for gRPC. `None`: the default, if it is free.
    pub(super) grpc: Option<Listen>,
    pub(super) dns: DnsSettings,
    pub(super) files: DefinitionFiles,
    /// Address of the host. `None`: the one from which it reaches the servers.
    pub(super) advertise: Option<String>,
    /// Its addresses for the clients of one family.
    pub(super) advertise_ipv4: Option<Ipv4Addr>,
    pub(super) advertise_ipv6: Option<Ipv6Addr>,
    /// Its address for other clusters. `None`: the same.
    pub(super) advertise_wan: Option<String>,
    /// Metadata of the host's node.
    pub(super) node_meta: BTreeMap<String, String>,
    /// Time to live of the host's lease.
    pub(super) lease: Duration,
    pub(super) leaves_on_stop: bool,
    /// True if lookups may be answered from a copy of the services.
    pub(super) keeps_copies: bool,
    pub(super) credentials: BTreeMap<TokenKind, AgentCredential>,
    /// Token of the host's identity, once it has joined with an invitation.
    pub(super) identity_token: Option<Token>,
    pub(super) tls: TlsSettings,
    /// Networks that probes may reach.
    pub(super) probe_allow: Option<Vec<ipnet::IpNet>>,
}

/// Settings of DNS.
#[derive(Clone, Debug)]
pub(super) struct DnsSettings {
    pub(super) address: Option<HostPort>,
    /// DNS ports of the servers, if the options name them.
    pub(super) servers: Option<Vec<HostPort>>,
    pub(super) recursors: Vec<HostPort>,
    pub(super) domains: Vec<String>,
}

/// Credential from the options.
#[derive(Clone, Debug)]
pub(super) enum AgentCredential {
    Token(Token),
    /// File with the token. It is read for each call, so that it can be replaced.
    File(PathBuf),
}

impl AgentCredential {
    /// Reads the token.
    pub(super) fn token(&self) -> io::Result<Token> {
        match self {
            Self::Token(token) => Ok(token.clone()),
            Self::File(path) => match spine_file::read_text(path, SMALL_FILE_BYTES_MAX) {
                Ok(text) => Ok(text.trim().into()),
                // A path that doesn't exist may be the token itself.
                Err(error) if !path.exists() => Err(error),
                Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
            },
        }
    }
}

/// Error in the options. The command ends with exit code 2.
#[derive(Debug, thiserror::Error)]
#[error("{option}: {problem}")]
pub struct InvalidOption {
    option: &'static str,
    problem: String,
}

fn invalid(option: &'static str, problem: impl Into<String>) -> InvalidOption {
    let problem = problem.into();
    InvalidOption { option, problem }
}

impl Options {
    /// Checks the options, and fills in the defaults.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn resolve(self) -> Result<Settings, InvalidOption> {
        let lease = self.lease.map_or(LEASE_DEFAULT, |Span(lease)| lease);
        if !(AGENT_LEASE_MIN..=AGENT_LEASE_MAX).contains(&lease) {
            let problem = format!("{lease:?} is not between {AGENT_LEASE_MIN:?} and {AGENT_LEASE_MAX:?}");
            return Err(invalid("--lease", problem));
        }
        let data_dir = self.data_dir.clone().map_or_else(default_directory, Ok)?;
        let files = DefinitionFiles::new(FileOptions {
            directory: self.config_dir.clone(),
            is_data_dir_used: lease::has_node_id(&data_dir),
            data_dir: data_dir.clone(),
            scripts: self.enable_local_script_checks.then_some(lease),
        });
        // The start reports an error of the files.
        let of_files = files.read_at_start().map_or_default(|definitions| definitions.settings);
        let credentials = self.credentials(&of_files);
        let join = Join::read(&self.join, self.invitation_file.as_deref(), &data_dir)?;
        if self.setup_only && join.invitation.is_none() && join.enrolled.is_none() {
            return Err(invalid("--setup-only", "give --join the line that `spine invite host` prints"));
        }
        let advertise_wan = self.advertise_wan_addr.or(of_files.advertise_addr_wan);
        if advertise_wan.as_deref().is_some_and(address::is_unusable) {
            return Err(invalid(
                "--advertise-wan-addr",
                "no client can use it; give one address, without a port",
            ));
        }
        let name = self.name.or(of_files.node_name);
        let is_named = name.is_some() || join.invitation.as_ref().is_some_and(|it| it.name.is_some());
        let listen = |given: Option<Listen>, port| {
            let default = OrOff::On(HostPort::new(defaults::BIND_HOST, port));
            given.unwrap_or(default).on()
        };
        let or = |given: Vec<String>, otherwise| if given.is_empty() { otherwise } else { given };
        let recursors = or(self.recursors, of_files.recursors);
        let recursors = recursors.iter().map(|text| with_port(text, RECURSOR_PORT));
        let domains = or(self.dns_domain, of_files.domains);
        let mut node_meta = of_files.node_meta;
        node_meta.extend(self.node_meta.into_iter().map(|entry| (entry.key, entry.value)));
        let http = listen(self.http_addr, defaults::HTTP_PORT);
        // An agent on another port than Consul's shares its machine with others.
        let is_usual = http.as_ref().is_some_and(|at| at.port == defaults::HTTP_PORT);
        Ok(Settings {
            servers: join.servers(&of_files.retry_join, !credentials.is_empty())?,
            name: node_name(name, &join, &data_dir)?,
            name_is_from_identity: !is_named && join.enrolled.is_some(),
            invitation: join.invitation,
            is_setup_only: self.setup_only,
            data_dir,
            http,
            grpc: self.grpc_addr.or((!is_usual).then_some(OrOff::Off)),
            dns: DnsSettings {
                address: listen(self.dns_addr, DNS_PORT),
                servers: self.dns_servers,
                recursors: recursors
                    .collect::<Result<_, _>>()
                    .map_err(|text| invalid("--recursors", text))?,
                domains: or(domains, vec!["consul".to_owned()]),
            },
            files,
            advertise: self.advertise_addr.or(of_files.advertise_addr),
            advertise_ipv4: self.advertise_ipv4_addr.or(of_files.advertise_addr_ipv4),
            advertise_ipv6: self.advertise_ipv6_addr.or(of_files.advertise_addr_ipv6),
            advertise_wan,
            node_meta,
            lease,
            leaves_on_stop: self.leave_on_stop,
            keeps_copies: !self.no_service_copy,
            credentials,
            identity_token: None,
            tls: TlsSettings {
                ca: self.tls_ca,
                certificate: self.client_cert.zip(self.client_key),
                server_name: None,
            },
            probe_allow: self.probe_allow,
        })
    }

    fn credentials(&self, of_files: &ClientSettings) -> BTreeMap<TokenKind, AgentCredential> {
        let secret =
            |secret: &Option<Secret>| secret.as_ref().map(|it| AgentCredential::Token(it.expose().into()));
        let file = |file: &Option<PathBuf>| file.clone().map(AgentCredential::File);
        // `--token-file` overrides the variable, and `--token` overrides both.
        let is_overridden = self.token_file.is_some() && std::env::var("SPINE_TOKEN").ok() == self.token;
        let own = self
            .token
            .as_deref()
            .filter(|_| !is_overridden)
            .map(|token| AgentCredential::Token(token.into()));
        let by_kind = [
            (TokenKind::Agent, own.or(file(&self.token_file)).or(secret(&of_files.agent_token))),
            (TokenKind::Default, secret(&self.default_token).or(secret(&of_files.default_token))),
            (
                TokenKind::Registrations,
                file(&self.registration_token_file).or(secret(&of_files.registration_token)),
            ),
        ];
        by_kind.into_iter().filter_map(|(kind, credential)| Some((kind, credential?))).collect()
    }
}

/// Name of the host's node. One that has joined keeps its name, to which its token is bound.
fn node_name(given: Option<String>, join: &Join, data_dir: &Path) -> Result<NodeName, InvalidOption> {
    let joined = join.enrolled.as_ref().map(|enrolled| enrolled.name.clone());
    if let Some((given, joined)) = given.as_ref().zip(joined.as_ref())
        && !given.eq_ignore_ascii_case(joined)
    {
        let rename = joining::way_to_rename(data_dir);
        let problem =
            format!("this host has joined as {joined}, not as {given}; keep that name, or {rename}");
        return Err(invalid("--name", problem));
    }
    let invited = || join.invitation.as_ref()?.name.clone();
    let name = joined.or(given).or_else(invited).unwrap_or_else(machine_name);
    NodeName::parse(&name).map_err(|error| invalid("--name", error.to_string()))
}

pub(super) fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn default_directory() -> Result<PathBuf, InvalidOption> {
    if rustix::process::geteuid().is_root() {
        return Ok("/var/lib/spine-agent".into());
    }
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    let home =
        home.ok_or_else(|| invalid("--data-dir", "this user has no home directory; name a directory"))?;
    Ok(home.join(".local/state/spine-agent"))
}

/// Entry of a node's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeMeta {
    pub(super) key: String,
    pub(super) value: String,
}

impl FromStr for NodeMeta {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not KEY=VALUE"))?;
        Ok(Self { key: key.to_owned(), value: value.to_owned() })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::limits::{AGENT_LEASE_MAX, AGENT_LEASE_MIN};

    pub(crate) fn parse(line: &[&str]) -> Result<Settings, String> {
        let matches =
            Options::augment_args(Command::new("agent").no_binary_name(true)).get_matches_from(line);
        let options = Options::from_arg_matches(&matches).unwrap();
        options.resolve().map_err(|error| error.to_string())
    }

    fn resolve(more: &[&str]) -> Result<Settings, String> {
        parse(&[&["--join", "s1,s2:80", "--data-dir", "data", "--name", "web7"], more].concat())
    }

    #[test]
    fn settings_of_a_consul_file_count_unless_an_option_says_otherwise() {
        let place = tempfile::tempdir().unwrap();
        let text = r#"
            node_name = "edge-4"
            retry_join = ["10.0.0.1:8301"]
            node_meta { rack = "r12" row = "a" }
            recursors = ["10.0.0.53"]
        "#;
        std::fs::write(place.path().join("consul.hcl"), text).unwrap();
        let files = ["--data-dir", "data", "--config-dir", place.path().to_str().unwrap()];
        let shown = |more: &[&str]| {
            let Settings { name, servers, node_meta, dns, .. } = parse(&[&files, more].concat()).unwrap();
            format!("{name} {} {node_meta:?} {}", servers[0], dns.recursors[0])
        };
        assert_eq!(shown(&[]), r#"edge-4 10.0.0.1:8500 {"rack": "r12", "row": "a"} 10.0.0.53:53"#);
        let options = ["--name", "web7", "--join", "s1", "--node-meta", "row=b", "--recursors", "::1"];
        assert_eq!(shown(&options), r#"web7 s1:8500 {"rack": "r12", "row": "b"} [::1]:53"#);
        assert!(parse(&files[..2]).unwrap_err().starts_with("--join: name at least one server"));
    }

    #[test]
    fn tokens_leave_the_host_in_plain_text_only_after_http() {
        let with_token =
            |join| parse(&["--join", join, "--data-dir", "data", "--name", "web7", "--token", "t"]);
        for join in ["http://s1,s2", "https://s1:8501", "localhost,127.0.0.2"] {
            assert!(with_token(join).is_ok(), "{join}");
        }
        for join in ["s1", "localhost,10.0.0.1", "https://s1:8501,s2"] {
            assert!(with_token(join).is_err_and(|error| error.contains("in plain text")), "{join}");
        }
    }

    #[test]
    fn the_defaults_are_the_ports_of_consuls_agent() {
        let settings = resolve(&[]).unwrap();
        let shown = |at: &HostPort| at.to_string();
        assert_eq!(settings.http.as_ref().map(shown).as_deref(), Some("127.0.0.1:8500"));
        assert_eq!(settings.dns.address.as_ref().map(shown).as_deref(), Some("127.0.0.1:8600"));
        assert!(resolve(&["--http-addr", "off"]).unwrap().http.is_none());
    }

    #[test]
    fn a_token_file_is_read_as_editors_save_it() {
        let place = tempfile::tempdir().unwrap();
        let read = |content: &[u8]| {
            std::fs::write(place.path().join("token"), content).unwrap();
            AgentCredential::File(place.path().join("token")).token().map_err(|error| error.to_string())
        };
        assert_eq!(read("\u{feff}secret\r\n".as_bytes()), Ok("secret".into()));
        assert_eq!(read(b"\xff\xfes\0"), Ok("s".into()));
    }

    #[test]
    fn a_lease_is_neither_too_short_nor_too_long() {
        let (least, most) = (AGENT_LEASE_MIN, AGENT_LEASE_MAX);
        for allowed in [least, most] {
            let lease = format!("{}s", allowed.as_secs());
            assert_eq!(resolve(&["--lease", &lease]).unwrap().lease, allowed);
        }
        for wrong in [least.as_secs() - 1, most.as_secs() + 1] {
            let error = resolve(&["--lease", &format!("{wrong}s")]).unwrap_err();
            assert_eq!(
                error,
                format!("--lease: {:?} is not between 3s and 3600s", Duration::from_secs(wrong))
            );
        }
    }
}
