//! Check of the protection of traffic between servers.

use spine_client::proto as v1;

use super::{ClusterFacts, Diagnosis, Finding};
use crate::doctor::cluster_facts::loopback_host;

const CHECK: &str = "peer TLS";

/// Warns if somebody on the network between the servers could read and change their traffic.
pub(super) fn peer_tls(facts: &ClusterFacts) -> Vec<Finding> {
    if facts.servers.len() < 2 {
        return vec![Finding::ok(CHECK, "there are no other servers")];
    }
    let is_required = |(_, reached): (&str, &Diagnosis)| reached.answer.peer_tls() == v1::PeerTls::Required;
    let all_require = facts.reached().filter(|reached| is_required(*reached)).count() == facts.servers.len();
    if !all_require && facts.are_on_one_machine() {
        return vec![Finding::ok(CHECK, "all servers are on one machine")];
    }
    let is_off = |(_, reached): &(&str, &Diagnosis)| reached.answer.peer_tls() == v1::PeerTls::Off;
    let (off, on): (Vec<_>, Vec<_>) = facts.reached().partition(is_off);
    if on.is_empty() && !off.is_empty() {
        return vec![Finding::warn(
            CHECK,
            "",
            "the servers send each other plain text, which the network between them can read and change",
            "protect them with TLS: --peer-tls prefer on each, then --peer-tls require",
        )];
    }
    let mut findings: Vec<_> = off
        .into_iter()
        .map(|(name, _)| {
            let remedy = "restart it with --peer-tls prefer and its certificates";
            Finding::warn(CHECK, name, "it speaks plain text with the other servers", remedy)
        })
        .collect();
    for (name, Diagnosis { answer, .. }) in on {
        if answer.peer_tls() == v1::PeerTls::Required {
            continue;
        }
        let (measured, remedy) = if answer.plain_peers.is_empty() {
            (
                "TLS works with all servers, but plain text is still accepted".to_owned(),
                "restart it with --peer-tls require",
            )
        } else {
            (
                format!(
                    "plain text is accepted, because TLS doesn't work yet: {}",
                    answer.plain_peers.join("; ")
                ),
                "do what the text says; then --peer-tls require refuses plain text",
            )
        };
        findings.push(Finding::warn(CHECK, name, measured, remedy));
    }
    facts.conclude(findings, CHECK, || "the servers accept only each other's certificates".to_owned())
}

impl ClusterFacts {
    /// Returns true if the servers reach each other over the loopback interface, so that no network is
    /// between them.
    fn are_on_one_machine(&self) -> bool {
        let mut addresses = self.servers.iter().map(|server| &server.member.peer_address);
        addresses.all(|address| loopback_host(address).is_some())
    }
}
