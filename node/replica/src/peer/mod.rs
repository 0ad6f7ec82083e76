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

/// Earlier name of [`WaitStatus`](crate::startup::WaitStatus).
#[deprecated(since = "0.4.0", note = "moved to `startup::WaitStatus`")]
pub type Waiting = crate::startup::WaitStatus;

crate::renamed! {
    Places => PeerAddresses,
}

#[doc(hidden)]
#[deprecated(since = "0.4.0", note = "renamed to `LateService`")]
pub type Late<S> = LateService<S>;

/// Path of release 0.3.0.
#[deprecated(since = "0.4.0", note = "moved to `startup`")]
pub mod hello {
    use crate::startup;

    crate::renamed! {
        Answer => startup::hello::HelloAnswer,
        Presence => startup::hello::HelloService,
    }
}

/// Path of release 0.3.0.
#[deprecated(since = "0.4.0", note = "moved to `startup`")]
pub mod meet {
    use crate::startup;

    crate::renamed! {
        Meeting => startup::cluster_formation::ClusterFormation,
        Waiting => startup::WaitStatus,
    }
}

/// Path of release 0.3.0.
#[deprecated(since = "0.4.0", note = "moved to `peer`")]
pub mod places {
    use crate::peer;

    crate::renamed! {
        Places => peer::PeerAddresses,
    }
}

/// Path of release 0.3.0.
#[deprecated(since = "0.4.0", note = "moved to `startup`")]
pub mod recognized {
    use crate::startup;

    crate::renamed! {
        Recognized => startup::reporter::DurabilityReporter,
    }
}
