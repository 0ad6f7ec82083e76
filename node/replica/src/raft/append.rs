//! Sends log entries to a follower: a stream of requests and a stream of responses, pipelined.
//!
//! openraft provides a stream of requests, which it creates on demand, and consumes the responses. Four
//! points need care:
//!
//! - The stream of requests may be empty. So the first request is awaited before a connection is opened.
//! - A request that is being read from the log holds a lock, which all streams to the follower share. If hyper
//!   polled the requests, a dead connection would keep the lock, and its successor would get no requests. So
//!   the stream of responses polls them and forwards them through a channel. When openraft drops the
//!   responses, the polling ends.
//! - A silent follower must be noticed, and openraft waits for the end of a stream even when it no longer
//!   leads. So each request has a deadline for its response, and so has the end of the requests. A stream
//!   without pending requests has none.
//! - After a failure, the connection is discarded together with the stream.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    Stream, StreamExt, TryStreamExt,
    channel::mpsc,
    stream::{self, BoxStream},
};
use openraft::{
    OptionalSend,
    base::BoxStream as RaftStream,
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendResult},
};
use prost::Message;
use spine_proto::internal::v1 as proto;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;

use super::{
    commit_hold::CommitHold,
    network::{PeerCallError, PeerClient},
    rpc,
    types::Types,
};
use crate::{
    metrics_sink::RaftEvent,
    peer::{Lane, Link},
};

/// Deadline for a response. A response normally takes as long as a flush of the follower's disk. The deadline
/// is for a peer that responds to the pings of the connection, but to nothing else.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

type AppendResults<'s> = RaftStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

/// Sends `requests` to a peer and returns its responses. Opens no connection before the first request.
pub(super) async fn stream<S>(
    peer_client: &PeerClient,
    requests: S,
) -> Result<AppendResults<'_>, RPCError<Types>>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
{
    let mut requests = requests.peekable();
    if Pin::new(&mut requests).peek().await.is_none() {
        return Ok(Box::pin(stream::empty()));
    }
    let session = AppendSession::open(peer_client, requests.boxed());
    let answers = stream::unfold(Some(session), move |session| async move {
        let mut session = session?;
        match poll_fn(|cx| session.poll_response(cx)).await? {
            Ok(answer) => Some((Ok(answer), Some(session))),
            Err(failure) => {
                peer_client.network.links.discard(&session.link);
                Some((Err(peer_client.unreachable(failure).into()), None))
            }
        }
    });
    Ok(Box::pin(answers))
}

/// Open stream of requests, with its stream of responses.
struct AppendSession<'a> {
    peer_client: &'a PeerClient,
    link: Link,
    /// Header of the first request, until that is sent.
    header: Option<proto::Header>,
    /// Requests of openraft. `None` after the last one.
    requests: Option<BoxStream<'static, AppendEntriesRequest<Types>>>,
    to_peer: mpsc::Sender<proto::AppendRequest>,
    held: CommitHold<AppendEntriesRequest<Types>>,
    answers: BoxStream<'static, Result<proto::AppendResponse, Status>>,
    /// Send time of each request without a response, and of the end of the requests. The windows of the
    /// connection limit their number.
    unanswered: VecDeque<Instant>,
    /// Timer for `held`, and for the oldest of `unanswered`.
    timer: Pin<Box<Sleep>>,
}

impl<'a> AppendSession<'a> {
    fn open(peer_client: &'a PeerClient, requests: BoxStream<'static, AppendEntriesRequest<Types>>) -> Self {
        // No buffer, so that a forwarded request is being sent.
        let (to_peer, messages) = mpsc::channel(0);
        let (link, mut client) = peer_client.client(Lane::Raft);
        let answers = async move { client.append(messages).await.map(tonic::Response::into_inner) };
        Self {
            peer_client,
            link,
            header: Some(peer_client.header()),
            requests: Some(requests),
            to_peer,
            held: CommitHold::new(),
            answers: stream::once(answers).try_flatten().boxed(),
            unanswered: VecDeque::new(),
            timer: Box::pin(sleep(RESPONSE_TIMEOUT)),
        }
    }

    /// Forwards requests, and returns the next response. `None` after the last one.
    fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<AppendResult<Types>, PeerCallError>>> {
        loop {
            let has_room = self.forward_requests(cx);
            if let Poll::Ready(answer) = self.answers.poll_next_unpin(cx) {
                return Poll::Ready(answer.map(|answer| self.take(answer)));
            }
            let overdue_at = self.unanswered.front().map(|sent| *sent + RESPONSE_TIMEOUT);
            if overdue_at.is_some_and(|at| at <= Instant::now()) {
                return Poll::Ready(Some(Err(PeerCallError::Timeout(RESPONSE_TIMEOUT))));
            }
            let send_at = self.held.due_at().filter(|_| has_room);
            let Some(next) = overdue_at.into_iter().chain(send_at).min() else {
                // A timer that is set would wake an idle server.
                self.timer.set(sleep(RESPONSE_TIMEOUT));
                return Poll::Pending;
            };
            self.timer.as_mut().reset(next);
            std::task::ready!(self.timer.as_mut().poll(cx));
        }
    }

    /// Forwards the requests that are due. Returns true if the connection would take another one.
    fn forward_requests(&mut self, cx: &mut Context<'_>) -> bool {
        // An error means that the peer accepts no more requests. Its responses contain the reason.
        while self.to_peer.poll_ready(cx) == Poll::Ready(Ok(())) {
            let next = self.requests.as_mut().map_or(Poll::Ready(None), |all| all.poll_next_unpin(cx));
            match next {
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    self.held.hold(request, Instant::now());
                }
                Poll::Ready(Some(request)) => {
                    self.held.take();
                    self.send(request);
                }
                Poll::Ready(None) => {
                    self.requests = None;
                    if let Some(request) = self.held.take() {
                        self.send(request);
                    } else {
                        self.to_peer.close_channel();
                        self.unanswered.push_back(Instant::now());
                    }
                }
                Poll::Pending => match self.held.take_due(Instant::now()) {
                    Some(request) => self.send(request),
                    None => return true,
                },
            }
        }
        false
    }

    fn send(&mut self, request: AppendEntriesRequest<Types>) {
        let network = &self.peer_client.network;
        let message = network.append_message(request, self.header.take());
        network.metrics.raft(RaftEvent::Sent(message.encoded_len()));
        self.unanswered.push_back(Instant::now());
        let _ = self.to_peer.start_send(message);
    }

    fn take(
        &mut self,
        answer: Result<proto::AppendResponse, Status>,
    ) -> Result<AppendResult<Types>, PeerCallError> {
        let answer = answer?;
        self.unanswered.pop_front();
        self.link.heard();
        self.held.may_wait = answer.commit_may_wait;
        Ok(rpc::message_appended(answer)?)
    }
}
