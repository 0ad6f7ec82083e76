//! Communication between the servers of a cluster: the port on which they answer each other, and the
//! connections to other servers.
//!
//! ```text
//!   this node                                          a peer
//!   ─────────                                          ──────
//!   raft::network ──► Links: Raft, Heartbeat, ──────►  Port ──► Raft    (raft::server)
//!   forward       ──►        Snapshot, Forward,                 Forward
//!   startup::hello ─►        Hello                              Hello
//!   probe         ──►        Probe                              Probes  (probe::peers)
//! ```
//!
//! Each [`Lane`] is a connection of its own, so that a heartbeat never waits behind a snapshot. The port is
//! bound before anything else, and the service `Hello` answers first. The services of a running node are
//! [`LateService`]: they answer UNAVAILABLE until they have begun.

pub mod addresses;
mod call;
pub mod late;
pub mod links;
pub mod port;
pub mod relay;
pub mod services;
pub mod tls;

pub use self::{
    addresses::PeerAddresses,
    call::NoAnswer,
    late::LateService,
    links::{Lane, Link, Links},
    port::Port,
    services::Services,
    tls::{PeerTls, PeerTlsSettings},
};
