//! Tests of turns and refusals, without a node.

use std::{net::Ipv4Addr, time::Duration};

use futures::FutureExt;
use spine_core::{Command, LeaseId, Renewal, access::Authorization, work::Work};
use tokio::time::timeout;

use super::*;
use crate::registry::{
    ask::{AnswerReceiver, Envelope, RequestQueue, TURN_EVERY},
    requester::Requester,
};

const FLOOD: u8 = 1;
const OTHER: u8 = 2;
const LARGE: u64 = 255 << 10;

fn envelope(content_bytes: u64) -> Envelope {
    Envelope {
        requester: Requester::default(),
        content_bytes,
        work: Work(0),
        deadline: Instant::now() + Duration::from_hours(1),
        received_at: Index(0),
        forwarded: false,
    }
}

fn place(client: u8) -> QueuePlace {
    QueuePlace { client: Client::Address(Ipv4Addr::new(10, 0, 0, client).into()), gathers_until: None }
}

/// Adds a command that names its client.
fn command(intake: &Intake, client: u8, envelope: Envelope) -> Result<AnswerReceiver<Applied>, Error> {
    let request = Box::new(Request::internal(Command::RulesRaise(client.into())));
    let (pending, receiver) = Pending::new(request, envelope);
    intake.push(PendingRequest::Command(pending), place(client)).map(|()| receiver)
}

fn renewal(intake: &Intake, place: QueuePlace) -> Result<AnswerReceiver<(Index, Renewed)>, Error> {
    let request =
        RenewalRequest { authorization: Authorization::default(), renewal: Renewal::Lease(LeaseId(7)) };
    let (pending, receiver) = Pending::new(request, envelope(20));
    intake.push(PendingRequest::Renewal(pending), place).map(|()| receiver)
}

/// Position of the first command for which `is_sought` holds, in the order of turns.
fn turn(intake: &Intake, is_sought: impl Fn(&PendingCommand) -> bool) -> Option<usize> {
    let mut next = VecDeque::new();
    intake.draw_commands(&mut next, BatchSize::ALL);
    next.iter().position(is_sought)
}

fn is_others(pending: &PendingCommand) -> bool {
    pending.content.command == Command::RulesRaise(OTHER.into())
}

#[tokio::test]
async fn a_flood_gets_all_shares_and_loses_its_newest_request_to_another_client() {
    let intake = Intake::new();
    let mut flood: Vec<_> = std::iter::from_fn(|| command(&intake, FLOOD, envelope(LARGE)).ok()).collect();
    assert_eq!(flood.len(), limits::SUBMIT_SHARES / 256);
    let _renewal = renewal(&intake, place(FLOOD)).expect("renewals have shares of their own");
    let _other = command(&intake, OTHER, envelope(100)).expect("the flood makes room");
    let mut newest = flood.pop().unwrap();
    assert!(matches!(newest.answer.try_recv(), Ok(Err(Error::Overloaded { .. }))));
    assert!(flood.iter_mut().all(|older| older.answer.try_recv().is_err()));
    assert!(matches!(command(&intake, FLOOD, envelope(LARGE)), Err(Error::Overloaded { .. })));
    assert_eq!(turn(&intake, is_others), Some(0));
}

#[tokio::test]
async fn short_commands_that_cause_much_work_get_few_turns() {
    let intake = Intake::new();
    let costly = || command(&intake, FLOOD, Envelope { work: Work(100_000), ..envelope(20) }).unwrap();
    let _flood: Vec<_> = std::iter::repeat_with(costly).take(100).collect();
    let _other = command(&intake, OTHER, envelope(LARGE)).unwrap();
    assert_eq!(turn(&intake, is_others), Some(1));
}

#[tokio::test]
async fn a_forwarded_command_does_not_wait_for_its_clients_backlog_at_the_leader() {
    let intake = Intake::new();
    let _own: Vec<_> = (0..100).map(|_| command(&intake, FLOOD, envelope(LARGE)).unwrap()).collect();
    let _forwarded = command(&intake, FLOOD, Envelope { forwarded: true, ..envelope(LARGE) }).unwrap();
    assert_eq!(turn(&intake, |pending| pending.client.envelope.forwarded), Some(1));
}

#[tokio::test]
async fn under_a_brake_a_short_command_passes_and_takes_no_large_one_along() {
    let intake = Intake::new();
    let _flood = command(&intake, FLOOD, envelope(LARGE)).unwrap();
    let (mut next, braked) = (VecDeque::new(), BatchSize { drawn_bytes: LARGE, ..BatchSize::ALL });
    intake.draw_commands(&mut next, braked);
    assert!(next.is_empty());
    let _other = command(&intake, OTHER, envelope(100)).unwrap();
    intake.draw_commands(&mut next, braked);
    assert_eq!(next.iter().map(is_others).collect::<Vec<_>>(), [true]);
}

#[tokio::test]
async fn renewals_are_bounded_for_each_client_and_for_all() {
    let intake = Intake::new();
    let fill = |client| std::iter::from_fn(|| renewal(&intake, place(client)).ok()).collect::<Vec<_>>();
    let first = fill(1);
    assert_eq!(first.len(), limits::CLIENT_RENEWAL_SHARES_MAX);
    let (_second, third) = (fill(2), fill(3));
    assert_eq!(intake.renewals().len, limits::RENEWAL_SHARES);
    assert_eq!(third.len(), limits::RENEWAL_SHARES / 3);
    assert!(command(&intake, 1, envelope(LARGE)).is_ok());
}

#[tokio::test]
async fn requests_gather_only_as_long_as_the_most_urgent_one() {
    let (intake, now) = (Intake::new(), Instant::now());
    let mut receivers = Vec::new();
    let mut add = |ms: Option<u64>| {
        let gathers_until = ms.map(|ms| now + Duration::from_millis(ms));
        receivers.push(renewal(&intake, QueuePlace { gathers_until, ..place(OTHER) }).unwrap());
        intake.renewals().gathers_until.map(|until| (until - now).as_millis())
    };
    let dues = [Some(250), Some(300), Some(50), None, Some(250)].map(&mut add);
    assert_eq!(dues, [Some(250), Some(250), Some(50), None, None]);
    intake.draw_renewals(&mut VecDeque::new(), BatchSize::ALL);
    assert_eq!(add(Some(250)), Some(250));
}

#[tokio::test]
async fn only_the_command_that_completes_a_batch_ends_the_wait_for_it() {
    let intake = Intake::new();
    let mut changed = Box::pin(intake.changed(WakeAt { commands: 3, ..WakeAt::NEVER }));
    let _renewal = renewal(&intake, place(OTHER)).unwrap();
    let wakes = [(); 3].map(|()| {
        command(&intake, OTHER, envelope(100)).unwrap();
        (&mut changed).now_or_never().is_some()
    });
    assert_eq!(wakes, [false, false, true]);
}

#[tokio::test]
async fn a_request_that_arrived_while_there_was_no_room_ends_one_later_wait() {
    let intake = Intake::new();
    let wakes = |wake_at| intake.changed(wake_at).now_or_never().is_some();
    assert!(!wakes(WakeAt::NEVER));
    let _renewal = renewal(&intake, place(OTHER)).unwrap();
    assert_eq!([WakeAt::NEVER, WakeAt::EACH, WakeAt::EACH].map(wakes), [false, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_a_full_batch_or_else_at_the_next_turn() {
    for (drawn, arriving, expected) in [(0, 3, Duration::ZERO), (2, 1, Duration::ZERO), (0, 1, TURN_EVERY)] {
        let intake = Intake::new();
        let mut queue = RequestQueue::new(intake.clone());
        let add =
            |count| (0..count).map(|_| command(&intake, OTHER, envelope(100)).unwrap()).collect::<Vec<_>>();
        // The first turn is due at once.
        queue.wait(WakeAt::NEVER, |_| false).await;
        let _drawn = add(drawn);
        queue.draw_commands(BatchSize::ALL);

        let began = Instant::now();
        let wait = queue.wait(WakeAt { commands: 3, ..WakeAt::EACH }, |it| it.queued_commands().len >= 3);
        let _ended = tokio::join!(biased; timeout(2 * TURN_EVERY, wait), async { add(arriving) });
        assert_eq!(began.elapsed(), expected, "{drawn} drawn, {arriving} arriving");
    }
}
