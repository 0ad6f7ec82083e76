//! Sends log entries to a follower: a stream of requests and a stream of responses, pipelined.
//!
//! openraft provides a stream of requests, which it creates on demand, and consumes the responses. Four
//! points need care:
//!
//! - The pause that openraft makes after an error is part of the stream of requests. So the first request is
//!   awaited before a connection is opened. Otherwise a peer that is down would be called again as fast as it
//!   refuses.
//! - Only one task may poll the requests, because all streams to a follower share one source behind one lock.
//!   If hyper polled them, a dead connection would keep the lock, and its successor would get no requests. So
//!   the stream of responses polls them and forwards them through a channel. When openraft drops the
//!   responses, the polling ends.
//! - A silent follower must be noticed. So each request has a deadline for its response. A stream without
//!   pending requests has none.
//! - After a failure, the connection is discarded together with the stream.

use std::{collections::VecDeque, pin::Pin, sync::Arc, time::Duration};

use futures::{
    Stream, StreamExt,
    channel::mpsc,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    OptionalSend,
    base::BoxStream as RaftStream,
    errors::RPCError,
    raft::{AppendEntriesRequest, StreamAppendResult},
};
use parking_lot::Mutex;
use prost::Message;
use spine_proto::internal::v1 as proto;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};
use tonic::Status;

use super::{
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
/// Interval between two checks for an overdue response.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

type AppendResults<'s> = RaftStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>;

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
    let session = AppendSession::open(peer_client, requests);
    let answers = stream::unfold(Some(session), move |session| async move {
        let mut session = session?;
        match session.next().await? {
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
struct AppendSession {
    link: Link,
    /// Forwards requests from openraft to the peer. `None` after the last one.
    pump: Option<BoxFuture<'static, ()>>,
    answers: BoxStream<'static, Result<proto::AppendResponse, Status>>,
    /// Send time of each request without a response. openraft limits their number.
    unanswered: Arc<Mutex<VecDeque<Instant>>>,
    overdue_check: Interval,
}

impl AppendSession {
    fn open<S>(peer_client: &PeerClient, requests: S) -> Self
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + 'static,
    {
        let unanswered = Arc::new(Mutex::new(VecDeque::new()));
        // No buffer, so that a forwarded request is being sent.
        let (to_peer, messages) = mpsc::channel(0);
        let network = peer_client.network.clone();
        let mut header = Some(peer_client.header());
        let passed_on = unanswered.clone();
        let pump = requests
            .map(move |request| {
                passed_on.lock().push_back(Instant::now());
                let message = rpc::append_message(request, header.take(), &network.contact);
                network.metrics.raft(RaftEvent::Sent(message.encoded_len()));
                Ok(message)
            })
            .forward(to_peer);
        let (link, mut client) = peer_client.client(Lane::Raft);
        let answers = async move { client.append(messages).await.map(tonic::Response::into_inner) };
        let mut overdue_check = interval(OVERDUE_CHECK_INTERVAL);
        overdue_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            link,
            pump: Some(Box::pin(async move {
                // An error means that the peer accepts no more requests. Its responses contain the reason.
                let _ = pump.await;
            })),
            answers: stream::once(answers)
                .map(|opened| match opened {
                    Ok(answers) => answers.left_stream(),
                    Err(status) => stream::iter([Err(status)]).right_stream(),
                })
                .flatten()
                .boxed(),
            unanswered,
            overdue_check,
        }
    }

    /// Returns the next response. `None` after the last one.
    async fn next(&mut self) -> Option<Result<StreamAppendResult<Types>, PeerCallError>> {
        loop {
            tokio::select! {
                biased;
                () = async { self.pump.as_mut().expect("polled while there is one").await }, if self.pump.is_some() => {
                    self.pump = None;
                }
                answer = self.answers.next() => return Some(self.take(answer?)),
                _ = self.overdue_check.tick() => {
                    if self.is_overdue() {
                        return Some(Err(PeerCallError::Timeout(RESPONSE_TIMEOUT)));
                    }
                }
            }
        }
    }

    fn take(
        &self,
        answer: Result<proto::AppendResponse, Status>,
    ) -> Result<StreamAppendResult<Types>, PeerCallError> {
        let answer = answer?;
        self.unanswered.lock().pop_front();
        self.link.heard();
        Ok(rpc::message_appended(answer)?)
    }

    fn is_overdue(&self) -> bool {
        let unanswered = self.unanswered.lock();
        unanswered.front().is_some_and(|passed_on| passed_on.elapsed() > RESPONSE_TIMEOUT)
    }
}
