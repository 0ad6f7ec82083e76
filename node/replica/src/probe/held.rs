//! Probes of instances that are held with their host, whose agent can't report that one has died.
//!
//! The server doesn't run their checks. A check's target, headers and body are meant for the host, and a
//! service may answer a stranger with an error. The server only opens a TCP connection to an address that the
//! catalog advertises, and sends nothing. Only a refusal proves death: the host is reached, and nothing
//! listens there. A timeout or a missing route is what the loss of the host looks like anyway.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use spine_core::{
    Assignment, Check, CheckKey, CheckKind, CheckUpdate, Command, Dialect, GrpcProbe, NodeName, Scope, State,
    Status, TcpProbe, UpdateSource,
};
use spine_registry::{Context, Registry};
use tokio::time::{sleep, timeout};
use url::Url;

use super::{PortState, Prober};
use crate::{limits::PROBE_HELD_RUNS_MAX, world::net::host_and_port};

/// Pause between two rounds of probes, and the time limit of each probe.
const PACE: Duration = Duration::from_secs(2);
/// Checks that are listed without a pause, which takes a few milliseconds, and that pause.
const LISTED_AT_ONCE: usize = 256;
const LISTING_PAUSE: Duration = Duration::from_millis(20);
/// Consecutive refusals after which an instance is dead. A single one may be its restart.
const REFUSALS: u32 = 2;

/// Probe of one check, and its results so far.
#[derive(Clone, Debug)]
struct HeldProbe {
    check: CheckKey,
    assignment: Assignment,
    address: SocketAddr,
    /// True if the living instance is known to accept connections at the address. Otherwise it may listen on
    /// its loopback interface only, or for UDP.
    is_expected_open: bool,
    refusals: u32,
}

/// Probes the held instances that are assigned to this server, until the task is aborted.
pub(super) async fn run(registry: Arc<dyn Registry>, prober: Arc<dyn Prober>) {
    let me = registry.status().name;
    let mut earlier: BTreeMap<CheckKey, HeldProbe> = BTreeMap::new();
    loop {
        sleep(PACE).await;
        let mut runs = Vec::new();
        for probe in due_probes(registry.hub().newest(), &me).await {
            let probe = earlier.remove(&probe.check).filter(|old| old.is_same(&probe)).unwrap_or(probe);
            runs.push(probe.run(&*registry, &*prober));
        }
        let done: Vec<_> = stream::iter(runs).buffer_unordered(PROBE_HELD_RUNS_MAX).collect().await;
        earlier = done.into_iter().map(|probe| (probe.check.clone(), probe)).collect();
    }
}

/// Probes that are assigned to a server. Listing those of a whole fleet takes seconds, and the hosts may have
/// been lost because the servers are overloaded. So it pauses, and leaves the thread to their renewals.
async fn due_probes(state: Arc<State>, server: &NodeName) -> Vec<HeldProbe> {
    let mut probes = Vec::new();
    for (listed, (check, assignment)) in (1..).zip(state.checks_of_held_hosts()) {
        if assignment.member == *server {
            probes.extend(HeldProbe::of(&state, check, assignment));
        }
        if usize::is_multiple_of(listed, LISTED_AT_ONCE) {
            sleep(LISTING_PAUSE).await;
        }
    }
    probes
}

impl HeldProbe {
    /// Probe for a check. `None` if no address has the same meaning here as on the host.
    fn of(state: &State, check: &Check, assignment: Assignment) -> Option<Self> {
        let catalog = state.catalog();
        let instance = catalog.instance(&check.instance_key()?)?;
        let of_node = remote_ip(&catalog.node(&check.node)?.definition.address);
        let service = &instance.service;
        let of_instance = if service.address.is_empty() { of_node } else { remote_ip(&service.address) };
        let target = target_of(&check.definition.kind);
        let advertised = target.as_ref().and_then(|(host, port)| {
            let ip = remote_ip(host).filter(|ip| [of_node, of_instance].contains(&Some(*ip)))?;
            Some(SocketAddr::new(ip, *port))
        });
        let (address, is_expected_open) = match advertised {
            Some(address) => (address, true),
            None if service.port == 0 => return None,
            // The agent has connected to the port that clients use, and no sidecar stands in between.
            None => (
                SocketAddr::new(of_instance?, service.port),
                target.is_some_and(|(_, port)| port == service.port)
                    && catalog.sidecars_of(instance).next().is_none(),
            ),
        };
        Some(Self { check: check.key(), assignment, address, is_expected_open, refusals: 0 })
    }

    fn is_same(&self, other: &Self) -> bool {
        self.assignment == other.assignment && self.address == other.address
    }

    /// Connects once, and reports the check as critical if the instance is dead.
    async fn run(mut self, registry: &dyn Registry, prober: &dyn Prober) -> Self {
        let found = timeout(PACE, prober.connect(self.address)).await.unwrap_or(PortState::Unknown);
        self.is_expected_open |= found == PortState::Open;
        self.refusals = if found == PortState::Closed { self.refusals.saturating_add(1) } else { 0 };
        if self.is_expected_open && self.refusals >= REFUSALS {
            let (address, server) = (self.address, &self.assignment.member);
            let update = CheckUpdate {
                node: self.check.node.clone(),
                check: self.check.id.clone(),
                status: Status::Critical,
                output: format!(
                    "the host's agent is silent, and {address} refuses connections from {server}"
                )
                .into(),
                source: UpdateSource::Probe(self.assignment.clone()),
                scope: Scope::Node,
            };
            // The next round repeats a report that has failed, if the instance is still held.
            let _ = registry.propose(&Context::new(Dialect::Probe), Command::CheckUpdate(update)).await;
        }
        self
    }
}

/// Parses an IP address that isn't this machine's loopback interface. A name may resolve to anything here.
fn remote_ip(host: &str) -> Option<IpAddr> {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().ok()?.to_canonical();
    (!ip.is_loopback() && !ip.is_unspecified()).then_some(ip)
}

/// Host and port to which the agent connects for a check.
fn target_of(kind: &CheckKind) -> Option<(String, u16)> {
    match kind {
        CheckKind::Http(probe) => {
            let url = Url::parse(&probe.url).ok()?;
            Some((url.host_str()?.to_owned(), url.port_or_known_default()?))
        }
        CheckKind::Tcp(TcpProbe { address, .. }) | CheckKind::Grpc(GrpcProbe { address, .. }) => {
            host_and_port(address).map(|(host, port)| (host.to_owned(), port))
        }
        CheckKind::External | CheckKind::Ttl(_) => None,
    }
}
