//! Passes the native API and xDS through to a server, so that the host's programs need no address.
//!
//! The agent reads nothing of a connection. If its server falls silent, the connection is closed, and the
//! client opens a new one, which leads to another server.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use spine_replica::world::net::{Listener, Stream};
use spine_server::config::{HostPort, defaults};
use tokio::{io::copy_bidirectional, sync::Mutex, task::JoinSet};

use super::{
    host::Host,
    listen::{accept, bind},
    servers::{Dialer, Servers},
};
use crate::limits::AGENT_GRPC_CONNECTIONS_MAX;

/// Address for gRPC if the options name none.
pub(super) const DEFAULT_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), defaults::GRPC_PORT);

/// Takes the default port once it is known that no server on this machine wants it, and serves it.
pub(super) async fn serve_default(host: Arc<Host>, dialer: Dialer) {
    let (servers, own_address) = (host.servers.clone(), host.node.address.clone());
    let at = HostPort::new(DEFAULT_ADDRESS.ip().to_string(), DEFAULT_ADDRESS.port());
    let mut members = servers.members.subscribe();
    let Ok(members) = members.wait_for(|members| !members.is_empty()).await.map(|members| members.clone())
    else {
        return;
    };
    let advertised = members.iter().filter_map(|member| member.grpc.parse::<HostPort>().ok());
    let mut on_this_machine = false;
    for server in advertised.filter(|server| server.port == at.port) {
        let found = dialer.net.resolve(&server.host, server.port).await.unwrap_or_default();
        // The route to an address of this machine begins at that address.
        let is_own =
            |ip: IpAddr| super::lease::own_address(&[(ip, server.port).into()]) == Some(ip.to_string());
        let is_near = servers.addresses().iter().any(|server| server.at.is_loopback());
        on_this_machine |= *server.host == *own_address
            || found.iter().any(|at| if at.ip().is_loopback() { is_near } else { is_own(at.ip()) });
    }
    if on_this_machine {
        return tracing::info!(%at, "a server on this machine has the port for gRPC");
    }
    match bind(&*dialer.net, &at).await {
        Ok(listener) => serve(listener, servers, dialer).await,
        Err(error) => {
            host.listeners.lock().grpc = None;
            tracing::warn!(%at, %error, "gRPC doesn't pass through this agent; see --grpc-addr");
        }
    }
}

/// Passes connections through, until it is dropped.
pub(super) async fn serve(listener: Arc<dyn Listener>, servers: Arc<Servers>, dialer: Dialer) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = accept(&*listener, &mut connections, AGENT_GRPC_CONNECTIONS_MAX).await;
        connections.spawn(pass_through(stream, servers.clone(), dialer.clone()));
    }
}

async fn pass_through(client: Box<dyn Stream>, servers: Arc<Servers>, dialer: Dialer) {
    let (client, dialer) = (&Mutex::new(client), &dialer);
    let talk = |address| async move {
        match dialer.dial(&address).await {
            Ok(mut server) => {
                // Either side may end the connection at any time.
                let _ = copy_bidirectional(&mut *client.lock().await, &mut server).await;
                true
            }
            Err(reason) => {
                tracing::warn!(reason, "can't pass gRPC through to a server");
                false
            }
        }
    };
    servers.with_grpc(talk).await;
}
