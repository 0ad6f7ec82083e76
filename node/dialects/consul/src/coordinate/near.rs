//! `?near`: lists that begin with what is close to a node.

use std::net::{IpAddr, SocketAddr};

use spine_core::{Instance, Locality, Node, NodeName, NodeServices, Nodes};

use crate::{HOST, call::Call, error::Failure};

/// Node at which a sorted list begins.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Origin {
    node: NodeName,
    region: Box<str>,
    zone: Box<str>,
}

impl Origin {
    /// Node that `?near` names: by its name or id, `_agent` for the [asking one](asking_node), or `_ip` for
    /// the one with the client's address. `None` without the parameter, or without such a node; then the
    /// order isn't changed.
    pub(crate) async fn of(call: &Call) -> Result<Option<Self>, Failure> {
        let Some(near) = call.params.text("near") else {
            return Ok(None);
        };
        if near == "_ip" {
            let Some(client) = client_ip(call) else {
                return Ok(None);
            };
            let nodes = call.query_local(&Nodes).await?;
            let has_address = |node: &&std::sync::Arc<Node>| node.definition.address.parse() == Ok(client);
            return Ok(nodes.iter().find(has_address).map(|node| Self::at(node)));
        }
        let node = if near == "_agent" { asking_node(call).as_str().into() } else { near.into() };
        let found = call.query_local(&NodeServices { node }).await?;
        Ok(found.map(|found| Self::at(&found.node)))
    }

    fn at(node: &Node) -> Self {
        let Locality { region, zone } = &node.details.locality;
        Self { node: node.name.clone(), region: (**region).into(), zone: (**zone).into() }
    }

    /// Distance of a node or an instance on it: 0 on the same node, 1 in the same zone, 2 in the same region,
    /// 3 elsewhere.
    fn distance(&self, node: &Node, instance: Option<&Instance>) -> u8 {
        if node.name == self.node {
            return 0;
        }
        let own = instance.map(|instance| &instance.details.locality);
        let locality = own.filter(|own| **own != Locality::default());
        let Locality { region, zone } = locality.unwrap_or(&node.details.locality);
        if region.is_empty() && zone.is_empty() || **region != *self.region {
            3
        } else if zone.is_empty() || **zone != *self.zone {
            2
        } else {
            1
        }
    }
}

/// Sorts rows by their distance from the origin. Rows with equal distances keep their order.
pub(crate) fn sort<T>(
    origin: Option<&Origin>,
    rows: &mut [T],
    place: impl Fn(&T) -> (&Node, Option<&Instance>),
) {
    if let Some(origin) = origin {
        rows.sort_by_key(|row| {
            let (node, instance) = place(row);
            origin.distance(node, instance)
        });
    }
}

/// Node for which `_agent` stands: that of the host whose agent sent the request, or else this server's. The
/// host needs no proof, because anybody may ask for the order from any node.
pub(crate) fn asking_node(call: &Call) -> NodeName {
    let host = call.headers.get(HOST).and_then(|name| NodeName::parse(name.to_str().ok()?).ok());
    host.unwrap_or_else(|| call.settings().node.clone())
}

/// Network address of the client. `None` on a Unix socket.
fn client_ip(call: &Call) -> Option<IpAddr> {
    let address: SocketAddr = call.peer.as_deref()?.parse().ok()?;
    Some(address.ip().to_canonical())
}
