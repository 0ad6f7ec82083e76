//! Checks of the connections to the servers, and between them.

use std::{collections::BTreeSet, time::Duration};

use spine_client::proto as v1;

use super::{Cause, ClusterFacts, Diagnosis, Finding, members::Liveness, or_ok};
use crate::doctor::{
    ServerFacts,
    cluster_facts::{AdvertisedAddress, loopback_host},
};

/// Time without an answer after which a peer counts as unreachable. Members ask each other once a second.
const SILENT_MS: u64 = 5_000;

impl ServerFacts {
    /// Returns true if the member gives clients a loopback address, and the other servers another host.
    pub(super) fn advertises_loopback(&self) -> bool {
        let host = loopback_host(&self.member.grpc_address);
        host.is_some() && host != loopback_host(&self.member.peer_address)
    }
}

/// Names the servers that advertise an address which their machine lacks, and at which they don't answer.
pub(super) fn addresses(facts: &ClusterFacts) -> Vec<Finding> {
    let unreached = facts.servers.iter().filter(|server| server.address != server.member.grpc_address);
    let findings = unreached.filter_map(|server| {
        let address =
            Some(&server.answer.as_ref().ok()?.answer.missing_address).filter(|it| !it.is_empty())?;
        let measured = format!("it advertises {address}, which its machine doesn't have");
        Some(Finding::fail("address", &server.member.name, measured, "run on its machine: spine move"))
    });
    findings.collect()
}

/// Checks that this machine reaches the ports for clients. It is no failure if it doesn't: the server is
/// alive, and clients elsewhere may reach it.
pub(super) fn ports(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "ports";
    let (alive, others): (Vec<_>, Vec<_>) =
        facts.servers.iter().partition(|server| facts.liveness(server) == Liveness::Alive);
    let mut findings = Vec::new();
    let mut reached = 0;
    for server in alive {
        for port in &server.ports {
            reached += usize::from(port.problem.is_none());
            findings.extend(port_problem(server, port));
        }
    }
    if !others.is_empty() {
        let names: Vec<_> = others.iter().map(|server| server.member.name.as_str()).collect();
        findings.push(Finding::unmeasured(CHECK, format!("not measured on {}", names.join(", "))));
    } else if findings.is_empty() && reached == 0 {
        findings.push(Finding::unmeasured(CHECK, "none could be tried"));
    }
    or_ok(findings, CHECK, || format!("{reached} can be reached from here"))
}

fn port_problem(server: &ServerFacts, port: &AdvertisedAddress) -> Option<Finding> {
    let AdvertisedAddress { name, address, problem } = port;
    let obstacle = problem.as_ref()?;
    let (measured, remedy) = match obstacle.cause {
        _ if *address == server.member.grpc_address && server.advertises_loopback() => (
            format!("it advertises the loopback address {address}, which only its own machine reaches"),
            "let it listen on its machine's address (--grpc-addr), and advertise that (--advertise-grpc-addr)",
        ),
        Cause::Closed => (
            format!("it is alive, but its {name} port can't be reached from here: {obstacle}"),
            "open the port, or advertise another address (--advertise-…); nothing, if no client runs here",
        ),
        Cause::Tls => (
            format!("TLS doesn't work with its {name} port: {obstacle}"),
            "give all servers the same --grpc-tls, and certificates for their advertised addresses from a CA in --ca-file",
        ),
        Cause::BehindAgent => (
            format!(
                "{address} wasn't asked, because it needs TLS and no server passes questions on: {obstacle}"
            ),
            "use a context, or give a server's --addr and --ca-file",
        ),
        Cause::OtherServer => (
            format!("its {name} address doesn't lead to it: {obstacle}"),
            "let it advertise an address of its own (--advertise-grpc-addr)",
        ),
        // The port is open. The checks `members` and `diagnosis` name these.
        Cause::NoAddress | Cause::Starting | Cause::Credential | Cause::Unsupported | Cause::Temporary => {
            return None;
        }
    };
    Some(Finding::warn("ports", &server.member.name, measured, remedy))
}

/// Checks that the servers reach each other.
pub(super) fn peers(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "peers";
    let mut findings = Vec::new();
    let all: BTreeSet<u64> = facts.servers.iter().map(|server| server.member.id).collect();
    let mut slowest = Duration::ZERO;
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        for peer in &answer.peers {
            // A server goes on asking a removed member for a moment.
            if is_silent(peer) && all.contains(&peer.id) {
                let why = if peer.failure.is_empty() { "it doesn't answer" } else { &peer.failure };
                findings.push(Finding::fail(
                    CHECK,
                    name,
                    format!("can't reach {} at {}: {why}", peer.name, peer.peer_address),
                    "start that one, or check the network and the address (--advertise-peer-addr)",
                ));
            }
            slowest = slowest.max(Duration::from_micros(peer.round_trip_us));
        }
        let seen: BTreeSet<u64> = answer.peers.iter().map(|peer| peer.id).chain([answer.id]).collect();
        if seen != all {
            findings.push(Finding::warn(
                CHECK,
                name,
                format!("it knows {} members, but {} are listed", seen.len(), all.len()),
                "run this again, because the members may be changing",
            ));
        }
    }
    facts.conclude(findings, CHECK, || match all.len() {
        0 | 1 => "there are no other servers".to_owned(),
        _ => format!("all reach each other; longest round trip {slowest:.1?}"),
    })
}

/// Returns true if a server can't reach this peer.
pub(super) fn is_silent(peer: &v1::PeerCondition) -> bool {
    peer.answered_ms.is_none_or(|ago| ago > SILENT_MS) || !peer.failure.is_empty()
}
