//! Sends openraft's requests to the other servers. Entries ([`super::append`]) and snapshots are streams. All
//! other requests are single calls on the connection for heartbeats, which never carries anything large.
//!
//! An unreachable peer is always an error, for a pre-vote too. Nothing here grants a vote or acknowledges an
//! entry on behalf of a peer.

use std::{fmt, future::Future, iter, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RaftNetworkFactory,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use spine_proto::internal::v1::{self as proto, raft_client::RaftClient};
use tokio::{
    runtime::Handle,
    task::JoinSet,
    time::{Instant, timeout},
};
use tonic::{Response, Status, transport::Channel};

use super::{
    append, gate,
    leadership::LeaderContact,
    read_index::Submitted,
    rpc,
    snapshot::{self, SnapshotData, SnapshotOffers},
    types::{Peer, RaftVote, Types},
    wire::Malformed,
};
use crate::{
    limits::PEER_MESSAGE_BYTES_MAX,
    metrics_sink::{NodeMetrics, RaftEvent},
    peer::{Lane, Link, Links},
    startup::identity::Identity,
};

/// Interval between two attempts to reach a peer.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// State that the clients of all peers share.
pub(super) struct Network {
    pub(super) metrics: Arc<dyn NodeMetrics>,
    pub(super) links: Arc<Links>,
    pub(super) identity: Identity,
    pub(super) boot_number: u64,
    pub(super) contact: Arc<LeaderContact>,
    pub(super) submitted: Arc<Submitted>,
    /// Snapshot for followers that are too far behind.
    pub(super) offers: Arc<SnapshotOffers>,
    /// Main runtime of the node, on which snapshots are encoded.
    pub(super) main: Handle,
}

impl Network {
    /// Creates the message of entries or of a heartbeat.
    pub(super) fn append_message(
        &self,
        request: AppendEntriesRequest<Types>,
        header: Option<proto::Header>,
    ) -> proto::AppendRequest {
        // The follower may apply this commit before the leader does.
        self.submitted.record_commit(request.leader_commit);
        rpc::append_message(request, header, &self.contact)
    }
}

/// Creates a client for each peer.
pub(super) struct PeerClientFactory(pub(super) Arc<Network>);

impl RaftNetworkFactory<Types> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &Peer) -> PeerClient {
        PeerClient { network: self.0.clone(), target, peer: node.clone(), append_kind: AppendKind::Entries }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> PeerClient {
        PeerClient { append_kind: AppendKind::Heartbeats, ..self.new_client(target, node).await }
    }
}

/// Raft client of one peer.
#[derive(Clone)]
pub(super) struct PeerClient {
    pub(super) network: Arc<Network>,
    target: u64,
    pub(super) peer: Peer,
    append_kind: AppendKind,
}

/// Kind of append requests that a client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AppendKind {
    Entries,
    Heartbeats,
}

/// Error of a call to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerCallError {
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("{}: {}", .0.code(), .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl PeerClient {
    /// Header that identifies sender and receiver.
    pub(super) fn header(&self) -> proto::Header {
        gate::header(self.network.identity, self.network.boot_number, self.target)
    }

    /// gRPC client on the connection for `lane`.
    pub(super) fn client(&self, lane: Lane) -> (Link, RaftClient<Channel>) {
        let links = &self.network.links;
        // openraft keeps its clients when the log changes an address, so the address is looked up for each
        // call.
        let link = links.get(lane, &links.addresses().current(self.target, &self.peer.address));
        let client = RaftClient::new(link.channel.clone()).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        (link, client)
    }

    /// Converts a failure to openraft's error type.
    pub(super) fn unreachable(&self, failure: PeerCallError) -> Unreachable<Types> {
        Unreachable::new(&FailedCall { peer: self.peer.name.clone(), failure })
    }

    /// Time for the response to a heartbeat, a pre-vote or a transfer. openraft suggests little more than the interval of
    /// heartbeats, but counts a later response, too.
    fn response_time(&self) -> Duration {
        self.network.links.timing().lease()
    }

    /// Makes a single call on the connection for heartbeats, and records whether the peer responded.
    async fn call<A, F>(
        &self,
        within: Duration,
        call: impl FnOnce(RaftClient<Channel>) -> F,
    ) -> Result<A, PeerCallError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let (link, client) = self.client(Lane::Heartbeat);
        let answer = match timeout(within, call(client)).await {
            Ok(answer) => answer.map(Response::into_inner).map_err(PeerCallError::Refused),
            Err(_) => Err(PeerCallError::Timeout(within)),
        };
        if answer.is_ok() {
            link.heard();
        } else {
            self.network.links.unheard(&link);
        }
        answer
    }

    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, PeerCallError> {
        let message = self.network.append_message(request, Some(self.header()));
        let answer = self
            .call(self.response_time(), |mut client| async move { client.heartbeat(message).await })
            .await?;
        Ok(rpc::message_appended(answer)?)
    }
}

/// Failure of a call, with the name of the peer.
#[derive(Debug)]
struct FailedCall {
    peer: String,
    failure: PeerCallError,
}

impl fmt::Display for FailedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.peer, self.failure)
    }
}

impl std::error::Error for FailedCall {}

impl NetStreamAppend<Types> for PeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        mut requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        match self.append_kind {
            AppendKind::Entries => Box::pin(append::stream(self, requests)),
            AppendKind::Heartbeats => Box::pin(async move {
                let Some(heartbeat) = requests.next().await else {
                    return Ok(Box::pin(stream::empty()) as BoxStream<'s, _>);
                };
                if self.network.contact.heartbeats_paused() {
                    let status = Status::unavailable(
                        "no majority responds: heartbeats are paused, so that another leader can be elected",
                    );
                    return Err(self.unreachable(status.into()).into());
                }
                let began = Instant::now();
                let answer = self.heartbeat(heartbeat).await;
                let took = answer.is_ok().then(|| began.elapsed());
                self.network.metrics.raft(RaftEvent::Heartbeat(took));
                self.network.metrics.raft(RaftEvent::HeartbeatTo { peer: self.target, took });
                let answer = answer.map_err(|failure| self.unreachable(failure))?;
                Ok(Box::pin(stream::iter(iter::once(Ok(answer)))) as BoxStream<'s, _>)
            }),
        }
    }
}

impl NetVote<Types> for PeerClient {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = rpc::vote_request_message(&request, self.header());
        // The peer flushes its vote before it responds, for which openraft's time limit is too short. A late
        // response counts only if its election is still open.
        let within = self.network.links.timing().unready_after();
        let answer = self.call(within, |mut client| async move { client.vote(message).await }).await;
        self.vote_response(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = rpc::vote_request_message(&request, self.header());
        let answer =
            self.call(self.response_time(), |mut client| async move { client.pre_vote(message).await }).await;
        self.vote_response(answer)
    }
}

impl PeerClient {
    fn vote_response(
        &self,
        answer: Result<proto::VoteResponse, PeerCallError>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        answer
            .and_then(|message| Ok(rpc::message_vote_response(message)?))
            .map_err(|failure| self.unreachable(failure).into())
    }
}

impl NetTransferLeader<Types> for PeerClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = rpc::transfer_message(&request, self.header());
        self.call(self.response_time(), |mut client| async move { client.transfer_leader(message).await })
            .await
            .and_then(|message| Ok(rpc::message_transferred(message, &request)?))
            .map_err(|failure| self.unreachable(failure).into())
    }
}

impl NetSnapshot<Types> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotData::Offered(state) = snapshot.snapshot else {
            return Err(self.unreachable(Status::unavailable("this server is starting").into()).into());
        };
        let offers = self.network.offers.clone();
        let sending = snapshot::send(self.clone(), vote, snapshot.meta, state, offers);
        // A `JoinSet`, because it aborts its tasks when it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(sending, &self.network.main);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = task.join_next() => {
                let ended = || Status::aborted("the task that sends a snapshot has ended").into();
                let sent = sent.and_then(Result::ok).unwrap_or_else(|| Err(ended()));
                let vote = sent.map_err(|failure| self.unreachable(failure))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }
}

impl NetBackoff<Types> for PeerClient {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(iter::repeat(RETRY_INTERVAL)))
    }
}
