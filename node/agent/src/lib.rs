//! The agent on a host: `spine agent`. It listens where today's programs look for Consul's agent.
//!
//! ```text
//!  programs ──► listen ──► proxy ──► programs ──► servers ──► HTTP port of a server
//!                            │          │            ▲
//!                            ▼          ▼            │
//!                         memory      store ──────► sync ◄── catalog: the host's rows
//!                            ▲          │
//!  programs ──► dns ─────────┘          └──► checks ──► reports
//!
//!  programs ──► grpc ──► native ──► programs
//!                 └────► gRPC port of a server
//! ```
//!
//! The agent owns what its host offers: `offers`, kept on disk by `store`. The catalog is a copy, which
//! `sync` keeps equal to them. `lease` registers the node and renews its lease, and `address` notices that the
//! machine has lost an address. `servers` is the one pool through which everything reaches the cluster, and `uplink` chooses its servers. While no server answers, `programs` keeps changes for later,
//! `offline` answers reads about the host, and `copy` and `memory` have the last lists and responses, to which
//! `corrections` applies the host's own changes. `statements` learns who may do that. `joining` uses an
//! invitation, and `renewal` keeps the identity that it gave valid.
//!
//! `repeats` answers the reports and registrations that change nothing, and `timing` decides for how long.
//! `copy` has the services that programs watch, from the feed of a server. `proxy` and `dns` answer from it.
//!
//! `room` bounds the bodies that are held whole: those of requests in `upload`, those of responses in `servers`.
//!
//! `offers`, `read`, `kept`, `suspicion`, `uplink` and `corrections` decide and change nothing outside. Everything runs on one
//! thread, except for writes to the disk.
//!
//! The crate depends on `spine-server` for options, definition files and ports, on `spine-replica` for probes
//! and connections, on the dialects for their conversions, and on `spine-identity`. It starts no replica.

mod address;
mod boot;
mod cache;
mod catalog;
mod checks;
mod control;
mod copy;
mod corrections;
mod disk;
mod dns;
mod grpc;
mod host;
mod joining;
mod kept;
mod lease;
pub mod limits;
mod listen;
mod memory;
mod native;
mod offers;
mod offline;
mod options;
mod programs;
mod proxy;
mod read;
mod reads;
mod renewal;
mod repeats;
mod reports;
mod room;
mod script;
mod servers;
pub mod simulated;
mod statements;
mod store;
mod suspicion;
mod sync;
mod timing;
mod tokens;
mod uplink;
mod upload;

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http::{Method, StatusCode};
use spine_consul::{Listeners, host::path};
use spine_core::{NodeDefinition, NodeName};
use spine_identity::IdentityDirectory;
use spine_replica::{
    probe::{Guard, NetProber},
    tls::TlsError,
    world::World,
};
pub use spine_server::definitions::DefinitionError;
use spine_server::{
    Exit,
    config::{HostPort, OrOff, defaults},
};
use tokio::{sync::watch, task::JoinSet, time::timeout};

pub use self::options::{InvalidOption, Options, Settings};
use self::{
    address::Addresses,
    boot::Boot,
    checks::HostChecks,
    dns::{DnsPorts, DnsRelay},
    host::{ANSWER_TIME, Host},
    lease::Presence,
    memory::Memory,
    native::HostCalls,
    proxy::Proxy,
    renewal::{RenewalState, Renewer},
    servers::{ClientTls, Dialer, ServerAddress, ServerRequest, Servers},
    store::Store,
    sync::Removals,
    tokens::Tokens,
};

/// Time for the first answer of a server. After it, the agent runs without one, and goes on asking.
const FIRST_ANSWER_TIME: Duration = Duration::from_secs(3);

/// Time that one server gets for the announcement of a shutdown. A hung one must leave time to ask the others.
const SHUTDOWN_TIME: Duration = Duration::from_secs(1);

/// Error for which an agent can't start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AgentError {
    /// The data directory can't be used, or another agent uses it.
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
    /// The file with the CAs of the servers, or the agent's certificate, is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No network leads to a server.
    #[error(
        "--advertise-addr: can't find the address of this host, because no network leads to the servers; name one"
    )]
    NoAddress,
    /// The directory of the definition files can't be read, and never could.
    #[error("--config-dir: {0}")]
    Definitions(#[from] DefinitionError),
    /// The cluster refuses this host at its first start.
    #[error("the cluster refuses this host: {0}")]
    Refused(String),
    /// The invitation is refused, or the files of the host's identity are unusable.
    #[error(transparent)]
    Identity(#[from] spine_identity::Error),
}

impl AgentError {
    /// Exit code of the program.
    pub fn exit(&self) -> Exit {
        use spine_identity::Error::{OtherCluster, Refused};
        if matches!(self, Self::Identity(Refused(_) | OtherCluster(_))) { Exit::Refused } else { Exit::Error }
    }
}

/// A running agent. Everything ends when it is dropped.
pub struct Agent {
    /// Name of the host's node.
    pub name: NodeName,
    /// Address of Consul's HTTP API.
    pub http: Option<SocketAddr>,
    /// Address for DNS.
    pub dns: Option<SocketAddr>,
    /// Address for gRPC, if the options name one.
    pub grpc: Option<SocketAddr>,
    /// True if a server has registered the host.
    pub is_registered: bool,
    host: Arc<Host>,
    leaves_on_stop: bool,
    _directory_lock: disk::DirectoryLock,
    tasks: parking_lot::Mutex<JoinSet<()>>,
}

impl Agent {
    /// Joins the cluster of the invitation, unless the host has done so before. Waits while no server answers.
    /// An agent may run in the same directory meanwhile, and uses the identity from its next start on.
    ///
    /// # Errors
    /// [`AgentError`].
    pub fn set_up(settings: Settings) -> BoxFuture<'static, Result<(), AgentError>> {
        Box::pin(async move {
            joining::join(&settings).await?;
            let directory = settings.data_dir;
            spine_server::setup::unit::hand_over(&directory)
                .map_err(|source| AgentError::DataDir { directory, source })
        })
    }

    /// Starts an agent, and waits until a server has registered the host. If none answers, the agent runs all
    /// the same, unless it still has to use its invitation: then it waits.
    ///
    /// # Errors
    /// [`AgentError`].
    pub fn start(settings: Settings, world: World) -> BoxFuture<'static, Result<Self, AgentError>> {
        // Without the box, each crate that awaits this would compile much of the agent.
        Box::pin(Self::begin(settings, world))
    }

    async fn begin(mut settings: Settings, world: World) -> Result<Self, AgentError> {
        let net = &*world.net;
        let http = match &settings.http {
            Some(at) => Some(bound("--http-addr", at, listen::bind(net, at).await)?),
            None => None,
        };
        let dns = match &settings.dns.address {
            Some(at) => Some(bound("--dns-addr", at, DnsPorts::bind(net, at).await)?),
            None => None,
        };
        if !settings.dns.recursors.is_empty()
            && settings.dns.address.as_ref().is_some_and(|at| !at.is_loopback())
        {
            tracing::warn!(
                "everybody who reaches the port for DNS can resolve any name; keep it closed to the internet"
            );
        }
        let grpc = match &settings.grpc {
            Some(OrOff::On(at)) => Some(bound("--grpc-addr", at, listen::bind(net, at).await)?),
            Some(OrOff::Off) | None => None,
        };
        let is_first_start = !lease::has_node_id(&settings.data_dir);
        let directory = settings.data_dir.clone();
        let directory_lock =
            disk::lock(&directory).map_err(|source| AgentError::DataDir { directory, source })?;
        let sets_servers = settings.servers.is_empty();
        let enrolled = joining::join(&settings).await?;
        if let Some(enrolled) = &enrolled {
            joining::complete(&mut settings, enrolled)?;
        }
        let host = Arc::new(open_host(&settings, &world).await?);
        let grpc_address = grpc.as_ref().and_then(|grpc| grpc.address().ok());

        let mut tasks = JoinSet::new();
        tasks.spawn(host.servers.clone().watch());
        tasks.spawn(host.servers.clone().search());
        tasks.spawn(lease::run(host.clone(), settings.lease, Boot::read(&settings.data_dir)));
        tasks.spawn(address::watch(host.clone()));
        if enrolled.is_some() {
            let (directory, clock) = (IdentityDirectory::within(&settings.data_dir), world.clock.clone());
            let invitation = settings.invitation.clone();
            tasks.spawn(Renewer { host: host.clone(), directory, invitation, clock, sets_servers }.run());
        }
        let has_identity_token = enrolled.is_some() && !host.tokens.overrides_identity();
        if host.tokens.overrides_identity() {
            tracing::warn!("the agent doesn't use the token of its identity{}", lease::OTHER_TOKEN);
        }
        let is_registered = first_answer(&host, is_first_start, has_identity_token).await?;
        if is_registered {
            // A program that starts with the agent finds the services of the files. `sync` repeats what
            // fails.
            let _ = timeout(
                FIRST_ANSWER_TIME,
                sync::round(&host, &host.sync_lock.write().await, Removals::Always),
            )
            .await;
        }
        spawn_catalog_tasks(&host, &mut tasks);
        tasks.spawn(host.memory.clone().keep_saved(host.servers.clone()));
        // Through the port for gRPC, a probe would reach a server with the agent's certificate.
        let grpc_port = if settings.grpc.is_none() {
            Some(defaults::GRPC_PORT)
        } else {
            grpc_address.map(|at| at.port())
        };
        let guard = Guard::new(
            settings.probe_allow.clone(),
            grpc_port.filter(|_| settings.tls.certificate.is_some()),
        );
        let prober = Arc::new(NetProber::new(world.net.clone(), guard));
        tasks.spawn(HostChecks { host: host.clone(), prober, rng: world.rng.clone() }.run());

        let dns_address = dns.as_ref().and_then(|dns| dns.address().ok());
        // Nomad asks only once, so the default port is named before it is known who serves it.
        let expected_grpc = grpc_address.or(settings.grpc.is_none().then_some(grpc::DEFAULT_ADDRESS));
        *host.listeners.lock() = Listeners { dns: dns_address, grpc: expected_grpc, grpc_tls: None };
        let http_address = http.as_ref().and_then(|http| http.address().ok());
        if let Some(listener) = http {
            tasks.spawn(listen::serve(listener, host.gate.clone(), Arc::new(Proxy::new(host.clone()))));
        }
        if let Some(ports) = dns {
            tasks.spawn(Arc::new(DnsRelay::new(host.clone(), settings.dns, &world.rng)).serve(ports));
        }
        let calls = Arc::new(HostCalls::new(host.clone()));
        if let Some(listener) = grpc {
            tasks.spawn(grpc::serve(listener, calls));
        } else if settings.grpc.is_none() {
            tasks.spawn(grpc::serve_default(calls));
        }
        Ok(Self {
            name: settings.name,
            http: http_address,
            dns: dns_address,
            grpc: grpc_address,
            is_registered,
            host,
            leaves_on_stop: settings.leaves_on_stop,
            _directory_lock: directory_lock,
            tasks: tasks.into(),
        })
    }

    /// True while the cluster refuses this host. The log and `/readyz` give the reason.
    pub fn is_refused(&self) -> bool {
        self.host.refusal_text().is_some()
    }

    /// Reads the definition files again, and begins to apply them. If one is wrong, or the cluster refuses
    /// one, everything stays as it is. A refusal is logged.
    ///
    /// # Errors
    /// The first error in a file.
    pub fn reload(&self) -> Result<(), DefinitionError> {
        let definitions = self.host.files.read()?;
        let host = self.host.clone();
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            if let Err(error) = host.apply_definitions(definitions).await {
                tracing::error!(%error, "the definitions of this host stay as they were");
            }
        });
        Ok(())
    }

    /// Waits until an operator has removed the host through the agent.
    pub async fn left(&self) {
        // The sender lives as long as this agent.
        let _ = self.host.has_left.subscribe().wait_for(|has_left| *has_left).await;
    }

    /// Tells the servers that this agent stops in order, and may be back soon. It takes at most half a second.
    pub fn announce_stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.host.announce_stop())
    }

    /// Takes the host's instances out of lookups, because its machine shuts down. Its sessions last until its lease ends.
    /// The instances return with the agent's next start. A failure is logged.
    pub fn announce_shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // The node of a host that isn't registered may be another one's.
            if !self.host.presence.borrow().is_registered() {
                return;
            }
            let request = ServerRequest {
                within: SHUTDOWN_TIME,
                ..ServerRequest::own(Method::PUT, path::SHUTDOWN, "")
            };
            let reason = match timeout(ANSWER_TIME, self.host.call(request)).await {
                Ok(Ok(answer)) if answer.status.is_success() => {
                    return tracing::info!("the machine shuts down, so its services have left the lookups");
                }
                Ok(Ok(answer)) => answer.text(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no server answers".to_owned(),
            };
            tracing::warn!(
                reason,
                "can't announce the shutdown; the services turn critical when the lease ends"
            );
        })
    }

    /// Ends the agent in order. With `--leave-on-stop` it removes its node, and keeps its store for the next
    /// start.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.leaves_on_stop && *self.host.presence.borrow() != Presence::Left {
                let token = self.host.tokens.of_agent().ok().flatten();
                let reason = match timeout(ANSWER_TIME, self.host.remove_node(token.as_ref())).await {
                    Ok(Ok(answer)) => (!answer.status.is_success()).then(|| answer.text()),
                    Ok(Err(error)) => Some(error.to_string()),
                    Err(_) => Some("no server answers".to_owned()),
                };
                if let Some(reason) = reason {
                    tracing::error!(
                        reason,
                        "can't remove this host; its services turn critical when its lease ends"
                    );
                }
            }
            self.host.memory.save(&self.host.servers.copies).await;
            // A failure is logged.
            let _ = self.host.store.flush().await;
        })
    }
}

/// Starts the tasks that keep the catalog equal to the host's offers and results. Simulated agents run them too.
fn spawn_catalog_tasks(host: &Arc<Host>, tasks: &mut JoinSet<()>) {
    tasks.spawn(sync::follow(host.clone()));
    tasks.spawn(sync::run(host.clone()));
    tasks.spawn(native::retry_moves(host.clone()));
    tasks.spawn(reports::run(host.clone()));
}

/// Reads the data directory and the definition files.
async fn open_host(settings: &Settings, world: &World) -> Result<Host, AgentError> {
    let directory = &settings.data_dir;
    let unusable = |source| AgentError::DataDir { directory: directory.clone(), source };
    let tls = Arc::new(ClientTls::new(settings.tls.clone()));
    if settings.servers.iter().any(|server| server.tls) {
        tls.load()?;
    }
    let dialer = Dialer::new(world.net.clone(), tls);
    let definitions = settings.files.read_at_start()?;

    // The files come first: a directory with nothing but an id counts as one that has lost their good forms.
    match settings.files.accept(&definitions) {
        Err(error) if !lease::has_node_id(directory) => return Err(unusable(error)),
        Err(error) => tracing::error!(%error, "can't keep the last good form of the definition files"),
        Ok(()) => {}
    }
    let id = lease::node_id(directory, &*world.rng).map_err(unusable)?;
    let servers = Servers::new(
        dialer,
        settings.name.clone(),
        settings.lease,
        settings.servers.clone(),
        settings.http.clone(),
        directory,
    );
    let node = own_node(settings, id, &servers.addresses(), world).await?;
    // Release 0.4.0 registered it as it is. With a corrected one, an upgrade would wait for the lease's end.
    if address::is_unusable(&node.address) {
        tracing::warn!(
            address = %node.address,
            "--advertise-addr is registered as given, but no client can use it; give one address, without a port"
        );
    }
    for (kind, credential) in &settings.credentials {
        if let Err(error) = credential.token() {
            tracing::warn!(?kind, %error, "can't read the file of a token");
        }
    }
    let store = Store::open(directory);
    store.change(|stored| stored.offers.apply_files(&definitions));
    Ok(Host {
        name: settings.name.clone(),
        node: parking_lot::Mutex::new(node.into()),
        addresses: Addresses::open(directory, settings.advertise.is_none()),
        listeners: parking_lot::Mutex::default(),
        gate: spine_server::server::gate::ConnectionGate::of_agent(),
        memory: Arc::new(Memory::open(directory, world.clock.clone(), &servers.copies)),
        servers: servers.into(),
        tokens: Tokens::new(settings),
        renewal: RenewalState::default(),
        store,
        clock: world.clock.clone(),
        presence: watch::Sender::new(Presence::Unknown),
        node_is_lost: tokio::sync::Notify::new(),
        leaving: tokio::sync::Mutex::default(),
        catalog: watch::Sender::default(),
        reads: parking_lot::Mutex::default(),
        warnings: native::PlacementWarnings::default(),
        keeps_copies: settings.keeps_copies,
        has_left: watch::Sender::default(),
        files: settings.files.clone(),
        definitions: watch::Sender::new(definitions.into()),
        repeats: repeats::Repeats::default(),
        results: reports::CheckResults::default(),
        pauses: parking_lot::Mutex::default(),
        sync_lock: tokio::sync::RwLock::default(),
    })
}

fn bound<T>(option: &'static str, at: &HostPort, bound: io::Result<T>) -> Result<T, AgentError> {
    bound.map_err(|source| AgentError::Listen { option, address: at.clone(), source })
}

/// Waits until a server has registered the host. Returns false if none does in time.
///
/// A refusal ends only a first start, at which somebody reads the error. Later the host's programs depend on
/// the agent, and an agent without a token waits for one. A host with an identity waits, too: its token comes
/// back by a renewal, and the lease of a host that it replaces ends.
async fn first_answer(
    host: &Host,
    is_first_start: bool,
    has_identity_token: bool,
) -> Result<bool, AgentError> {
    let mut presence = host.presence.subscribe();
    let is_answer = |now: &Presence| match now {
        Presence::Unknown => false,
        Presence::Refused { status, .. } => !has_identity_token || *status != StatusCode::FORBIDDEN,
        Presence::Registered | Presence::Left => true,
    };
    tokio::select! {
        _ = timeout(FIRST_ANSWER_TIME, presence.wait_for(is_answer)) => {}
        // The host's programs wait for the kept answers.
        () = host.servers.until_lost(), if !is_first_start => {}
    }
    let has_fixed_token = !matches!(host.tokens.of_agent(), Ok(None));
    match &*host.presence.borrow() {
        Presence::Refused { status, reason }
            if is_first_start
                && !has_identity_token
                && (has_fixed_token || *status != StatusCode::FORBIDDEN) =>
        {
            Err(AgentError::Refused(reason.clone()))
        }
        presence => Ok(presence.is_registered()),
    }
}

/// Node of this host. Unless the settings name its address, that is the one from which it reaches a server.
async fn own_node(
    settings: &Settings,
    id: String,
    learned: &[ServerAddress],
    world: &World,
) -> Result<NodeDefinition, AgentError> {
    let address = if let Some(address) = &settings.advertise {
        address.clone()
    } else {
        let chosen = address::choose(&*world.net, &[&settings.servers[..], learned].concat()).await;
        chosen.ok_or(AgentError::NoAddress)?.to_string()
    };
    let tagged = [
        ("wan", settings.advertise_wan.clone()),
        ("lan_ipv4", settings.advertise_ipv4.map(|address| address.to_string())),
        ("lan_ipv6", settings.advertise_ipv6.map(|address| address.to_string())),
    ];
    Ok(NodeDefinition {
        id: id.into(),
        address: address.into(),
        meta: settings
            .node_meta
            .iter()
            .map(|(key, value)| (key.as_str().into(), value.as_str().into()))
            .collect(),
        tagged_addresses: tagged
            .into_iter()
            .filter_map(|(tag, address)| Some((tag.into(), address?.into())))
            .collect(),
    })
}
