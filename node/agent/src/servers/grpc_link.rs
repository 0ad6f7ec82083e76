//! Connections to the gRPC ports of the servers.

use std::sync::Arc;

use spine_consul::host::ServerEntry;
use spine_core::NodeName;
use spine_replica::world::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};

use super::{
    FailureCause, ServerAddress, Servers, address,
    connection::{OpenRequest, Server},
};
use crate::uplink::{Event, timers::CONNECT_TIME};

/// Open connection to the gRPC port of a server.
pub(crate) struct GrpcLink {
    stream: Box<dyn Stream>,
    server: Arc<Server>,
    _open: OpenRequest,
}

/// Member with a gRPC port that this host can use.
struct GrpcMember {
    name: Arc<str>,
    grpc: ServerAddress,
    server: Arc<Server>,
}

impl Servers {
    /// Connects to the best member that accepts. The error has the reason of each.
    pub(crate) async fn open_grpc(&self) -> Result<GrpcLink, String> {
        self.uplink.handle(Event::ServerNeeded);
        let time = self.uplink.ask(|uplink, now| uplink.allowed(now, CONNECT_TIME));
        let mut reasons = Vec::new();
        for GrpcMember { grpc, server, .. } in self.grpc_members() {
            match self.dialer.dial(&grpc, &["h2"], time).await {
                Ok(stream) => {
                    return Ok(GrpcLink { stream, _open: server.begin_request(&self.uplink), server });
                }
                Err(FailureCause { text: reason, .. }) => {
                    tracing::warn!(reason, "can't pass gRPC through to a server");
                    reasons.push(reason);
                }
            }
        }
        Err(if reasons.is_empty() {
            "no gRPC port of a server is known".to_owned()
        } else {
            reasons.join("; ")
        })
    }

    /// Name of the member that gets this host's gRPC calls. While the same members are healthy, it is the same
    /// at each start and in each release.
    pub(crate) fn grpc_recipient(&self) -> Option<NodeName> {
        NodeName::parse(&self.grpc_members().first()?.name).ok()
    }

    /// The best member first.
    fn grpc_members(&self) -> Vec<GrpcMember> {
        let joined = self.joined();
        let servers = self.uplink.in_order();
        let members = self.members.borrow();
        let member = |server: Arc<Server>| {
            let is_its =
                |member: &&ServerEntry| address::of_member(&joined, member).as_ref() == Some(&server.address);
            let member = members.iter().find(is_its)?;
            Some(GrpcMember {
                name: member.name.clone(),
                grpc: address::usable(&joined, &member.grpc)?,
                server,
            })
        };
        servers.into_iter().filter_map(member).collect()
    }
}

impl GrpcLink {
    /// Copies bytes in both directions, until both sides have ended or the server falls silent.
    pub(crate) async fn carry(mut self, mut client: impl AsyncRead + AsyncWrite + Unpin) {
        tokio::select! {
            _ = copy_bidirectional(&mut client, &mut self.stream) => {}
            () = self.server.ends_requests.notified() => {}
        }
    }
}
