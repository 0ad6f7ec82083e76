//! Consequences of a change of the mode, which are told before it is made.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use spine_client::{
    Client, Error,
    proto::{self as v1, GovernanceMode},
};
use spine_core::{
    Feature,
    access::{ANONYMOUS, AccessSettings, Mode},
};
use spine_replica::world::clock::{Clock, OsClock};

use crate::{Connection, exit::Failure};

/// Time for which writes without a credential are looked for, in milliseconds.
const RECENT_MS: u64 = 24 * 60 * 60 * 1_000;
/// Number of addresses or calls that are named.
const NAMED_MAX: usize = 10;

/// Settings that a cluster enforces. A dry run enforces none.
pub(crate) fn enforced(status: &v1::GovernanceStatusResponse) -> AccessSettings {
    let mode = match status.mode() {
        _ if status.dry_run => Mode::Open,
        GovernanceMode::Open | GovernanceMode::Unspecified => Mode::Open,
        GovernanceMode::Writes => Mode::Writes,
        GovernanceMode::All => Mode::All,
    };
    settings(mode, status.public_discovery())
}

pub(super) fn settings(mode: Mode, public_discovery: bool) -> AccessSettings {
    let mut settings = AccessSettings::default();
    (settings.mode, settings.public_discovery) = (mode, public_discovery);
    settings
}

/// True if a server's --governance is stricter than these settings.
pub(crate) fn is_stricter(server: &v1::DiagnoseResponse, than: &AccessSettings) -> bool {
    settings(Mode::parse(&server.least_mode).unwrap_or_default(), false).is_stricter_than(than)
}

/// Refuses a lower mode than a server enforces. The server that gets the change knows only its own option.
pub(super) async fn check_servers(
    connection: &Connection,
    client: &Client,
    to: &AccessSettings,
) -> Result<(), Failure> {
    let servers = diagnoses(connection, client).await;
    let stricter = servers.iter().filter(|server| is_stricter(server, to));
    let stricter: Vec<_> =
        stricter.map(|server| format!("{} (--governance {})", server.name, server.least_mode)).collect();
    if stricter.is_empty() {
        return Ok(());
    }
    Err(Failure::GuardFailed(format!(
        "these servers would go on enforcing a stricter mode: {}; first restart them without that option",
        stricter.join(", ")
    )))
}

/// Repeats the choice of the mode `writes` at an upgraded server, while others run release 0.7.0. Those accept the
/// choice but don't record it, so the keys would close when the upgrade becomes final.
pub(super) async fn record_choice_of_writes(connection: &Connection, client: &Client) -> Result<(), Failure> {
    let (upgraded, older): (Vec<_>, Vec<_>) = client
        .members
        .list()
        .await?
        .into_iter()
        .partition(|member| member.rules_known >= Feature::PublicDiscovery.level());
    if older.is_empty() || upgraded.is_empty() {
        return Ok(());
    }
    for member in &upgraded {
        let repeat = async {
            let upgraded = connection.client_for_member(client, &member.grpc_address)?;
            upgraded.governance.set_mode(GovernanceMode::Writes, false).await
        };
        if repeat.await.is_ok() {
            return Ok(());
        }
    }
    Err(Failure::Other(format!(
        "the choice may not outlast the upgrade; repeat this command on the server {}",
        upgraded[0].name
    )))
}

/// Diagnoses of the members that answer.
async fn diagnoses(connection: &Connection, client: &Client) -> Vec<v1::DiagnoseResponse> {
    let ask = async |member: v1::Member| {
        connection.member(client, &member.name, &member.grpc_address).diagnose().await.ok()
    };
    let members = client.members.list().await.unwrap_or_default();
    join_all(members.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Names what works in the mode `from`, and would stop in the mode `to`. What can't be looked at is named as such.
pub(super) async fn what_stops(client: &Client, from: &AccessSettings, to: &AccessSettings) -> Vec<String> {
    let mut found = Vec::new();
    if from.mode == Mode::Open && to.mode != Mode::Open {
        found.push(("writers without a credential", anonymous_writers(client).await));
        found.push(("calls in the mesh", mesh_calls(client).await));
    }
    if from.mode != Mode::All && to.mode == Mode::All {
        found.push(("keys", Ok(vec!["reads of keys without a credential will be refused".to_owned()])));
    }
    if to.mode == Mode::All && !to.public_discovery && to.is_stricter_than(from) {
        found.push(("discovery", discovery(client).await));
        found.push(("linked clusters", importers(client).await));
    }
    let lines = found.into_iter().map(|(subject, lines)| {
        lines.unwrap_or_else(|error| vec![format!("{subject} can't be checked: {error}")])
    });
    lines.flatten().collect()
}

/// Their copies stay readable by their own rules.
async fn importers(client: &Client) -> Result<Vec<String>, Error> {
    let identities = match client.identities().list().await {
        // A registry that serves no identities has no links.
        Err(Error::Refused(refusal)) if refusal.code == "unknown_method" => Vec::new(),
        listed => listed?,
    };
    let clusters = identities.into_iter().filter(|it| it.role() == v1::IdentityRole::Cluster && !it.revoked);
    let names: Vec<_> = clusters.map(|cluster| cluster.name).collect();
    Ok(Vec::from_iter(some_of(&names).map(|names| {
        format!(
            "these clusters keep their copies of exported services, and decide who may read them: {names}"
        )
    })))
}

async fn anonymous_writers(client: &Client) -> Result<Vec<String>, Error> {
    let filter = v1::AuditFilter {
        since_ms: Some(OsClock.wall().0.saturating_sub(RECENT_MS)),
        ..v1::AuditFilter::default()
    };
    let (mut writers, mut next) = (BTreeMap::<_, u64>::new(), Some(0));
    while let Some(from) = next {
        let page = client.audit.page(filter.clone(), from).await?;
        let is_anonymous =
            |it: &&v1::AuditRecord| !it.by_cluster && it.credentials.iter().all(|id| id.ends_with(ANONYMOUS));
        for record in page.records.iter().filter(is_anonymous) {
            let address = record.address.as_deref().unwrap_or("an unknown address");
            *writers
                .entry(
                    address
                        .parse::<std::net::SocketAddr>()
                        .map_or_else(|_| address.to_owned(), |it| it.ip().to_string()),
                )
                .or_default() += 1;
        }
        next = page.more.then_some(page.next_index);
    }
    let writers: Vec<_> = writers.iter().map(|(address, count)| format!("{address} ({count})")).collect();
    Ok(Vec::from_iter(some_of(&writers).map(|writers| {
        format!("writes without a credential will be refused, heartbeats too; in the last day they came from {writers}; `spine app` makes credentials")
    })))
}

/// In the mode `open` a call needs no intention, and a sidecar no credential.
async fn mesh_calls(client: &Client) -> Result<Vec<String>, Error> {
    let (mut calls, mut has_sidecars) = (BTreeSet::new(), false);
    for service in client.catalog.services().await?.iter().filter(|service| service.name.contains("proxy")) {
        let instances = client.catalog.instances(&service.name).await?.into_iter();
        for proxy in instances.filter_map(|endpoint| endpoint.instance?.service?.proxy) {
            has_sidecars = true;
            calls.extend(
                proxy.upstreams.into_iter().map(|upstream| (proxy.destination.clone(), upstream.service)),
            );
        }
    }
    let intentions = if calls.is_empty() { Vec::new() } else { client.mesh.list_intentions().await? };
    let covers = |name: &str, service: &str| name == "*" || name.eq_ignore_ascii_case(service);
    let is_decided = |(source, destination): &(String, String)| {
        let entries = intentions.iter().filter(|entry| covers(&entry.destination, destination));
        entries.flat_map(|entry| &entry.sources).any(|intention| covers(&intention.name, source))
    };
    let denied: Vec<_> = calls
        .iter()
        .filter(|call| !is_decided(call))
        .map(|(source, destination)| format!("{source} → {destination}"))
        .collect();
    let denied = some_of(&denied).map(|calls| {
        format!(
            "these calls have no intention, and will be denied: {calls}; `spine intention write` allows one"
        )
    });
    let sidecars = has_sidecars
        .then(|| "sidecars that were started without a credential will close their ports".to_owned());
    Ok(denied.into_iter().chain(sidecars).collect())
}

async fn discovery(client: &Client) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    let may_read = async |resource: &str| {
        let question = v1::ExplainRequest {
            access: "read".into(),
            resource: resource.into(),
            name: "any".into(),
            is_prefix: false,
        };
        let holder = Some(v1::explain_for_request::Holder::Token(ANONYMOUS.to_owned()));
        let answer =
            client.governance.explain_for(v1::ExplainForRequest { holder, question: Some(question) }).await;
        answer.is_ok_and(|answer| answer.decision.is_some_and(|decision| decision.allowed))
    };
    if !(may_read("service").await && may_read("node").await) {
        lines.push(
            "DNS without a token of its own will answer that no service exists, and lists of instances will be empty for \
             clients without a credential; --keep-discovery lets everybody find services"
                .to_owned(),
        );
    }
    Ok(lines)
}

fn some_of(names: &[String]) -> Option<String> {
    let more =
        names.len().checked_sub(NAMED_MAX).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    (!names.is_empty()).then(|| names[..names.len().min(NAMED_MAX)].join(", ") + &more.unwrap_or_default())
}
