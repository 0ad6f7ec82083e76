//! Moves an instance from a server's node to the host. Agents of release 0.5.0 passed every native registration
//! to a server, which put it on its own node.
//!
//! The catalog doesn't say from which machine a row has come, and many hosts use the same id. So a row of the
//! same id and service counts as the predecessor of the host's instance in two cases only:
//! - It publishes the same address and port, which no other machine has.
//! - It has no address, and so publishes its server's. It has the same port, that server's machine refuses
//!   connections to the port, and it is on the server that gets this host's calls. Such a row serves nobody, and
//!   it is the very row that this registration has replaced until now.
//!
//! Any other row stays.

use std::{io::ErrorKind, time::Duration};

use futures::future::try_join_all;
use spine_consul::offer::{CheckOffer, HostWrite};
use spine_core::{CheckId, CheckKind, InstanceId, Service, Status, mesh::SIDECAR_SUFFIX};
use spine_proto::v1::{self, catalog_client::CatalogClient, deregister_request::Target};
use spine_replica::connector::{self, DialError};
use tokio::time::timeout;

use super::{
    Cause,
    registration::{is_loopback, is_same_address},
    request_as,
};
use crate::{
    grpc::Relay,
    host::Host,
    offers::{Offers, Origin, Row, Source},
    tokens::{Token, TokenKind},
};

/// Time for the reads. A registration waits for them.
const SEARCH_TIME: Duration = Duration::from_secs(1);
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

/// Removes the predecessors of an instance that has reached the catalog without a client's call: it was deferred,
/// or a restore has brought them back.
pub(crate) async fn remove_predecessors(host: &Host, token: Option<&Token>, service: &Service) {
    let relay = Relay::new(host.servers.clone());
    let found = Predecessors::find(host, &relay, token, service).await;
    let Some(found) = found.filter(|found| !found.must_stay()) else { return };
    let maintenance = found.maintenance(&service.id, &host.store.get().offers);
    if let Some(maintenance) = maintenance {
        // It is stored as pending, so the next round sends it if this request fails.
        let write = HostWrite::Check(maintenance.into());
        let source = Source::new(Origin::Api, token.cloned(), None);
        host.store.change(|stored| stored.offers.apply(&write, &source));
        let _ = host.call_as(token, write.request().into()).await;
    }
    found.remove(host, &relay, token).await;
}

impl Predecessors {
    /// Looks for the predecessors of an instance. `None` if the servers don't tell in time.
    pub(super) async fn find(
        host: &Host,
        relay: &Relay,
        token: Option<&Token>,
        service: &Service,
    ) -> Option<Self> {
        if !host.servers.may_have_leader() {
            return None;
        }
        let found = Self::search(host, relay, token, service).await;
        if found.is_none() {
            host.warnings.warn(Cause::SearchFailed, Some(service.id.as_str()), None, None);
        }
        found
    }

    async fn search(host: &Host, relay: &Relay, token: Option<&Token>, service: &Service) -> Option<Self> {
        let warn = |cause, row: &ServerRow| {
            host.warnings.warn(cause, Some(service.id.as_str()), Some(&row.node), None);
        };
        let search = async |suffix| {
            let (name, id) = (format!("{}{suffix}", service.name), format!("{}{suffix}", service.id));
            let found = on_servers(host, relay, token, &name, &id).await;
            // A token that may write a service may not see the servers' nodes. What it finds isn't shown to it.
            match host.tokens.get(TokenKind::Default).filter(|_| found.as_ref().is_none_or(Vec::is_empty)) {
                Some(default) => on_servers(host, relay, Some(&default), &name, &id).await.or(found),
                None => found,
            }
        };
        let searches = async { tokio::join!(search(""), search(SIDECAR_SUFFIX)) };
        let (candidates, sidecars) = timeout(SEARCH_TIME, searches).await.ok()?;
        let address = if service.address.is_empty() { &*host.node.address } else { &*service.address };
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
                || [address, &*host.node.address, host.name.as_str()]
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
        Some(Self { rows, has_sidecar: sidecar.is_some() })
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
                let is_same = |row: &&v1::Check| {
                    row.definition.as_ref().is_some_and(|it| it.id == check.definition.id.as_str())
                };
                match self.rows.iter().flat_map(|row| &row.checks).find(is_same).map(v1::Check::status) {
                    Some(v1::Status::Passing) => *check = check.clone().with_status(Status::Passing),
                    Some(v1::Status::Warning) => *check = check.clone().with_status(Status::Warning),
                    Some(v1::Status::Critical | v1::Status::Unspecified) | None => {}
                }
            }
        }
        write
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

    /// Removes them with the token of the registration. Returns false if one is left.
    pub(super) async fn remove(self, host: &Host, relay: &Relay, token: Option<&Token>) -> bool {
        let mut are_gone = true;
        for ServerRow { node, service: v1::Service { id, .. }, .. } in self.rows {
            let request =
                v1::DeregisterRequest { node: node.clone(), target: Some(Target::Instance(id.clone())) };
            match CatalogClient::new(relay.clone()).deregister(request_as(token, request)).await {
                Ok(_) => tracing::info!(id, node, "an instance has moved from a server's node to this host"),
                Err(status) => {
                    host.warnings.warn(Cause::RemovalFailed, Some(&id), Some(&node), Some(status.message()));
                    are_gone = false;
                }
            }
        }
        are_gone
    }
}

impl ServerRow {
    /// True if it publishes this address of the host.
    fn is_at(&self, address: &str, host: &Host) -> bool {
        let published =
            if self.service.address.is_empty() { &self.node_address } else { &self.service.address };
        is_same_address(published, address)
            && (!is_loopback(address)
                || is_same_address(address, &host.node.address)
                || is_same_address(&self.node_address, &host.node.address))
    }

    /// True if it publishes the address of its server, and nothing listens at its port there. Silence may be a
    /// firewall's, so only a refusal counts.
    async fn serves_nobody(&self, host: &Host) -> bool {
        let Ok(port @ 1..) = u16::try_from(self.service.port) else { return false };
        let dial = || {
            timeout(REFUSAL_TIME, connector::dial(&*host.servers.dialer.net, &self.node_address, port, None))
        };
        self.service.address.is_empty()
            && matches!(dial().await, Ok(Err(DialError::Connect(_, error))) if error.kind() == ErrorKind::ConnectionRefused)
    }
}

/// Reads the instances of a service that have this id and are on the node of a member. `None` after a failure.
async fn on_servers(
    host: &Host,
    relay: &Relay,
    token: Option<&Token>,
    name: &str,
    id: &str,
) -> Option<Vec<ServerRow>> {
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
            Err(status) if status.code() == tonic::Code::InvalidArgument => Ok(None),
            Err(status) => Err(status),
        }
    };
    let is_known = !members.is_empty();
    let rows = try_join_all(members.into_iter().map(read)).await.ok().filter(|_| is_known)?;
    Some(rows.into_iter().flatten().collect())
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
