//! Checks of the members, their quorum and their leader.

use std::collections::BTreeMap;

use spine_client::proto as v1;

use super::{Cause, ClusterFacts, Finding, network::is_silent, or_ok};
use crate::doctor::{RESTORE_QUORUM, ServerFacts};

/// Most elections in 15 minutes that get no warning, as with the alert `SpineFrequentElections`.
const ELECTIONS_MAX: u64 = 4;

/// State of a member, according to itself or to the other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Alive,
    Lost,
    /// It doesn't answer here, and no server says anything about it.
    Unknown,
}

impl ClusterFacts {
    pub(super) fn liveness(&self, server: &ServerFacts) -> Liveness {
        if server.status.is_some() {
            return Liveness::Alive;
        }
        if self.has_quorum {
            return if server.member.failed { Liveness::Lost } else { Liveness::Alive };
        }
        let peers = self.reached().flat_map(|(_, reached)| &reached.answer.peers);
        match peers.filter(|peer| peer.id == server.member.id).map(is_silent).min() {
            None => Liveness::Unknown,
            Some(true) => Liveness::Lost,
            Some(false) => Liveness::Alive,
        }
    }

    /// Statuses of the members that answered.
    fn statuses(&self) -> impl Iterator<Item = &v1::ServerStatusResponse> {
        self.servers.iter().filter_map(|server| server.status.as_ref())
    }
}

impl ServerFacts {
    /// Returns true if the member is a voter. If the list of members doesn't say so, its own role decides.
    /// One that doesn't answer counts as a voter.
    fn votes(&self) -> bool {
        let role = self.status.as_ref().map(v1::ServerStatusResponse::role);
        self.member.votes.unwrap_or(role != Some(v1::Role::Learner))
    }

    /// Returns true if a server has lost its data directory. It answers with a new id until it has replaced
    /// the member.
    fn has_new_id(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.id != self.member.id)
    }
}

/// Names the members that are down, or don't serve.
pub(super) fn liveness(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "members";
    let mut findings = Vec::new();
    for server in &facts.servers {
        let name = &server.member.name;
        let Some(obstacle) = server.answer.as_ref().err().filter(|_| server.status.is_none()) else {
            if facts.has_quorum && server.member.failed {
                findings.push(Finding::warn(
                    CHECK,
                    name,
                    "it answers this command, but the leader can't reach it",
                    "check the network between the servers; it counts as alive again a second after the leader reaches it",
                ));
            }
            continue;
        };
        let is_starting = obstacle.cause == Cause::Starting && !server.advertises_loopback();
        let starting =
            "wait until it serves; if that lasts, start the servers that it names, or read its log";
        findings.extend(match facts.liveness(server) {
            Liveness::Alive => is_starting.then(|| Finding::warn(CHECK, name, obstacle.to_string(), starting)),
            Liveness::Lost | Liveness::Unknown if is_starting => {
                Some(Finding::fail(CHECK, name, obstacle.to_string(), starting))
            }
            Liveness::Lost if facts.has_quorum => Some(Finding::fail(
                CHECK,
                name,
                format!("the leader has lost contact with it; from here: {obstacle}"),
                "start it, or find out why it can't be reached; if its address has changed, run there: spine move; if it is lost \
                 permanently: spine members remove",
            )),
            Liveness::Lost => Some(Finding::fail(
                CHECK,
                name,
                format!("the other servers can't reach it; from here: {obstacle}"),
                "start it, or find out why it can't be reached",
            )),
            Liveness::Unknown => Some(Finding::unknown(
                CHECK,
                name,
                format!("no server says whether it runs; from here: {obstacle}"),
                "look at it on its machine",
            )),
        });
    }
    or_ok(findings, CHECK, || format!("all {} are alive", facts.servers.len()))
}

/// Checks that the cluster has a quorum, and survives the loss of a voter.
pub(super) fn quorum(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "quorum";
    let listed: Vec<_> = facts.servers.iter().filter(|server| server.votes()).collect();
    // A voter that is no longer listed is lost, but its vote still counts.
    let voters = facts.voters.unwrap_or_default().max(listed.len()).max(1);
    let needed = voters / 2 + 1;
    let is_alive = |voter: &ServerFacts| {
        let is_heard =
            if facts.has_quorum { !voter.member.failed } else { facts.liveness(voter) == Liveness::Alive };
        is_heard && !voter.has_new_id()
    };
    let alive = listed.into_iter().filter(|voter| is_alive(voter)).count();
    if !facts.has_quorum {
        return vec![without_quorum(facts, alive, voters)];
    }
    // The leader has just heard a majority, even if the list doesn't show that yet.
    let alive = alive.max(needed);
    let measured = format!("{alive} of {voters} voters are alive, {needed} needed");
    let mut findings = Vec::new();
    if alive == needed {
        let remedy = if alive == voters {
            "run three servers, which survive the loss of one"
        } else {
            "start the other voters"
        };
        findings.push(Finding::warn(
            CHECK,
            "",
            format!("{measured}: one more failure stops the cluster"),
            remedy,
        ));
    }
    if voters.is_multiple_of(2) {
        findings.push(Finding::warn(
            CHECK,
            "",
            format!("{voters} voters: an even number"),
            "add or remove one: an even number needs a larger quorum, but survives no more failures",
        ));
    }
    or_ok(findings, CHECK, || measured)
}

/// Finding for a cluster in which no leader has confirmed a read. A recovery gives the cluster up, so it is
/// advised only if the servers themselves know no leader, and too few of them run to elect one.
fn without_quorum(facts: &ClusterFacts, alive: usize, voters: usize) -> Finding {
    const CHECK: &str = "quorum";
    let names: Vec<_> = facts.statuses().map(|status| status.name.as_str()).collect();
    if names.is_empty() || facts.statuses().any(|status| !status.leader.is_empty()) {
        let remedy = "run this again, perhaps with a longer --timeout, or name another server with --addr";
        return Finding::unknown(CHECK, "", "no leader has confirmed a read in time", remedy);
    }
    let needed = voters / 2 + 1;
    let measured = format!(
        "no leader is known to {}; {alive} of {voters} voters are known to be alive, {needed} needed",
        names.join(", ")
    );
    if alive < needed {
        return Finding::fail(CHECK, "", measured, RESTORE_QUORUM);
    }
    let remedy =
        "nothing can be written, although enough voters run: check the network between them, and their logs";
    Finding::fail(CHECK, "", measured, remedy)
}

/// Checks that the members agree on their leader.
pub(super) fn leader(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "leader";
    let mut findings = Vec::new();
    let mut leaders: BTreeMap<(&str, u64), Vec<&str>> = BTreeMap::new();
    for status in facts.statuses() {
        if status.leader.is_empty() {
            findings.push(Finding::fail(
                CHECK,
                &status.name,
                format!("it knows no leader, in term {}", status.term),
                "see the checks quorum and peers",
            ));
        } else {
            leaders.entry((&status.leader, status.term)).or_default().push(&status.name);
        }
    }
    if leaders.len() > 1 {
        let views = leaders
            .iter()
            .map(|((leader, term), by)| format!("{leader} in term {term} by {}", by.join(" and ")));
        findings.push(Finding::warn(
            CHECK,
            "",
            views.collect::<Vec<_>>().join("; "),
            "run this again, because there may have been an election; if this remains, see the check peers",
        ));
    }
    findings.extend(frequent_elections(CHECK, facts));
    if findings.is_empty() {
        findings.push(match leaders.keys().next() {
            Some((leader, term)) => Finding::ok(CHECK, format!("{leader}, in term {term}")),
            None => Finding::unmeasured(CHECK, "no member could be asked"),
        });
    }
    findings
}

/// Reports more elections than failures explain, with the measures of their two usual causes.
fn frequent_elections(check: &'static str, facts: &ClusterFacts) -> Option<Finding> {
    let answers = || facts.reached().map(|(name, diagnosis)| (name, &diagnosis.answer));
    let elections = answers().map(|(_, answer)| answer.recent_elections).max()?;
    let (paused, pause) =
        answers().map(|(name, answer)| (name, answer.longest_pause_ms)).max_by_key(|it| it.1)?;
    let round_trips = answers().flat_map(|(_, answer)| &answer.peers).map(|peer| peer.round_trip_us / 1_000);
    let round_trip = round_trips.max()?;
    let pause = if pause == 0 {
        "no server has paused".to_owned()
    } else {
        format!("{paused} has paused for {pause} ms")
    };
    (elections > ELECTIONS_MAX).then(|| {
        Finding::warn(
            check,
            "",
            format!("{elections} elections in 15 min; longest round trip {round_trip} ms; {pause}"),
            "give a server that pauses more CPU, or raise --peer-round-trip, which tolerates pauses of four times its value",
        )
    })
}

/// Says why a living member has returned no diagnosis, unless the checks `members` or `ports` do.
pub(super) fn diagnoses(facts: &ClusterFacts) -> Vec<Finding> {
    let alive = facts.servers.iter().filter(|server| facts.liveness(server) == Liveness::Alive);
    let findings = alive.filter_map(|server| {
        let obstacle = server.answer.as_ref().err()?;
        let remedy = match obstacle.cause {
            Cause::Credential => "give a credential that may read `operator`, with --token-file or --context",
            Cause::Unsupported => "upgrade it",
            Cause::NoAddress => "give it --grpc-addr, or look at its metrics",
            Cause::BehindAgent => return None,
            Cause::Closed | Cause::Tls | Cause::OtherServer | Cause::Starting if server.status.is_none() => {
                return None;
            }
            Cause::Closed | Cause::Tls | Cause::OtherServer | Cause::Starting | Cause::Temporary => {
                "run this again, perhaps with a longer --timeout"
            }
        };
        Some(Finding::unknown("diagnosis", &server.member.name, obstacle.to_string(), remedy))
    });
    findings.collect()
}
