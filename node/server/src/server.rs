//! Spine server: a node together with the ports for its clients.
//!
//! [`Server::start`] takes these steps:
//! 1. Bind every port. A port in use is reported at once, before any data is touched. Until the server is
//!    ready, each port answers "not ready" and gives the reason.
//! 2. Start the node and wait until it is ready. A founder looks for the other servers first.
//! 3. Make sure that the cluster has a CA root for the mesh and its first credentials, and knows this server's
//!    identity.
//! 4. Start the health probes and the backups.
//! 5. Answer requests.
//!
//! `stop.rs` has the steps of [`Server::stop`].

pub mod authority;
mod bind;
mod bootstrap_reset;
pub(crate) mod certificates;
mod clients;
mod corked;
pub mod datagram;
mod definitions;
mod dialects;
pub mod dns;
mod etcd;
mod first_credentials;
mod handshakes;
mod host;
mod host_contact;
mod identity;
mod in_process;
pub mod large_head;
mod listen;
mod login;
mod memory;
mod metrics_port;
mod mode;
mod node_meta;
mod ops;
mod paced;
mod port;
pub mod priority;
mod refusals;
mod router;
mod settings;
mod socket;
mod stop;
pub mod systemd;
mod tls;
pub mod unsent;
mod upkeep;

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use spine_core::{Dialect, access::AccessSettings};
use spine_proto::v1;
use spine_registry::memory::Budget;
use spine_registry::{Context, Registry};
pub use spine_replica::tls::TlsError;
use spine_replica::{
    MainRuntime, Node, Task, World,
    probe::{Guard, NetProber, Probes},
    startup::{StartError, WaitStatus, data_directory::RESTORING},
};
use tokio::sync::{mpsc, watch};

pub use self::clients::gate;
pub use self::socket::SocketError;
use self::{
    certificates::Certificates,
    clients::gate::{ConnectionGate, Reserves},
    handshakes::Handshakes,
    host_contact::AgentConnections,
    identity::RunningIdentity,
    in_process::{PipeConnector, PipeListener},
    listen::{ClientListener, Listeners},
    login::LoginClient,
    ops::ServerHandles,
    port::{BoundPort, Protocol},
    router::PortRouters,
    unsent::UnsentResponses,
};
use crate::{
    Exit,
    backup::schedule::Schedule,
    ca::{self, CaError},
    config::{Config, Endpoint, HostPort, shown_path},
    control::{ProcessControl, ReloadRequest},
    definitions::DefinitionError,
    identity::{context, enrollment::Enrollment},
    limits::UNSENT_BYTES_MAX,
    seal::{self, SealKeyError},
    telemetry::{
        metrics::Metrics,
        traces::{Collector, Tracer},
    },
};

/// Interval between two checks of the reason why the node is not ready.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Checks from one log line about that reason to the next: one line every 5 s.
const CHECKS_PER_LOG_LINE: u32 = 25;

/// Error that keeps a server from starting, or ends it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// Another process listens on the port.
    #[error("{option}: {address} is in use by another process; stop that one, or choose another address")]
    InUse {
        /// Option that names the address.
        option: &'static str,
        /// The address.
        address: HostPort,
    },
    /// The address can't be bound.
    #[error("{option}: can't listen on {address}: {source}")]
    Listen {
        /// Option that names the address.
        option: &'static str,
        /// The address.
        address: HostPort,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The certificate or the key of the HTTPS port is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The cluster was opened after its founding, so the server's defaults don't enforce its CA for clients.
    #[error(
        "--tls-client-ca: the cluster is in the mode open or a dry run, and clients would need no certificate; add \
         --governance open to require one, or --tls-client-auth optional"
    )]
    OpenWithClientCa,
    /// The Unix socket can't be bound.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The temporary data directory of a `dev` server can't be created or removed.
    #[error("can't make a temporary directory: {0}")]
    Temporary(io::Error),
    /// The thread that writes backups can't be started.
    #[error("can't start to write backups: {0}")]
    Backups(io::Error),
    /// A sealing key is unusable.
    #[error(transparent)]
    SealKey(#[from] SealKeyError),
    /// The client of the collector of traces can't be created.
    #[error("--otlp-endpoint: can't use the CAs of this machine: {0}")]
    Traces(io::Error),
    /// A definition file is wrong.
    #[error("--config-dir: {0}")]
    Definitions(#[from] DefinitionError),
    /// The identity is unusable, or the cluster refuses it.
    #[error(transparent)]
    Identity(#[from] spine_identity::Error),
    /// The node can't start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The CA root can't be made, stored or opened.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The sealing key of the identity isn't that of the cluster.
    #[error("{error}; if {} is damaged, copy it from another server", .file.display())]
    IdentitySealKey {
        /// Error of opening the CA root.
        error: CaError,
        /// File of the key.
        file: PathBuf,
    },
    /// The node has stopped because of an error.
    #[error("the node has stopped because of an error: {0}")]
    Fatal(Arc<str>),
    /// The other servers of the cluster reject this node.
    #[error("{0}")]
    Refused(Arc<str>),
}

impl ServeError {
    /// Exit status of the process.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Node(error) if error.is_refusal() => Exit::Refused,
            Self::Refused(_) | Self::Identity(spine_identity::Error::Refused(_)) => Exit::Refused,
            _ => Exit::Error,
        }
    }

    /// Removes the path of an unreadable file if it may be a key.
    fn hide_path(&mut self) {
        match self {
            Self::Tls(error) | Self::Node(StartError::Tls(error)) => hide_tls_path(error),
            Self::SealKey(SealKeyError::Unreadable { path, .. }) => *path = shown_path(path).to_owned(),
            _ => {}
        }
    }
}

fn hide_tls_path(error: &mut TlsError) {
    if let TlsError::Unreadable { path, .. } = error {
        *path = shown_path(path).to_owned();
    }
}

/// A running server. It has threads of its own, so it doesn't depend on the runtime that has started it. One
/// that is dropped ends at once, in the background.
pub struct Server {
    node: Node,
    process: Arc<ProcessControl>,
    probes: Probes,
    ports: Vec<port::RunningPort>,
    stopping: watch::Sender<bool>,
    certificates: Certificates,
    identity: RunningIdentity,
    in_process: PipeConnector,
    locations: ServerLocations,
    drain: Duration,
    stop_within: Duration,
    definitions: definitions::ServerFiles,
    _exporting: Option<Task>,
    /// Data directory of a `dev` server. It is removed when the server has stopped.
    temporary: Option<tempfile::TempDir>,
    _replacing_root: Task,
    _recording_mode: Task,
    _keeping_meta: Task,
    _watching_hosts: Task,
    _recording_reads: Task,
    _importing: Task,
    _following_memory: Vec<Task>,
    main_runtime: MainRuntime,
}

/// Handle to a server that is still starting. A wrong certificate may be the reason why it waits. Clones share
/// the server.
#[derive(Clone, Default)]
pub struct Starting {
    certificates: Arc<OnceLock<Certificates>>,
    wait_status: WaitStatus,
    owns_process: bool,
}

impl Starting {
    /// Creates the handle for a server that has its process to itself, and so may use all its memory.
    pub fn alone_in_process() -> Self {
        Self { owns_process: true, ..Self::default() }
    }

    /// Starts a server, as [`Server::start`] does.
    ///
    /// # Errors
    /// [`ServeError`].
    // Boxed, like `stop`, so that this crate contains the machine code. An async function is compiled where
    // it is awaited, which would be once for each program and test.
    pub fn start(self, config: Config, world: World) -> BoxFuture<'static, Result<Server, ServeError>> {
        async move {
            match MainRuntime::start(world, |world| Server::begin(config, world, self).boxed()).await {
                Ok((server, main_runtime)) => {
                    server.certificates.report();
                    Ok(Server { main_runtime, ..server })
                }
                Err(mut error) => {
                    error.hide_path();
                    Err(error)
                }
            }
        }
        .boxed()
    }

    /// Reason why the server waits, as it changes.
    pub fn wait_status(&self) -> WaitStatus {
        self.wait_status.clone()
    }

    /// Reads the certificates again, as [`Server::reload_certificate`] does.
    ///
    /// # Errors
    /// As there.
    pub fn reload_certificate(&self, config: &Config) -> Result<(), TlsError> {
        self.certificates.get().map_or(Ok(()), |certificates| certificates.reload(config))
    }
}

/// Addresses and data directory of a running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerLocations {
    /// Port for Consul's HTTP API, the web UI and the metrics.
    pub http: Option<SocketAddr>,
    /// The same services over TLS.
    pub https: Option<SocketAddr>,
    /// The same services on a Unix socket.
    pub http_socket: Option<PathBuf>,
    /// Port for metrics and health alone.
    pub metrics: Option<SocketAddr>,
    /// Port for the native gRPC API.
    pub grpc: Option<SocketAddr>,
    /// Port for etcd's API.
    pub etcd: Option<SocketAddr>,
    /// Port for DNS.
    pub dns: Option<SocketAddr>,
    /// Other addresses of the ports above, each with its option.
    pub further: Vec<(&'static str, SocketAddr)>,
    /// Port for the other servers.
    pub peer: Option<SocketAddr>,
    /// Data directory.
    pub data_dir: PathBuf,
}

impl Server {
    /// Starts a server. It answers requests once this returns.
    ///
    /// # Errors
    /// [`ServeError`].
    pub fn start(config: Config, world: World) -> BoxFuture<'static, Result<Self, ServeError>> {
        Starting::default().start(config, world)
    }

    async fn begin(config: Config, world: World, starting: Starting) -> Result<Self, ServeError> {
        let keeper = identity::open(&config, &world).await?;
        let mut seal_keys = seal::keys_of(&config, world.rng.clone())?;
        let listeners = Listeners::open(&world, &config).await?;
        let (data_dir, temporary) = data_dir(&config)?;
        let files = definitions::FilesAtStart::read(&config, &data_dir, &world)?;
        let locations = listeners.locations(data_dir);
        let (metrics, exporting) = start_telemetry(&config, &world)?;
        let (memory, following_memory) = memory::start(&config, starting.owns_process);
        let wait_status = starting.wait_status;
        let routers = PortRouters::default();
        let mut governance = config.governance.for_node(&*world.rng);
        if let Some(identity) = &config.identity {
            governance.root = governance.root.or(identity.settings.root_key());
            context::write(identity, &config, Some(&locations))?;
        }
        let mut settings = settings::of_node(&config, &locations, listeners.peer.clone(), governance);
        let host = settings.host.clone();
        let (stopping, stop) = watch::channel(false);
        let certificates = Certificates::new(&config, &listeners, &wait_status, &metrics);
        starting.certificates.get_or_init(|| certificates.clone());
        let identity = RunningIdentity::start(keeper, &settings, &world, &certificates, &wait_status)?;
        let dns = Arc::new(dns::Parts::new(&config.dns.recursors, &world, &metrics));
        let (in_process, pipes) = PipeConnector::new(&config);
        let enrollment = &identity.enrollment;
        let described = settings::starting(&config, &locations, &settings);
        let agents = Arc::<AgentConnections>::default();
        let ports =
            Ports { listeners, pipes, routers: &routers, dns: &dns, enrollment, described, agents: &agents };
        let ports = ports.serve(&wait_status, &config, &memory.budget, &metrics, &stop);

        identity.find_cluster(&mut settings, &certificates, &wait_status).await?;
        if let Some(keeper) = identity.keeper() {
            seal_keys = seal::read_keys(&keeper.seal_keys(), world.rng.clone())?;
        }
        let node =
            Node::start_with_memory(settings, memory, world.clone(), metrics.clone(), &wait_status).await?;
        identity.enrollment.set_member();
        node.condition().set_seal_keys(seal_keys);
        let registry = node.registry();
        memory::warn_if_too_small(registry.hub().memory(), registry.hub().newest().memory().live);
        let hint = peer_address_hint(&config);
        wait_until_ready(&node, &*registry, &wait_status, hint.as_deref()).await?;
        let keeping_meta = Task::spawn(node_meta::keep(registry.clone(), host, config.node_meta.clone()));
        ca::ensure_root(&*registry, &world).await.map_err(|error| identity::explain(error, &config))?;
        first_credentials::wait(governance, &*registry).await;
        tokio::select! {
            () = identity.record(&node, &wait_status) => {}
            reason = node.fatal() => return Err(ServeError::Fatal(reason)),
        }
        if config.governance.waives_certificates && mode::is_open(governance, &registry.hub().newest()) {
            return Err(ServeError::OpenWithClientCa);
        }
        mode::report(governance, &registry.hub().newest());
        let recording_mode = Task::spawn(mode::record_choice(governance, registry.clone()));
        let replacing_root = Task::spawn(ca::replace_root(registry.clone(), world.clone()));

        let login_client = LoginClient::new(world.clone(), config.governance.kubernetes_token_file.clone());
        login::accept(&*registry, &config.datacenter, login_client);

        let probes = start_probes(&node, &config, &locations, &world, metrics.clone());

        let clock = world.clock.clone();
        let process = ProcessControl::new(locations.data_dir.clone(), clock.clone());
        dns.set_ready(&config.dns, &config.datacenter, registry.clone());
        let handles = ServerHandles {
            tokens: watch::Sender::default(),
            listeners: settings::listeners(&config, &locations),
            dns,
            process: Arc::new(process),
            registry: registry.clone(),
            condition: node.condition(),
            metrics,
            clock,
            rng: world.rng.clone(),
            data_dir: locations.data_dir.clone(),
            upkeep: upkeep::UpkeepSchedule::of(&config),
            has_peer_port: config.peer.is_some(),
        };
        if let Some(backups) = config.backups.clone() {
            let schedule = Schedule {
                backups,
                data_dir: locations.data_dir.clone(),
                registry: registry.clone(),
                metrics: handles.metrics.clone(),
                clock: world.clock.clone(),
            };
            schedule.start(stop).map_err(ServeError::Backups)?;
        }
        let ready = dialects::routers(&node, &config, &handles, identity.services(registry.clone()));
        routers.set_ready(ready);
        let definitions = files.register(&config, registry.clone(), handles.tokens.subscribe());
        Ok(Self {
            ports,
            node,
            process: handles.process,
            probes,
            stopping,
            certificates,
            identity,
            in_process,
            locations,
            _exporting: exporting,
            definitions,
            drain: config.drain,
            stop_within: config.stop_within,
            temporary,
            _replacing_root: replacing_root,
            _recording_mode: recording_mode,
            _keeping_meta: keeping_meta,
            _watching_hosts: Task::spawn(agents.watch(registry.clone())),
            _recording_reads: Task::spawn(spine_registry::secret_reads::record(registry.clone())),
            _importing: Task::spawn(spine_link::import(registry)),
            _following_memory: following_memory,
            main_runtime: MainRuntime::default(),
        })
    }

    /// Addresses and data directory.
    pub fn locations(&self) -> &ServerLocations {
        &self.locations
    }

    /// Reads the certificates of all ports again. Open connections keep those of their handshake.
    ///
    /// # Errors
    /// A new certificate is unusable. The server keeps the old one of that port.
    pub fn reload_certificate(&self, config: &Config) -> Result<(), TlsError> {
        self.certificates.reload(config)
    }

    /// Makes an invitation that is good for `servers` further servers, within `valid`.
    ///
    /// # Errors
    /// This server has no identity, or its cluster has no leader.
    pub async fn invite_servers(
        &self,
        servers: u32,
        valid: Duration,
    ) -> Result<String, spine_registry::Error> {
        let request = v1::InviteRequest {
            role: v1::IdentityRole::Server.into(),
            uses: servers,
            ttl_ms: valid.as_millis().try_into().unwrap_or(u64::MAX),
            ..v1::InviteRequest::default()
        };
        let administration = self.identity.administration(self.registry());
        let inviting = async move {
            Ok(administration.create_invitation(&Context::new(Dialect::Internal), request).await?.text)
        };
        self.main_runtime.run(inviting.boxed()).await
    }

    /// Reads the definition files again, and begins to register what has changed.
    ///
    /// # Errors
    /// The first error in a file. Everything then stays as it is.
    pub fn reload_definitions(&self) -> Result<(), DefinitionError> {
        self.definitions.begin_reload()
    }

    /// Reads the definition files again, and returns when the catalog has what they define.
    ///
    /// # Errors
    /// The text says which file is wrong or was refused. The former definitions then stay.
    pub async fn apply_definitions(&self) -> Result<(), String> {
        self.definitions.reload().await
    }

    /// Requests that need a credential at this server.
    pub fn governance(&self) -> AccessSettings {
        let registry = self.node.registry();
        registry.access().settings(&registry.hub().newest())
    }

    /// Registry of this server.
    pub fn registry(&self) -> Arc<dyn Registry> {
        self.node.registry()
    }

    /// Waits until an error stops the node, and returns it.
    pub async fn fatal(&self) -> ServeError {
        let reason = self.node.fatal().await;
        if self.node.is_refused() { ServeError::Refused(reason) } else { ServeError::Fatal(reason) }
    }

    /// Requests of clients to read the settings again. Without this call, they are refused.
    pub fn reload_requests(&self) -> mpsc::Receiver<ReloadRequest> {
        self.process.reload_requests()
    }

    /// Waits until this server has left its cluster on an operator's request. The caller must stop it then.
    pub async fn left(&self) {
        self.node.left().await;
    }
}

/// Ports for clients, and what answers on them.
struct Ports<'a> {
    listeners: Listeners,
    pipes: PipeListener,
    routers: &'a PortRouters,
    dns: &'a Arc<dns::Parts>,
    enrollment: &'a Enrollment,
    described: spine_consul::StartingServer,
    agents: &'a Arc<AgentConnections>,
}

impl Ports<'_> {
    /// Starts to accept connections on all ports.
    fn serve(
        self,
        wait_status: &WaitStatus,
        config: &Config,
        memory: &Budget,
        metrics: &Arc<Metrics>,
        stop: &watch::Receiver<bool>,
    ) -> Vec<port::RunningPort> {
        let Self { listeners, pipes, routers, dns, enrollment, described, agents } = self;
        let http = routers.http(wait_status, described);
        let grpc = routers.grpc(wait_status, enrollment);
        let gate = ConnectionGate::of_server(config.client_limits.connections, memory.clone());
        let unsent = Arc::new(UnsentResponses::within(UNSENT_BYTES_MAX, memory.clone()));
        let handshakes = Handshakes::default();
        let ports = [
            ("http", listeners.http, Protocol::Http1, &http),
            ("https", listeners.https, Protocol::Http1, &http),
            ("unix", listeners.socket, Protocol::Http1, &http),
            ("metrics", listeners.metrics, Protocol::Http1, &routers.metrics()),
            ("grpc", listeners.grpc, Protocol::Http2, &grpc),
            ("in-process", Some(ClientListener::InProcess(pipes)), Protocol::Http2, &grpc),
            ("etcd", listeners.etcd, Protocol::Etcd, &routers.etcd()),
        ];
        let ports = ports.into_iter().filter_map(|(name, listener, protocol, router)| {
            let port = BoundPort {
                name,
                listener: listener?,
                protocol,
                router: router.clone(),
                gate: gate.for_port(config.connections_max, protocol.reserves()),
                unsent: unsent.clone(),
                handshakes: handshakes.clone(),
                agents: agents.clone(),
                metrics: metrics.clone(),
            };
            Some(port.serve(stop.clone()))
        });
        let dns = listeners.dns.map(|listener| {
            dns::serve(listener, dns.clone(), gate.for_port(config.connections_max, Reserves::None), stop)
        });
        ports.chain(dns).collect()
    }
}

/// Creates the metrics, and starts the task that sends traces if there is a collector.
fn start_telemetry(config: &Config, world: &World) -> Result<(Arc<Metrics>, Option<Task>), ServeError> {
    let mut metrics = Metrics::new(world.clock.clone());
    let Some(url) = config.otlp_endpoint.clone() else {
        return Ok((Arc::new(metrics), None));
    };
    let collector =
        Collector::new(url, config.name.to_string(), world.clock.clone()).map_err(ServeError::Traces)?;
    let tracer = metrics.tracer.insert(Arc::new(Tracer::new(world.rng.clone())));
    let exporting = Task::spawn(tracer.clone().export(collector));
    Ok((Arc::new(metrics), Some(exporting)))
}

/// Starts the health checks that this server runs.
fn start_probes(
    node: &Node,
    config: &Config,
    locations: &ServerLocations,
    world: &World,
    metrics: Arc<Metrics>,
) -> Probes {
    let ServerLocations { http, https, metrics: monitoring, grpc, etcd, dns, further, .. } = locations;
    let own_ports = [http, https, monitoring, grpc, etcd, dns]
        .into_iter()
        .flatten()
        .chain(further.iter().map(|(_, address)| address))
        .map(SocketAddr::port);
    let guard = Guard::new(config.probe_allow.clone(), own_ports);
    let prober = Arc::new(NetProber::new(world.net.clone(), guard));
    let peer_probes = node.peer_probes();
    peer_probes.answer(node.registry(), prober.clone());
    Probes::start(node.registry(), prober, Arc::new(peer_probes), world.rng.clone(), metrics)
}

fn data_dir(config: &Config) -> Result<(PathBuf, Option<tempfile::TempDir>), ServeError> {
    if let Some(data_dir) = &config.data_dir {
        // Before any file is written there, which would make the next restore refuse the directory.
        if data_dir.join(RESTORING).exists() {
            return Err(StartError::HalfRestored(data_dir.clone()).into());
        }
        return Ok((data_dir.clone(), None));
    }
    let temporary = tempfile::Builder::new().prefix("spine-dev-").tempdir().map_err(ServeError::Temporary)?;
    Ok((temporary.path().to_owned(), Some(temporary)))
}

/// Waits until the node is ready. Logs the reason for the wait every few seconds.
async fn wait_until_ready(
    node: &Node,
    registry: &dyn Registry,
    wait_status: &WaitStatus,
    hint: Option<&str>,
) -> Result<(), ServeError> {
    let mut ready = std::pin::pin!(node.ready());
    let mut checks = 0;
    loop {
        tokio::select! {
            ended = &mut ready => return ended.map_err(ServeError::Fatal),
            () = tokio::time::sleep(READY_CHECK_INTERVAL) => checks += 1,
        }
        let status = registry.status();
        let mut missing = ops::missing(&status);
        if let Some(hint) = hint {
            missing = format!("{missing}; {hint}");
        }
        if status.leader.is_none() {
            wait_status.set_lacks_quorum();
            wait_status.set_missing(missing);
        } else {
            wait_status.set(missing);
        }
        if checks % CHECKS_PER_LOG_LINE == 0 {
            tracing::info!(
                role = ?status.role, term = status.term, applied = status.applied, committed = status.committed,
                "not ready yet: {}", wait_status.now().unwrap_or_default()
            );
        }
    }
}

/// Hint for a server that no other server can reach: it advertises another address than the one it listens
/// on.
fn peer_address_hint(config: &Config) -> Option<String> {
    let Endpoint { bind, advertise, .. } = config.peer.as_ref()?;
    let advertised = advertise.as_ref().filter(|advertised| *advertised != bind)?;
    (!bind.is_unspecified() || advertised.port != bind.port).then(|| {
        format!(
            "this server advertises {advertised} to the other servers (--initial-cluster, --advertise-peer-addr), but listens on \
             {bind} (--peer-addr): check that the first address leads to the second"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Mode, Options};

    #[test]
    fn a_server_that_others_look_for_elsewhere_says_so_while_it_waits() {
        let hint = |listen: &str| {
            let founders = ["a=10.0.0.1:8300", "b=10.0.0.2:8300"].map(|founder| founder.parse().unwrap());
            let options = Options {
                name: Some("a".into()),
                peer_addr: Some(listen.parse().unwrap()),
                initial_cluster: Some(founders.into()),
                ..Options::default()
            };
            peer_address_hint(&Config::resolve(Mode::Dev, options, None).unwrap())
        };
        assert_eq!(hint("10.0.0.1:8300"), None);
        assert_eq!(hint("0.0.0.0:8300"), None);
        let moved = hint("10.0.0.9:8300").unwrap();
        assert!(
            moved.contains("advertises 10.0.0.1:8300") && moved.contains("listens on 10.0.0.9:8300"),
            "{moved}"
        );
    }
}
