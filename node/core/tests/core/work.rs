//! Bounds on the work of commands. The tests hold counted steps, never times. Unit tests count
//! the rows that are really visited.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

#[path = "../../examples/worst_cases/commands.rs"]
mod commands;
#[expect(dead_code, reason = "only the benchmark of queries reads the older revision")]
#[path = "../../examples/worst_cases/fixture.rs"]
mod fixture;

use spine_core::{
    Command, ConfigKind, Delete, GovernanceChange, Guard, KeyRange, Outcome, Query, RULES_KNOWN, ReadKeys,
    ReadTxn, Rejection, ResolvePreparedQuery, Revision, State, Status, Txn, TxnOp,
    access::{Access, Need, Resource, needs},
    etcd::{KeyDelete, KeyOp, NestedTxn},
    limits,
    snapshot::{Header, Restore, chunks},
    stored::{ConfigChange, ConfigKey},
    work::{EntryWork, Work},
};

use self::{
    commands::{key_put, nested, policy},
    fixture::{Fixture, config, count_at, first_keys, governance, key, protocol, put, resolver, router, run},
};
use crate::script::restore;

/// Last feature level without a bound on the work.
const OLD_LEVEL: u32 = 7;

fn state_with(commands: impl IntoIterator<Item = Command>) -> State {
    let mut state = State::new().with_newest_rules();
    run(&mut state, commands);
    state
}

/// State after a log of [`OLD_LEVEL`], whose commands may be beyond today's bounds.
fn replayed(commands: impl IntoIterator<Item = Command>) -> State {
    let mut state = State::new();
    run(&mut state, [Command::RulesRaise(OLD_LEVEL)].into_iter().chain(commands));
    state
}

/// The same state after an upgrade.
fn upgraded(commands: impl IntoIterator<Item = Command>) -> State {
    let mut state = replayed(commands);
    run(&mut state, [Command::RulesRaise(RULES_KNOWN)]);
    state
}

fn keys(count: usize) -> impl Iterator<Item = Command> {
    (0..count).map(|number| Command::Put(put(key(number), 1)))
}

fn result(state: &State, command: &Command) -> Result<Outcome, Rejection> {
    let mut batch = state.clone().apply(&fixture::entry([command.clone()]));
    batch.applied.remove(0).result
}

/// Checks that the leader refuses a command at every feature level, and that an old log with it keeps its
/// result.
fn check_refusal(before: impl IntoIterator<Item = Command>, command: &Command, limit: &impl ToString) {
    let mut state = replayed(before);
    let refusal = state.check_work(command).unwrap_err();
    assert!(refusal.to_string().contains(&format!(" {} ", limit.to_string())), "{refusal}");
    result(&state, command).unwrap();
    run(&mut state, [Command::RulesRaise(RULES_KNOWN)]);
    assert_eq!(result(&state, command), Err(refusal));
}

#[test]
fn the_worst_entries_stay_within_the_bound() {
    let fixture = Fixture::new(1_000);
    let mut beyond = Vec::new();
    for case in commands::all(&fixture) {
        let (entry, steps) = case.entry();
        fixture::apply(&mut case.state.clone(), &entry);
        if steps > limits::ENTRY_WORK_MAX {
            assert_eq!(entry.requests.len(), 1, "{}", case.name);
            beyond.push(case.name);
        }
    }
    let is_deletion = |name: &String| name.contains("remove") || name.contains("delet");
    assert!(beyond.iter().all(is_deletion), "{beyond:?}");
}

#[test]
fn an_entry_takes_requests_up_to_its_bound_and_at_least_one() {
    let admitted = |steps: &[u64]| {
        let mut entry = EntryWork::default();
        steps.iter().take_while(|steps| entry.admit(Work(**steps))).count()
    };
    assert_eq!(admitted(&[limits::ENTRY_WORK_MAX - 1, 1, 1]), 2);
    assert_eq!(admitted(&[limits::ENTRY_WORK_MAX + 1, 1]), 1);
}

#[test]
fn many_counts_at_an_old_revision_are_refused() {
    let counts = (0..22_500).map(|n| KeyOp::Read(count_at(first_keys(1_000 + n), Revision(1))));
    let txn = Command::NestedTxn(nested(counts.chain([key_put("x".into(), Some(1))])));
    check_refusal(keys(2_000), &txn, &limits::COMMAND_WORK_MAX);
}

#[test]
fn plain_reads_at_an_old_revision_are_bounded() {
    let read = TxnOp::Read(ReadKeys {
        range: KeyRange::all(),
        revision: Some(Revision(1)),
        limit: Some(1),
        required: false,
    });
    let txn = Txn { then: vec![read; limits::TXN_OPS_MAX], ..Txn::default() };
    check_refusal(keys(2_000), &Command::Txn(txn.clone()), &limits::COMMAND_WORK_MAX);
    let of_catalog =
        spine_core::CatalogTxn { ops: txn.then.iter().cloned().map(spine_core::CatalogOp::Keys).collect() };
    check_refusal(keys(2_000), &Command::CatalogTxn(of_catalog), &limits::COMMAND_WORK_MAX);

    // Without writes the limit is wider. Each compared byte counts, too.
    let state = state_with(keys(3_000));
    ReadTxn(txn).ask(&state).value.unwrap();
    let compare = spine_core::Compare {
        range: KeyRange::all(),
        relation: spine_core::Relation::Equal,
        operand: spine_core::Operand::Value(fixture::bytes(limits::TXN_BYTES_MAX - 100)),
    };
    let txn = Txn { when: vec![compare], ..Txn::default() };
    let refusal = ReadTxn(txn).ask(&state).value.unwrap_err().to_string();
    assert!(refusal.contains(&limits::READ_TXN_WORK_MAX.to_string()), "{refusal}");
}

#[test]
fn usual_transactions_cost_the_same_in_any_state() {
    let steps = |count| {
        let state = state_with(keys(count));
        let newest = Revision(state.revision().0 - 1);
        let txn = NestedTxn {
            then: vec![key_put(key(1), Some(100)), KeyOp::Read(count_at(KeyRange::all(), newest))],
            ..NestedTxn::default()
        };
        state.check_work(&Command::NestedTxn(txn)).unwrap()
    };
    assert_eq!(steps(200), Work(391));
    assert_eq!(steps(4_000), steps(200));
}

#[test]
fn a_transaction_has_about_2000_puts_at_most() {
    let puts = |count| Command::NestedTxn(nested((0..count).map(|n| key_put(key(n), Some(100)))));
    state_with([]).check_work(&puts(1_990)).unwrap();
    check_refusal([], &puts(2_001), &limits::COMMAND_WORK_MAX);
}

#[test]
fn full_transactions_and_steps_of_a_restore_are_accepted() {
    let ops = limits::TXN_OPS_MAX;
    let puts: Vec<_> = (0..ops).map(|n| TxnOp::Put(put(key(n), 4_000))).collect();
    let plain = Txn { then: puts.clone(), otherwise: puts, ..Txn::default() };
    let inner = |n: usize| {
        let puts = || (0..7).map(|at| key_put(key(7 * n + at), Some(100))).collect();
        KeyOp::Txn(NestedTxn { then: puts(), otherwise: puts(), ..NestedTxn::default() })
    };
    let outer = NestedTxn { then: (0..ops - 7).map(inner).collect(), ..NestedTxn::default() };
    let state = state_with([]);
    let restoration = restore::steps(&state, &state_with(keys(3_000))).unwrap().concat();
    let transactions = [Command::Txn(plain), Command::NestedTxn(outer)];
    for command in transactions.iter().chain(&restoration) {
        assert!(state.check_work(command).unwrap() <= Work(limits::ENTRY_WORK_MAX));
        result(&state, command).unwrap();
    }
}

#[test]
fn deletions_are_never_refused() {
    let count = 7_000;
    let state = state_with(keys(count));
    let each = (0..count).map(|number| {
        KeyOp::Delete(KeyDelete { range: KeyRange::one(key(number)), returns_previous: false })
    });
    let all = Delete { range: KeyRange::all(), guard: Guard::Always };
    for command in [Command::NestedTxn(nested(each)), Command::Delete(all)] {
        assert!(state.check_work(&command).unwrap() > Work(limits::COMMAND_WORK_MAX));
        result(&state, &command).unwrap();
    }
}

#[test]
fn many_routes_to_many_targets_are_cheap() {
    let state = state_with([protocol("http"), resolver("web", 4_000)]);
    let routes = router("web", vec![String::new(); 3_000]);
    assert!(state.check_work(&routes).unwrap() < Work(limits::COMMAND_WORK_MAX / 4));
    result(&state, &routes).unwrap();
}

#[test]
fn a_chain_has_a_greatest_number_of_targets() {
    let half = limits::CHAIN_TARGETS_MAX / 2;
    let before = [protocol("http"), resolver("a", half), resolver("b", half)];
    check_refusal(before, &router("a", ["b".into()]), &limits::CHAIN_TARGETS_MAX);
}

#[test]
fn the_chains_of_one_change_have_a_bound_that_spares_removals() {
    let routers = (0..16).map(|n| router(&format!("r{n}"), vec!["a".into(); 10_000]));
    let before: Vec<_> = [protocol("http"), resolver("a", 0)].into_iter().chain(routers).collect();
    check_refusal(before.clone(), &resolver("a", 1), &limits::COMMAND_WORK_MAX);
    let state = upgraded(before);
    let removal = ConfigChange::Remove(ConfigKey::new(ConfigKind::ServiceResolver, "a"));
    for command in [config(removal), protocol("grpc"), resolver("a", 0)] {
        state.check_work(&command).unwrap();
        result(&state, &command).unwrap();
    }
}

#[test]
fn few_large_chains_depend_on_one_entry() {
    let wide =
        |name: &str, count| router(name, (1..count).map(|n| format!("{name}-{n}")).chain(["a".into()]));
    let routers = (0..15).map(|n| wide(&format!("r{n}"), 990));
    let before: Vec<_> =
        [protocol("http"), router("c", ["a".into(), "d".into()])].into_iter().chain(routers).collect();
    check_refusal(before.clone(), &wide("b", 990), &limits::COMMAND_WORK_MAX);
    // This entry doesn't refer to `a`, but makes a chain large that does.
    check_refusal(before.clone(), &resolver("d", 990), &limits::COMMAND_WORK_MAX);

    let state = upgraded(before);
    let small = usize::try_from(limits::SMALL_CHAIN_WORK_MAX / 40).unwrap();
    for command in [wide("b", small), resolver("d", small), resolver("e", 990)] {
        state.check_work(&command).unwrap();
    }
}

#[test]
fn an_old_chain_with_too_many_targets_does_not_stop_its_neighbours() {
    let half = limits::CHAIN_TARGETS_MAX / 2;
    let old = router("a", ["b".into(), "db".into()]);
    let state = upgraded([protocol("http"), resolver("a", half), resolver("b", half), old]);
    let neighbour = router("c", (0..30).map(|n| format!("c-{n}")).chain(["db".into()]));
    state.check_work(&neighbour).unwrap();
}

#[test]
fn redirects_are_followed_once_for_all_chains() {
    let redirect = |number: usize| {
        let mut resolver = spine_core::stored::ServiceResolver::default();
        resolver.redirect.get_or_insert_default().to.service = format!("s{}", number + 1).into();
        let mut entry = spine_core::ConfigEntry::default();
        (entry.kind, entry.name) = (ConfigKind::ServiceResolver, format!("s{number}").into());
        entry.part = spine_core::stored::ChainPart::Resolver(resolver);
        config(ConfigChange::Set(entry))
    };
    let routers = (0..400).map(|n| router(&format!("r{n}"), ["s0".into()]));
    let before = [protocol("http")].into_iter().chain((0..30).map(redirect));
    let state = state_with(before.chain(routers));
    // Following 30 redirects for each router would take 120,000 steps.
    assert!(state.check_work(&resolver("s30", 0)).unwrap() < Work(100_000));
}

#[test]
fn a_backup_beyond_the_limits_is_restored() {
    let half = limits::CHAIN_TARGETS_MAX / 2;
    let beyond =
        replayed([protocol("http"), resolver("a", half), resolver("b", half), router("a", ["b".into()])]);
    let mut state = state_with([]);
    for command in &restore::steps(&state, &beyond).unwrap().concat() {
        // The right to a service isn't enough to exceed the limits.
        let need = Need::unnamed(Access::Write, Resource::Governance);
        assert!(needs(command, &state).contains(&need));
        state.check_work(command).unwrap();
        run(&mut state, [command.clone()]);
    }
    assert_eq!(restore::steps(&state, &beyond).unwrap().concat().len(), 0);
}

#[test]
fn many_alias_checks_change_without_recursion() {
    let fixture = Fixture::new(100);
    let mut state = fixture.after((100..140).map(|number| commands::aliases(number, 1)));
    run(&mut state, [commands::failure(1)]);
    let critical = state.health().checks().filter(|check| check.status == Status::Critical);
    assert_eq!(critical.count(), 1 + 40 * limits::CHECKS_PER_REGISTRATION_MAX);
}

#[test]
fn a_template_answers_to_names_of_a_bounded_length() {
    let state = state_with([commands::template(0)]);
    let answers = |length| {
        let name = format!("q0-{}", "x".repeat(length));
        ResolvePreparedQuery(name.into()).ask(&state).value.is_some()
    };
    assert!(answers(limits::QUERY_NAME_BYTES_MAX) && !answers(limits::QUERY_NAME_BYTES_MAX + 1));
}

#[test]
fn derived_tables_follow_changes_and_snapshots() {
    let named = |number, name: &str| {
        let mut policy = policy(number, 1);
        policy.name = name.into();
        governance(GovernanceChange::SetPolicy(policy))
    };
    let removal = governance(GovernanceChange::RemovePolicy("p2".into()));
    let policies = [named(1, "old"), named(1, "new"), named(2, "removed"), removal];
    let chains = [protocol("http"), router("a", ["B".into()])];
    let live = state_with(policies.into_iter().chain(chains));
    let mut restore = Restore::new(Header::of(&live)).unwrap();
    for chunk in chunks(&live) {
        restore.push(&chunk).unwrap();
    }
    for state in [restore.finish().unwrap(), live] {
        for (name, is_free) in [("old", true), ("removed", true), ("new", false)] {
            assert_eq!(result(&state, &named(3, name)).is_ok(), is_free, "{name}");
        }
        // The router is found from its destination.
        let mut defaults = spine_core::ConfigEntry::default();
        (defaults.name, defaults.part) = ("b".into(), spine_core::stored::ChainPart::Protocol("tcp".into()));
        let refusal = result(&state, &config(ConfigChange::Set(defaults))).unwrap_err();
        assert!(refusal.to_string().contains("inconsistent protocols"), "{refusal}");
    }
}
