//! A restore in steps: it fits or is refused at once, and needs no more memory than the larger of two states.

use spine_core::{
    Command, Entry, Guard, InstanceId, KeyRange, NodeName, Put, Rejection, Repeat, Request, State, Time,
    WallTime,
    access::{Access, Need, Resource, needs},
    codec, limits,
    state::restore_plan::{PlanError, Planner, Survey},
};

use crate::script::{requests_of, restore::steps};

const MIB: u64 = 1 << 20;

fn command(line: &str) -> Command {
    requests_of(line).expect("a command").remove(0).command
}

fn try_apply(state: &mut State, command: Command) -> Result<usize, Rejection> {
    let entry = Entry { time: Time(1), wall: WallTime(1), requests: vec![Request::internal(command)] };
    let mut batch = state.apply(&entry);
    batch.applied.remove(0).result.map(|_| batch.events.len())
}

fn state_with(commands: impl IntoIterator<Item = Command>) -> State {
    let mut state = State::new().with_newest_rules();
    for command in commands {
        try_apply(&mut state, command).expect("it is accepted");
    }
    state
}

fn keys(prefix: &str, count: usize, bytes: usize) -> impl Iterator<Item = Command> {
    (0..count).map(move |n| {
        let (key, value) = (format!("{prefix}/{n}").into(), vec![7; bytes].into());
        Command::Put(Put { key, value, flags: 0, lease: None, guard: Guard::Always, repeat: Repeat::Skip })
    })
}

/// Instances on one node. Their checks sort in the opposite order.
fn instances(node: &str, count: usize, tag_bytes: usize) -> impl Iterator<Item = Command> {
    let model =
        command(&format!("register {node} node-address=h service=web 'c@web:ttl:60s,status=passing'"));
    let Command::Register(model) = model else { unreachable!("it is one") };
    (0..count).map(move |n| {
        let (mut register, id) = (model.clone(), InstanceId::parse(&format!("i{n:05}")).expect("an id"));
        register.checks[0].id = spine_core::CheckId::parse(&format!("c{:05}", 99_999 - n)).expect("an id");
        register.checks[0].service = Some(id.clone());
        let service = register.service.as_mut().expect("it has one");
        (service.id, service.tags) = (id, vec!["t".repeat(tag_bytes).into()]);
        Command::Register(register)
    })
}

/// Restores, and returns the most live memory on the way.
fn restore(state: &mut State, saved: &State, capacity: Option<u64>) -> Result<u64, Rejection> {
    let mut rows = Survey::new(state, capacity).of_state(saved).expect("valid rows");
    let mut planner = Planner::begin(state, &mut rows, capacity).map_err(|error| match error {
        PlanError::Refused(rejection) => rejection,
        PlanError::Unreadable(why) => panic!("{why}"),
    })?;
    let mut peak = state.memory().live;
    while let Some(step) = planner.next_step(state, &mut rows).expect("valid rows") {
        assert!(step.iter().map(codec::encoded_len).sum::<u64>() < 4 * MIB);
        for command in step.into_iter().rev() {
            assert!(!command.grows(), "{command:?}");
            let events = try_apply(state, command).expect("a restore that has begun isn't refused");
            assert!(events < 1_500, "{events}");
            peak = peak.max(state.memory().live);
        }
    }
    assert_eq!(content(state), content(saved));
    Ok(peak)
}

fn content(state: &State) -> u64 {
    let keys: Vec<_> = state.kv().rows(&KeyRange::all()).map(|(key, row)| (key, row.value.clone())).collect();
    let nodes: Vec<_> = state.catalog().nodes().map(|node| (&node.name, &node.definition)).collect();
    let instances: Vec<_> = state.catalog().instances().map(|row| (&row.node, &row.service)).collect();
    let checks = state.health().checks().map(|check| (check.key(), check.instance_key(), check.status));
    codec::content_hash(&(keys, nodes, instances, checks.collect::<Vec<_>>()))
}

#[test]
fn no_state_on_the_way_is_larger_than_the_first_and_the_last() {
    let states: Vec<_> = [
        keys("a", 40, 150_000).collect::<Vec<_>>(),
        keys("z", 3_000, 1_500).collect(),
        instances("a", 1_200, 1_000).collect(),
        instances("z", 1_200, 1_000).collect(),
        instances("z", 1_200, 1).chain(keys("a", 30, 150_000)).collect(),
    ]
    .into_iter()
    .map(state_with)
    .collect();
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (2, 3), (3, 2), (3, 4), (4, 3)] {
        let mut state = states[from].clone();
        let peak = restore(&mut state, &states[to], None).unwrap();
        let larger = states[from].memory().live.max(state.memory().live);
        assert!(peak <= larger + MIB, "from {from} to {to}: {peak} of {larger}");
    }
}

#[test]
fn a_full_cluster_takes_its_own_snapshot_and_no_larger_one() {
    let saved = state_with(keys("a", 60, 400_000));
    let capacity = saved.memory().live - limits::RESTORE_EXCESS_BYTES_MAX / 2;
    let small = || state_with(keys("b", 1, 1));
    for mut state in [small(), state_with(keys("b", 60, 400_000))] {
        assert!(restore(&mut state, &saved, Some(capacity)).is_ok());
    }
    let capacity = saved.memory().live - limits::RESTORE_EXCESS_BYTES_MAX - MIB;
    let refused = restore(&mut small(), &saved, Some(capacity));
    assert!(matches!(refused, Err(Rejection::MemoryFull { .. })), "{refused:?}");
    // A state that is too large already doesn't get worse.
    assert!(restore(&mut state_with(keys("b", 61, 400_000)), &saved, Some(MIB)).is_ok());
}

#[test]
fn a_used_up_quota_stops_no_step() {
    let full = |prefix| {
        let mut state = state_with([Command::QuotaSet(limits::STATE_QUOTA_MIN)]);
        assert!(keys(prefix, 99, 500_000).any(|put| try_apply(&mut state, put).is_err()));
        state
    };
    restore(&mut full("a"), &full("b"), None).unwrap();
}

#[test]
fn an_instance_with_more_checks_than_one_registration_is_restored() {
    let check = |n| command(&format!("register n node-address=h service=web 'c{n}@web:ttl:60s'"));
    let saved = state_with((0..=limits::CHECKS_PER_REGISTRATION_MAX).map(check));
    restore(&mut state_with([]), &saved, None).unwrap();
}

#[test]
fn what_clients_register_meanwhile_stays() {
    let (mut state, saved) = (state_with(instances("old", 1, 1)), State::new());
    let mut rows = Survey::new(&state, None).of_state(&saved).unwrap();
    let mut planner = Planner::begin(&state, &mut rows, None).unwrap();
    let mut step = Some(instances("new", 1, 1).collect::<Vec<_>>());
    while let Some(commands) = step {
        for command in commands {
            try_apply(&mut state, command).unwrap();
        }
        step = planner.next_step(&state, &mut rows).unwrap();
    }
    let nodes: Vec<_> = state.catalog().instances().map(|row| row.node.clone()).collect();
    assert_eq!(nodes, [NodeName::parse("new").unwrap()]);
}

#[test]
fn no_keys_are_restored_between_the_removal_of_instances_and_their_registration() {
    let state = state_with(instances("old", 1, 1).chain(keys("a", 20, 150_000)));
    let saved = state_with(instances("new", 1, 1).chain(keys("z", 20, 150_000)));
    let commands = steps(&state, &saved).unwrap().concat();
    let mut are_keys: Vec<_> = commands.iter().map(|command| command.name() == "keys_restore").collect();
    are_keys.dedup();
    assert_eq!(are_keys, [true, false, true]);
}

#[test]
fn instances_are_removed_from_a_node_whose_agent_returns_during_the_restore() {
    let agent = "registration h node-id=b node-address=10.0.0.8 'serfHealth:ttl:30s,status=passing' \
                 host-lease=yes existing=overwrite agent=new";
    // The agent returns after each of the first steps. After later ones its node is gone already.
    for returns_after in 0..12 {
        let mut state = state_with([command("register h node-address=10.0.0.8 service=web")]);
        let mut rows = Survey::new(&state, None).of_state(&State::new()).unwrap();
        let mut planner = Planner::begin(&state, &mut rows, None).unwrap();
        for number in 0.. {
            let Some(step) = planner.next_step(&state, &mut rows).unwrap() else { break };
            for command in step.into_iter().chain((number == returns_after).then(|| command(agent))) {
                try_apply(&mut state, command).unwrap();
            }
        }
        assert_eq!(state.catalog().instances().count(), 0, "{returns_after}");
    }
}

#[test]
fn a_step_needs_the_right_to_governance_beside_those_of_its_command() {
    let (state, plain) = (state_with([]), command("register n node-address=h service=web"));
    let governance = Need::unnamed(Access::Write, Resource::Governance);
    let expected = [vec![governance], needs(&plain, &state)].concat();
    assert_eq!(needs(&plain.into_restore_step(), &state), expected);
}
