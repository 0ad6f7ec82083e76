//! Native calls that concern this host. Each becomes the change that Consul's API would make, and goes through
//! [`Host::write`].
//!
//! A call concerns the host if it names no node or the host's, and an instance or a check that the host has.
//! `registration` decides that for a registration, and `register` carries it out. `preflight` refuses one before a
//! part of it is made. `predecessors` finds the instance that an earlier agent has left on a server's node, and
//! `moving` replaces it by that of the host. `status` converts failures. A server gets every other call as it is.
//! `grants` has the rules for a grant of one API, and `warnings` logs the instances that don't come to the host.
//!
//! Invariants: a native call gets no default token; an instance leaves a server's node only if it can't serve for
//! another machine.

mod grants;
mod moving;
mod predecessors;
mod preflight;
mod register;
mod registration;
mod sidecar;
mod status;
mod warnings;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use spine_consul::{
    AGENT_TOKEN, HOST,
    offer::{HostWrite, Put, ServiceOffer},
};
use spine_core::{
    CheckUpdate, Deregister, Dialect, InstanceId, InstanceUpdate, NodeDefinition, NodeName, Target,
};
use spine_native::registration::decode;
use spine_proto::v1::{
    self, catalog_client::CatalogClient, set_maintenance_request::Target as MaintenanceTarget,
};
use spine_registry::{Error, grpc_status::not_ready};
use tokio::time::timeout;
use tonic::{Request, Response, Status, metadata::MetadataValue};

pub(super) use self::{
    moving::{remove_predecessors, retry_moves, set_move_unfinished},
    sidecar::send_sidecar,
    warnings::{Cause, PlacementWarnings},
};
use super::{
    catalog::Catalog,
    grpc::{Deadline, Relay},
    host::{ANSWER_TIME, Host},
    offers::Row,
    programs::{ProgramWrite, WriteForm, Written},
    servers::{Lane, ServerRequest, X_CONSUL_TOKEN},
    sync::{self, Interruption},
    tokens::Token,
};

/// Metadata of a response: the agent has kept the change, and no server has it yet.
const DEFERRED: &str = "spine-deferred";
/// Time for a read that only completes a response.
const READ_TIME: Duration = Duration::from_secs(1);

/// Result of a call. `None` if it doesn't concern the host.
pub(super) type Handled<T> = Result<Option<Response<T>>, Status>;

/// State that the native calls of all clients share.
pub(super) struct HostCalls {
    pub(super) host: Arc<Host>,
    /// Held from the read of an offer to the write of its changed form, so that no update undoes another. A
    /// registration with checks of the node holds it too.
    amending: tokio::sync::Mutex<()>,
    /// Offered instances of which no predecessor is left to remove.
    moved: Mutex<BTreeSet<InstanceId>>,
}

impl HostCalls {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Self { host, amending: tokio::sync::Mutex::default(), moved: Mutex::default() }
    }
}

/// Call of a client.
pub(super) struct Call {
    calls: Arc<HostCalls>,
    host: Arc<Host>,
    /// Node of the host when the call began.
    host_node: Arc<NodeDefinition>,
    relay: Relay,
    /// The client's own. A native call gets no default token.
    token: Option<Token>,
    deadline: Deadline,
}

/// Result of the changes of a call.
#[derive(Clone, Copy, Default)]
struct Done {
    is_deferred: bool,
    /// True if a row to remove didn't exist.
    was_missing: bool,
}

impl Call {
    pub(super) fn new(calls: Arc<HostCalls>, relay: Relay, token: Option<Token>, deadline: Deadline) -> Self {
        Self { host: calls.host.clone(), host_node: calls.host.node(), calls, relay, token, deadline }
    }

    /// Transport to a server.
    pub(super) fn relay(&self) -> Relay {
        self.relay.clone()
    }

    /// Request to a server with the client's credential and deadline.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = request_as(self.token.as_ref(), message);
        request.set_timeout(self.deadline.left().unwrap_or(ANSWER_TIME));
        request
    }

    /// Time for a read without which the call can go on. It leaves time for the rest.
    fn read_time(&self) -> Duration {
        self.deadline.left().map_or(READ_TIME, |left| READ_TIME.min(left / 2))
    }

    /// `Catalog.UpdateInstance`.
    pub(super) async fn update_instance(
        self,
        request: v1::UpdateInstanceRequest,
    ) -> Handled<v1::UpdateInstanceResponse> {
        if !self.may_mean_host(&request.node) {
            return Ok(None);
        }
        let InstanceUpdate { id, change, .. } =
            decode::instance_update(request.clone(), self.host.name.clone())?;
        if !self.has_instance(&id).await? {
            return Ok(None);
        }
        self.require_both_apis()?;
        let _amending = self.calls.amending.lock().await;
        let (stored, catalog) = (self.host.store.get(), self.host.known_catalog());
        if let Some(instance) = stored.offers.instance_of_sidecar(&id, &catalog) {
            return Err(registration::sidecar_refusal(&id, &instance).into());
        }
        let Some(offer) = stored.offers.services.get(&id).map(|offer| &offer.content) else {
            // Somebody else has registered it on the host's node, so the agent won't undo the change.
            let request =
                self.request(v1::UpdateInstanceRequest { node: self.node(), force: true, ..request });
            return Ok(Some(
                CatalogClient::new(self.relay()).update_instance(request).await?.into_inner().into(),
            ));
        };
        let service = change.apply(&offer.service);
        let changed = service != offer.service;
        let service = ServiceOffer::of_service(&service, &offer.details).map_err(status::of_invalid)?.into();
        let write = HostWrite::Service { service, checks: Vec::new(), replaces_checks: false };
        let done = self.write(write, WriteForm::Amendment).await?;
        let (_, index) = self.catalog_after(done).await;
        Ok(Some(done.response(v1::UpdateInstanceResponse { index, node: self.node(), changed })))
    }

    /// `Catalog.Deregister`.
    pub(super) async fn deregister(self, request: v1::DeregisterRequest) -> Handled<v1::DeregisterResponse> {
        if !self.may_mean_host(&request.node) {
            return Ok(None);
        }
        let is_named = !request.node.is_empty();
        let Deregister { target, .. } = spine_native::deregister(request, self.host.name.clone())?;
        let (row, write) = match target {
            Target::Instance(id) => (Row::Service(id.clone()), HostWrite::RemoveService(id)),
            Target::Check(id) => (Row::Check(id.clone()), HostWrite::RemoveCheck(id)),
            Target::Node | Target::LapsedInstance(_) => return Ok(None),
        };
        let offers = &self.host.store.get().offers;
        // A repeated call must not go on to an instance of the same id on a server's node.
        // With a grant for the native API alone, it can only have registered there.
        let is_removed =
            matches!(row, Row::Service(_)) && offers.is_retired(&row) && !self.excludes(Dialect::Consul);
        if !offers.owns(&row) && (is_named || !is_removed && !self.is_listed(&row).await?) {
            return Ok(None);
        }
        self.require_both_apis()?;
        let done = self.write(write, WriteForm::Native).await?;
        let (_, index) = self.catalog_after(done).await;
        Ok(Some(done.response(v1::DeregisterResponse { index, found: !done.was_missing })))
    }

    /// `Health.UpdateCheck`.
    pub(super) async fn update_check(
        self,
        request: v1::UpdateCheckRequest,
    ) -> Handled<v1::UpdateCheckResponse> {
        if !self.may_mean_host(&request.node) {
            return Ok(None);
        }
        let CheckUpdate { check, status, output, .. } =
            spine_native::check_update(request, self.host.name.clone())?;
        let is_offered = self.host.store.get().offers.owns(&Row::Check(self.host.reported_check(&check)));
        let has_check = |catalog: &Catalog| {
            self.host.store.get().offers.check(&self.host.reported_check(&check), catalog).is_some()
        };
        let catalog =
            if is_offered { self.host.known_catalog() } else { self.deciding_catalog(has_check).await? };
        let meant = self.host.reported_check(&check);
        if self.host.store.get().offers.check(&meant, &catalog).is_none() {
            return Ok(None);
        }
        self.require_both_apis()?;
        // Most reports are heartbeats, and those cost no read.
        let is_heartbeat = self.host.results.get(&meant).is_some_and(|last| last.status == status);
        let unchanged = catalog.checks.get(&meant).filter(|row| is_heartbeat && row.status == status);
        let done = self.write(HostWrite::report_to(check, status, &output), WriteForm::Native).await?;
        let index = match unchanged {
            Some(row) if !done.is_deferred => row.modify_index.0,
            _ => self.catalog_after(done).await.1,
        };
        Ok(Some(done.response(v1::UpdateCheckResponse { index })))
    }

    /// `Maintenance.SetMaintenance`.
    pub(super) async fn set_maintenance(
        self,
        request: v1::SetMaintenanceRequest,
    ) -> Handled<v1::SetMaintenanceResponse> {
        let v1::SetMaintenanceRequest { node, target, enable, reason } = request;
        let instance = match target {
            Some(MaintenanceTarget::Instance(id)) => Some(InstanceId::parse(&id).map_err(Error::from)?),
            Some(MaintenanceTarget::WholeNode(_)) => None,
            None => return Ok(None),
        };
        if !self.may_mean_host(&node) {
            return Ok(None);
        }
        if let Some(id) = &instance
            && !self.has_instance(id).await?
        {
            return Ok(None);
        }
        self.require_both_apis()?;
        let reason = Some(&*reason).filter(|reason| !reason.is_empty());
        let write = HostWrite::set_maintenance(instance, enable, reason).map_err(status::of_invalid)?;
        // An operator may just have begun the maintenance at a server.
        let catalog = if enable { self.host.known_catalog() } else { self.newest_catalog().await };
        let offers = &self.host.store.get().offers;
        let changed = match &write {
            HostWrite::EndMaintenance { check, service } => {
                offers.check(check, &catalog).is_some() || offers.may_inherit(service.as_ref(), check)
            }
            begin => offers.is_changed_by(begin),
        };
        let done = self.write(write, WriteForm::Native).await?;
        let (_, index) = self.catalog_after(done).await;
        Ok(Some(done.response(v1::SetMaintenanceResponse { index, node: self.node(), changed })))
    }

    fn is_own_node(&self, node: &str) -> bool {
        node.is_empty() || NodeName::parse(node).is_ok_and(|node| node.folded() == self.host.name.folded())
    }

    /// True if the host offers an instance, or the catalog has it on the host's node and isn't about to lose it.
    async fn has_instance(&self, id: &InstanceId) -> Result<bool, Status> {
        let (row, stored) = (Row::Service(id.clone()), self.host.store.get());
        Ok(stored.offers.owns(&row) || !stored.offers.is_retired(&row) && self.is_listed(&row).await?)
    }

    /// True if the catalog has a row on the host's node.
    async fn is_listed(&self, row: &Row) -> Result<bool, Status> {
        Ok(self.deciding_catalog(|catalog| catalog.has(row)).await?.has(row))
    }

    /// Rows that decide whether a call concerns the host. They have every change that has passed through the
    /// agent, which takes a read only once after a change.
    ///
    /// If no server tells, older rows may keep a call here, where it can be deferred. They never send it to a
    /// server, which would look for the row on its own node.
    async fn deciding_catalog(&self, concerns: impl Fn(&Catalog) -> bool) -> Result<Arc<Catalog>, Status> {
        let is_behind = self.host.reads.lock().is_behind();
        let known = self.host.known_catalog();
        if !is_behind {
            return Ok(known);
        }
        if concerns(&known) {
            let has_server = self.host.servers.may_have_leader();
            return Ok(if has_server { self.catalog_after(Done::default()).await.0 } else { known });
        }
        // The error must be ready before the deadline, at which the outcome is called unknown.
        let time = self.deadline.left().map_or(ANSWER_TIME, |left| left * 9 / 10);
        match timeout(time, sync::refresh(&self.host)).await {
            Ok(Ok((catalog, _))) => Ok(catalog),
            Ok(Err(Interruption::Failed(reason))) if self.host.presence.borrow().is_registered() => {
                Err(not_ready(&format!("the agent can't read the instances of its host: {reason}")))
            }
            // A host that is refused may stay so, and its programs still need the servers.
            Ok(Err(_)) => Ok(known),
            Err(_) => Err(Error::Deadline("the agent waited for the instances of its host".into()).into()),
        }
    }

    fn node(&self) -> String {
        self.host.name.to_string()
    }

    async fn write(&self, write: HostWrite, form: WriteForm) -> Result<Done, Status> {
        let put = write.request();
        self.send(self.program_write(write, put, form)).await
    }

    fn program_write(&self, write: HostWrite, put: Put, form: WriteForm) -> ProgramWrite {
        let mut request = ServerRequest { lane: Lane::Programs, ..put.into() };
        request.headers.insert(HOST, self.host.name_header());
        request.headers.insert(AGENT_TOKEN, self.host.tokens.proof());
        request
            .headers
            .extend(self.token.as_ref().and_then(Token::header).map(|token| (X_CONSUL_TOKEN, token)));
        ProgramWrite { write, token: self.token.clone(), request, form }
    }

    async fn send(&self, write: ProgramWrite) -> Result<Done, Status> {
        let change = write.write.clone();
        match self.host.write(write).await {
            Ok(written) => Ok(Done { is_deferred: matches!(written, Written::Deferred), was_missing: false }),
            Err(error) if status::is_removal_of_nothing(&change, &error) => {
                Ok(Done { is_deferred: false, was_missing: true })
            }
            Err(error) => Err(status::of_write(&change, error, self.token.as_ref())),
        }
    }

    /// The host's rows as a server has them now, or else as they are known.
    async fn newest_catalog(&self) -> Arc<Catalog> {
        self.host.await_presence().await;
        if self.host.servers.may_have_leader() {
            self.catalog_after(Done::default()).await.0
        } else {
            self.host.known_catalog()
        }
    }

    /// The host's rows after a change, with an index at which it is in effect. That is 0 if no server tells.
    async fn catalog_after(&self, done: Done) -> (Arc<Catalog>, u64) {
        if !done.is_deferred
            && let Ok(Ok(fetched)) = timeout(self.read_time(), sync::refresh(&self.host)).await
        {
            return fetched;
        }
        (self.host.known_catalog(), 0)
    }
}

impl Done {
    fn response<T>(self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if self.is_deferred {
            response.metadata_mut().insert(DEFERRED, MetadataValue::from_static("true"));
        }
        response
    }
}

/// Request to a server with a credential.
fn request_as<T>(token: Option<&Token>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(ANSWER_TIME);
    if let Some(bearer) = token.and_then(Token::bearer) {
        request.metadata_mut().insert("authorization", bearer);
    }
    request
}
