//! Refuses a registration as a whole. It may take several requests, and a server registers a sidecar after its
//! instance. So the agent asks for the rights to all parts before it sends the first.

use http::Method;
use spine_consul::{limits::HOST_RIGHTS_ASKED_MAX, offer::HostWrite};
use spine_core::{
    InstanceId, Rejection,
    access::{Mode, Reason},
};
use spine_registry::{
    Error,
    grpc_status::{not_ready, of_refusal},
};
use tokio::time::timeout;
use tonic::Status;

use super::{
    Call, READ_TIME,
    registration::{Changes, HostRows},
    status,
};
use crate::{
    host::ANSWER_TIME,
    offers::{Right, Row},
    servers::ServerRequest,
    statements::Inquiry,
    tokens::TokenHash,
};

/// Route that changes nothing and needs no right. Like every route, it answers an [`Inquiry`].
const NEUTRAL_ROUTE: &str = "/v1/status/leader";

impl Call {
    /// Fails if a server would refuse one of these changes for a reason that can be known now.
    pub(super) async fn preflight(&self, changes: &Changes, rows: HostRows<'_>) -> Result<(), Status> {
        if changes.is_one_command() {
            return Ok(());
        }
        if let Some(refusal) = changes.all().find_map(|write| self.host.own_refusal(write)) {
            return Err(status::of_own(&refusal));
        }
        let service = changes.service();
        let is_new = |id: &InstanceId| service.is_some_and(|it| it.service.id == *id || it.has_sidecar(id));
        let (mut needed, mut unknown) = (Vec::new(), None);
        for write in changes.all() {
            let rights = rows.offers.rights_for(write, rows.catalog);
            match write {
                HostWrite::Check(check) if rights.is_none() => {
                    unknown = unknown.or(check.definition.service.clone().filter(|id| !is_new(id)));
                    // It may replace a check of another owner.
                    let replaced = Row::Check(check.definition.id.clone());
                    needed.extend(rows.offers.right_to_row(&replaced, rows.catalog));
                }
                HostWrite::Service { .. } | HostWrite::Check(_) => needed.extend(rights.unwrap_or_default()),
                // They concern checks of the instance, or checks that an earlier change has registered.
                HostWrite::RemoveService(_)
                | HostWrite::RemoveCheck(_)
                | HostWrite::EndMaintenance { .. }
                | HostWrite::Report { .. } => {}
            }
        }
        if self.host.store.get().rights.mode.is_some_and(|mode| mode != Mode::Open) {
            needed.sort();
            needed.dedup();
            for asked in needed.chunks(HOST_RIGHTS_ASKED_MAX) {
                self.require(asked).await?;
            }
        }
        match unknown.filter(|_| rows.catalog.is_complete) {
            Some(id) => Err(Error::from(Rejection::UnknownInstance(id)).into()),
            None => Ok(()),
        }
    }

    /// Fails if the client lacks one of these rights. Without a server, only the known ones count.
    async fn require(&self, needed: &[Right]) -> Result<(), Status> {
        let (stored, hash) = (self.host.store.get(), TokenHash::of(self.token.as_ref()));
        let now = self.host.clock.wall();
        let are_known = needed.iter().all(|right| stored.rights.allows(&hash, right, now));
        if are_known && !self.host.servers.may_have_leader() {
            return Ok(());
        }
        let mut request = ServerRequest::own(Method::GET, NEUTRAL_ROUTE, "");
        Inquiry::attach(&mut request, hash, needed.to_vec());
        let patience = if are_known { READ_TIME } else { ANSWER_TIME };
        let Ok(Ok(answer)) = timeout(patience, self.host.call_as(self.token.as_ref(), request)).await else {
            return if are_known { Ok(()) } else { Err(not_ready("the agent reaches no server")) };
        };
        // An overloaded server may refuse without a statement. A part that is kept for later needs its right now.
        let Some(statement) = answer.statement() else {
            return if are_known { Ok(()) } else { Err(not_ready(&answer.text())) };
        };
        let subject = match needed.iter().find(|right| !statement.granted.contains(right)) {
            None => return Ok(()),
            Some(Right::Service(name)) => format!("the service {:?}", name.as_str()),
            Some(Right::Node) => format!("the node {:?}", self.host.name.as_str()),
            Some(Right::Agent) => format!("the agent {:?}", self.host.name.as_str()),
        };
        let reason = if self.token.is_none() {
            Reason::NoCredential
        } else if statement.has_ended {
            Reason::UnknownCredential
        } else {
            Reason::NoRule
        };
        Err(of_refusal(reason, format!("permission denied: the registration needs to write {subject}")))
    }
}
