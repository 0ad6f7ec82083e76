//! Sends the [calls](crate::calls) alone and from many clients, and judges the responses.

use std::{
    cell::Cell,
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures::future::{join, join_all};
use serde_json::json;
use spine_proto::v1;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::Code;

use crate::{
    calls::{self, Call, Expected},
    fill,
    plan::MIB,
    routes::Port,
    site::Site,
    wire::{Answer, Exchange, Request, Status, in_time},
    words::Facts,
};

/// Clients that send a request at the same time.
const CROWD: usize = 50;
/// Size from which most clients of a crowd don't read a response to its end.
const LONG_RESPONSE_BYTES: u64 = 256 << 10;
/// Longest time for which slow clients wait until all of their crowd have a response.
const HOLD_FOR: Duration = Duration::from_millis(1_500);
/// Time for which a response without an end is read.
const LISTEN_FOR: Duration = Duration::from_millis(300);
/// Pause of a slow client between two pieces, and of the writer beside a crowd between two transactions.
const PAUSE: Duration = Duration::from_millis(100);

/// Attempts of a lone call. One may meet a leader election, or the remains of an earlier step.
const LONE_ATTEMPTS: usize = 3;

/// The response that each call got alone.
pub(crate) type LoneAnswers = BTreeMap<String, Answer>;

/// Behaviour of a client while the others of its crowd wait for their responses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    Fast,
    /// Reads slowly, and then to the end.
    SlowAtFirst,
    /// Reads slowly, and then hangs up.
    Slow,
    /// Reads nothing, and then hangs up.
    Stalled,
}

pub(crate) fn alone(site: &mut Site) {
    let mut answers = LoneAnswers::new();
    for group in calls::groups(&site.plan.routes) {
        let facts = facts_for(site, &group[0]);
        let requests = group.iter().map(|call| (call, call.request(&facts), receiver(site, call)));
        for (call, request, to) in requests {
            site.journal.begin_activity(format!("{call}, alone"));
            let began = Instant::now();
            let answer = site.run(send_alone(call, &request, to));
            judge(site, call, &answer, None);
            if is_turned_away(call, &answer) && call.needs_whole_message() {
                eprintln!("   {call} needs one whole message, which doesn't fit: {answer}");
            } else if is_turned_away(call, &answer) {
                site.journal.fail(format!("{call} fails without any other load: {answer}"));
            } else if answer.bytes >= MIB || answer.may_pass() {
                eprintln!("   {call}: {answer} in {:.1?}", began.elapsed());
            }
            answers.insert(call.to_string(), answer);
        }
    }
    site.lone_answers = answers;
}

pub(crate) fn crowds(site: &mut Site) {
    if site.lone_answers.is_empty() {
        alone(site);
    }
    let (site, next_batch) = (&*site, Cell::new(0));
    for group in calls::groups(&site.plan.routes) {
        let is_long = group.iter().any(|call| is_long(site, call));
        let facts = facts_for(site, &group[0]);
        let ways = if group.len() > 1 { ", in each of its ways" } else { "" };
        site.journal.begin_activity(format!("{} from {CROWD} clients{ways}", group[0]));
        let began = Instant::now();
        let has_ended = Cell::new(!is_long);
        let clients = async {
            let answers = join_all(
                group.iter().map(|call| crowd(call, call.request(&facts), receiver(site, call), is_long)),
            )
            .await;
            has_ended.set(true);
            answers
        };
        let writer = async {
            while !has_ended.get() {
                let batch = next_batch.replace(next_batch.get() + 1);
                site.filled().overwrite(batch..batch + 1, &site.addresses(site.filled().port())).await;
                sleep(PAUSE).await;
            }
        };
        let (answers, ()) = site.run(join(clients, writer));
        for (call, answers) in group.iter().zip(answers) {
            for answer in &answers {
                judge(site, call, answer, site.lone_answers.get(&call.to_string()));
            }
            if is_long && !call.is_endless() {
                eprintln!("   {call}: {} in {:.1?}", tally(&answers), began.elapsed());
            }
        }
    }
}

/// Overwrites more than the whole state, while ever more clients stop in the middle of a long response.
pub(crate) fn hold_old_states(site: &mut Site) {
    const ROUNDS: usize = 10;
    if site.lone_answers.is_empty() {
        alone(site);
    }
    let mut longest = calls::groups(&site.plan.routes).concat();
    longest.retain(|call| !call.is_endless() && !call.template.contains("<old-"));
    longest.sort_by_key(|call| std::cmp::Reverse(site.lone_answers[&call.to_string()].bytes));
    longest.truncate(CROWD / 2);
    let (facts, mut calls) = (calls::facts(), longest.iter().cycle());
    let (resume, is_resumed) = watch::channel(false);
    let mut clients = JoinSet::new();
    for round in 0..ROUNDS {
        site.journal.begin_activity(format!("round {round} of overwrites behind clients that don't read"));
        site.run(async {
            for (number, &call) in calls.by_ref().take(CROWD / ROUNDS).enumerate() {
                let (request, to, mut is_resumed) =
                    (call.request(&facts), receiver(site, &call), is_resumed.clone());
                clients.spawn(async move {
                    let exchange = timeout(Duration::from_secs(30), request.open(to)).await.ok()?;
                    is_resumed.wait_for(|is_resumed| *is_resumed).await.ok()?;
                    if number == 0 { Some((call, in_time(exchange.finish()).await)) } else { None }
                });
            }
        });
        site.overwrite(site.filled(), round, ROUNDS - 2);
    }
    site.journal.begin_activity("clients that read on after the overwrites");
    resume.send_replace(true);
    let (calls, answers): (Vec<_>, Vec<_>) = site.run(clients.join_all()).into_iter().flatten().unzip();
    for (call, answer) in calls.iter().zip(&answers) {
        judge(site, call, answer, site.lone_answers.get(&call.to_string()));
    }
    eprintln!("   clients that read on: {}", tally(&answers));
}

async fn send_alone(call: &Call, request: &Request, to: SocketAddr) -> Answer {
    let mut attempts = 0;
    loop {
        let answer = in_time(async { read_out(request.open(to).await, call.is_endless()).await }).await;
        attempts += 1;
        if attempts == LONE_ATTEMPTS || !is_turned_away(call, &answer) || call.needs_whole_message() {
            return answer;
        }
        sleep(10 * PAUSE).await;
    }
}

/// True if a response is cut, or is a refusal for load.
fn is_turned_away(call: &Call, answer: &Answer) -> bool {
    // Consul's API and DNS also have these for a request that names nothing.
    let is_ambiguous = matches!(answer.status, Status::Http(400 | 500) | Status::Dns(_));
    answer.may_pass() && !(is_ambiguous && call.expected == Expected::Anything)
}

fn is_long(site: &Site, call: &Call) -> bool {
    let alone = &site.lone_answers[&call.to_string()];
    alone.bytes >= LONG_RESPONSE_BYTES || alone.is_over_limit()
}

fn receiver(site: &Site, call: &Call) -> SocketAddr {
    if call.is_at_agent { &site.agent } else { site.next_server() }.address(call.route.port)
}

/// Sends a request from many clients. Returns the responses that were read to their end.
async fn crowd(call: &Call, request: Request, to: SocketAddr, is_long: bool) -> Vec<Answer> {
    let (release, is_released) = watch::channel(false);
    let heads = watch::Sender::new(0);
    let mut clients = JoinSet::new();
    for number in 0..CROWD {
        let reader = match number {
            _ if !is_long => Reader::Fast,
            0 => Reader::SlowAtFirst,
            1 => Reader::Fast,
            2..10 => Reader::Slow,
            _ => Reader::Stalled,
        };
        let (request, heads, is_released) = (request.clone(), heads.clone(), is_released.clone());
        let is_endless = call.is_endless();
        let mut hang_up = is_released.clone();
        let read = async move {
            let mut exchange = request.open(to).await;
            heads.send_modify(|heads| *heads += 1);
            while reader != Reader::Fast && exchange.answer.is_success() && !*is_released.borrow() {
                if reader != Reader::Stalled && timeout(PAUSE, exchange.read()).await == Ok(false) {
                    break;
                }
                sleep(PAUSE).await;
            }
            read_out(exchange, is_endless).await
        };
        clients.spawn(async move {
            tokio::select! {
                biased;
                _ = hang_up.changed(), if matches!(reader, Reader::Slow | Reader::Stalled) => None,
                answer = in_time(read) => Some(answer),
            }
        });
    }
    if is_long {
        let mut heads = heads.subscribe();
        let _ = timeout(HOLD_FOR, async { heads.wait_for(|heads| *heads == CROWD).await.is_ok() }).await;
        // The servers fill their buffers, and the writer replaces the state that the clients read.
        sleep(3 * PAUSE).await;
    }
    release.send_replace(true);
    clients.join_all().await.into_iter().flatten().collect()
}

async fn read_out(mut exchange: Exchange, is_endless: bool) -> Answer {
    if !is_endless || !exchange.answer.is_success() {
        return exchange.finish().await;
    }
    let _ = timeout(LISTEN_FOR, async { while exchange.read().await {} }).await;
    exchange.answer
}

/// Reports a response that is neither whole, nor a refusal, nor broken.
fn judge(site: &Site, call: &Call, answer: &Answer, alone: Option<&Answer>) {
    let alone = alone.filter(|alone| !alone.may_pass());
    let status = answer.status;
    if answer.is_success() {
        let least = match (call.expected, alone) {
            (Expected::AllKeys, _) => site.keys.rows(),
            (_, Some(alone)) if call.has_steady_rows() => alone.rows,
            _ => 0,
        };
        if answer.rows < least {
            site.journal
                .fail(format!("{call} succeeds with a SHORTER LIST: {} of {least} rows", answer.rows));
        }
        return;
    }
    // The writer may have pushed the old revision out of the history, or that of a scan.
    let needs_history = call.template.contains("<old-") || call.to_string().contains("KV/Scan");
    let is_compacted = alone.is_some() && needs_history && status == Status::Grpc(Code::OutOfRange);
    let is_usual = match alone {
        Some(alone) => alone.status == status,
        None => call.expected == Expected::Anything && status != Status::Stuck,
    };
    if !answer.may_pass() && !is_usual && !is_compacted {
        site.journal.fail(format!("{call} gets neither its response nor a refusal for load: {answer}"));
    }
}

/// Number of the responses with each status.
pub(crate) fn tally<'a>(answers: impl IntoIterator<Item = &'a Answer>) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for answer in answers {
        *counts.entry(format!("{:?}", answer.status)).or_default() += 1;
    }
    counts.iter().map(|(status, count)| format!("{count} {status}")).collect::<Vec<_>>().join(", ")
}

/// Values of the words of a call. Old positions are near the oldest ones that the cluster still has.
fn facts_for(site: &Site, call: &Call) -> Facts {
    let mut facts = calls::facts();
    if !call.template.contains("<old-") {
        return facts;
    }
    let written = site.ask(Port::Grpc, &fill::put(Port::Grpc, "clock", 16)).must("a small put");
    let now: v1::PutResponse = written.messages().next().unwrap();

    let watch =
        Request::json("spine.v1.Watch/Watch", json!({"topics": [{"everything": {}}], "from_index": 1}));
    let to = site.next_server().grpc;
    let refusal = site.run(in_time(async { read_out(watch.open(to).await, true).await }));
    let oldest_index = refusal.field("spine-oldest-index").map_or(1, |index| index.parse().unwrap());

    let (mut compacted, mut kept) = (0, now.revision);
    while kept - compacted > 1 {
        let revision = compacted.midpoint(kept);
        let get = Request::json("spine.v1.KV/Get", json!({"key": "clock", "revision": revision}));
        if site.ask(Port::Grpc, &get).is_success() { kept = revision } else { compacted = revision }
    }
    let near = |oldest: u64, newest: u64| (oldest + newest.saturating_sub(oldest) / 4).to_string();
    facts.insert("old-index".into(), near(oldest_index, now.index));
    facts.insert("old-revision".into(), near(kept, now.revision));
    facts
}
