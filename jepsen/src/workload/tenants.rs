//! Requests about the things of tenant A, by A itself, by tenant B and by a client without a credential. As a
//! control, B sends the same requests about its own things.
//!
//! Each server has clients that send only stale reads. They never wait for a leader, so they keep asking a
//! server that starts or is cut off.
//!
//! Faults can spoil a request each time that it has its turn. So a final round sends all of them again.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rand::{rngs::StdRng, seq::IndexedRandom};
use serde_json::json;
use tokio::{task::JoinSet, time::sleep};

use super::Context;
use crate::{
    client::{Case, Names, TABLE, TenantClients, Thing},
    endpoint::{Endpoint, Endpoints},
    governance::put,
    history::{Call, Dialect, Effect, Outcome, Tenant, TenantCall, Workload},
};

/// Rights of each tenant. It reads all nodes, so that only the right to a service hides its instances.
const RULES: &str = r#"
key_prefix "$owner" { policy = "write" }
service_prefix "$owner" { policy = "write" }
secret_prefix "$owner" { policy = "write" }
session "$owner" { policy = "write" }
node_prefix "" { policy = "read" }
"#;
/// Share of the rate for each client of the control, as its inverse.
const CONTROL_PACE: u32 = 6;
/// Attempts for each request of the final round. A watch on a busy machine may miss its write.
const LAST_ATTEMPTS: u32 = 20;
/// Pause between two of them.
const PAUSE: Duration = Duration::from_millis(300);
/// Time limit for a server to catch up before the run.
const APPLIED_WITHIN: Duration = Duration::from_secs(6);

/// Creates the tenants and A's things, and waits until every server has them.
///
/// # Errors
/// The cluster doesn't accept one of them.
pub async fn create_tenants(endpoints: &Endpoints) -> io::Result<()> {
    let first = &endpoints.nodes[0];
    for names in [Tenant::A, Tenant::B].map(Names::own) {
        let name = names.fill("$owner");
        put(first, "/v1/catalog/register", &json!({ "Node": name, "Address": "127.0.0.1" }))?;
        put(first, "/v1/acl/policy", &json!({ "Name": name, "Rules": names.fill(RULES) }))?;
        let token = json!({ "SecretID": names.fill("$token"), "Policies": [{ "Name": name }] });
        put(first, "/v1/acl/token", &token)?;
    }
    await_applied(endpoints)?;
    for (thing, _) in TABLE {
        let places = if *thing == Thing::Hosted { &endpoints.agents[..] } else { &endpoints.nodes[..1] };
        for place in places {
            let created = TenantClients::new(place).create(*thing, Tenant::A).await;
            created.map_err(|error| io::Error::other(format!("{thing:?} of A: {}", error.into_text())))?;
        }
    }
    await_applied(endpoints)
}

fn await_applied(endpoints: &Endpoints) -> io::Result<()> {
    for server in &endpoints.nodes {
        let response = server.get("/v1/catalog/nodes?consistent", APPLIED_WITHIN)?;
        if !response.is_success() {
            return Err(io::Error::other(format!("{} doesn't catch up: {}", server.name, response.text())));
        }
    }
    Ok(())
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    let Endpoints { nodes, agents, .. } = &*context.endpoints;
    let about_a = |through_agent| {
        let of = move |sender| cases(sender, Tenant::A, through_agent);
        [Tenant::A, Tenant::B, Tenant::Anonymous].into_iter().flat_map(of)
    };
    let (stale, others): (Vec<_>, Vec<_>) = about_a(false).partition(|(case, _)| case.names.stale);
    let mut number = 0;
    for (places, cases) in [(nodes, stale), (nodes, others), (agents, about_a(true).collect())] {
        let turns = Arc::new(Turns { cases, next: AtomicUsize::new(0) });
        for place in places.iter().chain(places) {
            number += 1;
            let (clients, turns) = (TenantClients::new(place), Arc::clone(&turns));
            workers.spawn(ask(context.clone(), number, clients, turns, 2 * places.len()));
        }
    }
    for (number, (thing, _)) in (number + 1..).zip(TABLE) {
        workers.spawn(control(context.clone(), number, *thing));
    }
}

/// Cases that several clients send in turn, each with the call that the history gets.
struct Turns {
    cases: Vec<(Case, TenantCall)>,
    next: AtomicUsize,
}

/// Returns the requests of the table in all their forms.
fn cases(sender: Tenant, owner: Tenant, through_agent: bool) -> Vec<(Case, TenantCall)> {
    let mut cases = Vec::new();
    for &(thing, requests) in TABLE.iter().filter(|(thing, _)| through_agent || *thing != Thing::Hosted) {
        for &(effect, ref request) in requests {
            let modes: &[bool] = match effect {
                Effect::Read => &[false, true],
                Effect::Watch => &[true],
                Effect::Change if sender == Tenant::A => &[],
                Effect::Renew | Effect::Change => &[false],
            };
            for &dialect in request.dialects().iter().filter(|one| !through_agent || **one != Dialect::Etcd) {
                cases.extend(modes.iter().map(|&stale| {
                    let case =
                        Case { thing, effect, request, dialect, names: Names { sender, owner, stale } };
                    let request = request.name().to_owned();
                    (case, TenantCall { sender, owner, request, effect, stale, through_agent, last: false })
                }));
            }
        }
    }
    cases
}

/// Sends requests about A's things to one server or agent, as one of `workers` that share half the rate.
async fn ask(context: Context, number: u64, clients: TenantClients, turns: Arc<Turns>, workers: usize) {
    let mut rng = context.rng(Workload::Tenants, number);
    while context.pace(&mut rng, 2 * u32::try_from(workers).expect("a cluster is small")).await {
        let (case, call) = &turns.cases[turns.next.fetch_add(1, Ordering::Relaxed) % turns.cases.len()];
        record(&context, &clients, *case, call).await;
    }
}

/// Sends B's requests about one of its own things, and then the final round for that thing.
async fn control(context: Context, number: u64, thing: Thing) {
    let mut client = RoamingClient::new(&context, number);
    let own = cases_about(thing, Tenant::B, Tenant::B);
    for (case, call) in own.iter().cycle() {
        if !context.pace(&mut client.rng, CONTROL_PACE).await {
            break;
        }
        client.send(*case, call).await;
    }
    // A comes last, so that it reads what the others may have changed.
    let about_a =
        [Tenant::B, Tenant::Anonymous, Tenant::A].map(|sender| cases_about(thing, sender, Tenant::A));
    let round = [own, about_a.concat()].concat();
    for (case, call) in round {
        if !client.send_until_tested(case, &TenantCall { last: true, ..call }).await {
            return;
        }
    }
}

/// Returns the cases of one thing, for servers and for agents.
fn cases_about(thing: Thing, sender: Tenant, owner: Tenant) -> Vec<(Case, TenantCall)> {
    let mut all = [false, true].map(|through_agent| cases(sender, owner, through_agent)).concat();
    all.retain(|(case, _)| case.thing == thing);
    all
}

/// Client that chooses a server or an agent for each request.
struct RoamingClient {
    context: Context,
    servers: Vec<TenantClients>,
    agents: Vec<TenantClients>,
    rng: StdRng,
}

impl RoamingClient {
    fn new(context: &Context, number: u64) -> Self {
        let connect = |places: &[Endpoint]| places.iter().map(TenantClients::new).collect::<Vec<_>>();
        Self {
            context: context.clone(),
            servers: connect(&context.endpoints.nodes),
            agents: connect(&context.endpoints.agents),
            rng: context.rng(Workload::Tenants, number),
        }
    }

    /// Sends a request, and returns whether that has tested it.
    async fn send(&mut self, case: Case, call: &TenantCall) -> bool {
        let places = if call.through_agent { &self.agents } else { &self.servers };
        let clients = places.choose(&mut self.rng).expect("the production shape has servers and agents");
        if call.owner == Tenant::B {
            // An earlier request may have removed it. If it stays away, the history shows that.
            let _ = clients.create(case.thing, Tenant::B).await;
        }
        record(&self.context, clients, case, call).await
    }

    /// Repeats a request of the final round. Returns false if no attempt has tested it.
    async fn send_until_tested(&mut self, case: Case, call: &TenantCall) -> bool {
        for _ in 0..LAST_ATTEMPTS {
            if self.send(case, call).await {
                return true;
            }
            sleep(PAUSE).await;
        }
        false
    }
}

/// Sends a request, and returns whether that has tested it.
async fn record(context: &Context, clients: &TenantClients, case: Case, call: &TenantCall) -> bool {
    let (recorder, recorded) = (&context.recorder, Call::Tenant(call.clone()));
    let invocation =
        recorder.invoke(recorder.process(), Workload::Tenants, clients.node(), case.dialect, recorded);
    let result = Box::pin(clients.perform(case)).await;
    invocation.end(result.clone());
    call.is_tested_by(&result.map_or_else(|failure| Outcome::Fail(failure.into_text()), Outcome::Ok))
}
