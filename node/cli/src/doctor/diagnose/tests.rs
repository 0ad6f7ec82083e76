//! Tests that put a single fault into a healthy cluster.

use super::*;
use crate::doctor::finding::Verdict::{self, Fail, Ok as Healthy, Warn};

/// Facts about a healthy server, one of three.
fn server(number: u64) -> ServerFacts {
    let name = format!("n{number}");
    let peers = (1..=3).filter(|peer| *peer != number).map(|peer| v1::PeerCondition {
        name: format!("n{peer}"),
        id: peer,
        peer_address: format!("10.0.0.{peer}:8300"),
        answered_ms: Some(700),
        round_trip_us: 400,
        clock_ahead_ms: 1,
        failure: String::new(),
    });
    let answer = v1::DiagnoseResponse {
        name: name.clone(),
        id: number,
        rules: 8,
        rules_known: 8,
        leader: "n1".to_owned(),
        role: v1::Role::Follower.into(),
        term: 3,
        committed: 1_000,
        applied: 990,
        ready: true,
        state_bytes: 1 << 20,
        state_bytes_max: 8 << 30,
        log: Some(v1::LogPace {
            writes: 100,
            median_us: 2_000,
            p99_us: 9_000,
            longest_us: 9_000,
            waiting_us: 0,
        }),
        disk: Some(v1::Disk { kind: "ext4".to_owned(), total_bytes: 100 << 30, available_bytes: 50 << 30 }),
        open_files: Some(v1::OpenFiles { open: 90, limit: 1 << 20 }),
        peers: peers.collect(),
        marks: vec![v1::StateMark { index: 1_000, digest: vec![7; 16].into() }],
        peer_tls: v1::PeerTls::Required.into(),
        ..v1::DiagnoseResponse::default()
    };
    let port = |name| AdvertisedAddress { name, address: format!("10.0.0.{number}:1"), problem: None };
    ServerFacts {
        member: v1::Member {
            name,
            id: number,
            version: "0.3.0".to_owned(),
            peer_address: format!("10.0.0.{number}:8300"),
            ..v1::Member::default()
        },
        answer: Ok(Diagnosis { answer, round_trip: Duration::from_millis(2), ahead_ms: 3 }),
        ports: vec![port("grpc"), port("http"), port("peer")],
    }
}

fn three() -> ClusterFacts {
    ClusterFacts { mirror: None, servers: (1..=3).map(server).collect(), voters: None }
}

/// Problems after the second of three servers has been changed: check, server and result.
fn problems_after(change: impl FnOnce(&mut ServerFacts)) -> Vec<(&'static str, String, Verdict)> {
    let mut facts = three();
    change(&mut facts.servers[1]);
    problems(&facts)
}

fn problems(facts: &ClusterFacts) -> Vec<(&'static str, String, Verdict)> {
    let findings = diagnose(facts);
    for finding in &findings {
        assert_eq!(finding.result == Healthy, finding.remedy.is_empty(), "{finding:?}");
        assert!(!finding.measured.is_empty(), "{finding:?}");
    }
    let problems = findings.into_iter().filter(|finding| finding.result != Healthy);
    problems.map(|finding| (finding.check, finding.server, finding.result)).collect()
}

fn answer(change: impl FnOnce(&mut v1::DiagnoseResponse)) -> impl FnOnce(&mut ServerFacts) {
    |server| change(&mut server.answer.as_mut().unwrap().answer)
}

fn pace(change: impl FnOnce(&mut v1::LogPace)) -> impl FnOnce(&mut ServerFacts) {
    answer(|answer| change(answer.log.as_mut().unwrap()))
}

fn one(check: &'static str, result: Verdict) -> Vec<(&'static str, String, Verdict)> {
    vec![(check, "n2".to_owned(), result)]
}

fn all(check: &'static str, result: Verdict) -> (&'static str, String, Verdict) {
    (check, String::new(), result)
}

#[test]
fn a_healthy_cluster_has_one_finding_per_check() {
    let findings = diagnose(&three());
    let checks: BTreeSet<_> = findings.iter().map(|finding| finding.check).collect();
    assert_eq!((checks.len(), findings.len()), (16, 16), "{findings:#?}");
    assert_eq!(problems(&three()), []);
}

#[test]
fn rules_without_isolation_are_a_warning_with_the_next_step() {
    assert_eq!(problems_after(answer(|answer| answer.rules = 7)), [], "it lags behind");
    for (known, advice) in [(8, "run `spine upgrade finalize`"), (7, "upgrade all servers")] {
        let mut facts = three();
        for server in &mut facts.servers {
            answer(|answer| answer.rules = 7)(server);
        }
        answer(|answer| answer.rules_known = known)(&mut facts.servers[1]);
        assert_eq!(problems(&facts), [all("rules", Warn)]);
        let finding = &feature_level::isolation(&facts)[0];
        assert!(finding.measured.contains("request sessions have owners"), "{finding:?}");
        assert!(finding.remedy.starts_with(advice), "{finding:?}");
    }
}

#[test]
fn an_auth_method_for_any_audience_is_named_once() {
    let mut facts = three();
    for server in &mut facts.servers {
        answer(|answer| answer.methods_for_any_audience = vec!["ci".to_owned()])(server);
    }
    assert_eq!(problems(&facts), [all("login", Warn)]);
    assert!(login::audiences(&facts)[0].measured.contains("\"ci\""));
}

#[test]
fn a_mass_failure_is_reported() {
    let held = answer(|answer| answer.suspects = 30);
    assert_eq!(problems_after(held), [all("mass failure", Warn)]);
}

#[test]
fn a_failed_server_is_reported_with_its_effect_on_the_quorum() {
    let down = |server: &mut ServerFacts| server.answer = Err(Error::Unreachable("refused".into()));
    assert_eq!(problems_after(down), [("members", "n2".to_owned(), Fail), all("quorum", Warn)]);
    let mut facts = three();
    facts.servers[1..].iter_mut().for_each(down);
    let results: Vec<_> = problems(&facts).into_iter().map(|(check, _, result)| (check, result)).collect();
    assert_eq!(results, [("members", Fail), ("members", Fail), ("quorum", Fail)]);
    assert_eq!(problems_after(|server| server.member.failed = true), one("members", Warn));
}

/// A healthy cluster with `count` servers.
fn of(count: u64) -> ClusterFacts {
    let mut facts = ClusterFacts { mirror: None, servers: (1..=count).map(server).collect(), voters: None };
    for server in &mut facts.servers {
        let own = server.member.id;
        let answer = &mut server.answer.as_mut().unwrap().answer;
        let model = answer.peers[0].clone();
        let others = (1..=count).filter(|id| *id != own);
        answer.peers = others.map(|id| v1::PeerCondition { id, ..model.clone() }).collect();
    }
    facts
}

/// Measured values of the quorum check.
fn quorum_of(facts: &ClusterFacts) -> Vec<String> {
    quorum(facts).into_iter().map(|finding| finding.measured).collect()
}

#[test]
fn one_voter_and_even_numbers_of_voters_cause_warnings() {
    assert_eq!(problems(&of(1)), [all("quorum", Warn)]);
    // With two voters, the loss of either one stops the cluster.
    assert_eq!(problems(&of(2)), [all("quorum", Warn), all("quorum", Warn)]);
    assert_eq!(problems(&of(4)), [all("quorum", Warn)]);
    assert_eq!(problems(&of(5)), []);
}

#[test]
fn a_learner_is_no_voter_even_if_it_does_not_answer() {
    let mut facts = of(4);
    for server in &mut facts.servers {
        server.member.votes = Some(server.member.id != 4);
    }
    assert_eq!(problems(&facts), []);
    let unreachable = || Err(Error::Unreachable("refused".into()));
    facts.servers[3].answer = unreachable();
    assert_eq!(quorum_of(&facts), ["3 of 3 voters answer, 2 are needed"]);
    assert_eq!(problems(&facts), [("members", "n4".to_owned(), Fail)], "its death costs no quorum");
    // A failed voter does.
    facts.servers[2].answer = unreachable();
    let down = quorum_of(&facts);
    assert_eq!(down, ["2 of 3 voters answer, 2 are needed: one more failure stops the cluster"]);
}

#[test]
fn without_a_list_of_voters_each_members_own_role_counts() {
    let mut facts = of(4);
    facts.servers[3].answer.as_mut().unwrap().answer.role = v1::Role::Learner.into();
    assert_eq!(problems(&facts), [], "it says that it learns");
    facts.servers[3].answer = Err(Error::Unreachable("refused".into()));
    assert_eq!(quorum_of(&facts).len(), 2, "it may be a voter");
}

#[test]
fn a_server_without_its_old_directory_does_not_count_as_the_old_voter() {
    let mut facts = three();
    for server in &mut facts.servers {
        server.member.votes = Some(true);
    }
    let wiped = &mut facts.servers[1].answer.as_mut().unwrap().answer;
    wiped.id = 9;
    wiped.role = v1::Role::Learner.into();
    assert_eq!(quorum_of(&facts), ["2 of 3 voters answer, 2 are needed: one more failure stops the cluster"]);
}

#[test]
fn the_vote_of_a_replaced_server_counts_until_the_new_one_votes() {
    let mut facts = three();
    facts.voters = Some(3);
    let back = &mut facts.servers[1];
    back.member.id = 9;
    for server in &mut facts.servers {
        server.member.votes = Some(server.member.id != 9);
    }
    let answer = &mut facts.servers[1].answer.as_mut().unwrap().answer;
    answer.id = 9;
    answer.role = v1::Role::Learner.into();
    let one_is_missing = ["2 of 3 voters answer, 2 are needed: one more failure stops the cluster"];
    assert_eq!(quorum_of(&facts), one_is_missing);
    // The same if only the members' own roles are known.
    for server in &mut facts.servers {
        server.member.votes = None;
    }
    assert_eq!(quorum_of(&facts), one_is_missing);
}

#[test]
fn each_fault_of_a_server_is_found() {
    assert_eq!(problems_after(answer(|answer| answer.leader.clear())), one("leader", Fail));
    assert_eq!(problems_after(answer(|answer| answer.term = 4)), [all("leader", Warn)]);
    assert_eq!(problems_after(answer(|answer| answer.ready = false)), one("lag", Fail));
    assert_eq!(problems_after(answer(|answer| answer.apply_stuck_ms = 5_000)), one("lag", Fail));
    assert_eq!(problems_after(answer(|answer| answer.committed = 30_000)).len(), 3, "all are behind it");
    assert_eq!(problems_after(answer(|answer| answer.digest_mismatches = 1)), one("digests", Fail));
    assert_eq!(
        problems_after(answer(|answer| answer.marks[0].digest = vec![8; 16].into())),
        one("digests", Fail)
    );
    assert_eq!(problems_after(answer(|answer| answer.disk = None)), one("disk space", Warn));
    let space = |bytes| answer(move |answer| answer.disk.as_mut().unwrap().available_bytes = bytes);
    assert_eq!(problems_after(space(1 << 30)), one("disk space", Warn));
    assert_eq!(problems_after(space(1 << 20)), one("disk space", Fail));
    let kind =
        |kind: &'static str| answer(move |answer| answer.disk.as_mut().unwrap().kind = kind.to_owned());
    for untrusted in ["tmpfs", "overlay", "nfs"] {
        assert_eq!(problems_after(kind(untrusted)), one("file system", Warn));
    }
    assert_eq!(problems_after(kind("xfs")), []);
    assert_eq!(problems_after(answer(|answer| answer.state_bytes = 15 << 29)), one("quota", Warn));
    let full = problems_after(answer(|answer| answer.state_bytes = 8 << 30));
    assert_eq!(full, one("quota", Fail));
    let files = |open, limit| answer(move |answer| answer.open_files = Some(v1::OpenFiles { open, limit }));
    assert_eq!(problems_after(files(90, 1_024)), one("open files", Warn));
    assert_eq!(problems_after(files(900_000, 1 << 20)), one("open files", Warn));
    assert_eq!(problems_after(|server| server.member.version = "0.2.0".to_owned()), [all("versions", Warn)]);
    assert_eq!(problems_after(answer(|answer| answer.rules = 9)), one("versions", Fail));
}

#[test]
fn a_server_that_cannot_reach_its_peers_is_reported() {
    assert_eq!(problems_after(answer(|answer| answer.peers[0].answered_ms = None)), one("peers", Fail));
    assert_eq!(
        problems_after(answer(|answer| answer.peers[0].answered_ms = Some(6_000))),
        one("peers", Fail)
    );
    assert_eq!(
        problems_after(answer(|answer| answer.peers[0].failure = "refused".to_owned())),
        one("peers", Fail)
    );
    assert_eq!(problems_after(answer(|answer| drop(answer.peers.pop()))), one("peers", Warn));
}

#[test]
fn a_clock_difference_within_the_round_trip_is_ignored() {
    let skew = |ahead_ms, round_trip| {
        move |server: &mut ServerFacts| {
            let reached = server.answer.as_mut().unwrap();
            reached.ahead_ms = ahead_ms;
            reached.round_trip = Duration::from_millis(round_trip);
        }
    };
    assert_eq!(problems_after(skew(400, 2)), []);
    assert_eq!(problems_after(skew(700, 2)), one("clocks", Warn));
    assert_eq!(problems_after(skew(700, 1_000)), [], "it may be the way");
    assert_eq!(problems_after(skew(11_000, 2)), one("clocks", Fail));
    // If one clock is behind, all others are ahead of it.
    let behind = problems_after(skew(-700, 2));
    assert!(behind.contains(&("clocks", "n2".to_owned(), Warn)), "{behind:?}");
}

#[test]
fn log_speed_comes_from_recent_writes_or_a_test_write() {
    assert_eq!(problems_after(pace(|log| log.median_us = 30_000)), one("log", Warn));
    assert_eq!(problems_after(pace(|log| log.p99_us = 200_000)), one("log", Warn));
    assert_eq!(problems_after(pace(|log| log.median_us = 60_000)), one("log", Fail));
    assert_eq!(problems_after(pace(|log| log.waiting_us = 6_000_000)), one("log", Fail));
    let stuck_for_long = |log: &mut v1::LogPace| {
        *log = v1::LogPace { waiting_us: 60_000_000, ..v1::LogPace::default() };
    };
    assert_eq!(problems_after(pace(stuck_for_long)), one("log", Fail));
    let probed = |probe_us| {
        answer(move |answer| {
            answer.log = Some(v1::LogPace::default());
            answer.probe_us = probe_us;
        })
    };
    assert_eq!(problems_after(probed(Some(3_000))), []);
    assert_eq!(problems_after(probed(Some(70_000))), one("log", Fail));
    assert_eq!(problems_after(probed(None)), one("log", Warn));
}

#[test]
fn a_closed_client_port_is_a_failure_and_a_closed_peer_port_a_warning() {
    let closed =
        |at: usize| move |server: &mut ServerFacts| server.ports[at].problem = Some("refused".to_owned());
    assert_eq!(problems_after(closed(0)), one("ports", Fail));
    assert_eq!(problems_after(closed(1)), one("ports", Fail));
    assert_eq!(problems_after(closed(2)), one("ports", Warn));
    let mut alone = ClusterFacts { mirror: None, servers: vec![server(1)], voters: Some(1) };
    closed(2)(&mut alone.servers[0]);
    alone.servers[0].answer.as_mut().unwrap().answer.peers.clear();
    assert_eq!(problems(&alone), [all("quorum", Warn)], "nobody is to reach it there");
}

#[test]
fn sizes_are_formatted_for_people() {
    let formatted: Vec<_> = [0, 1_023, 1_024, 1_536, 3 << 30, 5 << 40].map(size).into();
    assert_eq!(formatted, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "3.0 GiB", "5.0 TiB"]);
}

#[test]
fn plain_text_between_servers_is_a_warning() {
    const CHECK: &str = "peer TLS";
    let is = |mode: v1::PeerTls| answer(move |answer| answer.peer_tls = mode.into());
    assert_eq!(problems_after(is(v1::PeerTls::Off)), one(CHECK, Warn));
    assert_eq!(problems_after(is(v1::PeerTls::Optional)), one(CHECK, Warn));

    let mut facts = three();
    for server in &mut facts.servers {
        is(v1::PeerTls::Off)(server);
    }
    assert_eq!(problems(&facts), [all(CHECK, Warn)], "one finding for all servers");
    for server in &mut facts.servers {
        server.member.peer_address = "127.0.0.1:8300".to_owned();
    }
    assert_eq!(problems(&facts), [], "no network is between them");

    let mut facts = three();
    answer(|answer| {
        answer.peer_tls = v1::PeerTls::Optional.into();
        answer.plain_peers = vec!["n3 at 10.0.0.3:8300: it has not announced TLS".to_owned()];
    })(&mut facts.servers[0]);
    let finding = diagnose(&facts).into_iter().find(|finding| finding.check == CHECK).unwrap();
    assert!(finding.measured.contains("n3 at 10.0.0.3:8300"), "{finding:?}");
}

#[test]
fn problems_of_hosts_are_shown() {
    let mut facts = three();
    answer(|answer| {
        answer.host_problems =
            vec![v1::HostProblem { host: "web7".into(), problem: "web is refused".into() }];
        answer.host_problems_count = 3;
    })(&mut facts.servers[1]);
    assert_eq!(
        problems(&facts),
        [("host agents", String::new(), Warn), ("host agents", String::new(), Warn)]
    );
    let measured: Vec<_> =
        agents::host_problems(&facts).into_iter().map(|finding| finding.measured).collect();
    assert_eq!(measured, ["web7: web is refused", "2 more problems"]);
}

#[test]
fn old_agents_are_named() {
    let mut facts = three();
    answer(|answer| {
        answer.old_agents = vec!["web7".to_owned(), "web8".to_owned()];
        answer.old_agents_count = 5;
    })(&mut facts.servers[1]);
    assert_eq!(problems(&facts), [("host agents", String::new(), Warn)]);
    let measured = &agents::old_agents(&facts)[0].measured;
    assert!(measured.ends_with(": web7, web8 and 3 more"), "{measured}");
}
