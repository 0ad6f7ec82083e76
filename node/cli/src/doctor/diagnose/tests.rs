//! Tests that put a single fault into a healthy cluster.

use std::{collections::BTreeSet, time::Duration};

use spine_client::proto as v1;
use spine_core::RULES_KNOWN;

use super::*;
use crate::doctor::{
    ServerFacts,
    cluster_facts::AdvertisedAddress,
    finding::Verdict::{self, Fail, Ok as Healthy, Unknown, Warn},
    report,
};

const DAY_MS: u64 = 86_400_000;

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
    let role = if number == 1 { v1::Role::Leader } else { v1::Role::Follower };
    let status = v1::ServerStatusResponse {
        name: name.clone(),
        id: number,
        role: role.into(),
        leader: "n1".to_owned(),
        term: 3,
        ..v1::ServerStatusResponse::default()
    };
    let certificate = v1::PortCertificate {
        port: "grpc".to_owned(),
        expires_ms: 120 * DAY_MS,
        renewal_margin_ms: Some(15 * DAY_MS),
    };
    let answer = v1::DiagnoseResponse {
        wall_ms: 100 * DAY_MS,
        upkeep: Some(v1::Upkeep {
            certificates: vec![certificate],
            backups: Some(v1::BackupSchedule {
                every_ms: DAY_MS,
                age_ms: Some(60_000),
                failing: false,
                index: 900,
            }),
            lenient_definitions: Some(false),
            ..v1::Upkeep::default()
        }),
        name: name.clone(),
        id: number,
        rules: RULES_KNOWN,
        rules_known: RULES_KNOWN,
        leader: "n1".to_owned(),
        role: role.into(),
        term: 3,
        committed: 1_000,
        applied: 990,
        ready: true,
        state_bytes: 1 << 20,
        state_bytes_max: 8 << 30,
        memory: Some(v1::ServerMemory {
            limit: 512 << 20,
            state: 1 << 20,
            state_fitting: 192 << 20,
            state_capacity: Some(192 << 20),
        }),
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
            grpc_address: format!("10.0.0.{number}:1"),
            ..v1::Member::default()
        },
        address: format!("10.0.0.{number}:1"),
        status: Some(status),
        answer: Ok(Diagnosis { answer, round_trip: Duration::from_millis(2), ahead_ms: 3 }),
        ports: vec![port("gRPC"), port("HTTPS")],
    }
}

fn three() -> ClusterFacts {
    of(3)
}

/// Makes a server one that this machine can't ask.
fn hide(server: &mut ServerFacts, cause: Cause) {
    let obstacle = Obstacle::new(cause, "no way");
    server.status = None;
    server.ports[0].problem = Some(obstacle.clone());
    server.answer = Err(obstacle);
}

/// Makes a server one that the leader has lost, too.
fn down(server: &mut ServerFacts) {
    hide(server, Cause::Closed);
    server.member.failed = true;
}

fn status(server: &mut ServerFacts) -> &mut v1::ServerStatusResponse {
    server.status.as_mut().unwrap()
}

fn upkeep(change: impl FnOnce(&mut v1::Upkeep)) -> impl FnOnce(&mut ServerFacts) {
    answer(|answer| change(answer.upkeep.as_mut().unwrap()))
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
        let needs_remedy = Verdict::of(finding) >= Warn;
        assert!(Verdict::of(finding) == Unknown || needs_remedy != finding.remedy.is_empty(), "{finding:?}");
        assert!(!finding.text.is_empty(), "{finding:?}");
    }
    let problems = findings.into_iter().filter(|finding| !finding.remedy.is_empty());
    problems.map(|finding| (finding.subject, finding.server.clone(), Verdict::of(&finding))).collect()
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
    let checks: BTreeSet<_> = findings.iter().map(|finding| finding.subject).collect();
    assert_eq!((checks.len(), findings.len()), (22, 22), "{findings:#?}");
    assert!(findings.iter().all(|finding| Verdict::of(finding) == Healthy), "{findings:#?}");
}

#[test]
fn corrections_that_wait_for_an_upgrade_are_a_warning_with_the_next_step() {
    assert_eq!(problems_after(answer(|answer| answer.rules = 10)), [], "it lags behind");
    for (known, advice) in [(RULES_KNOWN, "run `spine upgrade finalize`"), (10, "upgrade all servers")] {
        let mut facts = three();
        for server in &mut facts.servers {
            answer(|answer| answer.rules = 10)(server);
        }
        answer(|answer| answer.rules_known = known)(&mut facts.servers[1]);
        assert_eq!(problems(&facts), [all("rules", Warn)]);
        let finding = &feature_level::corrections(&facts)[0];
        assert!(finding.text.contains("--keep-discovery shows no intentions"), "{finding:?}");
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
    assert!(login::audiences(&facts)[0].text.contains("\"ci\""));
}

#[test]
fn a_mass_failure_is_reported() {
    let held = answer(|answer| answer.suspects = 30);
    assert_eq!(problems_after(held), [all("mass failure", Warn)]);
}

#[test]
fn a_failed_server_is_reported_with_its_effect_on_the_quorum() {
    assert_eq!(problems_after(down), [("members", "n2".to_owned(), Fail), all("quorum", Warn)]);
    assert_eq!(problems_after(|server| server.member.failed = true)[0], one("members", Warn)[0]);
}

#[test]
fn a_server_that_only_this_machine_cannot_ask_fails_nothing() {
    for (cause, expected) in [
        (Cause::Closed, one("ports", Warn)),
        (Cause::Tls, one("ports", Warn)),
        (Cause::BehindAgent, one("ports", Warn)),
        (Cause::OtherServer, one("ports", Warn)),
        (Cause::Starting, one("members", Warn)),
        (Cause::NoAddress, one("diagnosis", Unknown)),
        (Cause::Credential, one("diagnosis", Unknown)),
        (Cause::Unsupported, one("diagnosis", Unknown)),
        (Cause::Temporary, one("diagnosis", Unknown)),
    ] {
        assert_eq!(problems_after(|server| hide(server, cause)), expected, "{cause:?}");
    }
}

#[test]
fn nothing_is_ok_that_was_not_measured() {
    let passed = |facts: &ClusterFacts| -> Vec<_> {
        diagnose(facts).into_iter().filter(|it| Verdict::of(it) == Healthy).map(|it| it.subject).collect()
    };
    let mut facts = three();
    hide(&mut facts.servers[1], Cause::Closed);
    facts.used.as_mut().unwrap().unasked = vec!["n2".to_owned()];
    let of_the_cluster = ["members", "quorum", "leader", "hosts", "cluster CA", "backups", "mass failure"];
    assert_eq!(passed(&facts), of_the_cluster);
    facts.servers.iter_mut().for_each(|server| hide(server, Cause::Closed));
    facts.ca = Err(Obstacle::new(Cause::Credential, "no credential"));
    assert_eq!(passed(&facts), ["members", "quorum"]);
    assert!(diagnose(&facts).iter().all(|finding| Verdict::of(finding) != Fail));

    let mut facts = three();
    facts.servers[1..].iter_mut().for_each(|server| answer(|answer| answer.marks.clear())(server));
    assert!(!passed(&facts).contains(&"digests"), "there is nothing to compare");
}

#[test]
fn a_removed_member_fails_nothing_while_the_others_still_ask_it() {
    let mut facts = three();
    facts.servers.pop();
    answer(|answer| answer.peers[1].failure = "refused".to_owned())(&mut facts.servers[0]);
    let findings = diagnose(&facts);
    assert!(
        findings.iter().all(|it| Verdict::of(it) != Fail && !it.remedy.starts_with("start")),
        "{findings:#?}"
    );
}

#[test]
fn a_recovery_is_advised_only_if_too_few_servers_run_and_they_know_no_leader() {
    let verdict = |facts: &ClusterFacts| {
        let advises = diagnose(facts).iter().any(|finding| finding.remedy.contains("spine recover"));
        (Verdict::of(&members::quorum(facts)[0]), advises)
    };
    let mut facts = ClusterFacts { has_quorum: false, ..three() };
    assert_eq!(verdict(&facts), (Unknown, false), "the leader was slow");
    facts.servers.iter_mut().for_each(|server| status(server).leader.clear());
    assert_eq!(verdict(&facts), (Fail, false), "all run");
    facts.servers[1..].iter_mut().for_each(|server| hide(server, Cause::Closed));
    assert_eq!(verdict(&facts), (Fail, false), "n1 reaches the others");
    answer(|answer| answer.peers.iter_mut().for_each(|peer| peer.answered_ms = None))(&mut facts.servers[0]);
    assert_eq!(verdict(&facts), (Fail, true));
    hide(&mut facts.servers[0], Cause::Closed);
    assert_eq!(verdict(&facts), (Unknown, false), "no server has reported anything");
}

#[test]
fn frequent_elections_are_reported_with_the_round_trip_and_the_pause() {
    let measured = |elections| {
        let mut facts = three();
        answer(|answer| {
            answer.recent_elections = elections;
            answer.longest_pause_ms = 1_900;
            answer.peers[0].round_trip_us = 410_000;
        })(&mut facts.servers[1]);
        let finding = members::leader(&facts).remove(0);
        (Verdict::of(&finding) == Warn).then_some(finding.text)
    };
    assert_eq!(measured(4), None);
    assert_eq!(
        measured(5).unwrap(),
        "5 elections in 15 min; longest round trip 410 ms; n2 has paused for 1900 ms"
    );
}

#[test]
fn a_certificate_that_renews_itself_is_fine_until_it_is_overdue() {
    let expires = |days: u64, margin_days: Option<u64>| {
        problems_after(upkeep(move |upkeep| {
            upkeep.certificates[0].expires_ms = (100 + days) * DAY_MS;
            upkeep.certificates[0].renewal_margin_ms = margin_days.map(|days| days * DAY_MS);
        }))
    };
    assert_eq!(expires(8, Some(15)), []);
    assert_eq!(expires(7, Some(15)), one("certificates", Warn));
    assert_eq!(expires(0, Some(15)), one("certificates", Fail));
    assert_eq!(expires(14, None), []);
    assert_eq!(expires(13, None), one("certificates", Warn));
    assert_eq!(expires(0, None), one("certificates", Fail));
}

#[test]
fn an_unfinished_rotation_and_keys_of_former_servers_are_warnings() {
    let mut facts = three();
    let ca = facts.ca.as_mut().unwrap();
    ca.waiting_for = vec!["n3".to_owned()];
    ca.ca_key_known_to = vec!["n0".to_owned()];
    ca.seal_key_known_to = vec!["n0".to_owned()];
    assert_eq!(problems(&facts), [all("cluster CA", Warn), all("cluster CA", Warn)]);
    facts.ca.as_mut().unwrap().recovery_key.clear();
    assert_eq!(problems(&facts).len(), 3);
    facts.ca = Err(Obstacle::new(Cause::Unsupported, "release 0.4.0"));
    assert_eq!(certificates::cluster_ca(&facts), []);
}

#[test]
fn the_backups_of_the_leader_count() {
    let of_leader = |age_ms, failing| {
        let mut facts = three();
        let backups = v1::BackupSchedule { every_ms: DAY_MS, age_ms, failing, index: 0 };
        upkeep(|upkeep| upkeep.backups = Some(backups))(&mut facts.servers[0]);
        Verdict::of(&backups::schedule(&facts)[0])
    };
    assert_eq!(of_leader(Some(2 * DAY_MS), false), Healthy);
    assert_eq!(of_leader(Some(2 * DAY_MS + 1), false), Warn);
    assert_eq!(of_leader(Some(DAY_MS), true), Fail);
    assert_eq!(of_leader(None, false), Unknown);
    assert_eq!(problems_after(upkeep(|upkeep| upkeep.backups = None)), one("backups", Warn));
}

#[test]
fn a_development_cluster_needs_no_backups() {
    let mut facts = three();
    for server in &mut facts.servers {
        upkeep(|upkeep| (upkeep.backups, upkeep.for_development) = (None, true))(server);
    }
    assert_eq!(backups::schedule(&facts), [Finding::ok("backups", "a development server needs none")]);
}

#[test]
fn backups_in_the_data_directories_are_not_enough() {
    let mut facts = three();
    for server in &mut facts.servers {
        upkeep(|upkeep| upkeep.local_backups = upkeep.backups.take())(server);
    }
    let results = |facts: &_| backups::schedule(facts).iter().map(Verdict::of).collect::<Vec<_>>();
    assert_eq!(results(&facts), [Warn]);
    upkeep(|upkeep| upkeep.local_backups.as_mut().unwrap().failing = true)(&mut facts.servers[2]);
    assert_eq!(results(&facts), [Warn, Warn]);
}

#[test]
fn a_summary_has_the_problems_first_and_fits_the_terminal() {
    let healthy = "\
quorum        ok       3 of 3 voters are alive, 2 needed
leader        ok       n1, in term 3
peer TLS      ok       the servers accept only each other's certificates
certificates  ok       they renew themselves
backups       ok       the newest is 60 s old
other checks  ok       17 more; --all shows every check";
    let summary = |facts: &_, width| -> Vec<_> {
        report::summary(&diagnose(facts), width).iter().map(|line| line.render(false)).collect()
    };
    assert_eq!(summary(&three(), None).join("\n"), healthy);
    assert_eq!(report::full(&diagnose(&three()), None).len(), 22);

    let mut facts = three();
    facts.servers[1..].iter_mut().for_each(|server| hide(server, Cause::Credential));
    let lines = summary(&facts, Some(80));
    let begin = "\
diagnosis     unknown  n2, n3: no way
                       To do: give a credential that may read `operator`, with
                       --token-file or --context
other checks  unknown  not measured, or not on every server: certificates,";
    assert_eq!(lines[..4].join("\n"), begin);
    assert!(lines.iter().all(|line| line.chars().count() <= 80), "{lines:#?}");
}

/// A healthy cluster with `count` servers.
fn of(count: u64) -> ClusterFacts {
    let mut facts = ClusterFacts {
        servers: (1..=count).map(server).collect(),
        has_quorum: true,
        voters: None,
        mirror: Ok(None),
        links: Ok(Vec::new()),
        outages: Ok(v1::GetOverviewResponse::default()),
        syncs: Ok(Vec::new()),
        governance: Ok(v1::GovernanceStatusResponse {
            mode: v1::GovernanceMode::Writes.into(),
            ..Default::default()
        }),
        exposed_secrets: Ok(0),
        mesh_root_expires_ms: None,
        used: Ok(crate::used_credentials::UsedCredentials::default()),
        ca: Ok(v1::GetClusterCaResponse {
            generation: 1,
            recovery_key: vec![7; 32].into(),
            ..v1::GetClusterCaResponse::default()
        }),
    };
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
    members::quorum(facts).into_iter().map(|finding| finding.text).collect()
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
    down(&mut facts.servers[3]);
    assert_eq!(quorum_of(&facts), ["3 of 3 voters are alive, 2 needed"]);
    assert_eq!(problems(&facts), [("members", "n4".to_owned(), Fail)], "its death costs no quorum");
    // A failed voter does.
    down(&mut facts.servers[2]);
    assert_eq!(quorum_of(&facts), ["2 of 3 voters are alive, 2 needed: one more failure stops the cluster"]);
}

#[test]
fn without_a_list_of_voters_each_members_own_role_counts() {
    let mut facts = of(4);
    status(&mut facts.servers[3]).role = v1::Role::Learner.into();
    assert_eq!(problems(&facts), [], "it says that it learns");
    down(&mut facts.servers[3]);
    assert_eq!(quorum_of(&facts).len(), 2, "it may be a voter");
}

#[test]
fn a_server_without_its_old_directory_does_not_count_as_the_old_voter() {
    let mut facts = three();
    for server in &mut facts.servers {
        server.member.votes = Some(true);
    }
    let wiped = status(&mut facts.servers[1]);
    wiped.id = 9;
    wiped.role = v1::Role::Learner.into();
    assert_eq!(quorum_of(&facts), ["2 of 3 voters are alive, 2 needed: one more failure stops the cluster"]);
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
    let new = status(&mut facts.servers[1]);
    new.id = 9;
    new.role = v1::Role::Learner.into();
    let one_is_missing = ["2 of 3 voters are alive, 2 needed: one more failure stops the cluster"];
    assert_eq!(quorum_of(&facts), one_is_missing);
    // The same if only the members' own roles are known.
    for server in &mut facts.servers {
        server.member.votes = None;
    }
    assert_eq!(quorum_of(&facts), one_is_missing);
}

#[test]
fn each_fault_of_a_server_is_found() {
    assert_eq!(problems_after(|server| status(server).leader.clear()), one("leader", Fail));
    assert_eq!(problems_after(|server| status(server).term = 4), [all("leader", Warn)]);
    assert_eq!(problems_after(answer(|answer| answer.ready = false)), one("lag", Fail));
    assert_eq!(problems_after(answer(|answer| answer.apply_stuck_ms = 5_000)), one("lag", Fail));
    assert_eq!(problems_after(answer(|answer| answer.committed = 30_000)).len(), 3, "all are behind it");
    assert_eq!(problems_after(answer(|answer| answer.digest_mismatches = 1)), one("digests", Fail));
    assert_eq!(
        problems_after(answer(|answer| answer.marks[0].digest = vec![8; 16].into())),
        one("digests", Fail)
    );
    assert_eq!(problems_after(answer(|answer| answer.disk = None)), one("disk space", Unknown));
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
    let memory = |state_mib: u64, capacity_mib: Option<u64>| {
        problems_after(answer(move |answer| {
            let memory = answer.memory.as_mut().unwrap();
            (memory.state, memory.state_capacity) = (state_mib << 20, capacity_mib.map(|mib| mib << 20));
        }))
    };
    assert_eq!(memory(150, Some(192)), []);
    assert_eq!(memory(160, Some(192)), [("memory", String::new(), Warn)]);
    assert_eq!(memory(192, Some(192)), [("memory", String::new(), Fail)]);
    assert_eq!(memory(160, None), [("memory", String::new(), Warn)], "the others know the capacity");
    let smaller = answer(|answer| {
        let memory = answer.memory.as_mut().unwrap();
        (memory.state, memory.state_fitting) = (110 << 20, 128 << 20);
    });
    assert_eq!(problems_after(smaller), one("memory", Warn));
    let files = |open, limit| answer(move |answer| answer.open_files = Some(v1::OpenFiles { open, limit }));
    assert_eq!(problems_after(files(90, 1_024)), one("open files", Warn));
    assert_eq!(problems_after(files(900_000, 1 << 20)), one("open files", Warn));
    assert_eq!(problems_after(|server| server.member.version = "0.2.0".to_owned()), [all("versions", Warn)]);
    assert_eq!(problems_after(answer(|answer| answer.rules = RULES_KNOWN + 1)), one("versions", Fail));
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
    assert_eq!(problems_after(probed(None)), one("log", Unknown));
}

#[test]
fn a_loopback_address_is_named_whatever_answers_there() {
    for cause in [Cause::Closed, Cause::OtherServer, Cause::Tls, Cause::Starting] {
        let mut facts = three();
        let server = &mut facts.servers[1];
        hide(server, cause);
        server.member.grpc_address = "127.0.0.1:8502".to_owned();
        server.ports[0].address = "127.0.0.1:8502".to_owned();
        assert_eq!(problems(&facts), one("ports", Warn), "{cause:?}");
        assert!(network::ports(&facts)[0].text.contains("loopback"), "{cause:?}");
    }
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
    let finding = diagnose(&facts).into_iter().find(|finding| finding.subject == CHECK).unwrap();
    assert!(finding.text.contains("n3 at 10.0.0.3:8300"), "{finding:?}");
}

#[test]
fn the_last_year_of_the_root_of_the_mesh_is_a_warning() {
    let mut facts = three();
    let now = facts.reached().next().unwrap().1.answer.wall_ms;
    facts.mesh_root_expires_ms = Some(now + 366 * DAY_MS);
    assert_eq!(problems(&facts), []);
    facts.mesh_root_expires_ms = Some(now + 364 * DAY_MS);
    assert_eq!(problems(&facts), [("mesh CA", String::new(), Warn)]);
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
    let measured: Vec<_> = agents::host_problems(&facts).into_iter().map(|finding| finding.text).collect();
    assert_eq!(measured, ["web7: web is refused", "2 more problems"]);
}

#[test]
fn an_overload_is_shown_for_ten_minutes() {
    let mut facts = three();
    for (server, ago) in facts.servers.iter_mut().zip([Some(4_000), Some(600_000), None]) {
        server.answer.as_mut().unwrap().answer.host_overload_ms = ago;
    }
    let [finding] = &agents::overload(&facts)[..] else { panic!("one server is overloaded") };
    assert!(finding.text.contains("last 4 s ago; leases of hosts are extended"), "{}", finding.text);
}

#[test]
fn a_dry_run_fails_unless_it_is_known_to_expose_no_secret() {
    let unknown = Err(Obstacle::from(spine_client::Error::NoLeader));
    for (exposed_secrets, expected) in [(Ok(0), Warn), (Ok(2), Fail), (unknown, Fail)] {
        let mut facts = ClusterFacts { exposed_secrets, ..of(3) };
        facts.governance.as_mut().unwrap().dry_run = true;
        assert_eq!(problems(&facts), [("mode", String::new(), expected)]);
    }
}
