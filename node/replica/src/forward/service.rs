//! Leader's side of forwarding. Requests from followers are treated like those of this node's own clients,
//! but are never forwarded again.
//!
//! The port uses Raft's runtime, and only moves bytes there. Commands are decoded and counted on the node's
//! main runtime, like those of its own clients. Renewals and read indexes are short, and don't wait behind those.

use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::Mutex;
use spine_core::codec::REQUEST_FORMAT;
use spine_proto::internal::v1::{
    self as proto,
    forward_server::{Forward, ForwardServer},
    read_index_response::Result as ReadResult,
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
};
use tonic::{Request, Response, Status};

use crate::{
    limits,
    raft::{Gate, ReadError, admit},
    registry::NodeRegistry,
    startup::identity::Identity,
};

/// Service for followers on a node's port.
pub type ForwardService = ForwardServer<ForwardHandler>;

/// Answers the requests that followers forward.
pub struct ForwardHandler {
    registry: Arc<NodeRegistry>,
    identity: Identity,
    gate: Arc<dyn Gate>,
    main: Handle,
    /// Runtime for renewals and read indexes.
    urgent: Handle,
    /// Limits for concurrent calls, by node id of the peer. The gate admits only members, so there are few.
    calls: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
}

impl fmt::Debug for ForwardHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ForwardHandler").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl ForwardHandler {
    /// Creates a service that submits the followers' requests to `registry`. To be called on the node's main
    /// runtime.
    pub fn new(registry: Arc<NodeRegistry>, identity: Identity, gate: Arc<dyn Gate>) -> Self {
        let main = Handle::current();
        Self { registry, identity, gate, urgent: main.clone(), main, calls: Mutex::default() }
    }

    /// The same service, with another runtime for renewals and read indexes.
    pub(crate) fn renewing_on(self, urgent: Handle) -> Self {
        Self { urgent, ..self }
    }

    /// Admits a call if it is from a peer to this node, and that peer has not too many calls in progress.
    fn admit(&self, header: Option<proto::Header>) -> Result<OwnedSemaphorePermit, Status> {
        admit(self.identity, &*self.gate, header.as_ref())?;
        let header = header.expect("a request without one is not admitted");
        let calls = self
            .calls
            .lock()
            .entry(header.from)
            .or_insert_with(|| Arc::new(Semaphore::new(limits::PEER_FORWARD_CALLS_MAX)))
            .clone();
        calls.try_acquire_owned().map_err(|_| {
            let limit = limits::PEER_FORWARD_CALLS_MAX;
            Status::resource_exhausted(format!("at most {limit} calls at once"))
        })
    }
}

/// Runs `work` on `runtime`. Aborts it when the caller is gone.
async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    permit: OwnedSemaphorePermit,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<Response<T>, Status> {
    let mut task = JoinSet::new();
    task.spawn_on(
        async move {
            let done = work.await;
            drop(permit);
            done
        },
        runtime,
    );
    match task.join_next().await {
        Some(Ok(done)) => Ok(Response::new(done)),
        // Not UNAVAILABLE: the request may have been proposed.
        Some(Err(_)) | None => Err(Status::unknown("the server ended")),
    }
}

fn check_format(format: u32) -> Result<(), Status> {
    if format == u32::from(REQUEST_FORMAT) {
        return Ok(());
    }
    let text = format!("requests are in format {format}, this server reads {REQUEST_FORMAT}");
    Err(Status::invalid_argument(text))
}

#[tonic::async_trait]
impl Forward for ForwardHandler {
    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> Result<Response<proto::ProposeResponse>, Status> {
        let proto::ProposeRequest { header, format, requests } = request.into_inner();
        let permit = self.admit(header)?;
        check_format(format)?;
        let registry = self.registry.clone();
        let work = async move {
            let answers = registry.propose_forwarded(requests).await;
            proto::ProposeResponse { answers }
        };
        run_on(&self.main, permit, work).await
    }

    async fn renew(
        &self,
        request: Request<proto::RenewRequest>,
    ) -> Result<Response<proto::RenewResponse>, Status> {
        let proto::RenewRequest { header, format, renewals } = request.into_inner();
        let permit = self.admit(header)?;
        check_format(format)?;
        let registry = self.registry.clone();
        let work = async move {
            let answers = registry.propose_forwarded_renewals(renewals).await;
            proto::RenewResponse { answers }
        };
        run_on(&self.urgent, permit, work).await
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> Result<Response<proto::ReadIndexResponse>, Status> {
        let proto::ReadIndexRequest { header, term } = request.into_inner();
        let follower = header.as_ref().map(|header| header.from);
        let permit = self.admit(header)?;
        if let Some((follower, term)) = follower.zip(term)
            && let Some(index) = self.registry.read_index_with(follower, term)
        {
            return Ok(Response::new(proto::ReadIndexResponse { result: Some(ReadResult::Index(index)) }));
        }
        let registry = self.registry.clone();
        let work = async move {
            let result = match registry.own_read_index().await {
                Ok(index) => ReadResult::Index(index),
                Err(ReadError::NoQuorum) => ReadResult::NoQuorum(proto::NoQuorum {}),
                Err(ReadError::NotLeader | ReadError::Ended) => {
                    ReadResult::NotLeader(proto::NotLeader { leader_id: registry.leader_id() })
                }
            };
            proto::ReadIndexResponse { result: Some(result) }
        };
        run_on(&self.urgent, permit, work).await
    }

    async fn link_ages(
        &self,
        request: Request<proto::LinkAgesRequest>,
    ) -> Result<Response<proto::LinkAgesResponse>, Status> {
        admit(self.identity, &*self.gate, request.into_inner().header.as_ref())?;
        Ok(Response::new(proto::LinkAgesResponse { ages_ms: self.registry.link_ages() }))
    }
}
