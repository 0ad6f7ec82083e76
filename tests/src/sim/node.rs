//! A node as a simulated host. It starts on the data of its machine, serves the native API, carries out
//! commands of the simulation, and shows its state to the checks.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use spine_core::{Dialect, NodeName};
use spine_node::{Node, NodeSettings};
use spine_registry::{AdminCommand, Error, NodeStatus, Registry};
use spine_replica::{
    metrics_sink::NodeMetrics,
    node::{PeerPort, PeerSettings},
    raft::{Peer, roster::Roster},
};
use spine_storage::segment::LogOptions;
use spine_tests::trace::Trace;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    runtime::Handle,
    sync::mpsc,
};
use tonic::transport::{Server, server::Connected};
use turmoil::net::{TcpListener, TcpStream};

use crate::{
    fleet::AddressBook,
    plan::Plan,
    revocation,
    world::{Machine, SharedRng},
};

/// Port of the native API.
pub(crate) const PORT: u16 = 8502;

/// Peer port of a server until it changes its address.
const PEER_PORT: u16 = 8300;

/// Name of a node and of its host.
pub(crate) fn name(number: usize) -> String {
    format!("n{number}")
}

/// Origin of a server's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The server is one of those that found the cluster.
    Founder,
    /// The server asks to join the cluster.
    Joiner,
}

/// Command of the simulation to a running server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerCommand {
    /// Transfer leadership to another server.
    TransferLeadership,
    /// Request the removal of a server.
    Remove {
        /// Number of the server.
        number: usize,
        /// True to remove it even if too few of the remaining members answer.
        forced: bool,
    },
    /// Create the token that a team of clients uses in a round.
    CreateToken {
        /// The round.
        round: u64,
    },
    /// Revoke that token.
    RevokeToken {
        /// The round.
        round: u64,
    },
    /// Leave the cluster.
    Leave,
    /// Stop in order.
    Stop,
}

/// Result of a command. It is `None` while the command is carried out, and stays so if the server crashes
/// meanwhile.
pub(crate) type CommandResult = Rc<RefCell<Option<Result<(), String>>>>;

/// A server over all its runs.
pub(crate) struct SimServer {
    /// Number, from 1 on.
    pub(crate) number: usize,
    origin: Cell<Origin>,
    /// Number of servers that found the cluster.
    founders: usize,
    /// True if members are added and removed.
    lively: bool,
    machine: RefCell<Arc<Machine>>,
    book: Rc<AddressBook>,
    peer_port: Cell<u16>,
    /// Bytes of log that are kept for members that are behind.
    kept_for_members: u64,
    /// Node of the current run, once it serves.
    node: RefCell<Option<Rc<Node>>>,
    /// Runtime of the current run, which has the run's clock.
    runtime: RefCell<Option<Handle>>,
    orders: RefCell<Option<mpsc::UnboundedSender<(ServerCommand, CommandResult)>>>,
    /// True once it has been a member of the cluster with this data directory.
    settled: Cell<bool>,
    /// Node id of this data directory, once it belongs to a member.
    node_id: Cell<Option<u64>>,
    /// Reason why the current run can't continue.
    died: RefCell<Option<String>>,
    /// True if the current run has stopped in order.
    stopped: Cell<bool>,
    starts: Cell<u64>,
    revoked_at: Cell<u64>,
    /// Typical interval between two requested checkpoints; `None` if none are requested.
    checkpoint_every: Option<Duration>,
    installs: Arc<Installs>,
    trace: Trace,
}

impl SimServer {
    /// Creates a server that has not started yet.
    pub(crate) fn new(
        number: usize,
        seed: u64,
        origin: Origin,
        plan: &Plan,
        book: Rc<AddressBook>,
        trace: Trace,
    ) -> Rc<Self> {
        let life = plan.life.as_ref();
        Rc::new(Self {
            number,
            origin: Cell::new(origin),
            founders: plan.nodes,
            lively: life.is_some(),
            machine: RefCell::new(Machine::new(seed)),
            book,
            peer_port: Cell::new(PEER_PORT),
            kept_for_members: match life {
                Some(life) if life.snapshots => 0,
                Some(_) | None => NodeSettings::LOG_KEPT_FOR_MEMBERS,
            },
            node: RefCell::default(),
            runtime: RefCell::default(),
            orders: RefCell::default(),
            settled: Cell::default(),
            node_id: Cell::default(),
            died: RefCell::default(),
            stopped: Cell::default(),
            starts: Cell::default(),
            revoked_at: Cell::default(),
            checkpoint_every: plan.checkpoint_every,
            installs: Arc::default(),
            trace,
        })
    }

    /// Machine that the server runs on.
    pub(crate) fn machine(&self) -> Arc<Machine> {
        self.machine.borrow().clone()
    }

    /// Registry of the current run, once it serves.
    pub(crate) fn registry(&self) -> Option<Arc<dyn Registry>> {
        let node = self.node.borrow();
        node.as_ref().map(|node| node.registry())
    }

    /// Status of the current run. It is read with that run's clock, because times since the last contact with
    /// other servers are simulated.
    pub(crate) fn status(&self) -> Option<NodeStatus> {
        let runtime = self.runtime.borrow();
        let _clock = runtime.as_ref()?.enter();
        Some(self.registry()?.status())
    }

    /// Members of the cluster, as far as the current run knows them as committed.
    pub(crate) fn roster(&self) -> Option<Roster> {
        self.node.borrow().as_ref()?.roster()
    }

    /// Node id of its data directory, once that belongs to a member.
    pub(crate) fn node_id(&self) -> Option<u64> {
        self.node_id.get()
    }

    /// Reason why the current run can't continue, if there is one.
    pub(crate) fn died(&self) -> Option<String> {
        self.died.borrow().clone()
    }

    /// Returns whether the current run has stopped in order.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped.get()
    }

    /// Number of starts.
    pub(crate) fn starts(&self) -> u64 {
        self.starts.get()
    }

    /// Index that is not before the last revocation that it has acknowledged, also if it has crashed since.
    pub(crate) fn revoked_at(&self) -> u64 {
        self.revoked_at.get()
    }

    /// Counters of installed snapshots.
    pub(crate) fn installs(&self) -> &Installs {
        &self.installs
    }

    /// Address that the other servers use.
    pub(crate) fn peer_address(&self) -> String {
        format!("{}:{}", name(self.number), self.peer_port.get())
    }

    /// Sends a command to the current run; `None` if no run can take it.
    pub(crate) fn send(&self, order: ServerCommand) -> Option<CommandResult> {
        let answer = CommandResult::default();
        let orders = self.orders.borrow();
        orders.as_ref()?.send((order, Rc::clone(&answer))).ok()?;
        Some(answer)
    }

    /// Changes the peer address from the next run on. The server must be down.
    pub(crate) fn change_address(&self) {
        self.peer_port.set(self.peer_port.get() + 1);
        self.book.set_address(self.number, self.peer_address());
    }

    /// Replaces the disk by an empty one: the next run is a new server with the old name. The server must be
    /// down.
    pub(crate) fn wipe(&self, seed: u64) {
        self.machine.replace(Machine::new(seed));
        self.origin.set(Origin::Joiner);
        self.settled.set(false);
        self.node_id.set(None);
    }

    /// Clears the state of the run that ends.
    pub(crate) fn clear_run(&self) {
        self.orders.take();
        self.node.take();
        self.runtime.take();
        self.died.take();
        self.stopped.set(false);
        self.installs.break_off();
    }

    fn settings(&self) -> NodeSettings {
        let own = NodeName::parse(&name(self.number)).expect("a short word is a name");
        let mut settings = NodeSettings::new(own, "/data".into());
        settings.log = LogOptions {
            // Small, so that segments are often begun and recycled.
            segment_bytes: 128 << 10,
            spares: 1,
            ..LogOptions::default()
        };
        settings.log_kept_for_members = self.kept_for_members;
        settings.governance = revocation::configured();
        if self.founders > 1 || self.lively {
            settings.peer_address = self.peer_address().into();
            let comes = self.origin.get() == Origin::Joiner;
            settings.peers = Some(PeerSettings {
                port: PeerPort::At((Ipv4Addr::UNSPECIFIED, self.peer_port.get()).into()),
                founders: if comes { Vec::new() } else { self.founders() },
                // A founder that has addresses to join would not found a cluster.
                join: if self.lively && (comes || self.settled.get()) {
                    self.book.others(self.number)
                } else {
                    Vec::new()
                },
                replace: None,
            });
        }
        settings
    }

    /// Servers that found the cluster, with their first addresses.
    fn founders(&self) -> Vec<Peer> {
        let founder = |number| Peer { name: name(number), address: format!("{}:{PEER_PORT}", name(number)) };
        (1..=self.founders).map(founder).collect()
    }

    /// Runs the server from its start to its crash.
    pub(crate) async fn live(self: Rc<Self>) -> turmoil::Result {
        self.starts.set(self.starts.get() + 1);
        self.runtime.replace(Some(Handle::current()));
        self.trace.record(name(self.number), format_args!("begins run {}", self.starts.get()));
        let (settings, world) = (self.settings(), self.machine().world());
        let ended = match Node::start(settings, world, self.installs.clone()).await {
            Ok(node) => self.serve(Rc::new(node)).await,
            Err(error) => Err(format!("it does not start: {error}")),
        };
        match ended {
            Ok(()) => {
                self.trace.record(name(self.number), format_args!("has ended"));
                self.stopped.set(true);
            }
            Err(reason) => {
                self.trace.record(name(self.number), format_args!("can't go on: {reason}"));
                self.died.replace(Some(reason));
            }
        }
        // The checks at the end of this step end the run.
        std::future::pending().await
    }

    /// Serves until the command to stop. The error is the reason why the node can't continue.
    async fn serve(&self, node: Rc<Node>) -> Result<(), String> {
        let (give, orders) = mpsc::unbounded_channel();
        self.orders.replace(Some(give));
        self.settled.set(true);
        self.node_id.set(Some(node.identity().node));
        self.node.replace(Some(Rc::clone(&node)));
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT));
        let listener =
            TcpListener::bind(address).await.map_err(|error| format!("it can't listen: {error}"))?;
        let incoming = stream::unfold(listener, |listener| async {
            let accepted = listener.accept().await.map(|(stream, _)| Accepted(stream));
            Some((accepted, listener))
        });
        let routes = spine_native::services(node.registry(), spine_native::Settings::default());
        let server = Server::builder().add_routes(routes).serve_with_incoming(incoming);
        tokio::select! {
            biased;
            reason = node.fatal() => return Err(reason.to_string()),
            ended = server => return Err(format!("its server ended: {ended:?}")),
            never = self.ask_for_checkpoints(node.registry()) => match never {},
            () = self.run_commands(&node, orders) => {}
        }
        self.orders.take();
        self.node.take();
        let node = Rc::into_inner(node).expect("no check holds the node between two steps");
        node.stop().await.map_err(|error| error.to_string())
    }

    /// Carries out commands until the one to stop.
    async fn run_commands(
        &self,
        node: &Node,
        mut orders: mpsc::UnboundedReceiver<(ServerCommand, CommandResult)>,
    ) {
        let mut doing = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some((order, answer)) = orders.recv() => {
                    if order == ServerCommand::Stop {
                        return;
                    }
                    doing.push(async move {
                        let done = self.carry_out(node, order).await;
                        self.trace.record(name(self.number), format_args!("{order:?}: {done:?}"));
                        answer.replace(Some(done));
                    });
                }
                Some(()) = doing.next() => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn carry_out(&self, node: &Node, order: ServerCommand) -> Result<(), String> {
        let command = match order {
            ServerCommand::TransferLeadership => {
                let taken = node.hand_over().await;
                return taken.map(drop).map_err(|error| error.to_string());
            }
            ServerCommand::Remove { number, forced } => {
                AdminCommand::RemoveMember { name: name(number).into(), forced }
            }
            ServerCommand::CreateToken { round } => {
                return revocation::create_token(&*node.registry(), round).await;
            }
            ServerCommand::RevokeToken { round } => {
                revocation::revoke_token(&*node.registry(), round).await?;
                // The newest change of these tables is the revocation, or rarely a later one.
                self.revoked_at.set(node.registry().hub().newest().governance().revision().0);
                return Ok(());
            }
            ServerCommand::Leave => AdminCommand::Leave,
            ServerCommand::Stop => return Ok(()),
        };
        let cx = spine_registry::Context::new(Dialect::Internal);
        match node.registry().admin(&cx, command).await {
            // An earlier request removed the member, and its response was lost.
            Ok(_) | Err(Error::NoMember(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Requests checkpoints at random intervals. The log before a checkpoint is purged.
    async fn ask_for_checkpoints(&self, registry: Arc<dyn Registry>) -> Infallible {
        let Some(every) = self.checkpoint_every else { std::future::pending().await };
        let rng = SharedRng::new(self.starts.get());
        loop {
            let share = rng.with(|rng| u32::try_from(1 + rng.below(8)).expect("below 9"));
            tokio::time::sleep(every * share / 4).await;
            let cx = spine_registry::Context::new(Dialect::Internal);
            let written = registry.admin(&cx, AdminCommand::Checkpoint).await;
            self.trace.record(name(self.number), format_args!("checkpoint: {written:?}"));
        }
    }
}

/// Counters of snapshot installations on one server.
#[derive(Debug, Default)]
pub(crate) struct Installs {
    begun: AtomicU64,
    ended: AtomicU64,
    /// Installations that were interrupted.
    broken_off: AtomicU64,
    /// Value of `begun` at the last call of `begins`.
    seen: AtomicU64,
}

impl Installs {
    /// Number of completed installations.
    pub(crate) fn whole(&self) -> u64 {
        self.ended.load(Ordering::Relaxed)
    }

    /// Number of interrupted installations.
    pub(crate) fn interrupted(&self) -> u64 {
        let begun = self.begun.load(Ordering::Relaxed);
        begun - self.whole() - u64::from(self.is_coming())
    }

    /// Returns whether an installation has begun since the last call, and is still in progress.
    pub(crate) fn begins(&self) -> bool {
        let begun = self.begun.load(Ordering::Relaxed);
        self.seen.swap(begun, Ordering::Relaxed) < begun && self.is_coming()
    }

    /// Returns whether an installation seems to be in progress.
    fn is_coming(&self) -> bool {
        let gone = self.whole() + self.broken_off.load(Ordering::Relaxed);
        self.begun.load(Ordering::Relaxed) > gone
    }

    /// Counts the installation in progress as interrupted.
    fn break_off(&self) {
        let begun = self.begun.load(Ordering::Relaxed);
        self.broken_off.store(begun - self.whole(), Ordering::Relaxed);
    }
}

impl NodeMetrics for Installs {
    fn install_begun(&self) {
        // The connection of an earlier, incomplete installation is broken.
        self.break_off();
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    fn installed(&self) {
        self.ended.fetch_add(1, Ordering::Relaxed);
    }
}

/// Accepted connection of the simulated network, in the form that tonic's server requires.
struct Accepted(TcpStream);

impl Connected for Accepted {
    type ConnectInfo = Option<SocketAddr>;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.0.peer_addr().ok()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
