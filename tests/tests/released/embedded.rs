//! `examples/embedded/src/main.rs`.

use std::{error::Error, net::Ipv4Addr, path::Path, sync::Arc, time::Instant};

use spine_node::{
    Node, NodeSettings, World,
    metrics_sink::Uncounted,
    node::{PeerPort, PeerSettings},
    raft::Peer,
    spine_api::{Context, Read, Registry},
    spine_core::{
        Command, Dialect, ExistingChecks, Guard, Index, InstanceId, NodeDefinition, NodeName, Put, Register,
        Repeat, Service, ServiceHealth, ServiceName, Topic, Weights,
    },
};

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let directory = std::env::args().nth(1).ok_or("DIRECTORY is missing")?;
    let mut nodes = found(Path::new(&directory)).await?;
    println!("{} nodes have founded a cluster", nodes.len());

    // Every node accepts every request. After a response from one node, linearizable reads at all nodes
    // include its result.
    let registry = nodes[0].registry();
    let index = write(&*registry, registration("photo", 8080)?).await?;
    for node in &nodes {
        let passing = resolve(&*node.registry(), "photo").await?;
        println!("{}: photo is at {}", node.registry().status().name, passing.join(", "));
    }

    // A watch is a position in the change log, so no change is lost.
    let watched = nodes[1].registry();
    let mut changes = watched.watch(vec![Topic::Service(ServiceName::parse("photo")?)], index);
    write(&*registry, registration("photo", 8081)?).await?;
    let batch = changes.next(None).await?;
    println!("{} change of photo was told", batch.events.len());
    drop(changes);

    // Stops the leader. The other nodes continue.
    let leads = leader(&nodes);
    let lost = nodes.remove(leads);
    let name = lost.registry().status().name;
    lost.stop().await?;
    let began = Instant::now();
    write(&*nodes[0].registry(), put("after", "the leader")).await?;
    println!("{name}, the leader, has gone; the next write took {:?}", began.elapsed());
    let passing = resolve(&*nodes[1].registry(), "photo").await?;
    println!("photo is at {}", passing.join(", "));

    for node in nodes {
        node.stop().await?;
    }
    println!("all nodes have ended");
    Ok(())
}

/// Starts three nodes that found a cluster, each with its own directory, and waits until they are ready.
async fn found(directory: &Path) -> Result<Vec<Node>, Failure> {
    let world = World::real();
    let mut ports = Vec::new();
    for number in 0..3 {
        let listener = world.net.listen((Ipv4Addr::LOCALHOST, 0).into()).await?;
        let address = listener.address()?.to_string();
        ports.push((Peer { name: format!("n{number}"), address }, listener));
    }
    let founders: Vec<Peer> = ports.iter().map(|(peer, _)| peer.clone()).collect();
    let mut starts = Vec::new();
    for (peer, listener) in ports {
        let settings = NodeSettings {
            peer_address: peer.address.as_str().into(),
            peers: Some(PeerSettings {
                port: PeerPort::Bound(listener),
                founders: founders.clone(),
                join: Vec::new(),
                replace: None,
            }),
            ..NodeSettings::new(NodeName::parse(&peer.name)?, directory.join(&peer.name))
        };
        // The nodes must start together, because each waits for the others at its first start.
        starts.push(tokio::spawn(Node::start(settings, world.clone(), Arc::new(Uncounted))));
    }
    let mut nodes = Vec::new();
    for start in starts {
        let node = start.await??;
        node.ready().await.map_err(|why| why.to_string())?;
        nodes.push(node);
    }
    Ok(nodes)
}

/// Context of a request by this program, with the default deadline.
fn request() -> Context {
    Context::new(Dialect::Internal)
}

/// Applies a command, and returns its index. A command that reaches the log may still be rejected there.
async fn write(registry: &dyn Registry, command: Command) -> Result<Index, Failure> {
    let applied = registry.propose(&request(), command).await?;
    applied.result?;
    Ok(applied.index)
}

/// Registration of an instance and its host. It has no checks, so it is passing until it is deregistered.
fn registration(service: &str, port: u16) -> Result<Command, Failure> {
    let instance = Service {
        id: InstanceId::parse(&format!("{service}-{port}"))?,
        name: ServiceName::parse(service)?,
        kind: "".into(),
        tags: Vec::new(),
        address: "10.0.0.7".into(),
        tagged_addresses: Default::default(),
        port,
        socket_path: "".into(),
        meta: Default::default(),
        weights: Weights::default(),
        enable_tag_override: false,
    };
    Ok(Command::Register(Box::new(Register {
        node: NodeName::parse("web7")?,
        node_update: Some(NodeDefinition { address: "10.0.0.7".into(), ..NodeDefinition::default() }),
        service: Some(instance),
        checks: Vec::new(),
        existing: ExistingChecks::Replace,
        heartbeat: None,
    })))
}

fn put(key: &'static str, value: &'static str) -> Command {
    Command::Put(Put {
        key: key.into(),
        value: value.into(),
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Skip,
    })
}

/// Addresses of a service's passing instances.
async fn resolve(registry: &dyn Registry, service: &str) -> Result<Vec<String>, Failure> {
    let query = ServiceHealth(ServiceName::parse(service)?);
    let endpoints = registry.read(&request(), &query, None).await?.value;
    let places = endpoints.iter().map(|endpoint| {
        let service = &endpoint.instance.service;
        format!("{}:{}", endpoint.address(), service.port)
    });
    Ok(places.collect())
}

/// Index of the leader among the nodes, according to the first one.
fn leader(nodes: &[Node]) -> usize {
    let name = nodes[0].registry().status().leader;
    let leads = nodes.iter().position(|node| Some(node.registry().status().name) == name);
    leads.unwrap_or_default()
}
