//! Agents of hosts: the problems that they report, and which probes others can give them.

use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKind, CheckUpdate, Command, Entry, ExistingChecks,
    HostProblems, InstanceId, InstanceKey, NodeDefinition, NodeName, PlanSidecar, Query, Register,
    Registration, Request, Scope, Service, ServiceName, SidecarChanges, SidecarSource, State, Status,
    Thresholds, Time, Ttl, UpdateSource, WallTime, Weights, host_lease_output,
    limits::{HOST_PROBLEM_BYTES_MAX, HOST_PROBLEMS_MAX, OUTPUT_BYTES_MAX},
};

fn host() -> NodeName {
    NodeName::parse("web7").expect("a name")
}

/// State with a host at 10.0.0.7, whose lease has these notes, and an instance there.
fn state(notes: &str, instance_address: &str) -> State {
    let lease = CheckDefinition {
        id: CheckId::parse("serfHealth").expect("an id"),
        name: "lease".into(),
        notes: notes.into(),
        service: None,
        status: Some(Status::Passing),
        output: "".into(),
        kind: CheckKind::Ttl(Ttl::seconds(30)),
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    let mut details = CheckDetails::default();
    details.host_lease = true;
    let register = Register {
        node: host(),
        node_update: Some(NodeDefinition { address: "10.0.0.7".into(), ..NodeDefinition::default() }),
        service: Some(Service {
            id: InstanceId::parse("a").expect("an id"),
            name: ServiceName::parse("a").expect("a name"),
            kind: "".into(),
            tags: Vec::new(),
            address: instance_address.into(),
            tagged_addresses: [].into(),
            port: 80,
            socket_path: "".into(),
            meta: [].into(),
            weights: Weights::default(),
            enable_tag_override: false,
        }),
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    let registration = Registration::from(register).with_checks([(lease, details)]);
    let mut state = State::new().with_newest_rules();
    let batch = state.apply(&Entry {
        time: Time(1),
        wall: WallTime(1),
        requests: vec![Request::internal(Command::Registration(registration.into()))],
    });
    assert!(batch.applied[0].result.is_ok(), "{:?}", batch.applied);
    state
}

#[test]
fn a_sidecar_that_registers_itself_cannot_probe_the_loopback_of_a_host() {
    for (address, is_on_host) in [
        ("", true),
        ("10.0.0.7", true),
        ("172.17.0.2", true),
        ("127.0.0.1", false),
        ("127.1", false),
        ("::1", false),
        ("::ffff:127.0.0.1", false),
        ("localhost", false),
    ] {
        let plan = PlanSidecar {
            instance: InstanceKey { node: host(), id: InstanceId::parse("a").expect("an id") },
            scope: Scope::Node,
            source: SidecarSource::Itself(SidecarChanges::default()),
        };
        let planned = plan.ask(&state("", address)).value.expect("a plan");
        let on_host = planned.checks.values().any(|details| details.on_host);
        assert_eq!(on_host, is_on_host, "{address}");
    }
}

#[test]
fn the_problems_of_a_host_are_cut_to_their_limits() {
    let long = format!("a\n\u{1b}{}", "é".repeat(HOST_PROBLEM_BYTES_MAX));
    let output = host_lease_output(&vec![long; HOST_PROBLEMS_MAX + 2]);
    assert!(output.len() <= OUTPUT_BYTES_MAX);
    let mut state = state("", "");
    let report = CheckUpdate {
        node: host(),
        check: CheckId::parse("serfHealth").expect("an id"),
        status: Status::Passing,
        output: output.into(),
        source: UpdateSource::Service,
        scope: Scope::Node,
    };
    let report = Command::CheckUpdate(report);
    state.apply(&Entry {
        time: Time(2),
        wall: WallTime(2),
        requests: vec![Request::internal(report.clone())],
    });
    let cut = format!("a  {}", "é".repeat((HOST_PROBLEM_BYTES_MAX - 3) / 2));
    let mut expected = vec![(host(), cut); HOST_PROBLEMS_MAX];
    expected.push((host(), "2 more".to_owned()));
    assert_eq!(HostProblems.ask(&state).value, expected);
    assert!(state.as_renewal(&report).is_some());
}
