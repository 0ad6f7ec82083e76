//! Programs that don't read the responses of their host's agent. The network is in memory, so that time can
//! be paused.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use clap::{Args, Command, FromArgMatches};
use spine_agent::Agent;
use spine_replica::{
    World,
    world::net::{Listener, Net, Stream},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex},
    sync::{Mutex, mpsc},
    time::timeout,
};

const MIB: usize = 1 << 20;
const SOCKET_BYTES: usize = 64 << 10;

type Connection = (DuplexStream, SocketAddr);

/// Network with the agent's port and a mock server.
#[derive(Clone, Debug)]
struct MemoryNet(Arc<Mutex<mpsc::Receiver<Connection>>>);

#[async_trait]
impl Net for MemoryNet {
    async fn listen(&self, _: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        Ok(Arc::new(self.clone()))
    }

    async fn connect(&self, _: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let (near, far) = duplex(SOCKET_BYTES);
        tokio::spawn(mock_server(far));
        Ok(Box::new(near))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![SocketAddr::new(host.parse().unwrap(), port)])
    }
}

#[async_trait]
impl Listener for MemoryNet {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, peer) = self.0.lock().await.recv().await.unwrap();
        Ok((Box::new(stream), peer))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 8500).into())
    }
}

/// Answers `GET /v1/kv/N` with N bytes, and no other request.
async fn mock_server(stream: DuplexStream) -> io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next_line().await? {
        if let Some(rest) = line.strip_prefix("GET /v1/kv/") {
            let bytes = rest.split([' ', '?']).next().unwrap().parse().unwrap();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {bytes}\r\n\r\n");
            lines.get_mut().write_all(head.as_bytes()).await?;
            lines.get_mut().write_all(&vec![0; bytes]).await?;
        }
    }
    Ok(())
}

struct Host {
    port: mpsc::Sender<Connection>,
    _agent: Agent,
}

impl Host {
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let line = "agent --name web7 --join 127.0.0.1 --advertise-addr 127.0.0.1 --dns-addr off --data-dir";
        let line = line.split(' ').chain(data.path().to_str());
        let matches = spine_agent::Options::augment_args(Command::new("agent")).get_matches_from(line);
        let options = spine_agent::Options::from_arg_matches(&matches).unwrap();
        let (port, connections) = mpsc::channel(1);
        let mut world = World::real();
        world.net = Arc::new(MemoryNet(Arc::new(Mutex::new(connections))));
        Self { port, _agent: Agent::start(options.resolve().unwrap(), world).await.unwrap() }
    }

    /// Asks for a body of this size from the address 127.0.0.`client`, and reads the first byte of the
    /// response.
    async fn ask(&self, client: u8, bytes: usize) -> UnreadResponse {
        let (mut stream, far) = duplex(SOCKET_BYTES);
        self.port.send((far, ([127, 0, 0, client], 1).into())).await.unwrap();
        let request = format!("GET /v1/kv/{bytes} HTTP/1.1\r\nhost: spine\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_u8().await.unwrap();
        UnreadResponse { stream, bytes }
    }
}

struct UnreadResponse {
    stream: DuplexStream,
    bytes: usize,
}

impl UnreadResponse {
    async fn arrives_whole(mut self) -> bool {
        let mut received = Vec::new();
        self.stream.read_to_end(&mut received).await.unwrap() > self.bytes
    }
}

/// Moves the paused clock. Unlike `advance`, it lets the agent do everything that is due on the way.
async fn let_pass(time: Duration) {
    timeout(time, pending::<()>()).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_program_that_stops_reading_is_cut_off() {
    let host = Host::start().await;
    let (early, late) = (host.ask(1, MIB).await, host.ask(1, 2 * MIB).await);
    let_pass(spine_server::limits::UNREAD_TIME_MAX.saturating_sub(Duration::from_secs(1))).await;
    assert!(early.arrives_whole().await);
    let_pass(Duration::from_secs(2)).await;
    assert!(!late.arrives_whole().await);
}

#[tokio::test(start_paused = true)]
async fn the_client_with_the_most_unsent_bytes_loses_its_slowest_connection() {
    assert_eq!(spine_agent::limits::AGENT_UNSENT_BYTES_MAX, 128 * MIB);
    let host = Host::start().await;
    // The longest response counts neither for the agent nor for its client. The last one exceeds the limit.
    let mut responses = Vec::new();
    for (client, count, mib) in [(1, 1, 60), (2, 3, 16), (3, 3, 18), (4, 2, 16)] {
        for _ in 0..count {
            responses.push((client, host.ask(client, mib * MIB).await));
        }
    }
    let mut closed = Vec::new();
    for (number, (client, response)) in responses.into_iter().enumerate() {
        if !response.arrives_whole().await {
            closed.push((number, client));
        }
    }
    assert_eq!(closed, [(4, 3)]);
}
