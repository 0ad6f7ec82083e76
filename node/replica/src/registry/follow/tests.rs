//! Tests of forwarding to a leader that is made of channels.

use async_trait::async_trait;
use spine_core::{
    Dialect, Entry, LeaseGrant, LeaseId, Outcome, RenewalRequest, RequestId, SessionId, Time, Ttl, WallTime,
    access::Authorization, work::Work,
};
use spine_registry::{fair::Client, registry::Credential};
use tokio::{sync::oneshot, task::JoinHandle};

use super::*;
use crate::{
    raft::ReadError,
    registry::{
        PendingAnswer,
        ask::Envelope,
        intake::{Intake, QueuePlace},
        submit,
    },
    world::rng::OsRng,
};

const WITHIN: Duration = Duration::from_secs(5);

/// A call, as the leader receives it.
struct Call {
    leader: u64,
    requests: Vec<Request>,
    requesters: Vec<Option<proto::Requester>>,
    answer: oneshot::Sender<CallResult>,
}

impl Call {
    fn ids(&self) -> Vec<RequestId> {
        self.requests.iter().filter_map(|request| request.id).collect()
    }

    /// Answers each request with the same result.
    fn reply(self, result: impl Fn() -> Answered) {
        let answers = self.requests.iter().map(|_| proto::Answer { result: Some(result()) });
        let _ = self.answer.send(Ok(answers.collect()));
    }
}

#[derive(Debug)]
struct Fake(mpsc::UnboundedSender<Call>);

#[async_trait]
impl LeaderClient for Fake {
    async fn propose(&self, leader: &Leader, requests: Vec<proto::Forwarded>, _: Duration) -> CallResult {
        let (answer, answers) = oneshot::channel();
        let contents = requests.iter().map(|request| codec::decode_row(&request.content));
        let call = Call {
            leader: leader.id,
            requests: contents.collect::<Result<_, _>>().unwrap(),
            requesters: requests.iter().map(|request| request.requester.clone()).collect(),
            answer,
        };
        self.0.send(call).map_err(|_| CallError::NotSent("over".into()))?;
        answers.await.unwrap_or(Err(CallError::Lost("dropped".into())))
    }

    /// Renews everything, at an index that is far ahead.
    async fn propose_renewals(&self, _: &Leader, renewals: Vec<proto::Forwarded>, _: Duration) -> CallResult {
        let renewed = Answered::Applied(codec::encode_row(&(Index(9), Renewed::Until(None))).into());
        Ok(vec![proto::Answer { result: Some(renewed) }; renewals.len()])
    }

    async fn read_index(&self, _: &Leader, _: Duration) -> Result<u64, ReadError> {
        Err(ReadError::NotLeader)
    }
}

struct Node {
    intake: Arc<Intake>,
    calls: mpsc::UnboundedReceiver<Call>,
    leader_sender: watch::Sender<Option<Leader>>,
    applied: watch::Sender<raft::Applied>,
    _task: JoinHandle<()>,
}

fn leader(id: u64) -> Leader {
    Leader { id, name: format!("n{id}"), peer_address: String::new(), term: id }
}

fn requester() -> Requester {
    Requester {
        fails_fast: false,
        trace: None,
        credential: Some(Credential::Secret("s3cret".into())),
        address: Some("10.0.0.7:4711".into()),
        dialect: Dialect::Consul,
    }
}

fn envelope(content_bytes: u64, within: Duration) -> Envelope {
    Envelope {
        requester: requester(),
        content_bytes,
        work: Work(0),
        deadline: Instant::now() + within,
        received_at: Index(0),
        forwarded: false,
    }
}

fn at(index: u64) -> raft::Applied {
    let mut state = State::new();
    while state.index().0 < index {
        state.apply(&Entry {
            time: Time(0),
            wall: WallTime(0),
            requests: vec![Request::internal(Command::OpenSession)],
        });
    }
    raft::Applied { position: None, membership: Arc::default(), state }
}

fn applied(index: u64, result: Result<Outcome, Rejection>) -> Answered {
    let applied = Applied { index: Index(index), result };
    Answered::Applied(codec::encode_row(&applied).into())
}

impl Node {
    /// A node that follows server 1.
    fn start() -> Self {
        let intake = Intake::new();
        let (tell_call, calls) = mpsc::unbounded_channel();
        let (leader_sender, mut leader_watch) = watch::channel(Some(leader(1)));
        let (tell_applied, applied) = watch::channel(at(0));
        let mut forwarder = Forwarder {
            leader_client: Arc::new(Fake(tell_call)),
            applied,
            bytes_max: 1 << 20,
            call_time: Duration::from_millis(200),
            numbering: RequestNumbering::default(),
            rng: Arc::new(OsRng),
        };
        let mut queue = RequestQueue::new(intake.clone());
        let task = tokio::spawn(async move {
            loop {
                let leader = leader_watch.borrow_and_update().clone();
                let stop = match leader {
                    Some(leader) => forwarder.run(&mut queue, leader, &mut leader_watch).await,
                    None => submit::wait_for_leader(&mut queue, &mut leader_watch).await,
                };
                if stop != StopReason::LeaderChanged {
                    return;
                }
            }
        });
        Self { intake, calls, leader_sender, applied: tell_applied, _task: task }
    }

    /// A node whose session is open.
    async fn with_session(id: u128) -> Self {
        let mut node = Self::start();
        let first = node.ask(WITHIN, false);
        node.open(id).await;
        node.call().await.reply(|| applied(1, Ok(Outcome::MemberUp)));
        node.applied.send_replace(at(1));
        first.answer(None).await.unwrap();
        node
    }

    async fn open(&mut self, id: u128) {
        let opening = self.call().await;
        assert_eq!(opening.requests[0].command, Command::OpenSession);
        opening.reply(|| applied(1, Ok(Outcome::SessionOpened(session(id)))));
    }

    fn ask(&self, within: Duration, forwarded: bool) -> PendingAnswer<Applied> {
        self.submit(
            Envelope { forwarded, ..envelope(100, within) },
            QueuePlace { client: Client::Local, gathers_until: None },
        )
    }

    fn submit(&self, envelope: Envelope, place: QueuePlace) -> PendingAnswer<Applied> {
        let deadline = envelope.deadline;
        let content = Box::new(Request::internal(Command::QuotaSet(envelope.content_bytes)));
        let (ask, waiting) = Pending::new(content, envelope);
        self.intake.push(PendingRequest::Command(ask), place).unwrap();
        PendingAnswer { waiting, deadline }
    }

    async fn call(&mut self) -> Call {
        let call = tokio::time::timeout(Duration::from_mins(1), self.calls.recv());
        call.await.expect("a call comes").expect("the node runs")
    }

    async fn no_call(&mut self) {
        let call = tokio::time::timeout(Duration::from_millis(500), self.calls.recv());
        assert!(call.await.is_err(), "no call comes");
    }
}

fn session(id: u128) -> SessionId {
    SessionId(u64::try_from(id).unwrap())
}

#[tokio::test(start_paused = true)]
async fn requests_that_arrive_during_calls_share_the_next_call() {
    let mut node = Node::with_session(7).await;
    let mut asked = Vec::new();
    let mut calls = Vec::new();
    for _ in 0..limits::FORWARD_CALLS_MAX {
        asked.push(node.ask(WITHIN, false));
        calls.push(node.call().await);
    }
    for _ in 0..10 {
        asked.push(node.ask(WITHIN, false));
    }
    node.no_call().await;
    let sequences: Vec<_> = calls.iter().flat_map(Call::ids).map(|id| id.sequence).collect();
    assert_eq!(sequences, [2, 3, 4, 5]);
    calls.remove(0).reply(|| applied(2, Ok(Outcome::MemberUp)));
    let next = node.call().await;
    assert_eq!(next.requests.len(), 10);
    assert_eq!(next.ids()[0], RequestId { session: session(7), sequence: 6, answered_up_to: 2 });
    calls.push(next);
    node.applied.send_replace(at(2));
    for call in calls {
        call.reply(|| applied(2, Ok(Outcome::MemberUp)));
    }
    for asked in asked {
        asked.answer(None).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_waits_at_the_follower_and_another_client_is_first_in_the_next_call() {
    let mut node = Node::with_session(7).await;
    let place = |client| QueuePlace { client, gathers_until: None };
    let large = limits::IN_FLIGHT_BYTES_MIN / 2;
    let _flood: Vec<_> =
        (0..50).map(|_| node.submit(envelope(large, WITHIN), place(Client::Others))).collect();
    let (first, _second) = (node.call().await, node.call().await);
    let _other = node.submit(envelope(100, WITHIN), place(Client::Local));
    node.no_call().await;
    first.reply(|| applied(2, Ok(Outcome::MemberUp)));
    assert_eq!(node.call().await.requests[0].command, Command::QuotaSet(100));
}

#[tokio::test(start_paused = true)]
async fn a_flood_that_this_node_has_not_applied_yet_leaves_room_for_others() {
    let mut node = Node::with_session(7).await;
    let bytes = limits::SUBMIT_SHARES as u64 * limits::SUBMIT_SHARE_BYTES / 64;
    let mut unanswered = Vec::new();
    for _ in 0..100 {
        let place = QueuePlace { client: Client::Others, gathers_until: None };
        unanswered.push(node.submit(envelope(bytes, WITHIN), place));
        node.call().await.reply(|| applied(2, Ok(Outcome::MemberUp)));
    }
    unanswered.push(node.ask(WITHIN, false));
    node.call().await.reply(|| applied(2, Ok(Outcome::MemberUp)));
    node.applied.send_replace(at(2));
    for asked in unanswered {
        asked.answer(None).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn reports_of_hosts_gather_until_their_time_or_until_another_write_comes() {
    let mut node = Node::with_session(7).await;
    for is_joined in [false, true] {
        let (began, time) = (Instant::now(), Duration::from_millis(50));
        let mut asked = Vec::new();
        for _ in 0..3 {
            let place = QueuePlace { client: Client::Others, gathers_until: Some(Instant::now() + time) };
            asked.push(node.submit(envelope(100, WITHIN), place));
            tokio::time::sleep(time / 5).await;
        }
        asked.extend(is_joined.then(|| node.ask(WITHIN, false)));
        let call = node.call().await;
        assert_eq!(call.requests.len(), asked.len());
        assert_eq!(began.elapsed(), if is_joined { time * 3 / 5 } else { time });
        call.reply(|| applied(1, Ok(Outcome::MemberUp)));
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_learns_who_sent_a_request() {
    let mut node = Node::with_session(7).await;
    let asked = node.ask(WITHIN, false);
    let call = node.call().await;
    assert_eq!(call.requesters, [Some(proto::Requester::from(&requester()))]);
    call.reply(|| applied(1, Ok(Outcome::MemberUp)));
    asked.answer(None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_is_answered_once_its_request_is_applied_here() {
    let mut node = Node::with_session(7).await;
    let asked = node.ask(WITHIN, false);
    node.call().await.reply(|| applied(5, Ok(Outcome::MemberUp)));
    let mut answer = Box::pin(asked.answer(None));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut answer).await.is_err());
    node.applied.send_replace(at(4));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut answer).await.is_err());
    node.applied.send_replace(at(5));
    assert_eq!(answer.await.unwrap().index, Index(5));
}

#[tokio::test(start_paused = true)]
async fn a_renewal_waits_for_a_lagging_node_only_if_that_lacks_the_lease() {
    let node = Node::start();
    let grant = Command::LeaseGrant(LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(10) });
    node.applied.send_modify(|applied| {
        applied.state.apply(&Entry {
            time: Time(0),
            wall: WallTime(0),
            requests: vec![Request::internal(grant)],
        });
    });
    for (id, is_answered) in [(1, true), (2, false)] {
        let renewal =
            RenewalRequest { authorization: Authorization::default(), renewal: Renewal::Lease(LeaseId(id)) };
        let (pending, waiting) = Pending::new(renewal, envelope(20, WITHIN));
        let place = QueuePlace { client: Client::Local, gathers_until: None };
        node.intake.push(PendingRequest::Renewal(pending), place).unwrap();
        assert_eq!(matches!(waiting.answer.await, Ok(Ok(_))), is_answered);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_call_goes_to_the_next_leader_under_the_same_number() {
    let mut node = Node::with_session(7).await;
    let asked = node.ask(WITHIN, false);
    let lost = node.call().await;
    node.leader_sender.send_replace(Some(leader(2)));
    let again = node.call().await;
    assert_eq!((lost.leader, again.leader), (1, 2));
    assert_eq!(lost.ids(), again.ids());
    // A late answer of the first leader is ignored.
    lost.reply(|| Answered::NotLeader(proto::NotLeader { leader_id: 2 }));
    node.applied.send_replace(at(3));
    again.reply(|| applied(3, Ok(Outcome::MemberUp)));
    assert_eq!(asked.answer(None).await.unwrap().index, Index(3));
}

#[tokio::test(start_paused = true)]
async fn a_request_with_an_unknown_outcome_is_sent_again_until_its_deadline() {
    let mut node = Node::with_session(7).await;
    let asked = node.ask(WITHIN, false);
    let first = node.call().await;
    let ids = first.ids();
    first.reply(|| Answered::Unknown(proto::Unknown { reason: "leadership changed".into() }));
    let second = node.call().await;
    assert_eq!(second.ids(), ids);
    let began = Instant::now();
    let error = asked.answer(None).await.unwrap_err();
    assert!(matches!(error, Error::Unknown(_)), "{error}");
    assert!(began.elapsed() <= WITHIN);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_dropped_at_its_deadline_blames_no_stop() {
    let reason_after = async |time| {
        let envelope = envelope(100, WITHIN);
        let deadline = envelope.deadline;
        let (pending, waiting) = Pending::<(), ()>::new((), envelope);
        assert!(pending.client.propose());
        tokio::time::sleep(time).await;
        drop(pending);
        PendingAnswer { waiting, deadline }.answer(None).await.unwrap_err().to_string()
    };
    assert!(reason_after(WITHIN / 2).await.contains("the node stopped"));
    assert!(reason_after(WITHIN).await.contains("before the deadline"));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_not_proposed_has_no_unknown_outcome() {
    let mut node = Node::with_session(7).await;
    let asked = node.ask(Duration::from_secs(1), false);
    node.call().await.reply(|| Answered::NotLeader(proto::NotLeader { leader_id: 0 }));
    let refused = node.call().await;
    let _ = refused.answer.send(Err(CallError::NotSent("refused".into())));
    node.leader_sender.send_replace(None);
    assert_eq!(asked.answer(None).await, Err(Error::NoLeader));
    // Refusals of the leader's queue are returned as they are, unless an earlier attempt may have been
    // proposed.
    node.leader_sender.send_replace(Some(leader(1)));
    let overloaded = || Answered::Overloaded(proto::Overloaded { what: "requests".into(), limit: 1 });
    let asked = node.ask(WITHIN, false);
    node.call().await.reply(overloaded);
    let error = asked.answer(None).await.unwrap_err();
    assert!(matches!(error, Error::Overloaded { .. }), "{error}");
    let asked = node.ask(WITHIN, false);
    let lost = node.call().await;
    let _ = lost.answer.send(Err(CallError::Lost("broken".into())));
    node.call().await.reply(overloaded);
    node.applied.send_replace(at(9));
    node.call().await.reply(|| applied(9, Ok(Outcome::MemberUp)));
    assert_eq!(asked.answer(None).await.unwrap().index, Index(9));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_ended_is_replaced_but_uncertain_requests_get_no_new_number() {
    let mut node = Node::with_session(7).await;
    let unknown = || applied(4, Err(Rejection::UnknownSession(session(7))));
    node.applied.send_replace(at(9));

    let uncertain = node.ask(WITHIN, false);
    let lost = node.call().await;
    let _ = lost.answer.send(Err(CallError::Lost("broken".into())));
    node.call().await.reply(unknown);
    let error = uncertain.answer(None).await.unwrap_err();
    assert!(matches!(error, Error::Unknown(_)), "{error}");

    let asked = node.ask(WITHIN, false);
    node.open(8).await;
    let call = node.call().await;
    assert_eq!(call.ids()[0], RequestId { session: session(8), sequence: 1, answered_up_to: 0 });
    call.reply(|| applied(6, Ok(Outcome::MemberUp)));
    asked.answer(None).await.unwrap();

    let first = node.ask(WITHIN, false);
    node.call().await.reply(|| applied(7, Err(Rejection::UnknownSession(session(8)))));
    node.open(9).await;
    let call = node.call().await;
    assert_eq!(call.ids()[0].session, session(9));
    call.reply(|| applied(8, Ok(Outcome::MemberUp)));
    first.answer(None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_request_is_not_forwarded_again() {
    let mut node = Node::with_session(7).await;
    assert_eq!(node.ask(WITHIN, true).answer(None).await, Err(Error::NoLeader));
    node.leader_sender.send_replace(None);
    assert_eq!(node.ask(WITHIN, true).answer(None).await, Err(Error::NoLeader));
    node.no_call().await;
}

#[tokio::test(start_paused = true)]
async fn requests_without_a_leader_wait_for_the_next_one() {
    let mut node = Node::with_session(7).await;
    node.leader_sender.send_replace(None);
    let asked = node.ask(WITHIN, false);
    let given_up = node.ask(Duration::from_millis(100), false);
    node.no_call().await;
    assert_eq!(given_up.answer(None).await, Err(Error::NoLeader));
    node.leader_sender.send_replace(Some(leader(3)));
    let call = node.call().await;
    assert_eq!((call.leader, call.requests.len()), (3, 1));
    call.reply(|| applied(1, Ok(Outcome::MemberUp)));
    asked.answer(None).await.unwrap();
}
