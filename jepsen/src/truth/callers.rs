//! Callers of a trial. Each view looks all services up once a second, and compares the answers with the truth.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::Value;
use spine_client::{Client, proto::ResolveRequest};
use spine_testbed::process::Process;
use tokio::{
    net::UdpSocket,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::{
    fleet::{CALLING_HOST, Fleet, SERVERS},
    instances::{CHECK_INTERVAL, Expected, Living, MESH_SERVICE, Selection, TAG},
    record::{Api, EventRecord, View, WrongTime},
    week::Event,
};
use crate::{
    access::Access,
    client::{dns, http_builder},
    db,
};

/// Port of the calling host at which Envoy offers the mesh's service.
pub(super) const UPSTREAM_PORT: u16 = 9001;
/// Port of the calling host at which `caller.py` answers.
const PYTHON_PORT: u16 = 9002;
const ROUND: Duration = Duration::from_secs(1);
const CALL_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which a caller gives up.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Rounds in a row that each view must have right, for the lookups to count as settled.
const SETTLED_ROUNDS: u32 = 2;

/// Handle of the callers. Their tasks end with the fleet.
#[derive(Clone)]
pub(super) struct Callers(Arc<Mutex<Tally>>);

struct Tally {
    /// Server at which the callers ask. The programs on a failed server ask nothing.
    server: &'static str,
    views: BTreeMap<View, ViewTally>,
    calls: u32,
    failed_calls: u32,
    is_last_call_failed: bool,
    /// File with each wrong answer, for those who look for its cause.
    log: File,
    began: Instant,
}

#[derive(Default)]
struct ViewTally {
    wrong: WrongTime,
    /// Rounds since the last wrong one.
    right_rounds: u32,
}

/// Difference between an answer and the truth.
#[derive(Debug, PartialEq, Eq)]
enum Mistake {
    Dead(Vec<Ipv4Addr>),
    DeadInsteadOfNone,
    Missing(Vec<Ipv4Addr>),
    Empty,
    Unanswered(String),
}

impl Callers {
    pub(super) fn start(
        fleet: &Fleet,
        living: &Living,
        services: &[&'static str],
        log: File,
    ) -> io::Result<Self> {
        let (views, began) = (BTreeMap::new(), Instant::now());
        let tally = Tally {
            server: SERVERS[0],
            views,
            calls: 0,
            failed_calls: 0,
            is_last_call_failed: false,
            log,
            began,
        };
        let callers = Self(Arc::new(Mutex::new(tally)));
        for machine in SERVERS.into_iter().chain([CALLING_HOST]) {
            let (runtime, is_at_agent) = (&fleet.runtimes[machine], machine == CALLING_HOST);
            let _entered = runtime.enter();
            let mut clients = vec![
                LookupClient::Http(http_builder().build().map_err(io::Error::other)?),
                LookupClient::Dns,
            ];
            if fleet.is_spine() {
                let builder = if is_at_agent {
                    Access::default().native("127.0.0.1:8502")
                } else {
                    Fleet::access_to_servers()?.native(&format!("{}:8502", fleet.site.address(machine)))
                };
                clients.push(LookupClient::Grpc(builder.build().map_err(io::Error::other)?.into()));
            }
            clients.extend(is_at_agent.then_some(LookupClient::Python));
            for client in clients {
                let view = View { api: client.api(), is_at_agent };
                callers.0.lock().views.entry(view).or_default();
                runtime.spawn(callers.clone().look_up(
                    machine,
                    view,
                    client,
                    living.clone(),
                    services.to_vec(),
                ));
            }
        }
        if fleet.is_spine() {
            let http = http_builder().timeout(ANSWER_WITHIN).build().map_err(io::Error::other)?;
            fleet.runtimes[CALLING_HOST].spawn(callers.clone().call(http, living.clone()));
        }
        Ok(callers)
    }

    /// Starts the program that looks services up with the Python client.
    pub(super) fn start_python(fleet: &Fleet, directory: &Path) -> io::Result<Process> {
        let mut python = Command::new(db::python()?);
        python.args(["-B", "-c", include_str!("caller.py"), &PYTHON_PORT.to_string()]);
        let mut process = Process::new("python", directory.join("python.log"));
        fleet.site.inside(CALLING_HOST, || process.start(&mut python))??;
        Ok(process)
    }

    /// Lets the callers at a server use another one than this.
    pub(super) fn avoid_server(&self, avoided: &str) {
        self.0.lock().server =
            SERVERS.into_iter().find(|server| *server != avoided).expect("there are three");
    }

    /// True if all views are right, and the last call through Envoy has succeeded.
    pub(super) fn are_settled(&self) -> bool {
        let tally = self.0.lock();
        !tally.is_last_call_failed && tally.views.values().all(|view| view.right_rounds >= SETTLED_ROUNDS)
    }

    /// Adds a line to the log of wrong answers.
    pub(super) fn note(&self, line: &str) {
        self.0.lock().note(line);
    }

    /// Returns the counts since the last call, as those of an event.
    pub(super) fn take(&self, event: Event) -> EventRecord {
        let tally = &mut *self.0.lock();
        let views =
            tally.views.iter_mut().map(|(view, counts)| (*view, std::mem::take(&mut counts.wrong))).collect();
        let (calls, failed_calls) =
            (std::mem::take(&mut tally.calls), std::mem::take(&mut tally.failed_calls));
        EventRecord { event, views, calls, failed_calls }
    }

    async fn look_up(
        self,
        machine: &'static str,
        view: View,
        client: LookupClient,
        living: Living,
        mut services: Vec<&'static str>,
    ) {
        // Only Consul's lists ignore splits. The harness doesn't know the shares during a rollout.
        let by_name = if view.api == Api::Http { Selection::All } else { Selection::WithShare };
        services.retain(|service| by_name == Selection::All || *service != MESH_SERVICE);
        let mut rounds = interval(ROUND);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for by_tag in services.iter().cycle() {
            rounds.tick().await;
            if !view.is_at_agent && self.0.lock().server != machine {
                continue;
            }
            let began = Instant::now();
            let mut lookups = JoinSet::new();
            let all = services.iter().map(|service| (*service, by_name));
            for (service, selection) in all.chain([(*by_tag, Selection::Tagged)]) {
                let (client, living, by_tag) =
                    (client.clone(), living.clone(), selection == Selection::Tagged);
                lookups.spawn(async move {
                    let before = living.expected(service, selection);
                    let answer = timeout(ANSWER_WITHIN, client.ask(service, by_tag)).await;
                    let answer = answer.unwrap_or_else(|elapsed| Err(elapsed.to_string()));
                    let mut found = mistakes(answer, &before, &living.expected(service, selection));
                    found.retain(|mistake| !by_tag || *mistake != Mistake::Empty);
                    (service, found)
                });
            }
            let found = lookups.join_all().await;
            self.0.lock().count(view, &found, began.elapsed().max(ROUND));
        }
    }

    async fn call(self, http: reqwest::Client, living: Living) {
        let mut calls = interval(CALL_INTERVAL);
        calls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut excused_until = Instant::now();
        loop {
            calls.tick().await;
            let response = http.get(format!("http://127.0.0.1:{UPSTREAM_PORT}/")).send().await;
            let failure = response.and_then(reqwest::Response::error_for_status).err();
            let has_instance = !living.expected(MESH_SERVICE, Selection::All).required.is_empty();
            // A service that has lost all its instances gets calls again once a check has found one of them.
            if !has_instance {
                excused_until = Instant::now() + CHECK_INTERVAL;
            }
            let mut tally = self.0.lock();
            tally.calls += 1;
            tally.is_last_call_failed = has_instance && failure.is_some();
            if let Some(failure) = failure.filter(|_| Instant::now() >= excused_until) {
                tally.failed_calls += 1;
                tally.note(&format!("call through Envoy: {failure}"));
            }
        }
    }
}

impl Tally {
    /// Counts a round that stands for the time `span`.
    fn count(&mut self, view: View, found: &[(&str, Vec<Mistake>)], span: Duration) {
        let mut round = WrongTime::default();
        for (service, mistakes) in found {
            for mistake in mistakes {
                self.note(&format!("{view}, {service}: {mistake:?}"));
                *match mistake {
                    Mistake::Dead(_) => &mut round.dead,
                    Mistake::DeadInsteadOfNone => &mut round.dead_instead_of_none,
                    Mistake::Missing(_) => &mut round.missing,
                    Mistake::Empty => &mut round.empty,
                    Mistake::Unanswered(_) => &mut round.unanswered,
                } = span;
            }
        }
        let ViewTally { wrong, right_rounds } = self.views.entry(view).or_default();
        wrong.dead += round.dead;
        wrong.dead_instead_of_none += round.dead_instead_of_none;
        wrong.missing += round.missing;
        wrong.empty += round.empty;
        wrong.unanswered += round.unanswered;
        *right_rounds =
            if found.iter().all(|(_, mistakes)| mistakes.is_empty()) { *right_rounds + 1 } else { 0 };
    }

    fn note(&mut self, line: &str) {
        // The record doesn't depend on this log.
        let _ = writeln!(self.log, "{:7.1} {line}", self.began.elapsed().as_secs_f64());
    }
}

/// Compares an answer with the living instances before and after its lookup. One that changed meanwhile may be listed or not.
fn mistakes(answer: Result<BTreeSet<Ipv4Addr>, String>, before: &Expected, after: &Expected) -> Vec<Mistake> {
    let listed = match answer {
        Ok(listed) => listed,
        Err(reason) => return vec![Mistake::Unanswered(reason)],
    };
    let (always, ever) = (&before.required & &after.required, &before.allowed | &after.allowed);
    let (dead, missing): (Vec<_>, Vec<_>) =
        (listed.difference(&ever).copied().collect(), always.difference(&listed).copied().collect());
    let mut found = Vec::new();
    if !dead.is_empty() {
        found.push(if always.is_empty() { Mistake::DeadInsteadOfNone } else { Mistake::Dead(dead) });
    }
    if !missing.is_empty() {
        found.push(Mistake::Missing(missing));
        found.extend(listed.is_disjoint(&ever).then_some(Mistake::Empty));
    }
    found
}

/// Client of the server or the agent on its own machine.
#[derive(Clone)]
enum LookupClient {
    Http(reqwest::Client),
    Dns,
    Grpc(Arc<Client>),
    Python,
}

impl LookupClient {
    fn api(&self) -> Api {
        match self {
            Self::Http(_) => Api::Http,
            Self::Dns => Api::Dns,
            Self::Grpc(_) => Api::Grpc,
            Self::Python => Api::Python,
        }
    }

    /// Returns the addresses of a service's healthy instances.
    async fn ask(&self, service: &str, by_tag: bool) -> Result<BTreeSet<Ipv4Addr>, String> {
        let parse = |address: &str| address.parse().map_err(|error| format!("{address:?}: {error}"));
        match self {
            Self::Http(http) => {
                let tag = if by_tag { format!("&tag={TAG}") } else { String::new() };
                let url = format!("http://127.0.0.1:8500/v1/health/service/{service}?passing{tag}");
                let body = async { http.get(url).send().await?.error_for_status()?.bytes().await }.await;
                let body = body.map_err(|error| error.to_string())?;
                let rows: Vec<Value> = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
                let address = |row: &Value| {
                    let own = row["Service"]["Address"].as_str().filter(|address| !address.is_empty());
                    parse(own.or(row["Node"]["Address"].as_str()).unwrap_or_default())
                };
                rows.iter().map(address).collect()
            }
            Self::Dns => {
                let name = if by_tag { format!("{TAG}.{service}") } else { service.to_owned() };
                let addresses = dns::resolve(SocketAddr::from((Ipv4Addr::LOCALHOST, 8600)), &name).await?;
                Ok(addresses.into_iter().collect())
            }
            Self::Grpc(client) => {
                let tags = Vec::from_iter(by_tag.then(|| TAG.to_owned()));
                let request =
                    ResolveRequest { service: service.to_owned(), tags, ..ResolveRequest::default() };
                let resolved =
                    client.catalog.resolve_with(request).await.map_err(|error| error.to_string())?;
                resolved.targets.iter().map(|target| parse(&target.address)).collect()
            }
            Self::Python => {
                let question = format!("{service} {}", if by_tag { TAG } else { "" });
                let answer = ask_python(&question).await.map_err(|error| error.to_string())?;
                answer.lines().map(parse).collect()
            }
        }
    }
}

async fn ask_python(question: &str) -> io::Result<String> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    socket.connect((Ipv4Addr::LOCALHOST, PYTHON_PORT)).await?;
    socket.send(question.as_bytes()).await?;
    let mut answer = Vec::with_capacity(4096);
    socket.recv_buf(&mut answer).await?;
    String::from_utf8(answer).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(numbers: &[u8]) -> BTreeSet<Ipv4Addr> {
        numbers.iter().map(|number| Ipv4Addr::new(10, 78, 0, *number)).collect()
    }

    #[test]
    fn only_instances_that_did_not_change_during_the_lookup_are_judged() {
        let exactly = |numbers| Expected { required: addresses(numbers), allowed: addresses(numbers) };
        let judge =
            |listed, before, after| mistakes(Ok(addresses(listed)), &exactly(before), &exactly(after));
        let list = |numbers| Vec::from_iter(addresses(numbers));
        assert_eq!(judge(&[1, 2], &[1, 2], &[1, 3]), []);
        assert_eq!(judge(&[1, 3], &[1, 2], &[1, 3]), []);
        assert_eq!(
            judge(&[2, 4], &[1, 2], &[1, 3]),
            [Mistake::Dead(list(&[4])), Mistake::Missing(list(&[1]))]
        );
        assert_eq!(judge(&[4], &[], &[]), [Mistake::DeadInsteadOfNone]);
        assert_eq!(judge(&[], &[1], &[1]), [Mistake::Missing(list(&[1])), Mistake::Empty]);
    }
}
