//! Keeps the catalog equal to what the host offers.
//!
//! [`follow`] holds a blocking query for the host's rows, which returns those that have changed. [`run`]
//! compares the rows with the offers after each change of either. If they differ, it stops the programs'
//! changes for a round: it reads the rows afresh, and sends what [`Offers::plan`] says.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use http::{Method, StatusCode};
use serde_json::Value;
use spine_consul::host::{HostState, path};
use spine_core::{Service, Status};
use spine_server::unquoted::response_without_values;
use tokio::{
    sync::RwLockWriteGuard,
    time::{Instant, sleep, sleep_until},
};

use super::{
    catalog::Catalog,
    host::{ANSWER_TIME, Host, REFUSED_DELAY, RETRY_DELAY, Waiting},
    kept::index_of,
    lease::Presence,
    native::{remove_predecessors, send_sidecar, set_move_unfinished},
    offers::{Difference, Offers, Origin, Reason, Row, Sides, Step, StepRequest},
    reads::{Tick, Version},
    servers::{Answer, Lane, ServerRequest, Verdict},
    statements::Inquiry,
    store::Stored,
    tokens::{Token, TokenHash, TokenKind},
};

/// Time after which all offers are compared, changed or not, and a refused step is sent again.
const INTERVAL: Duration = Duration::from_mins(1);
/// Pause after each change, so that a burst of them is read and compared once.
const SETTLE_TIME: Duration = Duration::from_millis(50);
/// Wait of a read that is answered at once. Only a blocking query can ask for the changes alone, and a wait of 0
/// means its default.
const NO_WAIT: Duration = Duration::from_millis(1);
/// Steps that are sent at the same time.
const CONCURRENT_STEPS: usize = 4;

/// Follows the host's rows while its node is registered, until it is dropped.
pub(super) async fn follow(host: Arc<Host>) {
    let mut presence = host.presence.subscribe();
    let mut waiting = Waiting::default();
    let mut tokens = host.tokens.subscribe();
    let (mut seen, mut wait) = (0, INTERVAL);
    while presence.wait_for(Presence::is_registered).await.is_ok() {
        let read = tokio::select! {
            read = read(&host, seen, wait) => read,
            _ = presence.changed() => Ok(0),
        };
        let pause = match read {
            Ok(index) => {
                (seen, wait) = (index, INTERVAL);
                waiting.end();
                SETTLE_TIME
            }
            Err(Interruption::Refused(reason)) => {
                waiting.because("can't read the services and checks of this host", reason);
                REFUSED_DELAY
            }
            Err(Interruption::Failed(_)) => {
                // The next answer may come from a new cluster, which could take long to reach this index.
                wait = NO_WAIT;
                host.servers.ask(|uplink, now| uplink.unhurried(now, RETRY_DELAY / 2))
            }
        };
        tokio::select! {
            () = sleep(pause) => {}
            _ = tokens.changed() => seen = 0,
        }
    }
}

/// Reason why the agent can't go on now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interruption {
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

/// Reads the host's rows and publishes them. With an index other than 0, waits for newer ones. Returns the index
/// for the next read.
async fn read(host: &Host, seen: u64, wait: Duration) -> Result<u64, Interruption> {
    let began = host.reads.lock().tick();
    let (catalog, index) = fetch(host, RowsQuery { seen, wait, lane: Lane::Background }).await?;
    let may_be_restored = index < seen || catalog.node_created != host.known_catalog().node_created;
    // Rows that look older may be those after a restore. Only a read of all rows tells.
    Ok(if publish(host, began, catalog, index) || !may_be_restored { index } else { 0 })
}

/// Returns the host's present rows with their index, and publishes them unless newer ones are known.
pub(super) async fn refresh(host: &Host) -> Result<(Arc<Catalog>, u64), Interruption> {
    let (began, seen) = {
        let mut reads = host.reads.lock();
        (reads.tick(), reads.published_index())
    };
    let (catalog, index) = fetch(host, RowsQuery::changes(seen)).await?;
    publish(host, began, catalog.clone(), index);
    Ok((catalog, index))
}

/// Returns false if the rows may be older than the published ones, which then stay.
fn publish(host: &Host, began: Tick, catalog: Arc<Catalog>, index: u64) -> bool {
    let mut reads = host.reads.lock();
    let is_admitted = reads.admit(began, Version { node_created: catalog.node_created, index });
    if is_admitted {
        host.catalog.send_replace(Some(catalog));
    }
    is_admitted
}

/// Request for the host's rows.
#[derive(Clone, Copy)]
struct RowsQuery {
    /// 0, or the index of rows that were published. The server then waits for newer ones.
    seen: u64,
    wait: Duration,
    lane: Lane,
}

impl RowsQuery {
    const ALL: Self = Self { seen: 0, wait: NO_WAIT, lane: Lane::Agent };

    /// Query for the present rows, if those at an index are known. It names an earlier index, so that it never needs
    /// a place among the server's waiters.
    fn changes(known: u64) -> Self {
        Self { seen: known.saturating_sub(1), ..Self::ALL }
    }
}

/// Returns the host's rows with their index.
async fn fetch(host: &Host, query: RowsQuery) -> Result<(Arc<Catalog>, u64), Interruption> {
    if !host.presence.borrow().is_registered() {
        return Err(Interruption::Failed("this host isn't registered yet".to_owned()));
    }
    fetch_if_listed(host, query).await?.ok_or_else(|| {
        host.node_is_lost.notify_one();
        Interruption::Failed("the catalog doesn't have this host".to_owned())
    })
}

/// The same, also before the host is registered. `None` if the catalog lacks its node, or has another host's.
async fn fetch_if_listed(
    host: &Host,
    RowsQuery { seen, wait, lane }: RowsQuery,
) -> Result<Option<(Arc<Catalog>, u64)>, Interruption> {
    let known = host.known_catalog();
    let changes = if seen > 0 && known.is_complete { "&changes" } else { "" };
    let target = format!("{}?index={seen}&wait={}ms{changes}", path::STATE, wait.as_millis());
    // The server adds up to a sixteenth to the time that it waits.
    let wait = if seen == 0 { Duration::ZERO } else { wait * 17 / 16 };
    let within = wait + host.servers.ask(|uplink, now| uplink.unhurried(now, ANSWER_TIME));
    let request = ServerRequest { within, lane, ..ServerRequest::own(Method::GET, target, "") };
    let answer = host.call(request).await.map_err(|error| Interruption::Failed(error.to_string()))?;
    let state: Option<HostState<Value, Value>> = decoded(&answer)?;
    let node = host.node();
    let is_own = |state: &HostState<_, _>| state.node_id == node.id && state.address == node.address;
    let Some(state) = state.filter(is_own) else { return Ok(None) };
    let settings = (Some(state.mode), state.public_discovery, Some(state.datacenter.clone()));
    let rights = &host.store.get().rights;
    // A change copies the store.
    if settings != (rights.mode, rights.public_discovery, rights.datacenter.clone()) {
        host.store.change(|Stored { rights, .. }| {
            (rights.mode, rights.public_discovery, rights.datacenter) = settings;
        });
    }
    let catalog = if changes.is_empty() {
        Catalog::of_state(state)
    } else if let Some(catalog) = known.with_changes(state, host.store.get().offers.retired()) {
        catalog
    } else {
        return Box::pin(fetch_if_listed(host, RowsQuery { lane, ..RowsQuery::ALL })).await;
    };
    Ok(Some((catalog.into(), index_of(&answer.headers).unwrap_or(0))))
}

fn decoded<T: serde::de::DeserializeOwned>(answer: &Answer) -> Result<T, Interruption> {
    if answer.verdict().is_transient() {
        Err(Interruption::Failed(answer.text()))
    } else if !answer.status.is_success() {
        Err(Interruption::Refused(answer.text()))
    } else {
        serde_json::from_slice(&answer.body)
            .map_err(|_| Interruption::Refused("the answer isn't valid".to_owned()))
    }
}

/// Compares the offers with the catalog, until it is dropped.
pub(super) async fn run(host: Arc<Host>) {
    let mut catalog = host.catalog.subscribe();
    let mut store = host.store.subscribe();
    let mut tokens = host.tokens.subscribe();
    let (mut agreed, mut all_due) = (None, Instant::now());
    loop {
        if all_due <= Instant::now() {
            (agreed, all_due) = (None, Instant::now() + INTERVAL);
        }
        let mut again = all_due;
        // Nothing wakes this task when a server returns.
        if has_work(&host, &mut agreed)
            && (!host.servers.may_have_leader()
                || round(&host, &host.sync_lock.write().await, Removals::Always).await.is_err())
        {
            again = Instant::now() + RETRY_DELAY;
        }
        // A failure is logged, and shown by `doctor`.
        let _ = host.store.flush().await;
        let again = host.pauses.lock().next_end().map_or(again, |end| end.min(again));
        tokio::select! {
            _ = catalog.changed() => {}
            _ = store.changed() => {}
            _ = tokens.changed() => host.pauses.lock().end_all(),
            () = sleep_until(again) => {}
        }
        sleep(SETTLE_TIME).await;
    }
}

/// Sends the pending changes of a host whose lease has ended. Once the lease is renewed, clients get its
/// instances again, and must not find a role that one has given up.
pub(super) async fn before_return(host: &Host) -> Result<(), Interruption> {
    let is_lost = |catalog: &Catalog| {
        catalog.checks.values().any(|row| row.details.host_lease && row.status == Status::Critical)
    };
    // Programs would wait for the lock while no server answers. And a lease that still runs must not wait.
    if !fetch_if_listed(host, RowsQuery::ALL).await?.is_some_and(|(catalog, _)| is_lost(&catalog)) {
        return Ok(());
    }
    let _lock = host.sync_lock.write().await;
    if let Some((catalog, _)) = fetch_if_listed(host, RowsQuery::ALL).await? {
        send_differences(host, &catalog, Removals::Always).await?;
    }
    Ok(())
}

/// True if a round would do something. The known catalog may be outdated, so this decides nothing else.
///
/// `agreed` keeps the store and the catalog in which the last comparison without a difference was made.
fn has_work(host: &Host, agreed: &mut Option<(Arc<Stored>, Arc<Catalog>)>) -> bool {
    let Some(catalog) = host.catalog.borrow().clone() else { return false };
    let stored = host.store.get();
    let now = Sides { offers: &stored.offers, catalog: &catalog };
    let difference = match agreed {
        Some((stored, catalog)) => Difference::since(Sides { offers: &stored.offers, catalog }, now),
        None => Difference::of(now),
    };
    if difference.is_empty() && catalog.is_complete {
        *agreed = Some((stored, catalog));
    }
    let mut pauses = host.pauses.lock();
    pauses.keep_refusals_of(&difference.steps);
    difference.changes_offers || difference.steps.iter().any(|step| !pauses.holds(step))
}

/// Condition under which a round removes rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removals {
    Always,
    /// Only if all definitions of files were accepted: a reload is all or nothing.
    UnlessFileRefused,
}

/// Reads the catalog and sends what differs. Returns the first definition of a file that was refused.
pub(super) async fn round(
    host: &Host,
    _lock: &RwLockWriteGuard<'_, ()>,
    removals: Removals,
) -> Result<Option<(Row, String)>, Interruption> {
    // Publishing these rows would wake `run` for another round.
    let seen = host.reads.lock().published_index();
    let (catalog, _) = fetch(host, RowsQuery::changes(seen)).await?;
    send_differences(host, &catalog, removals).await
}

/// Rest of a round. The caller has taken the lock before it read the catalog.
async fn send_differences(
    host: &Host,
    catalog: &Catalog,
    removals: Removals,
) -> Result<Option<(Row, String)>, Interruption> {
    host.store.change(|stored| stored.offers.learn(catalog));
    let mut refused = None;
    let mut refused_services = Vec::new();
    let stored = host.store.get();
    for steps in stored.offers.plan(catalog) {
        let is_due = |step: &Step| match step.reason {
            Reason::Retired if refused.is_some() && removals == Removals::UnlessFileRefused => false,
            _ => !host.pauses.lock().holds(step) && !is_check_of(&stored.offers, step, &refused_services),
        };
        let due: Vec<_> = steps.into_iter().filter(is_due).collect();
        let sent = stream::iter(due).map(async |step| (send(host, &step).await, step));
        let mut sent = sent.buffer_unordered(CONCURRENT_STEPS);
        while let Some((answer, step)) = sent.next().await {
            host.reads.lock().record_change();
            let answer = match answer {
                Err(_) if refused.is_some() && removals == Removals::UnlessFileRefused => return Ok(refused),
                answer => answer?,
            };
            let is_gone = step.reason == Reason::Retired && answer.verdict == Verdict::NotFound;
            if answer.verdict == Verdict::Accepted || is_gone {
                host.store.change(|stored| stored.offers.confirm(&step, catalog.node_created));
                host.pauses.lock().record_success(step);
                continue;
            }
            let reason = host.pauses.lock().record_refusal(&step, &answer);
            if step
                .source
                .as_ref()
                .is_some_and(|source| source.origin == Origin::File && source.accepted_on.is_none())
            {
                refused.get_or_insert((step.row.clone(), reason));
            }
            refused_services.push(step.row);
            // Wakes the checks, which don't run what is refused.
            host.catalog.send_modify(|_| {});
        }
    }
    Ok(refused)
}

fn is_check_of(offers: &Offers, step: &Step, services: &[Row]) -> bool {
    let Row::Check(id) = &step.row else { return false };
    let service = offers.checks.get(id).and_then(|check| check.content.definition.service.clone());
    service.is_some_and(|id| services.contains(&Row::Service(id)))
}

/// Result of a step, through either API.
pub(super) struct StepAnswer {
    pub(super) verdict: Verdict,
    pub(super) text: String,
}

/// Sends a step with each of its tokens, until one has the right. A token that is denied it loses it here too.
async fn send(host: &Host, step: &Step) -> Result<StepAnswer, Interruption> {
    let mut first_refusal = None;
    let asked = Vec::from_iter(host.store.get().offers.right_to_row(&step.row, &host.known_catalog()));
    let moving = newly_listed_native(host, step);
    // Recorded first: if the request arrives and its answer is lost, the next round may find nothing to send.
    if let Some(service) = &moving {
        set_move_unfinished(host, &service.id, true);
    }
    for token in tokens_for(host, step) {
        let answer = match &step.request {
            StepRequest::Put(put) => {
                let mut request = ServerRequest::from(put.clone());
                let inquiry = Inquiry::attach(&mut request, TokenHash::of(token.as_ref()), asked.clone());
                let answer = host.call_as(token.as_ref(), request).await;
                let answer = answer.map_err(|error| Interruption::Failed(error.to_string()))?;
                if answer.status == StatusCode::FORBIDDEN {
                    host.learn_rights(&inquiry, &answer);
                }
                StepAnswer { verdict: answer.verdict(), text: answer.text() }
            }
            StepRequest::Sidecar(sidecar) => send_sidecar(host, token.as_ref(), sidecar).await,
        };
        if answer.verdict == Verdict::Accepted
            && let Some(service) = &moving
        {
            remove_predecessors(host, token.as_ref(), service).await;
        }
        match answer.verdict {
            Verdict::Forbidden | Verdict::CredentialEnded => _ = first_refusal.get_or_insert(answer),
            Verdict::NoLeader | Verdict::NoCopy | Verdict::Unavailable => {
                return Err(Interruption::Failed(answer.text));
            }
            // A full quota refuses only this step.
            _ => return Ok(answer),
        }
    }
    Ok(first_refusal.expect("every step has a token"))
}

/// Service that a step brings to the catalog, if a native call has registered it.
fn newly_listed_native(host: &Host, step: &Step) -> Option<Service> {
    let (Row::Service(id), Reason::Missing) = (&step.row, step.reason) else { return None };
    let stored = host.store.get();
    Some(stored.offers.services.get(id).filter(|offer| offer.source.is_native)?.content.service.clone())
}

/// Tokens with which a step may be sent. `None` sends it without one.
fn tokens_for(host: &Host, step: &Step) -> Vec<Option<Token>> {
    let own = step.source.as_ref().and_then(|source| source.token.clone());
    let kinds = [TokenKind::Registrations, TokenKind::Agent, TokenKind::Default];
    let [registrations, agent, default] = kinds.map(|kind| host.tokens.get(kind));
    let of_program = step.source.as_ref().is_some_and(|source| source.origin == Origin::Api);
    // A program may have needed no token.
    let mut tokens: Vec<_> = (own.is_some() || of_program).then_some(own).into_iter().collect();
    if step.reason == Reason::Retired {
        tokens.insert(0, agent.clone());
    } else if !tokens.is_empty() && step.source.as_ref().is_some_and(|source| !source.is_authorized()) {
        // The operator's tokens must not stand in for one that no server has accepted.
        return tokens;
    }
    for token in [registrations, agent, default] {
        if token.is_some() && !tokens.contains(&token) {
            tokens.push(token);
        }
    }
    if tokens.is_empty() { vec![None] } else { tokens }
}

/// Steps that aren't sent again for a while.
#[derive(Default)]
pub(super) struct Pauses(BTreeMap<Row, Pause>);

struct Pause {
    step: Step,
    until: Instant,
    /// `None` if a server accepted the step. If its row still differs, that server stores it in another form
    /// than this agent expects, and sending it again at once would never end.
    refusal: Option<String>,
}

impl Pauses {
    fn holds(&self, step: &Step) -> bool {
        self.0.get(&step.row).is_some_and(|pause| pause.step == *step && Instant::now() < pause.until)
    }

    fn record_success(&mut self, step: Step) {
        self.0.remove(&step.row);
        if step.reason == Reason::Differs {
            self.0.insert(
                step.row.clone(),
                Pause { step, until: Instant::now() + REFUSED_DELAY, refusal: None },
            );
        }
    }

    /// Logs a new reason, and returns it.
    fn record_refusal(&mut self, step: &Step, answer: &StepAnswer) -> String {
        // A missing right is named with its service. Other reasons may quote any value of a file.
        let reason = match answer.verdict {
            Verdict::Forbidden | Verdict::CredentialEnded => answer.text.clone(),
            _ => response_without_values(&answer.text),
        };
        let pause = if answer.verdict.is_transient() { REFUSED_DELAY / 2 } else { INTERVAL };
        let pause =
            Pause { step: step.clone(), until: Instant::now() + pause, refusal: Some(reason.clone()) };
        if self.0.insert(step.row.clone(), pause).and_then(|before| before.refusal).as_ref() != Some(&reason)
        {
            let what = if step.reason == Reason::Retired { "removal" } else { "registration" };
            tracing::error!(row = %step.row, reason, "a {what} was refused; the agent goes on trying");
        }
        reason
    }

    /// Forgets the pauses that have ended, and the refusals of rows that no longer differ.
    fn keep_refusals_of(&mut self, steps: &[Step]) {
        self.0.retain(|row, pause| match pause.refusal {
            Some(_) => steps.iter().any(|step| step.row == *row),
            None => Instant::now() < pause.until,
        });
    }

    fn next_end(&self) -> Option<Instant> {
        self.0.values().map(|pause| pause.until).filter(|until| *until > Instant::now()).min()
    }

    /// Lets the step of one row be sent again now.
    pub(super) fn end(&mut self, row: &Row) {
        if let Some(pause) = self.0.get_mut(row) {
            pause.until = Instant::now();
        }
    }

    /// Lets every step be sent again now.
    pub(super) fn end_all(&mut self) {
        for pause in self.0.values_mut() {
            pause.until = Instant::now();
        }
    }

    /// Rows that the cluster refuses.
    pub(super) fn refusals(&self) -> impl Iterator<Item = &Row> {
        self.0.iter().filter(|(_, pause)| pause.refusal.is_some()).map(|(row, _)| row)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use spine_consul::{host::Statement, offer::HostWrite};
    use spine_core::{ServiceName, WallTime};

    use super::*;
    use crate::{
        catalog::tests::{changes, check},
        offers::{Right, Source},
        servers::tests::{MockServer, ok_with},
    };

    #[tokio::test]
    async fn the_denial_of_a_deferred_registration_removes_that_right() {
        let server = MockServer::start("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").await;
        let (host, _place) = server.host().await;
        let token = Token::from("owner");
        let hash = TokenHash::of(Some(&token));
        let rights = ["pay", "web"].map(|name| Right::Service(ServiceName::parse(name).unwrap()));
        let target: http::Uri = "/v1/agent/service/register".parse().unwrap();
        let body = r#"{"Name": "pay"}"#;
        let write = HostWrite::decode(&Method::PUT, &target, body.as_bytes(), None).unwrap().unwrap();
        host.store.change(|stored| {
            stored.rights.grant(&hash, &Statement { granted: rights.to_vec(), ..Statement::default() });
            stored.offers.apply(&write, &Source::new(Origin::Api, Some(token), None));
        });
        send_differences(&host, &Catalog::default(), Removals::Always).await.unwrap();
        let kept = rights.map(|right| host.store.get().rights.allows(&hash, &right, WallTime(0)));
        assert_eq!(kept, [false, true]);
    }

    #[tokio::test]
    async fn only_changed_rows_are_read_until_one_is_removed() {
        let (rows, asked) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Vec::new())));
        let (served, log) = (rows.clone(), asked.clone());
        let server = MockServer::answering(move |head| {
            let seen = if head.contains("&changes") { 5 } else { 0 };
            log.lock().push(seen);
            ok_with("", &serde_json::to_vec(&changes(&served.lock().clone(), seen)).unwrap())
        });
        let (host, _place) = server.await.host().await;
        let node =
            spine_core::NodeDefinition { id: "id".into(), address: "address".into(), ..Default::default() };
        *host.node.lock() = node.into();
        host.presence.send_replace(Presence::Registered);
        for (now, seen, requests) in [
            (vec![check("a", 3), check("b", 5)], 0, vec![0]),
            (vec![check("a", 3), check("b", 6)], 5, vec![5]),
            (vec![check("b", 6)], 5, vec![5, 0]),
        ] {
            rows.lock().clone_from(&now);
            read(&host, seen, INTERVAL).await.unwrap();
            assert_eq!(host.known_catalog().checks.values().cloned().collect::<Vec<_>>(), now);
            assert_eq!(std::mem::take(&mut *asked.lock()), requests);
        }
    }
}
