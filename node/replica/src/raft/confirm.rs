//! Confirmation of a leader by a majority, for the [read index](super::read_index).
//!
//! The leader keeps a stream to each voter. It sends its term, and the voter responds whether it knows a
//! later one. Neither side involves openraft or a disk. A round asks only the voters that formed the last
//! majority. If they are late, it asks the others too.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use spine_proto::internal::v1::{self as proto, append_response, raft_client::RaftClient};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, metadata::MetadataValue};

use super::{
    Consensus, NodeBoot, ReadError, leadership::LeaderContact, read_index::UnconfirmedRead, types::RaftVote,
    wire::vote_message,
};
use crate::peer::{Lane, Link, Links};

/// Metadata key that marks a stream of append requests as one of confirmations.
pub(super) const CONFIRM_KEY: &str = "spine-confirm";
/// Interval at which a round asks all voters, to find the fastest ones.
const ASK_ALL_EVERY: Duration = Duration::from_secs(1);
/// The other voters are asked after twice the time of the last round, plus this time.
const LATE_AFTER: Duration = Duration::from_millis(3);
/// Requests that wait for a voter's connection. A voter with more isn't asked.
const UNSENT_MAX: usize = 8;

/// Gets read indexes while this node leads. Its streams belong to the runtime that uses it, and end with it.
pub(crate) struct Confirmer {
    streams: BTreeMap<u64, VoterStream>,
    /// Nodes that formed the last majority.
    fastest: Vec<u64>,
    last_round: Duration,
    ask_all_at: Instant,
}

/// Stream of confirmations to one voter.
struct VoterStream {
    link: Link,
    /// Header of the first request, until that is sent.
    header: Option<proto::Header>,
    requests: mpsc::Sender<proto::AppendRequest>,
    responses: BoxStream<'static, Result<proto::AppendResponse, Status>>,
    /// Send time of each request without a response.
    unanswered: VecDeque<Instant>,
}

/// Progress of one round.
struct Round<'a> {
    boot: NodeBoot,
    links: &'a Links,
    contact: &'a LeaderContact,
    read: UnconfirmedRead,
    /// Voters that were asked and have not responded.
    awaited: Vec<u64>,
    /// Nodes that have confirmed, this one included.
    confirmed: Vec<u64>,
}

impl<'a> Round<'a> {
    fn new(boot: NodeBoot, links: &'a Links, contact: &'a LeaderContact, read: UnconfirmedRead) -> Self {
        Self { boot, links, contact, read, awaited: Vec::new(), confirmed: vec![boot.identity.node] }
    }
}

impl Confirmer {
    pub(crate) fn new() -> Self {
        Self {
            streams: BTreeMap::new(),
            fastest: Vec::new(),
            last_round: Duration::ZERO,
            ask_all_at: Instant::now(),
        }
    }

    /// Returns the log index that a linearizable read must wait for, if it began before this call.
    pub(crate) async fn read_index(&mut self, consensus: &Consensus) -> Result<u64, ReadError> {
        let Some(read) = consensus.begin_read() else {
            return Err(if consensus.has_ended() { ReadError::Ended } else { ReadError::NotLeader });
        };
        self.confirm(Round::new(consensus.boot, &consensus.links, &consensus.contact, read)).await
    }

    /// Runs a round, and returns its read index once a majority has confirmed it.
    async fn confirm(&mut self, mut round: Round<'_>) -> Result<u64, ReadError> {
        let began = Instant::now();
        self.streams.retain(|id, _| round.read.members.get_node(id).is_some());
        let lease = round.links.timing().lease();
        let mut is_confirmed = false;
        if began < self.ask_all_at {
            self.ask(&mut round, self.fastest.clone());
            let late = (2 * self.last_round + LATE_AFTER).min(lease / 2);
            is_confirmed = self.await_majority(&mut round, began + late).await;
        } else {
            self.ask_all_at = began + ASK_ALL_EVERY;
        }
        if !is_confirmed {
            let voters = round.read.members.voter_ids().collect();
            self.ask(&mut round, voters);
            if !self.await_majority(&mut round, began + lease).await {
                return Err(ReadError::NoQuorum);
            }
        }
        self.last_round = began.elapsed();
        self.fastest = round.confirmed;
        Ok(round.read.index)
    }

    /// Returns true if any stream is open.
    pub(crate) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Ends the streams. The next round opens new ones.
    pub(crate) fn close_streams(&mut self) {
        self.streams.clear();
    }

    /// Asks those of `voters` that weren't asked in this round.
    fn ask(&mut self, round: &mut Round<'_>, voters: Vec<u64>) {
        // No majority responds, so no round can succeed.
        if round.contact.heartbeats_paused() {
            return;
        }
        let links = round.links;
        let timing = links.timing();
        let vote = vote_message(&RaftVote::new_committed(round.read.term, round.boot.identity.node));
        for id in voters {
            let is_asked = round.awaited.contains(&id) || round.confirmed.contains(&id);
            let Some(peer) = round.read.members.get_node(&id).filter(|_| !is_asked) else {
                continue;
            };
            if self.streams.get_mut(&id).is_some_and(|stream| stream.is_broken(timing.silence_max()))
                && let Some(broken) = self.streams.remove(&id)
            {
                links.unheard(&broken.link);
            }
            let stream = self.streams.entry(id).or_insert_with(|| {
                let link = links.get(Lane::Forward, &links.addresses().current(id, &peer.address));
                VoterStream::open(link, round.boot.header(id))
            });
            if stream.send(vote) {
                round.awaited.push(id);
            }
        }
    }

    /// Waits until a majority has confirmed. Returns false at `deadline`, or if nobody else may respond.
    async fn await_majority(&mut self, round: &mut Round<'_>, deadline: Instant) -> bool {
        let responses = poll_fn(|cx| {
            round.awaited.retain(|id| {
                let stream = self.streams.get_mut(id).expect("an awaited voter has a stream");
                match stream.poll_confirmed(cx) {
                    Poll::Pending => return true,
                    Poll::Ready(true) => round.confirmed.push(*id),
                    Poll::Ready(false) => {
                        round.links.unheard(&stream.link);
                        self.streams.remove(id);
                    }
                }
                false
            });
            let is_confirmed = round.read.is_confirmed_by(&round.confirmed);
            if is_confirmed || round.awaited.is_empty() { Poll::Ready(is_confirmed) } else { Poll::Pending }
        });
        timeout_at(deadline, responses).await.unwrap_or(false)
    }
}

impl VoterStream {
    fn open(link: Link, header: proto::Header) -> Self {
        let (requests, unsent) = mpsc::channel(UNSENT_MAX);
        let mut call = Request::new(ReceiverStream::new(unsent));
        call.metadata_mut().insert(CONFIRM_KEY, MetadataValue::from_static("true"));
        let mut client = RaftClient::new(link.channel.clone());
        let responses = async move { client.append(call).await.map(tonic::Response::into_inner) };
        Self {
            link,
            header: Some(header),
            requests,
            responses: stream::once(responses).try_flatten().boxed(),
            unanswered: VecDeque::new(),
        }
    }

    /// Sends a request. Returns false if too many wait for the connection.
    fn send(&mut self, vote: proto::Vote) -> bool {
        let Ok(slot) = self.requests.try_reserve() else {
            return false;
        };
        slot.send(proto::AppendRequest {
            header: self.header.take(),
            vote: Some(vote),
            ..Default::default()
        });
        self.unanswered.push_back(Instant::now());
        true
    }

    /// Reads responses up to that of the last request: those of earlier rounds say nothing about this one.
    /// False if the voter refuses, or the stream has ended.
    fn poll_confirmed(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        while !self.unanswered.is_empty() {
            let response = std::task::ready!(self.responses.poll_next_unpin(cx));
            let result = response.and_then(Result::ok).and_then(|response| response.result);
            if !matches!(result, Some(append_response::Result::Matching(_))) {
                return Poll::Ready(false);
            }
            self.link.heard();
            self.unanswered.pop_front();
        }
        Poll::Ready(true)
    }

    /// Returns true if the stream has ended, or an earlier request has had no response for `patience`.
    fn is_broken(&mut self, patience: Duration) -> bool {
        match self.poll_confirmed(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(is_open) => !is_open || self.requests.is_closed(),
            Poll::Pending => self.unanswered.front().is_some_and(|sent| sent.elapsed() > patience),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use tokio::time::sleep;

    use super::*;
    use crate::{
        raft::{
            Peer, Timing, rpc,
            types::{Membership, StoredMembership},
        },
        startup::identity::Identity,
        world::{net::OsNet, rng::OsRng},
    };

    /// Delay of a voter that keeps its connection open and doesn't respond, in milliseconds.
    const SILENT: u64 = 3_600_000;

    fn links() -> Links {
        Links::new(Arc::new(OsNet), Timing::default())
    }

    /// Voter that confirms its requests after these numbers of milliseconds. Its link never connects.
    fn voter(links: &Links, delays: Vec<u64>) -> VoterStream {
        let (requests, unsent) = mpsc::channel(UNSENT_MAX);
        let responses = ReceiverStream::new(unsent).zip(stream::iter(delays)).then(|(_, delay)| async move {
            sleep(Duration::from_millis(delay)).await;
            Ok(rpc::appended_message(&Ok(None)))
        });
        let link = links.get(Lane::Forward, "");
        VoterStream {
            link,
            header: None,
            requests,
            responses: responses.boxed(),
            unanswered: VecDeque::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_response_to_an_earlier_round_confirms_no_later_one() {
        let mut voter = voter(&links(), vec![1, 10]);
        let began = Instant::now();
        assert!(voter.send(proto::Vote::default()) && voter.send(proto::Vote::default()));
        assert!(poll_fn(|cx| voter.poll_confirmed(cx)).await);
        assert_eq!(began.elapsed().as_millis(), 11);
    }

    #[tokio::test(start_paused = true)]
    async fn the_other_voters_are_asked_when_the_fastest_one_is_silent() {
        let (links, contact) = (links(), LeaderContact::new(Timing::default()));
        let boot = NodeBoot { identity: Identity { node: 1, ..Identity::random(&OsRng) }, boot_number: 1 };
        let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, Peer::default())).collect();
        let voters = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).unwrap();
        let members = Arc::new(StoredMembership::new(None, voters));
        let mut confirmer = Confirmer::new();
        confirmer.streams.insert(2, voter(&links, vec![1, 1, SILENT]));
        confirmer.streams.insert(3, voter(&links, vec![2, 2, 2, SILENT]));
        let mut round = async || {
            let began = Instant::now();
            let read = UnconfirmedRead { index: 40, term: 1, members: members.clone() };
            let index = confirmer.confirm(Round::new(boot, &links, &contact, read)).await;
            (index, began.elapsed().as_millis())
        };
        assert_eq!(round().await, (Ok(40), 1), "both are asked");
        assert_eq!(round().await, (Ok(40), 1), "only 2 is asked");
        assert_eq!(round().await, (Ok(40), 5 + 2), "2 is late, so 3 is asked");
        assert_eq!(round().await, (Ok(40), 2), "3 is asked first");
        assert_eq!(round().await, (Err(ReadError::NoQuorum), 810), "both are silent");
    }
}
