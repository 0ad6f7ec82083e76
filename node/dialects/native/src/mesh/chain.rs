//! Discovery chains, as clients get them.

use spine_core::stored::{ChainNode, ChainTarget, DiscoveryChain};
use spine_proto::v1::{
    self,
    chain_node::{Kind, Resolver, Route, Router, Share, Splitter},
};

pub(super) fn encode(chain: &DiscoveryChain, header: v1::ReadHeader) -> v1::GetDiscoveryChainResponse {
    v1::GetDiscoveryChainResponse {
        header: Some(header),
        protocol: chain.protocol.to_string(),
        start_node: chain.start.to_string(),
        nodes: chain.nodes.iter().map(|(id, it)| (id.to_string(), node(it))).collect(),
        targets: chain.targets.iter().map(|(id, it)| (id.to_string(), target(it))).collect(),
    }
}

fn node(node: &ChainNode) -> v1::ChainNode {
    let kind = match node {
        ChainNode::Router { routes, .. } => {
            let routes = routes.iter().map(|route| Route {
                position: route.definition.map(|position| position as u64),
                next_node: route.next.to_string(),
            });
            Kind::Router(Router { routes: routes.collect() })
        }
        ChainNode::Splitter { splits, .. } => {
            let shares = splits.iter().map(|split| Share {
                percent: f64::from(split.weight) / 100.0,
                next_node: split.next.to_string(),
            });
            Kind::Splitter(Splitter { shares: shares.collect() })
        }
        ChainNode::Resolver(resolver) => Kind::Resolver(Resolver {
            target: resolver.target.to_string(),
            failover: resolver.failover.iter().map(ToString::to_string).collect(),
            connect_timeout_ms: resolver.connect_timeout.0,
            request_timeout_ms: resolver.request_timeout.map(|ttl| ttl.0),
        }),
    };
    v1::ChainNode { kind: Some(kind) }
}

fn target(ChainTarget { target, subset, .. }: &ChainTarget) -> v1::ChainTarget {
    v1::ChainTarget {
        service: target.to.service.to_string(),
        subset: target.to.subset.to_string(),
        filter: subset.filter.to_string(),
        only_passing: subset.only_passing,
        datacenter: target.datacenter.to_string(),
        peer: target.peer.to_string(),
    }
}
