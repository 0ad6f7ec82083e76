//! Finds and removes the rows on the servers' nodes that stand for an instance of the host. Agents of release 0.5.0
//! passed every native registration to a server, which put it on its own node.
//!
//! The catalog doesn't say from which machine a row has come, and many hosts use the same id. So a row of the
//! same id and service counts as the predecessor of the host's instance in two cases only:
//! - It publishes the same address and port, which no other machine has.
//! - It has no address, and so publishes its server's. It has the same port, that server's machine refuses
//!   connections to the port, and it is on the server that gets this host's calls. Such a row serves nobody, and
//!   it is the very row that this registration has replaced until now.
//!
//! Any other row stays.

use std::time::Duration;

use futures::future::try_join_all;
use spine_consul::offer::{CheckOffer, HostWrite};
use spine_core::{
    CheckId, CheckKind, InstanceId, Service, Status, access::is_loopback, mesh::SIDECAR_SUFFIX,
};
use spine_proto::v1::{self, catalog_client::CatalogClient, deregister_request::Target};
use tokio::time::timeout;
use tonic::Code;

use super::{Cause, registration::is_same_address, request_as};
use crate::{
    grpc::Relay,
    host::{ANSWER_TIME, Host},
    offers::{Offers, Row},
    tokens::{Token, TokenKind},
};

/// Time for the reads while a registration waits for them.
pub(super) const SEARCH_TIME: Duration = Duration::from_secs(1);
/// Time within which a machine refuses a connection.
const REFUSAL_TIME: Duration = Duration::from_millis(500);

/// Rows on the servers' nodes that stand for an instance of this host.
pub(super) struct Predecessors {
    rows: Vec<ServerRow>,
    /// True if a server's node has the instance's sidecar.
    has_sidecar: bool,
}

/// Instance on the node of a server.
struct ServerRow {
    node: String,
    node_address: String,
    service: v1::Service,
    checks: Vec<v1::Check>,
}

/// Reason why predecessors may be left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveError {
    /// No server has decided, so another attempt may succeed.
    Undecided,
    /// An operator has to act first: a right is missing, or a sidecar needs them.
    Refused,
}

impl MoveError {
    /// Warning for this error.
    pub(super) fn cause(self, of_refusal: Cause) -> Cause {
        match self {
            Self::Undecided => Cause::Undecided,
            Self::Refused => of_refusal,
        }
    }
}

impl From<&tonic::Status> for MoveError {
    fn from(status: &tonic::Status) -> Self {
        match status.code() {
            Code::PermissionDenied
            | Code::Unauthenticated
            | Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::NotFound
            | Code::Unimplemented => Self::Refused,
            _ => Self::Undecided,
        }
    }
}

impl Predecessors {
    /// Looks for the predecessors of an instance. `within` is the time for the reads.
    pub(super) async fn find(
        host: &Host,
        relay: &Relay,
        token: Option<&Token>,
        service: &Service,
        within: Duration,
    ) -> Result<Self, MoveError> {
        if !host.servers.may_have_leader() {
            return Err(MoveError::Undecided);
        }
        Self::search(host, relay, token, service, within).await.inspect_err(|error| {
            host.warnings.warn(error.cause(Cause::SearchRefused), Some(service.id.as_str()), None, None);
        })
    }

    async fn search(
        host: &Host,
        relay: &Relay,
        token: Option<&Token>,
        service: &Service,
        within: Duration,
    ) -> Result<Self, MoveError> {
        let warn = |cause, row: &ServerRow| {
            host.warnings.warn(cause, Some(service.id.as_str()), Some(&row.node), None);
        };
        let search = async |suffix| {
            let (name, id) = (format!("{}{suffix}", service.name), format!("{}{suffix}", service.id));
            let found = on_servers(host, relay, token, &name, &id).await;
            // A token that may write a service may not see the servers' nodes. What it finds isn't shown to it.
            let may_be_hidden = matches!(found.as_deref(), Ok([]) | Err(MoveError::Refused));
            let Some(default) = host.tokens.get(TokenKind::Default).filter(|_| may_be_hidden) else {
                return found;
            };
            match on_servers(host, relay, Some(&default), &name, &id).await {
                Err(MoveError::Refused) => found,
                with_default => with_default,
            }
        };
        let searches = async { tokio::join!(search(""), search(SIDECAR_SUFFIX)) };
        let (candidates, sidecars) = timeout(within, searches).await.map_err(|_| MoveError::Undecided)?;
        let node = host.node();
        let address = if service.address.is_empty() { &*node.address } else { &*service.address };
        let mut rows: Vec<ServerRow> = Vec::new();
        for row in candidates? {
            let has_port = row.service.port == u32::from(service.port);
            let is_on_recipient = host.servers.grpc_recipient().is_some_and(|name| name.as_str() == row.node);
            if row.is_at(address, host) && (has_port || is_on_recipient)
                || has_port && is_on_recipient && row.serves_nobody(host).await
            {
                rows.push(row);
            } else if row.service.address.is_empty()
                || is_loopback(&row.service.address)
                || [address, &*node.address, host.name.as_str()]
                    .iter()
                    .any(|own| is_same_address(&row.service.address, own))
            {
                warn(Cause::MaybeAnothers, &row);
            }
        }
        // The sidecar of an instance without an address has none either.
        let is_own = |sidecar: &ServerRow| {
            sidecar.is_at(address, host) || rows.iter().any(|row| row.node == sidecar.node)
        };
        let sidecar = sidecars?.into_iter().find(is_own).inspect(|row| warn(Cause::Sidecar, row));
        Ok(Self { rows, has_sidecar: sidecar.is_some() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// True if the instance belongs on a server's node for now. The Envoy of its sidecar knows it there, and
    /// would lose its traffic.
    pub(super) fn must_stay(&self) -> bool {
        self.has_sidecar
    }

    /// The same change with checks that begin in the status of their predecessors, so that an instance that gets
    /// traffic goes on getting it.
    pub(super) fn continued_by(&self, write: &HostWrite) -> HostWrite {
        let mut write = write.clone();
        if let HostWrite::Service { checks, .. } = &mut write {
            for check in checks.iter_mut().filter(|check| check.definition.kind != CheckKind::External) {
                if let Some(status) = self.serving_status(&check.definition.id) {
                    *check = check.clone().with_status(status);
                }
            }
        }
        write
    }

    /// Status of a predecessor's check, unless it is critical.
    pub(super) fn serving_status(&self, id: &CheckId) -> Option<Status> {
        let is_same = |row: &&v1::Check| row.definition.as_ref().is_some_and(|it| it.id == id.as_str());
        match self.rows.iter().flat_map(|row| &row.checks).find(is_same)?.status() {
            v1::Status::Passing => Some(Status::Passing),
            v1::Status::Warning => Some(Status::Warning),
            v1::Status::Critical | v1::Status::Unspecified => None,
        }
    }

    /// Maintenance of a predecessor, unless the host's instance has its own, or has ended one.
    pub(super) fn maintenance(&self, id: &InstanceId, offers: &Offers) -> Option<CheckOffer> {
        let check_id = format!("{}{id}", CheckId::MAINTENANCE_PREFIX);
        let checks = self.rows.iter().flat_map(|row| &row.checks);
        let check =
            checks.filter_map(|check| check.definition.as_ref()).find(|check| check.id == check_id)?;
        let row = Row::Check(CheckId::parse(&check_id).ok()?);
        if offers.services.contains_key(id) && (offers.owns(&row) || offers.is_retired(&row)) {
            return None;
        }
        let reason = Some(&*check.notes).filter(|reason| !reason.is_empty());
        match HostWrite::set_maintenance(Some(id.clone()), true, reason) {
            Ok(HostWrite::Check(offer)) => Some(*offer),
            _ => None,
        }
    }

    /// Removes them with the token of the registration, unless they must stay.
    pub(super) async fn remove(
        self,
        host: &Host,
        relay: &Relay,
        token: Option<&Token>,
    ) -> Result<(), MoveError> {
        if self.must_stay() {
            return Err(MoveError::Refused);
        }
        let mut outcome = Ok(());
        for ServerRow { node, service: v1::Service { id, .. }, .. } in self.rows {
            let request =
                v1::DeregisterRequest { node: node.clone(), target: Some(Target::Instance(id.clone())) };
            let mut catalog = CatalogClient::new(relay.clone());
            // Only a server enforces the deadline of the request, and it may hang.
            let answer = timeout(ANSWER_TIME, catalog.deregister(request_as(token, request))).await;
            match answer.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("no answer in time"))) {
                Ok(_) => tracing::info!(id, node, "an instance has moved from a server's node to this host"),
                Err(status) => {
                    let error = MoveError::from(&status);
                    let cause = error.cause(Cause::RemovalRefused);
                    host.warnings.warn(cause, Some(&id), Some(&node), Some(status.message()));
                    outcome = Err(error);
                    if error == MoveError::Undecided {
                        break;
                    }
                }
            }
        }
        outcome
    }
}

impl ServerRow {
    /// True if it publishes this address of the host.
    fn is_at(&self, address: &str, host: &Host) -> bool {
        let published =
            if self.service.address.is_empty() { &self.node_address } else { &self.service.address };
        is_same_address(published, address)
            && (!is_loopback(address)
                || is_same_address(address, &host.node().address)
                || is_same_address(&self.node_address, &host.node().address))
    }

    /// True if it publishes the address of its server, and nothing listens at its port there. Silence may be a
    /// firewall's, so only a refusal counts.
    async fn serves_nobody(&self, host: &Host) -> bool {
        let Ok(port @ 1..) = u16::try_from(self.service.port) else { return false };
        let dial = || {
            timeout(REFUSAL_TIME, spine_net::dial(&*host.servers.dialer.net, &self.node_address, port, None))
        };
        self.service.address.is_empty() && matches!(dial().await, Ok(Err(error)) if error.is_refused())
    }
}

/// Reads the instances of a service that have this id and are on the node of a member.
async fn on_servers(
    host: &Host,
    relay: &Relay,
    token: Option<&Token>,
    name: &str,
    id: &str,
) -> Result<Vec<ServerRow>, MoveError> {
    let members: Vec<_> =
        host.servers.members.borrow().iter().map(|member| member.name.to_string()).collect();
    // A page of one row for each member, because the service may have thousands of instances on other hosts.
    let read = async |node: String| {
        let request = v1::ServiceInstancesRequest {
            service: name.to_owned(),
            after: Some(v1::InstanceKey { node: node.clone(), id: just_before(id) }),
            limit: 1,
            ..v1::ServiceInstancesRequest::default()
        };
        match CatalogClient::new(relay.clone()).service_instances(request_as(token, request)).await {
            Ok(page) => Ok(page
                .into_inner()
                .endpoints
                .pop()
                .and_then(server_row)
                .filter(|row| row.node == node && row.service.id == id)),
            // The name of a sidecar may be too long to exist.
            Err(status) if status.code() == Code::InvalidArgument => Ok(None),
            Err(status) => Err(MoveError::from(&status)),
        }
    };
    if members.is_empty() {
        return Err(MoveError::Undecided);
    }
    let rows = try_join_all(members.into_iter().map(read)).await?;
    Ok(rows.into_iter().flatten().collect())
}

fn server_row(endpoint: v1::Endpoint) -> Option<ServerRow> {
    let node = endpoint.node?;
    Some(ServerRow {
        node: node.name,
        node_address: node.definition?.address,
        service: endpoint.instance?.service?,
        checks: endpoint.checks,
    })
}

/// Text that sorts before an id, and after every other id that sorts before it.
fn just_before(id: &str) -> String {
    let mut before = id.to_owned();
    let previous = before.pop().and_then(|last| ('\0'..last).next_back());
    before.extend(previous.into_iter().chain([char::MAX]));
    before
}
