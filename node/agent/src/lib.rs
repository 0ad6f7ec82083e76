//! The agent on a host: `spine agent`. It listens where today's programs look for Consul's agent.
//!
//! ```text
//!  programs ──► listen ──► proxy ──► servers ──► HTTP port of a server
//!                            │
//!                            └──► kept: the last responses, for the time without a server
//!  host:    registers the node and what definition files say, and renews its lease
//!  checks:  learns the checks of the host's services, runs them, and reports changes
//!  dns:     passes on DNS questions, and keeps the last responses
//! ```
//!
//! The servers hold the whole state. The agent sends them the requests of the host's programs, with the name
//! of its node, and the calls of `/v1/agent/` then act on that node. On disk it has only the id of the node.
//! So nothing is lost if it is killed, and started again while its lease runs.
//!
//! [`read`] and [`kept`] decide and change nothing outside. Everything runs on one thread.
//!
//! The crate depends on `spine-server` for options, definition files and ports, and on `spine-replica` for
//! probes and connections. It starts no replica.

mod cache;
mod checks;
mod dns;
mod host;
mod kept;
pub mod limits;
mod listen;
mod local;
mod options;
mod proxy;
mod read;
mod servers;
mod tokens;

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use rustls::ClientConfig;
use spine_core::NodeName;
use spine_replica::{
    connector::{self, SystemRoots},
    probe::{Guard, NetProber},
    tls::{PemFile, TlsError},
    world::World,
};
pub use spine_server::definitions::DefinitionError;
use spine_server::{config::HostPort, definitions::registrar::DefinitionFiles};
use tokio::{sync::watch, task::JoinSet, time::timeout};

pub use self::options::{InvalidOption, Options, Settings};
use self::{
    checks::HostChecks,
    dns::{DnsPorts, DnsRelay},
    host::{AgentCalls, Lease, Presence},
    local::Control,
    options::ServerAddress,
    proxy::Proxy,
    servers::Servers,
    tokens::Tokens,
};

/// Time for the first answer of a server. After it, the agent runs without one, and goes on asking.
const FIRST_ANSWER_TIME: Duration = Duration::from_secs(3);

/// Error for which an agent can't start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AgentError {
    /// The id of the node can't be read or written.
    #[error("--data-dir: can't keep the id of this host's node in {}: {source}", .directory.display())]
    DataDir {
        /// The directory.
        directory: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A port can't be bound.
    #[error("{option}: can't listen on {address}: {source}")]
    Listen {
        /// Name of the option, as a flag.
        option: &'static str,
        /// The address.
        address: HostPort,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The file with the CAs of the servers is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No network leads to a server.
    #[error(
        "--advertise-addr: can't find the address of this host, because no network leads to the servers; name one"
    )]
    NoAddress,
    /// A definition file is wrong.
    #[error("--config-dir: {0}")]
    Definitions(#[from] DefinitionError),
    /// The cluster refuses this host.
    #[error("the cluster refuses this host: {0}")]
    Refused(String),
}

/// A running agent. Everything ends when it is dropped.
pub struct Agent {
    /// Name of the host's node.
    pub name: NodeName,
    /// Address of Consul's HTTP API.
    pub http: Option<SocketAddr>,
    /// Address for DNS.
    pub dns: Option<SocketAddr>,
    /// True if a server has registered the host.
    pub is_registered: bool,
    control: Arc<Control>,
    _tasks: JoinSet<()>,
}

impl Agent {
    /// Starts an agent, and waits until a server has registered the host. If none answers, the agent runs all
    /// the same.
    ///
    /// # Errors
    /// [`AgentError`].
    pub async fn start(settings: Settings, world: World) -> Result<Self, AgentError> {
        let name = settings.name.clone();
        let id = host::node_id(&settings.data_dir, &*world.rng)
            .map_err(|source| AgentError::DataDir { directory: settings.data_dir.clone(), source })?;
        let http = match &settings.http {
            Some(at) => Some(bound("--http-addr", at, listen::bind(&*world.net, at).await)?),
            None => None,
        };
        let dns = match &settings.dns {
            Some(at) => Some(bound("--dns-addr", at, DnsPorts::bind(&*world.net, at).await)?),
            None => None,
        };
        let http_address = http.as_ref().and_then(|http| http.address().ok());
        let dns_address = dns.as_ref().and_then(|dns| dns.address().ok());

        let tls = client_tls(&settings)?;
        let address = own_address(&settings, &world).await?;
        let servers = settings.servers.clone();
        let servers = Arc::new(Servers::new(world.net.clone(), tls, servers, world.rng.bits()));
        let tokens = Arc::new(Tokens::new(&settings));
        let calls =
            Arc::new(AgentCalls { servers: servers.clone(), node: name.clone(), tokens: tokens.clone() });
        let mut tasks = JoinSet::new();

        let files = DefinitionFiles::open(settings.config_dir.clone())?;
        let (presence, is_present) = watch::channel(Presence::Unknown);
        let presence = Arc::new(presence);
        let lease = Lease {
            calls: calls.clone(),
            registration: host::registration(&id, &address, &settings.node_meta, settings.lease),
            duration: settings.lease,
            presence: presence.clone(),
        };
        tasks.spawn(lease.keep());
        tasks.spawn(host::keep_definitions(calls.clone(), files.clone(), is_present.clone()));
        let control =
            Arc::new(Control { node: name.clone(), servers: servers.clone(), files, tokens, presence });
        let own_ports = [http_address, dns_address].into_iter().flatten().map(|at| at.port());
        let guard = Guard::new(settings.probe_allow.clone(), own_ports);
        let checks = HostChecks {
            calls,
            prober: Arc::new(NetProber::new(world.net.clone(), guard)),
            rng: world.rng.clone(),
        };
        let is_registered = first_answer(is_present).await?;
        tasks.spawn(checks.run());
        if let Some(listener) = http {
            tasks.spawn(listen::serve(listener, Arc::new(Proxy::new(servers, control.clone()))));
        }
        if let Some(ports) = dns {
            let relay = Arc::new(DnsRelay::new(world.net.clone(), settings.dns_servers));
            tasks.spawn(relay.serve(ports));
        }
        Ok(Self { name, http: http_address, dns: dns_address, is_registered, control, _tasks: tasks })
    }
}

impl Agent {
    /// Reads the definition files again. If one is wrong, everything stays as it is.
    ///
    /// # Errors
    /// The first error in a file.
    pub fn reload(&self) -> Result<(), DefinitionError> {
        self.control.files.reload()
    }

    /// Waits until an operator has removed the host through the agent.
    pub async fn left(&self) {
        let mut presence = self.control.presence.subscribe();
        // The sender lives as long as this agent.
        let _ = presence.wait_for(|now| *now == Presence::Left).await;
    }
}

fn bound<T>(option: &'static str, at: &HostPort, bound: io::Result<T>) -> Result<T, AgentError> {
    bound.map_err(|source| AgentError::Listen { option, address: at.clone(), source })
}

/// Waits until a server has registered the host. Returns false if none answers in time.
async fn first_answer(mut presence: watch::Receiver<Presence>) -> Result<bool, AgentError> {
    let answered = timeout(FIRST_ANSWER_TIME, presence.wait_for(|now| *now != Presence::Unknown)).await;
    match answered {
        Ok(Ok(now)) => match &*now {
            Presence::Refused(reason) => Err(AgentError::Refused(reason.clone())),
            Presence::Registered | Presence::Unknown | Presence::Left => Ok(true),
        },
        Ok(Err(_)) | Err(_) => Ok(false),
    }
}

/// TLS towards the servers, if an address asks for it.
fn client_tls(settings: &Settings) -> Result<Option<Arc<ClientConfig>>, AgentError> {
    if !settings.servers.iter().any(|server| server.tls) {
        return Ok(None);
    }
    let roots = match &settings.tls_ca {
        Some(file) => PemFile::new("--tls-ca", file).authorities()?,
        None => Arc::new(SystemRoots::load().usable),
    };
    Ok(Some(connector::trusting(roots)))
}

/// Address of this host for the clients of its services.
async fn own_address(settings: &Settings, world: &World) -> Result<String, AgentError> {
    if let Some(address) = &settings.advertise {
        return Ok(address.clone());
    }
    let mut found = Vec::new();
    for ServerAddress { at, .. } in &settings.servers {
        found.extend(world.net.resolve(&at.host, at.port).await.unwrap_or_default());
    }
    host::own_address(&found).ok_or(AgentError::NoAddress)
}
