//! The server as etcd's API sees it.

use std::sync::Arc;

use prometheus_client::{metrics::gauge::ConstGauge, registry::Registry};
use spine_core::{MemberStatus, Time};
use spine_etcd::RaftPosition;
use spine_replica::{
    Node,
    raft::{Consensus, Leader},
};
use tokio::sync::watch;

use super::ops::ServerHandles;
use crate::config::Config;

pub(super) struct EtcdHost {
    consensus: Arc<Consensus>,
    leader: watch::Receiver<Option<Leader>>,
    handles: ServerHandles,
    unprotected_ports: Vec<String>,
    has_peer_tls: bool,
}

impl EtcdHost {
    pub(super) fn new(node: &Node, config: &Config, handles: &ServerHandles) -> Self {
        Self {
            consensus: node.consensus(),
            leader: node.leader(),
            handles: handles.clone(),
            unprotected_ports: config.unprotected_ports().into_iter().map(str::to_owned).collect(),
            has_peer_tls: config.peer_tls.is_some(),
        }
    }
}

impl spine_etcd::Host for EtcdHost {
    fn raft(&self) -> RaftPosition {
        let leader = self.leader.borrow().as_ref().map(|leader| (leader.id, leader.term));
        RaftPosition {
            term: leader.map_or_else(|| self.consensus.status().term, |(_, term)| term),
            leader: leader.map(|(id, _)| id),
            is_learner: self.consensus.is_learner(),
        }
    }

    fn is_stuck(&self) -> bool {
        self.handles.condition.obstacle().is_some()
    }

    fn has_peer_tls(&self) -> bool {
        self.has_peer_tls
    }

    fn cluster_time(&self) -> Time {
        self.consensus.cluster_time()
    }

    fn random_bits(&self) -> u128 {
        self.handles.rng.wide_bits()
    }

    fn unprotected_ports(&self) -> &[String] {
        &self.unprotected_ports
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let state = self.handles.registry.hub().newest();
        let own = self.handles.registry.status().name;
        let peers = state.members().filter(|member| member.name != own);
        let alive = peers.map(|peer| i64::from(state.liveness_of(&peer.name).status == MemberStatus::Alive));
        let help = "Other servers that the leader last reported as alive";
        registry.register("etcd_network_active_peers", help, ConstGauge::new(alive.sum::<i64>()));
        self.handles.metrics.register_for_etcd(registry);
    }
}
