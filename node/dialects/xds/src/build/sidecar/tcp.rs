//! Filter chains of a sidecar for TCP. A caller chooses its chain by the server name of TLS.
//!
//! | chain | for | changes |
//! |---|---|---|
//! | own | one known caller that is allowed | never; it is removed when that caller is denied |
//! | refusing | callers that name themselves, and are denied | has no lasting connections |
//! | shared | all other connections | with each change of the intentions |
//!
//! Envoy closes the connections of a chain that changes, so only those of the shared one suffer from
//! intentions about other callers.
//!
//! Envoy's access control waits for the caller's first byte, and passes on what the instance says before. So
//! TLS checks the identity too, wherever a list of the allowed ones exists.

use spine_core::mesh::Callers;

use super::{INBOUND, INTENTIONS, Inbound, shared_names};
use crate::{
    build::{common::millis, intentions, listener, tls},
    envoy::{FilterChain, NetworkRbac, RbacRules, TcpProxy, UpstreamConnectMode},
};

/// Identity that no certificate has.
const NOBODY: &str = "nobody";
/// Time after which a denied caller that sends nothing is disconnected, in milliseconds.
const DENIED_SILENCE_MS: u32 = 1_000;

impl Inbound<'_> {
    /// Chains of one port.
    pub(super) fn tcp_chains(&self, port_name: &str, proxy: &TcpProxy) -> Vec<FilterChain> {
        let refused = self.refused_names(port_name);
        let mut others = shared_names(port_name);
        others.retain(|name| !refused.contains(name));
        let rules = self.intentions.connection_rules(self.domain);
        let mut chains = vec![self.guarded(others, self.allowed_ids(), rules, proxy)];
        for caller in self.callers {
            if let Some(name) = tls::caller_server_name(caller, port_name) {
                let rules = intentions::only(caller, self.domain);
                chains.push(self.guarded(vec![name], vec![self.domain.id_of(caller)], rules, proxy));
            }
        }
        if !refused.is_empty() {
            // The handshake succeeds, or the caller would eject this instance beyond the end of its denial.
            let never_connecting = TcpProxy {
                upstream_connect_mode: UpstreamConnectMode::OnDownstreamData.into(),
                max_early_data_bytes: Some(1),
                idle_timeout: Some(millis(DENIED_SILENCE_MS)),
                ..proxy.clone()
            };
            chains.push(self.guarded(refused, Vec::new(), RbacRules::default(), &never_connecting));
        }
        chains
    }

    /// Server names of denied callers.
    fn refused_names(&self, port_name: &str) -> Vec<String> {
        let Callers { named, others } = &self.intentions.callers;
        if !others && named.iter().all(|(name, allows)| !allows || self.callers.contains(name)) {
            return vec![tls::any_caller(port_name)];
        }
        let denied = named.iter().filter(|(_, allows)| !**allows);
        denied.filter_map(|(name, _)| tls::caller_server_name(name, port_name)).collect()
    }

    /// Identities of all allowed callers. Empty if that includes those that no intention names.
    fn allowed_ids(&self) -> Vec<String> {
        let Callers { named, others } = &self.intentions.callers;
        if *others {
            return Vec::new();
        }
        let allowed = named.iter().filter(|(_, allows)| **allows);
        allowed.map(|(name, _)| self.domain.id_of(name)).chain([NOBODY.into()]).collect()
    }

    fn guarded(
        &self,
        names: Vec<String>,
        ids: Vec<String>,
        rules: RbacRules,
        proxy: &TcpProxy,
    ) -> FilterChain {
        let guard = NetworkRbac { rules: Some(rules), stat_prefix: INBOUND.into() };
        let filters = [listener::filter(INTENTIONS, &guard), listener::filter("tcp", proxy)];
        let socket = tls::from_mesh(ids, &self.mesh.tls.incoming);
        FilterChain { transport_socket: Some(socket), ..self.chain(names, self.limited(filters)) }
    }
}
