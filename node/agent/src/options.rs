//! Options of `spine agent`, made into checked [`Settings`].

use std::{fmt, io, path::PathBuf, str::FromStr, time::Duration};

use spine_core::NodeName;
use spine_server::config::{HostPort, Listen, LogFormat, LogLevel, OrOff, Secret, Span, defaults};

use crate::limits::{AGENT_LEASE_MAX, AGENT_LEASE_MIN};

/// Port on which today's programs look for the DNS of Consul's agent.
const DNS_PORT: u16 = 8600;
/// Default time to live of the host's lease. An agent may be restarted within this time.
const LEASE_DEFAULT: Duration = Duration::from_secs(30);

/// Options of the agent on a host.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// HTTP addresses of the servers. The port is 8500 unless one is given, and `https://` stands for TLS
    #[arg(
        long,
        env = "SPINE_AGENT_JOIN",
        required = true,
        value_name = "HOST[:PORT],…",
        value_delimiter = ','
    )]
    join: Vec<ServerAddress>,
    /// Name of this host's node in the catalog [default: the machine's host name]
    #[arg(long, env = "SPINE_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Directory for the id of this host's node, the only data on disk [default: /var/lib/spine-agent for
    /// root, else ~/.local/state/spine-agent]
    #[arg(long, env = "SPINE_AGENT_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address for Consul's HTTP API [default: 127.0.0.1:8500]
    #[arg(long, env = "SPINE_HTTP_ADDR", value_name = "HOST:PORT|off")]
    http_addr: Option<Listen>,
    /// Address for DNS [default: 127.0.0.1:8600]
    #[arg(long, env = "SPINE_DNS_ADDR", value_name = "HOST:PORT|off")]
    dns_addr: Option<Listen>,
    /// DNS addresses of the servers [default: the hosts of --join with port 8600]
    #[arg(long, env = "SPINE_AGENT_DNS_SERVERS", value_name = "HOST:PORT,…", value_delimiter = ',')]
    dns_servers: Option<Vec<HostPort>>,
    /// Directory with definitions of this host's services and checks, as Consul's agents read them: files in
    /// JSON and HCL. They are read again at SIGHUP [default: none]
    #[arg(long, env = "SPINE_AGENT_CONFIG_DIR", value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// Address of this host for the clients of its services [default: the one from which it reaches the
    /// servers]
    #[arg(long, env = "SPINE_ADVERTISE_ADDR", value_name = "HOST")]
    advertise_addr: Option<String>,
    /// Metadata of this host's node, as KEY=VALUE
    #[arg(long, env = "SPINE_NODE_META", value_name = "KEY=VALUE,…", value_delimiter = ',')]
    node_meta: Vec<NodeMeta>,
    /// Time after which the services of this host count as critical if nothing is heard from the agent
    /// [default: 30s]
    #[arg(long, env = "SPINE_AGENT_LEASE", value_name = "TIME")]
    lease: Option<Span>,
    /// Credential of the agent itself. It needs `node:write` for this host's node, and `service:read` for its
    /// services
    #[arg(long, env = "SPINE_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File that holds this credential. It is read again for each call
    #[arg(long, env = "SPINE_TOKEN_FILE", value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Credential for the HTTP requests of programs that send none. Every program of this host then has its
    /// rights
    #[arg(long, env = "SPINE_AGENT_DEFAULT_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    default_token: Option<Secret>,
    /// File with the CAs that sign the certificates of the servers [default: the CAs of this machine]
    #[arg(long, alias = "ca-file", env = "SPINE_CA_FILE", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Networks that health probes may reach. Link-local addresses and cloud metadata services are always
    /// denied [default: all others]
    #[arg(long, env = "SPINE_PROBE_ALLOW", value_name = "CIDR,…", value_delimiter = ',')]
    probe_allow: Option<Vec<ipnet::IpNet>>,
    /// Lowest level that is logged: error, warn, info, debug or trace
    #[arg(long, env = "SPINE_LOG_LEVEL", value_name = "LEVEL", default_value = "info")]
    pub log_level: LogLevel,
    /// Format of the log on standard error
    #[arg(long, env = "SPINE_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
}

/// Checked settings of an agent.
#[derive(Clone, Debug)]
pub struct Settings {
    /// HTTP addresses of the servers.
    pub(super) servers: Vec<ServerAddress>,
    /// Name of the host's node.
    pub name: NodeName,
    /// Directory for the node's id.
    pub(super) data_dir: PathBuf,
    /// Address for Consul's HTTP API.
    pub(super) http: Option<HostPort>,
    /// Address for DNS.
    pub(super) dns: Option<HostPort>,
    /// DNS addresses of the servers.
    pub(super) dns_servers: Vec<HostPort>,
    /// Directory with definitions of services and checks.
    pub(super) config_dir: Option<PathBuf>,
    /// Address of the host. `None`: the one from which it reaches the servers.
    pub(super) advertise: Option<String>,
    /// Metadata of the host's node.
    pub(super) node_meta: Vec<NodeMeta>,
    /// Time to live of the host's lease.
    pub(super) lease: Duration,
    /// Credential of the agent itself.
    pub(super) credential: AgentCredential,
    /// Credential for programs that send none.
    pub(super) default_token: Option<Secret>,
    /// File with the CAs of the servers.
    pub(super) tls_ca: Option<PathBuf>,
    /// Networks that probes may reach.
    pub(super) probe_allow: Option<Vec<ipnet::IpNet>>,
}

/// Credential of the agent itself.
#[derive(Clone, Default)]
pub(super) enum AgentCredential {
    #[default]
    None,
    Token(String),
    /// File with the token. It is read for each call, so that it can be replaced.
    File(PathBuf),
}

impl AgentCredential {
    /// Reads the token.
    pub(super) fn token(&self) -> io::Result<Option<String>> {
        match self {
            Self::None => Ok(None),
            Self::Token(token) => Ok(Some(token.clone())),
            Self::File(path) => Ok(Some(std::fs::read_to_string(path)?.trim().to_owned())),
        }
    }
}

impl fmt::Debug for AgentCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Token(_) => "a token",
            Self::File(_) => "a file with a token",
        })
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
        let machine = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = self.name.unwrap_or_else(machine);
        let name = NodeName::parse(&name).map_err(|error| invalid("--name", error.to_string()))?;
        let lease = self.lease.map_or(LEASE_DEFAULT, |Span(lease)| lease);
        if !(AGENT_LEASE_MIN..=AGENT_LEASE_MAX).contains(&lease) {
            let problem = format!("{lease:?} is not between {AGENT_LEASE_MIN:?} and {AGENT_LEASE_MAX:?}");
            return Err(invalid("--lease", problem));
        }
        let dns_of = |server: &ServerAddress| HostPort::new(&server.at.host, DNS_PORT);
        let dns_servers = self.dns_servers;
        let listen = |given: Option<Listen>, port| {
            let default = OrOff::On(HostPort::new(defaults::BIND_HOST, port));
            given.unwrap_or(default).on()
        };
        Ok(Settings {
            name,
            data_dir: match self.data_dir {
                Some(directory) => directory,
                None => default_directory()?,
            },
            http: listen(self.http_addr, defaults::HTTP_PORT),
            dns: listen(self.dns_addr, DNS_PORT),
            dns_servers: dns_servers.unwrap_or_else(|| self.join.iter().map(dns_of).collect()),
            servers: self.join,
            config_dir: self.config_dir,
            advertise: self.advertise_addr,
            node_meta: self.node_meta,
            lease,
            credential: match (self.token, self.token_file) {
                (Some(token), _) => AgentCredential::Token(token),
                (None, Some(file)) => AgentCredential::File(file),
                (None, None) => AgentCredential::None,
            },
            default_token: self.default_token,
            tls_ca: self.tls_ca,
            probe_allow: self.probe_allow,
        })
    }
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

/// HTTP address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServerAddress {
    /// True if the connection uses TLS.
    pub(super) tls: bool,
    pub(super) at: HostPort,
}

impl FromStr for ServerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().trim_end_matches('/');
        let (tls, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            Some((scheme, _)) => return Err(format!("servers speak http and https, not {scheme}")),
            None => (false, text),
        };
        let has_port =
            rest.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let port = defaults::HTTP_PORT;
        let full = match rest {
            _ if has_port => rest.to_owned(),
            _ if rest.contains(':') && !rest.starts_with('[') => format!("[{rest}]:{port}"),
            _ => format!("{rest}:{port}"),
        };
        let at = full.parse().map_err(|_| format!("{text:?} is not HOST or HOST:PORT"))?;
        Ok(Self { tls, at })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https://" } else { "" };
        write!(f, "{scheme}{}", self.at)
    }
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
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::limits::{AGENT_LEASE_MAX, AGENT_LEASE_MIN};

    fn server(text: &str) -> Option<String> {
        text.parse::<ServerAddress>().ok().map(|server| server.to_string())
    }

    #[test]
    fn a_server_is_a_host_with_or_without_scheme_and_port() {
        let cases = [
            ("s1", "s1:8500"),
            ("10.0.0.1:80", "10.0.0.1:80"),
            ("http://s1", "s1:8500"),
            ("https://s1:8501/", "https://s1:8501"),
            ("fd00::1", "[fd00::1]:8500"),
            ("[fd00::1]", "[fd00::1]:8500"),
            ("[fd00::1]:80", "[fd00::1]:80"),
        ];
        for (given, shown) in cases {
            assert_eq!(server(given).as_deref(), Some(shown), "{given}");
        }
        for wrong in ["", "s1:http", "ftp://s1", "s1/v1", "https://"] {
            assert_eq!(server(wrong), None, "{wrong}");
        }
    }

    fn resolve(more: &[&str]) -> Result<Settings, String> {
        let line = ["agent", "--join", "s1,s2:80", "--data-dir", "data", "--name", "web7"];
        let matches = Options::augment_args(Command::new("agent")).get_matches_from(line.iter().chain(more));
        let options = Options::from_arg_matches(&matches).unwrap();
        options.resolve().map_err(|error| error.to_string())
    }

    #[test]
    fn the_defaults_are_the_ports_of_consuls_agent() {
        let settings = resolve(&[]).unwrap();
        let shown = |at: &HostPort| at.to_string();
        assert_eq!(settings.http.as_ref().map(shown).as_deref(), Some("127.0.0.1:8500"));
        assert_eq!(settings.dns.as_ref().map(shown).as_deref(), Some("127.0.0.1:8600"));
        let dns_servers: Vec<_> = settings.dns_servers.iter().map(shown).collect();
        assert_eq!(dns_servers, ["s1:8600", "s2:8600"]);
        assert!(resolve(&["--http-addr", "off"]).unwrap().http.is_none());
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
