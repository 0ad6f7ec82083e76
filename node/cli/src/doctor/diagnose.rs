//! Findings about a cluster, derived from the collected facts. Nothing here does I/O.
//!
//! Each check is a function. It returns a finding for each problem, or a single one with the measured values
//! if there is none.

mod agents;
mod feature_level;
mod login;
mod mirror;
mod protection;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use spine_client::{Error, proto as v1};

use self::protection::peer_tls;
use super::{RESTORE_QUORUM, finding::Finding};

/// Facts about a cluster.
#[derive(Debug)]
pub(crate) struct ClusterFacts {
    /// Members of the cluster.
    pub(crate) servers: Vec<ServerFacts>,
    /// Number of voters. It includes lost ones that have already been replaced in the list of members.
    /// `None`: no server reported it.
    pub(crate) voters: Option<usize>,
    /// Record of the mirror. `None` if no registry is mirrored, or the server doesn't say.
    pub(super) mirror: Option<v1::MirrorStatus>,
}

/// Facts about a member.
#[derive(Debug)]
pub(crate) struct ServerFacts {
    /// The member's row in the cluster's state.
    pub(crate) member: v1::Member,
    /// The member's own diagnosis, or the error of the call.
    pub(crate) answer: Result<Diagnosis, Error>,
    /// Addresses that the member advertises, with the result of connecting to them.
    pub(super) ports: Vec<AdvertisedAddress>,
}

/// Diagnosis of a member.
#[derive(Clone, Debug)]
pub(crate) struct Diagnosis {
    /// Response of the member.
    pub(crate) answer: v1::DiagnoseResponse,
    /// Round trip of the call, without the server's processing time.
    pub(super) round_trip: Duration,
    /// Difference of its wall clock to this machine's, in milliseconds. Positive: its clock is ahead. The
    /// error is up to half of the round trip.
    pub(super) ahead_ms: i64,
}

/// An address that a member advertises.
#[derive(Clone, Debug)]
pub(super) struct AdvertisedAddress {
    /// Kind of the address: "grpc", "http" or "peer".
    pub(super) name: &'static str,
    /// `HOST:PORT`.
    pub(super) address: String,
    /// Error of the connection from this machine. `None`: it can be reached.
    pub(super) problem: Option<String>,
}

/// Clock difference that causes a warning. People compare times in logs, and credentials expire by wall time.
/// No rule of the registry uses a wall clock.
const SKEW_WARN_MS: u64 = 500;
/// Clock difference that is a failure. Credentials that are valid for a few minutes are rejected then, or
/// accepted for too long.
const SKEW_FAIL_MS: u64 = 10_000;
/// Unapplied entries that cause a warning: more than the writes of a second.
const LAG_WARN: u64 = 20_000;
/// Time without an answer after which a peer counts as unreachable. Members ask each other once a second.
const SILENT_MS: u64 = 5_000;
/// Median duration of log writes that causes a warning.
const FLUSH_WARN: Duration = Duration::from_millis(20);
/// Median duration of log writes that is a failure. With such a disk, the leader transfers leadership if
/// another server's disk is much faster.
const FLUSH_FAIL: Duration = Duration::from_millis(50);
/// 99th percentile of log writes that causes a warning.
const FLUSH_P99_WARN: Duration = Duration::from_millis(100);
/// Age of an unfinished write after which the disk counts as stuck.
const STUCK: Duration = Duration::from_secs(5);
/// Free space below which a server may stop soon. The log's files have 64 MiB each.
const SPACE_FAIL: u64 = 256 << 20;
const SPACE_WARN: u64 = 2 << 30;
/// Limit of open files below which a server may run out of them. Each connection is an open file.
const FILES_MIN: u64 = 4_096;

/// Runs all checks.
pub(crate) fn diagnose(facts: &ClusterFacts) -> Vec<Finding> {
    let checks: [fn(&ClusterFacts) -> Vec<Finding>; _] = [
        members,
        quorum,
        leader,
        peers,
        lag,
        digests,
        clocks,
        log_speed,
        disk_space,
        disk_kind,
        quota,
        open_files,
        versions,
        agents::old_agents,
        agents::host_problems,
        feature_level::isolation,
        login::audiences,
        ports,
        peer_tls,
        mass_failure,
        mirror::copies,
    ];
    checks.iter().flat_map(|check| check(facts)).collect()
}

impl ClusterFacts {
    fn votes(&self) -> VoterCount {
        let listed: Vec<_> = self.servers.iter().filter(|server| server.votes()).collect();
        VoterCount {
            live: listed.iter().filter(|voter| voter.answers_itself()).count(),
            // A voter that is no longer listed doesn't answer, but its vote still counts.
            voters: self.voters.unwrap_or_default().max(listed.len()),
        }
    }

    /// Members that returned a diagnosis, with their names.
    fn reached(&self) -> impl Iterator<Item = (&str, &Diagnosis)> + Clone {
        self.servers
            .iter()
            .filter_map(|server| Some((server.member.name.as_str(), server.answer.as_ref().ok()?)))
    }
}

/// Number of voters in a cluster.
#[derive(Clone, Copy, Debug)]
struct VoterCount {
    /// Voters that answer.
    live: usize,
    /// All voters.
    voters: usize,
}

impl VoterCount {
    fn needed(self) -> usize {
        self.voters / 2 + 1
    }

    fn have_quorum(self) -> bool {
        self.live >= self.needed()
    }
}

impl ServerFacts {
    /// Returns true if the member is a voter. If the list of members doesn't say so, its own role decides.
    /// One that doesn't answer counts as a voter.
    fn votes(&self) -> bool {
        let role = self.answer.as_ref().ok().map(|reached| reached.answer.role());
        self.member.votes.unwrap_or(role != Some(v1::Role::Learner))
    }

    /// Returns true if the member itself answers. After the loss of its data directory, a server answers with
    /// a new id until it has replaced the member.
    fn answers_itself(&self) -> bool {
        let answer = self.answer.as_ref();
        answer.is_ok_and(|reached| reached.answer.id == self.member.id)
    }
}

/// Returns the findings, or a single one without a problem if there are none.
fn or_ok(findings: Vec<Finding>, check: &'static str, measured: impl FnOnce() -> String) -> Vec<Finding> {
    if findings.is_empty() { vec![Finding::ok(check, measured())] } else { findings }
}

fn members(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "members";
    let remedy = if facts.votes().have_quorum() {
        "start it, or find out why it can't be reached; if it is lost permanently: spine members remove"
    } else {
        "start it, or find out why it can't be reached"
    };
    let mut findings = Vec::new();
    for ServerFacts { member, answer, .. } in &facts.servers {
        match answer {
            Ok(_) if member.failed => findings.push(Finding::warn(
                CHECK,
                &member.name,
                "it answers this command, but the leader can't reach it",
                "check the network between the servers; it counts as alive again a second after the leader reaches it",
            )),
            Ok(_) => {}
            Err(Error::Refused(refusal)) => findings.push(Finding::warn(
                CHECK,
                &member.name,
                format!("it can't return a diagnosis: {refusal}"),
                "upgrade it",
            )),
            Err(error) => findings.push(Finding::fail(
                CHECK,
                &member.name,
                error.to_string(),
                remedy,
            )),
        }
    }
    or_ok(findings, CHECK, || format!("all {} answer", facts.servers.len()))
}

fn quorum(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "quorum";
    let votes = facts.votes();
    let (VoterCount { live, voters }, needed) = (votes, votes.needed());
    let measured = format!("{live} of {voters} voters answer, {needed} are needed");
    let mut findings = Vec::new();
    if !votes.have_quorum() {
        findings.push(Finding::fail(CHECK, "", measured.clone(), RESTORE_QUORUM));
    } else if live == needed {
        findings.push(Finding::warn(
            CHECK,
            "",
            format!("{measured}: one more failure stops the cluster"),
            if voters == 1 {
                "run three servers, which survive the loss of one"
            } else {
                "start the other voters"
            },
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

fn leader(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "leader";
    let mut findings = Vec::new();
    let mut leaders: BTreeMap<(&str, u64), Vec<&str>> = BTreeMap::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        if answer.leader.is_empty() {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("it knows no leader, in term {}", answer.term),
                "see the checks quorum and peers",
            ));
        } else {
            leaders.entry((&answer.leader, answer.term)).or_default().push(name);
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
    or_ok(findings, CHECK, || match leaders.keys().next() {
        Some((leader, term)) => format!("{leader}, in term {term}"),
        None => "no server could be asked".to_owned(),
    })
}

fn peers(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "peers";
    let mut findings = Vec::new();
    let all: BTreeSet<u64> = facts.servers.iter().map(|server| server.member.id).collect();
    let mut slowest = Duration::ZERO;
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        for peer in &answer.peers {
            let silent = peer.answered_ms.is_none_or(|ago| ago > SILENT_MS);
            if silent || !peer.failure.is_empty() {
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
    or_ok(findings, CHECK, || match all.len() {
        0 | 1 => "there are no other servers".to_owned(),
        _ => format!("all reach each other; longest round trip {slowest:.1?}"),
    })
}

fn lag(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "lag";
    let committed = facts.reached().map(|(_, reached)| reached.answer.committed).max();
    let mut greatest = 0;
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let behind = committed.unwrap_or_default().saturating_sub(answer.applied);
        greatest = greatest.max(behind);
        if answer.apply_stuck_ms > 0 {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("not ready: its apply loop has been stuck for {} s", answer.apply_stuck_ms / 1_000),
                "check its processors and memory; don't restart it, which repeats the entry; report it with `spine debug`",
            ));
        } else if !answer.ready {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("not ready: {behind} entries are not applied"),
                "wait until it has caught up; if the number doesn't fall, check its log and its disk",
            ));
        } else if behind > LAG_WARN {
            findings.push(Finding::warn(
                CHECK,
                name,
                format!("{behind} entries behind"),
                "check its disk and the network to it",
            ));
        }
    }
    or_ok(findings, CHECK, || format!("at most {greatest} entries"))
}

fn digests(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "digests";
    const REMEDY: &str = "restart the server that differs, so that it applies its log again; keep a copy of its directory \
                          for the investigation";
    let mut findings = Vec::new();
    let mut known: BTreeMap<u64, (&[u8], &str)> = BTreeMap::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        if answer.digest_mismatches > 0 {
            let measured =
                format!("another server's state differed from its own {} times", answer.digest_mismatches);
            findings.push(Finding::fail(CHECK, name, measured, REMEDY));
        }
        for mark in &answer.marks {
            let (digest, first) = *known.entry(mark.index).or_insert((&mark.digest, name));
            if digest != &mark.digest[..] {
                let measured = format!("its state at index {} differs from that of {first}", mark.index);
                findings.push(Finding::fail(CHECK, name, measured, REMEDY));
                break;
            }
        }
    }
    or_ok(findings, CHECK, || format!("{} states compared", known.len()))
}

fn mass_failure(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "mass failure";
    let suspects = facts.reached().map(|(_, reached)| reached.answer.suspects).max();
    match suspects.unwrap_or_default() {
        0 => vec![Finding::ok(CHECK, "none is held".to_owned())],
        suspects => vec![Finding::warn(
            CHECK,
            "",
            format!("{suspects} instances turned critical at once and are held"),
            "check whether the servers can reach the services; if the services are really down: spine health release",
        )],
    }
}

fn clocks(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "clocks";
    const REMEDY: &str = "synchronize the machine's clock with NTP";
    let half =
        |reached: &Diagnosis| u64::try_from(reached.round_trip.as_millis() / 2).unwrap_or(u64::MAX) + 1;
    let clocks: Vec<_> = facts.reached().collect();
    let Some((_, first)) = clocks.iter().min_by_key(|(_, reached)| reached.ahead_ms) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for (name, reached) in &clocks {
        let apart = first.ahead_ms.abs_diff(reached.ahead_ms);
        let from_here = reached.ahead_ms.unsigned_abs();
        let unsure = half(first) + half(reached);
        let measured = format!(
            "{:+} ms from this machine, {apart} ms from the slowest server, ± {unsure} ms",
            reached.ahead_ms
        );
        // A difference that the round trip can explain isn't blamed on the clock.
        let sure = apart.max(from_here).saturating_sub(unsure);
        if sure > SKEW_FAIL_MS {
            findings.push(Finding::fail(CHECK, name, measured, REMEDY));
        } else if sure > SKEW_WARN_MS {
            findings.push(Finding::warn(CHECK, name, measured, REMEDY));
        }
    }
    or_ok(findings, CHECK, || {
        let ahead = clocks.iter().map(|(_, reached)| reached.ahead_ms);
        let least = ahead.clone().min().unwrap_or(0);
        let most = ahead.max().unwrap_or(0);
        let unsure = clocks.iter().map(|(_, reached)| half(reached)).max().unwrap_or(0);
        format!("{least:+} to {most:+} ms from this machine, ± {unsure} ms")
    })
}

fn log_speed(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "log";
    const REMEDY: &str = "use a separate disk for the data that flushes in a few milliseconds, or find out what else writes to it";
    let mut findings = Vec::new();
    let mut measured = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let pace = answer.log.unwrap_or_default();
        let waiting = Duration::from_micros(pace.waiting_us);
        if waiting >= STUCK {
            // A stuck disk finishes no other writes, so there are no durations to look at.
            let text = format!("a write hasn't finished for {waiting:.1?}");
            findings.push(Finding::fail(CHECK, name, text, REMEDY));
            continue;
        }
        let (median, p99) = match answer.probe_us {
            Some(probe) if pace.writes == 0 => (Duration::from_micros(probe), Duration::ZERO),
            _ if pace.writes == 0 => {
                findings.push(Finding::warn(
                    CHECK,
                    name,
                    "the speed of its disk couldn't be measured",
                    REMEDY,
                ));
                continue;
            }
            _ => (Duration::from_micros(pace.median_us), Duration::from_micros(pace.p99_us)),
        };
        let text = if pace.writes == 0 {
            format!("{name}: a flush takes {median:.1?}")
        } else {
            format!("{name}: half of {} writes within {median:.1?}, 99 of 100 within {p99:.1?}", pace.writes)
        };
        if median > FLUSH_FAIL {
            findings.push(Finding::fail(CHECK, name, text, REMEDY));
        } else if median > FLUSH_WARN || p99 > FLUSH_P99_WARN {
            findings.push(Finding::warn(CHECK, name, text, REMEDY));
        } else {
            measured.push(text);
        }
    }
    or_ok(findings, CHECK, || measured.join("; "))
}

fn disk_space(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "disk space";
    const REMEDY: &str = "free some space: a server stops when its disk is full";
    let mut findings = Vec::new();
    let mut least = u64::MAX;
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let Some(disk) = &answer.disk else {
            findings.push(Finding::warn(CHECK, name, "its file system did not answer", "check the disk"));
            continue;
        };
        least = least.min(disk.available_bytes);
        let measured = format!("{} of {} free", size(disk.available_bytes), size(disk.total_bytes));
        // Space for three checkpoints: two are kept while a third is written.
        let wanted = SPACE_WARN.max(answer.state_bytes.saturating_mul(3));
        if disk.available_bytes < SPACE_FAIL {
            findings.push(Finding::fail(CHECK, name, measured, REMEDY));
        } else if disk.available_bytes < wanted {
            findings.push(Finding::warn(CHECK, name, measured, REMEDY));
        }
    }
    or_ok(findings, CHECK, || format!("at least {} free", size(least)))
}

fn disk_kind(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "file system";
    let disks =
        facts.reached().filter_map(|(name, reached)| Some((name, &reached.answer.disk.as_ref()?.kind)));
    let kinds: BTreeSet<&str> = disks.clone().map(|(_, kind)| kind.as_str()).collect();
    let findings = disks.filter_map(|(name, kind)| {
        let (what, remedy) = untrusted(kind)?;
        Some(Finding::warn(CHECK, name, format!("{kind}: {what}"), remedy))
    });
    or_ok(findings.collect(), CHECK, || kinds.into_iter().collect::<Vec<_>>().join(", "))
}

/// Problem of an unsuitable file system, and the advice.
pub(super) fn untrusted(kind: &str) -> Option<(&'static str, &'static str)> {
    match kind {
        "tmpfs" | "ramfs" => {
            Some(("nothing in it survives a restart of the machine", "put the data directory on a disk"))
        }
        "overlay" => Some((
            "the container's own file system, which is deleted with the container",
            "mount a volume for the data directory",
        )),
        "nfs" | "cifs" | "smb" | "9p" | "fuse" => Some((
            "durability and locking depend on the file server",
            "put the data directory on a local disk",
        )),
        _ => None,
    }
}

fn quota(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "quota";
    let mut greatest = 0;
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let percent = answer.state_bytes.saturating_mul(100) / answer.state_bytes_max.max(1);
        greatest = greatest.max(percent);
        let measured = format!("{percent} % of {} of state", size(answer.state_bytes_max));
        if percent >= 100 {
            let remedy = "delete keys: writes that make the state grow are rejected, but deletes aren't";
            findings.push(Finding::fail(CHECK, name, measured, remedy));
        } else if percent >= 90 {
            let remedy = "delete keys, or keep less history (--history-revisions): writes are slowed down";
            findings.push(Finding::warn(CHECK, name, measured, remedy));
        }
    }
    or_ok(findings, CHECK, || format!("{greatest} % used"))
}

fn open_files(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "open files";
    let mut greatest = 0;
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let Some(files) = &answer.open_files else { continue };
        greatest = greatest.max(files.open);
        if files.limit < FILES_MIN || files.open > files.limit / 5 * 4 {
            let measured = format!("{} of {}", files.open, files.limit);
            let remedy = "raise the hard limit (LimitNOFILE=, ulimit -Hn): each connection is an open file";
            findings.push(Finding::warn(CHECK, name, measured, remedy));
        }
    }
    or_ok(findings, CHECK, || format!("at most {greatest}"))
}

fn versions(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "versions";
    let mut findings = Vec::new();
    let mut releases: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for ServerFacts { member, .. } in &facts.servers {
        releases.entry(&member.version).or_default().push(&member.name);
    }
    let list = |releases: &BTreeMap<&str, Vec<&str>>| {
        let each = releases.iter().map(|(release, names)| format!("{release} on {}", names.join(" and ")));
        each.collect::<Vec<_>>().join("; ")
    };
    if releases.len() > 1 {
        findings.push(Finding::warn(
            CHECK,
            "",
            list(&releases),
            "continue the upgrade: new features can be used once all servers support them",
        ));
    }
    let rules: BTreeSet<_> = facts.reached().map(|(_, reached)| reached.answer.rules).collect();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        if answer.rules > answer.rules_known {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("rules {} are in force, but it only supports {}", answer.rules, answer.rules_known),
                "upgrade it",
            ));
        }
    }
    or_ok(findings, CHECK, || {
        let rules: Vec<_> = rules.iter().map(ToString::to_string).collect();
        format!("{}; rules {}", list(&releases), rules.join(" and "))
    })
}

fn ports(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "ports";
    let mut findings = Vec::new();
    let mut tried = 0;
    for server in &facts.servers {
        // A single server has no port for peers.
        let alone = facts.servers.len() == 1;
        for port in server.ports.iter().filter(|port| !alone || port.name != "peer") {
            tried += 1;
            let Some(problem) = &port.problem else { continue };
            let measured = format!("{} at {} can't be reached from here: {problem}", port.name, port.address);
            findings.push(if port.name == "peer" {
                // Clients don't use the port for peers.
                let remedy =
                    "nothing, if only servers need to reach it; the check peers shows whether they can";
                Finding::warn(CHECK, &server.member.name, measured, remedy)
            } else {
                let remedy = "start the server, open the port, or advertise another address (--advertise-…)";
                Finding::fail(CHECK, &server.member.name, measured, remedy)
            });
        }
    }
    or_ok(findings, CHECK, || format!("all {tried} can be reached from here"))
}

/// Formats a number of bytes for people.
pub(super) fn size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let unit = UNITS.iter().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or_else(
        || format!("{bytes} B"),
        |(unit, shift)| {
            let tenths = (u128::from(bytes) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        },
    )
}

#[cfg(test)]
mod tests;
