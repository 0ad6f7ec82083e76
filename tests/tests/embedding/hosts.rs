//! Programs that embed a server or a node, as runtimes in the process of a test.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{Arc, Barrier},
    thread,
    time::Duration,
};

use futures::{executor::block_on, future::join_all};
use spine_client::{Builder, Client};
use spine_core::NodeName;
use spine_fixtures::node;
use spine_node::{
    Config, HostPort, Node, NodeSettings, Options, OrOff, Peer, PeerPort, PeerSettings, Server, Uncounted,
    World,
};
use spine_registry::{Registry, Role};
use spine_server::config::Mode;
use spine_tests::{spine_process::free_address, wait};
use tokio::{
    runtime::{self, Handle},
    sync::oneshot,
    task::JoinHandle,
};

/// Time limit of each step, on a machine that compiles.
pub(crate) const WITHIN: Duration = Duration::from_secs(30);

/// Runtime of a program. It ends when this is dropped.
pub(crate) struct Host {
    handle: Handle,
    running: Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

impl Host {
    pub(crate) fn multi_thread() -> Self {
        Self::of(runtime::Builder::new_multi_thread().worker_threads(2))
    }

    pub(crate) fn current_thread() -> Self {
        Self::of(&mut runtime::Builder::new_current_thread())
    }

    fn of(builder: &mut runtime::Builder) -> Self {
        let runtime = builder.enable_all().build().unwrap();
        let (leave, left) = oneshot::channel();
        let handle = runtime.handle().clone();
        Self { handle, running: Some((leave, thread::spawn(move || drop(runtime.block_on(left))))) }
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(work)
    }

    pub(crate) fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        block_on(self.spawn(work)).unwrap()
    }

    /// Blocks all workers while `meanwhile` runs.
    pub(crate) fn blocked<T>(&self, meanwhile: impl FnOnce() -> T) -> T {
        let workers = self.handle.metrics().num_workers();
        let barrier = Arc::new(Barrier::new(workers + 1));
        for barrier in vec![barrier.clone(); workers] {
            self.spawn(async move { [barrier.wait(), barrier.wait()] });
        }
        barrier.wait();
        let _release = scopeguard::guard(barrier, |barrier| _ = barrier.wait());
        meanwhile()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let (leave, thread) = self.running.take().unwrap();
        drop(leave);
        thread.join().unwrap();
    }
}

fn on(address: SocketAddr) -> OrOff<HostPort> {
    OrOff::On(HostPort::new("127.0.0.1", address.port()))
}

/// Options of a server with ports for peers, gRPC and HTTP, which stay the same at each start.
pub(crate) fn options(directory: &Path, name: &str) -> Options {
    Options {
        name: Some(name.into()),
        governance: Some("open".into()),
        data_dir: Some(directory.join(name)),
        peer_addr: Some(on(free_address())),
        grpc_addr: Some(on(free_address())),
        http_addr: Some(on(free_address())),
        https_addr: Some(OrOff::Off),
        etcd_addr: Some(OrOff::Off),
        dns_addr: Some(OrOff::Off),
        ..Options::default()
    }
}

pub(crate) fn config(options: Options) -> Config {
    Config::resolve(Mode::Serve, options, None).unwrap()
}

/// Configurations of three servers that found a cluster.
pub(crate) fn founders(directory: &Path) -> [Config; 3] {
    let peers = ["n1", "n2", "n3"].map(|name| (name, free_address()));
    let all = peers.map(|(name, address)| format!("{name}={address}").parse().unwrap());
    peers.map(|(name, address)| {
        let initial_cluster = Some(all.to_vec());
        config(Options { peer_addr: Some(on(address)), initial_cluster, ..options(directory, name) })
    })
}

/// Starts a cluster with a server in each host.
pub(crate) fn servers(directory: &Path, hosts: &[Host; 3]) -> Vec<Server> {
    let starts = hosts.iter().zip(founders(directory));
    let starts = starts.map(|(host, config)| host.spawn(Server::start(config, World::real())));
    block_on(join_all(starts)).into_iter().map(|started| started.unwrap().unwrap()).collect()
}

/// Starts a cluster with a node in each host, which binds the port for peers itself.
pub(crate) fn nodes(directory: &Path, hosts: &[Host; 3]) -> Vec<Node> {
    let listen = async || World::real().net.listen((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
    let listeners = hosts.each_ref().map(|host| host.run(listen()));
    let peer = |number: usize| Peer {
        name: format!("n{number}"),
        address: listeners[number].address().unwrap().to_string(),
    };
    let founders = [0, 1, 2].map(peer);
    let starts = hosts.iter().zip(&founders).zip(listeners).map(|((host, peer), listener)| {
        let port = PeerPort::Bound(listener);
        let settings = NodeSettings {
            name: NodeName::parse(&peer.name).unwrap(),
            peer_address: peer.address.as_str().into(),
            peers: Some(PeerSettings { port, founders: founders.to_vec(), join: Vec::new(), replace: None }),
            ..node::settings(&directory.join(&peer.name))
        };
        host.spawn(Node::start(settings, World::real(), Arc::new(Uncounted)))
    });
    block_on(join_all(starts)).into_iter().map(|started| started.unwrap().unwrap()).collect()
}

/// Waits until all are ready, and returns the position of the leader.
pub(crate) fn leader(registries: impl Iterator<Item = Arc<dyn Registry>>) -> usize {
    let registries: Vec<_> = registries.collect();
    wait::until("one leads", WITHIN, || {
        let all: Vec<_> = registries.iter().map(|registry| registry.status()).collect();
        all.iter().position(|status| status.role == Role::Leader).filter(|_| all.iter().all(|one| one.ready))
    })
}

/// Builder of a client that reaches these servers over the network.
pub(crate) fn remote<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Builder {
    let addresses = servers.into_iter().map(|server| server.locations().grpc.unwrap().to_string());
    Client::builder(&addresses.collect::<Vec<_>>().join(",")).deadline(WITHIN)
}
