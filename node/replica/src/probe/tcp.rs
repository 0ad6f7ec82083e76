//! TCP probe: passes if a connection can be opened.

use spine_core::{Status, TcpProbe};

use super::{ProbeOptions, ProbeResult, net::NetProber};
use crate::world::net::host_and_port;
use spine_net::DialError;

pub(super) async fn run(prober: &NetProber, probe: &TcpProbe, options: &ProbeOptions) -> ProbeResult {
    let address = &probe.address;
    let Some((host, port)) = host_and_port(address) else {
        return ProbeResult::critical(format!("TCP connect {address}: not HOST:PORT"));
    };
    let connected = async {
        let stream = prober.dial(host, port).await?;
        if probe.tls {
            let handshake = options.handshake(host, b"http/1.1");
            prober.tls.handshake(stream, handshake).await?;
        }
        Ok::<_, DialError>(())
    };
    match connected.await {
        Ok(()) => ProbeResult::new(Status::Passing, format!("TCP connect {address}: Success")),
        Err(error) => ProbeResult::failed(format!("TCP connect {address}: {error}"), Some(&error)),
    }
}
