//! Admits the connections of clients to a server or an agent, and their requests.
//!
//! | limit | a connection beyond it |
//! |---|---|
//! | connections of a port | is closed |
//! | connections of an address | gets one of that address's reserve places |
//! | open files; memory | gets one of the reserve places that all addresses share |
//!
//! A connection in a reserve may bring a renewal, without which a healthy service would be removed or a lock lost. It
//! serves only renewals and an agent's own requests, refuses all others, and is closed unless it is used for them. It
//! becomes an ordinary one as soon as there is room. If it has one of the files that are kept from clients, it is closed
//! instead, so that its client connects anew.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use parking_lot::Mutex;
use spine_net::{Descriptor, OpenFiles};
use spine_registry::{
    Error,
    excess::Excess,
    fair::Client,
    memory::{Budget, REQUEST_BYTES, Reservation, Use},
    route::Priority,
};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{
    places::{Place, Places, may_take},
    reserve::{ReservePlace, SharedReserve},
};
use crate::{
    limits::{
        HEAD_TIME_MAX, KEPT_CONNECTIONS_PARTS, RENEWAL_CONNECTIONS_MAX, RESERVE_CONNECTIONS_MAX,
        RESERVE_SILENCE_MAX,
    },
    telemetry::metrics::Metrics,
};

/// Memory of a connection with TLS and HTTP/2, without its requests.
const CONNECTION_BYTES: u64 = 48 << 10;

/// Time between two warnings that the open files are used up.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// Limits that all ports of a process share.
#[derive(Debug)]
pub struct ConnectionGate {
    /// Most ordinary connections of one address.
    address_limit: u32,
    by_address: Places,
    address_reserve: Places,
    shared_reserve: SharedReserve,
    /// `None` at an agent.
    budget: Option<Budget>,
    /// Open files that one connection may need.
    files_each: usize,
    open_files: fn() -> OpenFiles,
    /// Time of the last warning that the open files are used up.
    warned_at: Mutex<Option<Instant>>,
}

/// Gate of one port.
#[derive(Debug)]
pub struct PortGate {
    shared: Arc<ConnectionGate>,
    places: Places,
    reserves: Reserves,
}

/// Reserves that the connections of a port may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserves {
    /// The port takes no renewals.
    None,
    /// Only the shared one. No response can close a connection of gRPC, so programs would hold their address's reserve.
    Shared,
    /// Also that of the client's address.
    All,
}

/// Limit that a connection or a request exceeds.
#[derive(Debug)]
pub enum Refusal {
    /// The client's address has all its connections.
    Address(Excess),
    /// The process has no open file or no memory for it. The name is that of the limit in metrics.
    Shortage(&'static str, Error),
}

/// Reason for which a new connection is closed at once, so that its client notices.
#[derive(Debug)]
pub enum Closed {
    /// The port has all its connections.
    PortIsFull,
    /// It exceeds a limit, and gets no reserve place.
    Refused(Refusal),
}

/// Open connection. It counts until this is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    gate: Arc<ConnectionGate>,
    client: Client,
    state: Mutex<PermitState>,
    _port: Place,
    _memory: Option<Reservation>,
}

/// Places of a connection, and the limits that it exceeds.
#[derive(Debug)]
struct PermitState {
    of_address: Place,
    exceeds_address_limit: bool,
    shortage: Option<Shortage>,
    shared_reserve: Option<Arc<ReservePlace>>,
    /// Time of the last request that has let it stay in a reserve.
    renewed_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    OpenFiles,
    Memory,
}

/// Decision about a request.
#[derive(Debug)]
pub struct Admission {
    /// Memory that the request holds until its response is sent.
    pub result: Result<Option<Reservation>, Refusal>,
    /// Fate of a connection of HTTP/1 after the response.
    pub closing: Closing,
}

/// Responses after which a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// None.
    Never,
    /// Those that report no success.
    OnError,
    /// All, so that its reserve place serves the next client.
    Always,
}

impl ConnectionGate {
    /// Gate of a server. `address_limit` is the most connections of one address.
    pub fn of_server(address_limit: Option<u32>, budget: Budget) -> Arc<Self> {
        Self { budget: Some(budget), ..Self::new(address_limit, OpenFiles::of_process) }.into()
    }

    /// Gate of an agent, which may open a connection to a server for each one of a client.
    pub fn of_agent() -> Arc<Self> {
        Self { files_each: 2, ..Self::new(None, OpenFiles::of_process) }.into()
    }

    fn new(address_limit: Option<u32>, open_files: fn() -> OpenFiles) -> Self {
        let address_limit = address_limit.unwrap_or(u32::MAX);
        Self {
            address_limit,
            by_address: Places::for_each_client(address_limit),
            address_reserve: Places::for_each_client(RESERVE_CONNECTIONS_MAX),
            shared_reserve: SharedReserve::new(RENEWAL_CONNECTIONS_MAX.min(open_files().for_renewals())),
            warned_at: Mutex::default(),
            budget: None,
            files_each: 1,
            open_files,
        }
    }

    /// Gate of a port with at most this many connections.
    pub fn for_port(self: &Arc<Self>, connections_max: usize, reserves: Reserves) -> PortGate {
        let places = Places::shared(connections_max, connections_max / KEPT_CONNECTIONS_PARTS);
        PortGate { shared: self.clone(), places, reserves }
    }

    /// True if a socket with this number leaves files to everything else, and to the addresses that have few.
    fn has_file(&self, client: &Client, Descriptor(number): Descriptor) -> bool {
        let limit = (self.open_files)().for_clients();
        let own = self.by_address.held_by(client);
        // Connections that are idle now may all need their further files at once.
        let free = limit.saturating_sub(number).min((limit / self.files_each).saturating_sub(own));
        may_take(client, own, free, limit / KEPT_CONNECTIONS_PARTS)
    }

    fn files_refusal(&self) -> Refusal {
        // A client of an agent may get the refusal of either.
        let process = if self.budget.is_some() { "server" } else { "agent" };
        let what =
            format!("connections for the {process}'s limit of open files (LimitNOFILE=, ulimit -Hn)").into();
        let limit = (self.open_files)().for_clients() / self.files_each;
        Refusal::Shortage("open_files", Error::Overloaded { what, limit: limit as u64 })
    }

    fn warn_of_files(&self) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                "clients have used up their share of the open files, so new connections serve only renewals; raise \
                 the limit (LimitNOFILE=, ulimit -Hn), or find the client that keeps connections open"
            );
        }
    }

    fn reserve(&self, client: &Client, by: Use, bytes: u64) -> Result<Option<Reservation>, Refusal> {
        let reserved = self.budget.as_ref().map(|budget| budget.try_reserve_for(client, by, bytes));
        reserved.transpose().map_err(Refusal::of_memory)
    }

    /// Counts memory although there may be no room for it.
    fn count(&self, client: &Client, by: Use, bytes: u64) -> Option<Reservation> {
        Some(self.budget.as_ref()?.count_for(client, by, bytes))
    }

    fn address_refusal(&self) -> Refusal {
        let retry_after = Duration::from_secs(1);
        Refusal::Address(Excess {
            name: "connections",
            what: "connections",
            limit: self.address_limit,
            retry_after,
        })
    }
}

impl PortGate {
    /// Admits a new connection. `descriptor` is the number of its socket, if it has one.
    pub fn open(&self, client: &Client, descriptor: Option<Descriptor>) -> Result<ConnectionPermit, Closed> {
        let gate = &self.shared;
        let port = self.places.take(client).ok_or(Closed::PortIsFull)?;
        let has_file = descriptor.is_none_or(|descriptor| gate.has_file(client, descriptor));

        let ordinary = gate.by_address.take(client);
        let exceeds_address_limit = ordinary.is_none();
        let in_reserve = || (self.reserves == Reserves::All).then(|| gate.address_reserve.take(client))?;
        let of_address =
            ordinary.or_else(in_reserve).ok_or_else(|| Closed::Refused(gate.address_refusal()))?;
        let mut state = PermitState {
            of_address,
            exceeds_address_limit,
            shortage: None,
            shared_reserve: None,
            renewed_at: None,
        };

        let room = if has_file {
            gate.reserve(client, Use::Connections, CONNECTION_BYTES)
                .map_err(|refusal| (Shortage::Memory, refusal))
        } else {
            gate.warn_of_files();
            Err((Shortage::OpenFiles, gate.files_refusal()))
        };
        let memory = match room {
            Ok(memory) => memory,
            Err((shortage, refusal)) => {
                let place = (self.reserves != Reserves::None).then(|| gate.shared_reserve.take(client));
                state.shared_reserve = Some(place.flatten().ok_or(Closed::Refused(refusal))?);
                state.shortage = Some(shortage);
                gate.count(client, Use::Connections, CONNECTION_BYTES)
            }
        };
        Ok(ConnectionPermit {
            gate: gate.clone(),
            client: client.clone(),
            state: state.into(),
            _port: port,
            _memory: memory,
        })
    }
}

impl ConnectionPermit {
    /// Decides about a request. Its `sender` may be a credential, and so differ from the connection's client.
    pub fn admit(&self, sender: &Client, priority: Priority) -> Admission {
        let mut state = self.state.lock();
        let exceeded = self.check_room(&mut state).err();
        // Only a host's agent may keep a place in its address's reserve. Programs could hold all of them.
        let is_of_program = matches!(exceeded, Some(Refusal::Address(_))) && !priority.is_of_host();
        if exceeded.is_some()
            && priority.is_served_in_shortage()
            && (state.renewed_at.is_none() || !is_of_program)
        {
            state.renewed_at = Some(Instant::now());
            state.shared_reserve.iter().for_each(|place| self.gate.shared_reserve.keep(place));
        }
        drop(state);
        let closing = match &exceeded {
            None => Closing::Never,
            Some(Refusal::Address(_)) if !is_of_program => Closing::OnError,
            Some(_) => Closing::Always,
        };
        let result =
            match exceeded.map_or_else(|| self.gate.reserve(sender, Use::Requests, REQUEST_BYTES), Err) {
                Err(_) if priority.is_served_in_shortage() => {
                    Ok(self.gate.count(sender, Use::Requests, REQUEST_BYTES))
                }
                result => result,
            };
        Admission { result, closing }
    }

    /// Returns once this connection must give up its place in a reserve, and be closed.
    pub async fn until_evicted(&self) -> Refusal {
        while self.state.lock().is_in_reserve() {
            let displaced = self.state.lock().shared_reserve.as_ref().map(|place| place.displaced.clone());
            let _ = timeout(RESERVE_SILENCE_MAX, displaced.unwrap_or_default().notified()).await;
            if let Some(refusal) = self.eviction() {
                return refusal;
            }
        }
        std::future::pending().await
    }

    fn eviction(&self) -> Option<Refusal> {
        let mut state = self.state.lock();
        let refusal = self.check_room(&mut state).err()?;
        let is_displaced = state.shared_reserve.as_ref().is_some_and(|place| place.is_lost());
        let silence = state.renewed_at.map_or(Duration::MAX, |at| at.elapsed());
        // Its last renewal has had time for the response.
        let can_move = state.shortage == Some(Shortage::OpenFiles)
            && silence >= RESERVE_SILENCE_MAX
            && self.gate.has_file(&self.client, Descriptor::lowest_free());
        (is_displaced || silence >= HEAD_TIME_MAX || can_move).then_some(refusal)
    }

    /// Makes this an ordinary connection, as far as there is room for it by now.
    fn check_room(&self, state: &mut PermitState) -> Result<(), Refusal> {
        let gate = &self.gate;
        match (state.shortage, &gate.budget) {
            (Some(Shortage::OpenFiles), _) => return Err(gate.files_refusal()),
            (Some(Shortage::Memory), Some(budget)) => {
                // Its bytes are counted already.
                budget.try_reserve(Use::Connections, 0).map_err(Refusal::of_memory)?;
                state.shortage = None;
                state.shared_reserve = None;
            }
            (Some(Shortage::Memory), None) | (None, _) => {}
        }
        if state.exceeds_address_limit {
            state.of_address = gate.by_address.take(&self.client).ok_or_else(|| gate.address_refusal())?;
            state.exceeds_address_limit = false;
        }
        Ok(())
    }
}

impl PermitState {
    fn is_in_reserve(&self) -> bool {
        self.exceeds_address_limit || self.shortage.is_some()
    }
}

impl Refusal {
    /// Name of the limit in metrics.
    pub fn limit(&self) -> &'static str {
        match self {
            Self::Address(excess) => excess.name,
            Self::Shortage(name, _) => name,
        }
    }

    /// Response of Consul's API, the web page and the endpoints for operators.
    pub fn http_response(&self) -> Response {
        match self {
            Self::Address(excess) => excess.http_response(),
            Self::Shortage(_, error) => {
                (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "1")], error.to_string())
                    .into_response()
            }
        }
    }

    /// Response of the native API.
    pub fn grpc_response(&self) -> Response {
        match self {
            Self::Address(excess) => spine_native::client_limit(excess).into_http(),
            Self::Shortage(_, error) => Status::from(error.clone()).into_http(),
        }
    }

    fn of_memory(error: Error) -> Self {
        Self::Shortage("memory", error)
    }
}

impl Closed {
    pub(in crate::server) fn count(&self, metrics: &Metrics, port: &'static str) {
        match self {
            Self::PortIsFull => metrics.connection_refused(port),
            Self::Refused(refusal) => metrics.client_refused(refusal.limit()),
        }
    }
}

impl Closing {
    /// True if the connection is closed after a response with this status.
    pub fn follows(self, status: StatusCode) -> bool {
        match self {
            Self::Never => false,
            Self::OnError => !status.is_success(),
            Self::Always => true,
        }
    }
}
