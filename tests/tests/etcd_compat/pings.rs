//! Pings of HTTP/2, with which clients keep their connections alive.

use tokio::net::TcpStream;

use crate::servers::Servers;

/// Servers of gRPC usually close the connection at the third ping that comes too early.
#[test]
fn an_idle_client_may_ping_at_any_rate() {
    let servers = Servers::one();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let stream = TcpStream::connect(servers.cluster.etcd(0)).await.unwrap();
        let (_requests, mut connection) = h2::client::handshake(stream).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        let connection = tokio::spawn(connection);
        for _ in 0..100 {
            pings.ping(h2::Ping::opaque()).await.unwrap();
        }
        assert!(!connection.is_finished());
    });
}
