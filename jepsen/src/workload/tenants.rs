//! Requests about the things of tenant A, by A itself, by tenant B and by a client without a credential. As a
//! control, B sends the same requests about its own things.
//!
//! Each server has clients that send only stale reads. They never wait for a leader, so they keep asking a
//! server that starts or is cut off.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rand::seq::IndexedRandom;
use serde_json::json;
use tokio::task::JoinSet;

use super::Context;
use crate::{
    client::{Case, Names, TABLE, TenantClients, Thing},
    endpoint::{Endpoint, Endpoints},
    governance::put,
    history::{Call, Dialect, Effect, Tenant, TenantCall, Workload},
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
                    (case, TenantCall { sender, owner, request, effect, stale, through_agent })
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

/// Sends B's requests about one of its own things. Some remove it, so each begins by putting it back.
async fn control(context: Context, number: u64, thing: Thing) {
    let connect = |places: &[Endpoint]| places.iter().map(TenantClients::new).collect::<Vec<_>>();
    let (servers, agents) = (connect(&context.endpoints.nodes), connect(&context.endpoints.agents));
    let all = [false, true].map(|through_agent| cases(Tenant::B, Tenant::B, through_agent)).concat();
    let mut rng = context.rng(Workload::Tenants, number);
    // A round ends when each request has succeeded, so that faults can't spoil the same one in every round.
    let mut round = VecDeque::new();
    while context.pace(&mut rng, CONTROL_PACE).await {
        if round.is_empty() {
            round.extend(all.iter().filter(|(case, _)| case.thing == thing));
        }
        let turn: &(Case, TenantCall) = round.pop_front().expect("each thing has requests");
        let (case, call) = turn;
        let places = if call.through_agent { &agents } else { &servers };
        let clients = places.choose(&mut rng).expect("the production shape has servers and agents");
        let is_created = clients.create(thing, Tenant::B).await.is_ok();
        if !(is_created && record(&context, clients, *case, call).await) {
            round.push_back(turn);
        }
    }
}

/// Sends a request, and returns whether it has succeeded.
async fn record(context: &Context, clients: &TenantClients, case: Case, call: &TenantCall) -> bool {
    let (recorder, recorded) = (&context.recorder, Call::Tenant(call.clone()));
    let invocation =
        recorder.invoke(recorder.process(), Workload::Tenants, clients.node(), case.dialect, recorded);
    let (response, _) = invocation.end(Box::pin(clients.perform(case)).await);
    call.has_succeeded(response.as_ref())
}
