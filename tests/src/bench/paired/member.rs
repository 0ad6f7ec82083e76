//! Command line of a server of a new cluster.

use std::{net::SocketAddr, path::Path, process::Command};

use spine_testbed::server::{Peers, ServerSettings, founders};
use spine_tests::spine_process::free_address;

/// Place of one server in a new cluster.
pub(crate) struct Member<'a> {
    pub(crate) at: usize,
    /// Peer addresses of all servers.
    pub(crate) peers: &'a [SocketAddr],
    pub(crate) data: &'a Path,
}

impl Member<'_> {
    /// Adds the arguments of Spine's server, and returns the address of its native API.
    pub(crate) fn configure_spine(
        &self,
        command: &mut Command,
        http: SocketAddr,
        governance: &'static str,
    ) -> SocketAddr {
        let settings = ServerSettings {
            peer: self.peers[self.at],
            peers: Peers::Founders(self.founders("")),
            governance,
            ..ServerSettings::new(&format!("n{}", self.at), self.data, http, free_address())
        };
        command.arg("serve").args(settings.arguments());
        settings.grpc
    }

    /// List for `--initial-cluster`, with `scheme` before each address.
    pub(crate) fn founders(&self, scheme: &str) -> String {
        founders(
            self.peers.iter().enumerate().map(|(at, peer)| (format!("n{at}"), format!("{scheme}{peer}"))),
        )
    }
}
