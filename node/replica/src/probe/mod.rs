//! Health probes: checks that the servers run themselves, over HTTP, TCP and gRPC.
//!
//! `spine_core` assigns each check to one live server by rendezvous hashing over the members. So each check
//! runs once in the cluster, and another server takes it over if its server fails. A server follows the
//! catalog and keeps its own checks in a queue, sorted by the time of their next run ([`queue`]). A bounded
//! number of workers runs them ([`scheduler`]). The core's counter of consecutive results decides whether a
//! check changes its status. A change of the status is proposed at once, a change of the output alone only
//! every few minutes. Before a check becomes critical, another server probes its target as well ([`opinion`],
//! over [`peers`]). A check of a loopback address runs only on its own machine ([`site`]).
//!
//! Three further tasks only open connections: to instances that are [`held`] with their host, to those whose heartbeat
//! has [`lapsed`], and to the [`machines`] of lost servers.
//!
//! [`net`] runs the probes. A [`Guard`] keeps them from link-local addresses, cloud metadata services and
//! Spine's own ports, so that nobody can misuse a check to attack the network around the server.

mod assigned;
mod follow;
mod grpc;
mod held;
mod hostless;
mod http;
mod lapsed;
mod machines;
mod net;
mod opinion;
mod options;
pub mod peers;
mod queue;
mod redirect;
mod scheduler;
mod site;
mod tcp;
mod tls;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_core::{Check, CheckKind, Member, Status, health::NO_RESPONSE, limits::OUTPUT_BYTES_MAX};

pub use self::{
    assigned::AssignedCheck,
    hostless::run_check,
    net::NetProber,
    options::ProbeOptions,
    scheduler::{OUTPUT_REPORT_INTERVAL, Probes},
};
pub use spine_core::PortState;
use spine_net::DialError;
pub use spine_net::{Denied, Guard};

/// Runs a probe. The scheduler's tests have their own implementation.
#[async_trait]
pub trait Prober: Send + Sync + 'static {
    /// Probes the target once. Returns within the time limit of the check. It never fails: an error is part
    /// of the finding.
    async fn run(&self, kind: &CheckKind, options: &ProbeOptions) -> ProbeResult;

    /// Number of probes that may run at the same time.
    fn runs_max(&self) -> usize {
        usize::MAX
    }

    /// Opens a TCP connection, and closes it without sending anything. The caller limits the time.
    async fn connect(&self, _address: SocketAddr) -> PortState {
        PortState::Unknown
    }
}

/// Runs probes on other servers. The scheduler's tests have their own implementation.
#[async_trait]
pub trait RemoteProber: Send + Sync + 'static {
    /// Asks `server` to run a check once. Returns soon after the time limit of the check.
    ///
    /// # Errors
    /// The reason why that server can't probe the target.
    async fn run(&self, server: &Member, check: &Check) -> Result<ProbeResult, String>;

    /// True if the machine of `server` accepts or refuses a connection to its port for peers. The caller limits the time.
    async fn reaches_machine(&self, _server: &Member) -> bool {
        true
    }
}

/// Result of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// Health of the target.
    pub status: Status,
    /// Description of the result, for people.
    pub output: Arc<str>,
    /// True if this server may not probe the target. The status says nothing about the target then.
    pub denied: bool,
}

impl ProbeResult {
    fn new(status: Status, output: impl AsRef<str>) -> Self {
        let output = output.as_ref();
        let end = output.floor_char_boundary(OUTPUT_BYTES_MAX);
        Self { status, output: output[..end].into(), denied: false }
    }

    fn critical(output: impl AsRef<str>) -> Self {
        Self::new(Status::Critical, output)
    }

    /// Failure in which the target has neither responded nor refused. Only such a failure can be held.
    fn silent(output: impl AsRef<str>) -> Self {
        Self::critical(format!("{NO_RESPONSE}: {}", output.as_ref()))
    }

    /// Failure of a probe. `dial` is its cause, if no connection was opened.
    fn failed(output: String, dial: Option<&DialError>) -> Self {
        match dial {
            Some(DialError::Denied(_)) => Self { denied: true, ..Self::critical(output) },
            Some(error) if error.is_refused() => Self::critical(output),
            Some(DialError::Connect(..) | DialError::Unresolved(..) | DialError::NoAddress(_)) => {
                Self::silent(output)
            }
            Some(DialError::Tls(_)) | None => Self::critical(output),
        }
    }

    fn is_silent(&self) -> bool {
        self.output.starts_with(NO_RESPONSE)
    }
}

/// Receives the metrics of a server's probes. Its methods must not block.
pub trait ProbeMetrics: Send + Sync + 'static {
    /// Sets the number of checks with this status that run on this server.
    fn probes(&self, _status: Status, _count: usize) {}

    /// Counts a finished probe. It started `delay` after it was due.
    fn probe_run(&self, _kind: &'static str, _result: Status, _delay: Duration) {}

    /// Counts a probe that failed on this server but not on another one, whose result was used.
    fn probe_contradicted(&self) {}
}

impl ProbeMetrics for crate::metrics_sink::Uncounted {}
