//! One server, and what the client knows about it.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU8, Ordering},
};

use tokio::time::{Instant, timeout_at};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

use super::{
    connections::{Connections, Connector, MachineAddress, Traffic},
    names::Name,
    silence::Silence,
    wrong_port,
};
use crate::error::{Failure, Kind, was_cut_off};

/// Highest count of [`Server::times_left`]. It is low, so that a server that was silent for long is tried again as soon
/// as the others are silent too.
const TIMES_LEFT_MAX: u8 = 2;

/// Server. Until a name is looked up, one of these stands for all its servers.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) name: Arc<Name>,
    /// Text for errors and logs. It has the socket address too, if the name has several.
    pub(super) label: Arc<str>,
    /// `None` before the lookup, and for a server in this process.
    pub(super) machine: Option<MachineAddress>,
    connections: Connections,
    /// Set once the server has answered a call, so that it is known to speak gRPC.
    has_answered: AtomicBool,
    /// Set from a failure to the next answer.
    has_failed: AtomicBool,
    times_left: AtomicU8,
    silence: Mutex<Silence>,
}

impl Server {
    /// Creates the server at an IP address, or the one that stands for those of a name.
    pub(super) fn of(name: Arc<Name>) -> Arc<Self> {
        match name.address.parse() {
            Ok(address) => Self::at(name, MachineAddress::at(address), false),
            Err(_) => Arc::new(Self::new(name, Connector(Arc::new(Endpoint::connect_lazy)))),
        }
    }

    pub(super) fn at(name: Arc<Name>, machine: MachineAddress, is_one_of_several: bool) -> Arc<Self> {
        let mut server = Self { machine: Some(machine), ..Self::new(name, Connector::to(machine)) };
        if is_one_of_several {
            server.label = format!("{} ({})", server.label, machine.address).into();
        }
        Arc::new(server)
    }

    pub(super) fn new(name: Arc<Name>, connector: Connector) -> Self {
        Self {
            label: name.address.clone(),
            name,
            machine: None,
            connections: Connections::new(connector),
            has_answered: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            times_left: AtomicU8::new(0),
            silence: Mutex::default(),
        }
    }

    /// Returns true if this stands for the servers of a name that has no known address.
    pub(super) fn awaits_lookup(&self) -> bool {
        self.name.needs_lookup && self.machine.is_none()
    }

    /// Connection for one call or stream. The caller holds it until that has ended.
    pub(super) fn connection(&self, traffic: Traffic) -> Arc<Channel> {
        self.connections.take(&self.name.endpoint, traffic)
    }

    /// Records that the server has answered a call.
    pub(super) fn answered(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
        self.has_failed.store(false, Ordering::Relaxed);
        self.times_left.store(0, Ordering::Relaxed);
        self.silence().answered(Instant::now());
    }

    /// Records a failure. Returns true if it is the first since an answer.
    pub(super) fn failed(&self) -> bool {
        !self.has_failed.swap(true, Ordering::Relaxed)
    }

    /// Records that calls now start at another server.
    pub(super) fn left(&self) {
        self.times_left.store((self.times_left() + 1).min(TIMES_LEFT_MAX), Ordering::Relaxed);
    }

    /// Number of times that the server was [`left`](Self::left) since its last answer.
    pub(super) fn times_left(&self) -> u8 {
        self.times_left.load(Ordering::Relaxed)
    }

    pub(super) fn silence(&self) -> MutexGuard<'_, Silence> {
        self.silence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Failure for an attempt that ended with this status. The search for its cause ends at `end`.
    pub(super) async fn failure(&self, status: &Status, kind: Kind, end: Instant) -> Failure {
        // gRPC's library has a timer for the same moment as the attempt.
        if was_cut_off(status) && Instant::now() >= end {
            return Failure::silence(kind, &self.label);
        }
        if let Some(machine) = self.machine.filter(|_| !self.has_answered.load(Ordering::Relaxed)) {
            let probe = async {
                if was_cut_off(status) && !self.name.uses_tls {
                    wrong_port::without_http2(machine).await
                } else {
                    wrong_port::of_other_service(status, &self.connection(Traffic::Calls)).await
                }
            };
            if let Ok(Some(port)) = timeout_at(end, probe).await {
                return Failure::stop(port.error(&self.name.address));
            }
        }
        Failure::of(status, kind, &self.label)
    }
}
