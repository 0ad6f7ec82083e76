//! How a cluster gets public discovery: by an upgrade, and by etcd's `auth enable`.

use spine_core::{
    Command, Entry, GovernanceChange, GovernanceUpdate, Request, State, Time, WallTime,
    access::{ANONYMOUS, Policy, Token},
};

use crate::script::requests_of;

const IDENTITY: [&str; 2] = ["identity set_ca 1", "identity register server s1"];
const ETCD_ROOT: [&str; 2] = ["governance auth add", "governance auth grant"];

fn apply(state: &mut State, command: Command) {
    let requests = vec![Request::internal(command)];
    let batch = state.apply(&Entry { time: Time(0), wall: WallTime(0), requests });
    assert!(batch.applied[0].result.is_ok(), "{:?}", batch.applied);
}

fn command(line: &str) -> Command {
    requests_of(line).expect("a command").remove(0).command
}

/// Cluster that was founded at a feature level in a mode.
fn cluster(level: u32, mode: &str, lines: &[&str]) -> State {
    let mut state = State::new();
    apply(&mut state, Command::RulesRaise(level));
    if mode != "open" {
        apply(&mut state, command(&format!("governance settings mode={mode}")));
    }
    for line in lines {
        apply(&mut state, command(line));
    }
    state
}

fn mode(state: &State) -> &'static str {
    state.governance().settings().content.mode_words()
}

#[test]
fn an_upgrade_closes_the_keys_only_where_nobody_chose_the_mode() {
    let (all, writes) = ("governance settings mode=all", "governance settings mode=writes");
    let cases: [(&str, &[&str], &str); 6] = [
        ("writes", &[], "all --keep-discovery"),
        ("writes", &["governance settings mode=writes grants-from=5"], "all --keep-discovery"),
        ("writes", &[all, writes], "writes"),
        ("open", &[writes], "writes"),
        ("open", &[], "open"),
        ("all", &[], "all"),
    ];
    for (founded, lines, expected) in cases {
        let mut state = cluster(10, founded, &[&IDENTITY, lines].concat());
        assert_eq!(state.awaits_public_discovery(), expected == "all --keep-discovery");
        assert_eq!(mode(&state.clone().migrated(WallTime(0))), expected, "restored: {founded} {lines:?}");
        apply(&mut state, Command::RulesRaise(11));
        assert_eq!(mode(&state), expected, "{founded} {lines:?}");
    }
}

#[test]
fn a_cluster_without_identities_or_of_the_new_level_keeps_the_mode_writes() {
    let mut state = cluster(10, "writes", &[]);
    apply(&mut state, Command::RulesRaise(11));
    assert_eq!(mode(&state), "writes");
    assert_eq!(mode(&cluster(11, "writes", &IDENTITY).migrated(WallTime(0))), "writes");
}

#[test]
fn a_recorded_choice_keeps_the_mode_and_leaves_no_policy_behind() {
    let mut state = cluster(10, "writes", &IDENTITY);
    let choice = state.choice_of_mode_writes().expect("the cluster awaits the switch");
    apply(&mut state, Command::Governance(GovernanceUpdate::always(choice).into()));
    assert_eq!(state.choice_of_mode_writes(), None);
    apply(&mut state, Command::RulesRaise(11));
    assert_eq!((mode(&state), state.governance().policies().len()), ("writes", 0));
}

#[test]
fn public_discovery_replaces_the_policy_of_release_0_7_unless_that_was_edited() {
    let rules =
        ["service", "node", "query"].map(|kind| format!("{kind}_prefix \"\" {{ policy = \"read\" }}\n"));
    let cases = [
        ("all", rules.concat(), "all --keep-discovery", 0),
        ("writes", rules.concat(), "writes", 0),
        ("all", rules[0].clone(), "all", 1),
    ];
    for (founded, text, expected, links) in cases {
        let (mut policy, mut token) = (Policy::default(), Token::default());
        (policy.id, policy.name, policy.text) = ("p1".into(), "anonymous-discovery".into(), text.into());
        (token.accessor, token.links.policies) = (ANONYMOUS.into(), vec!["p1".into()]);
        let mut state = cluster(10, founded, &[]);
        for change in [GovernanceChange::SetPolicy(policy), GovernanceChange::SetToken(token)] {
            apply(&mut state, Command::Governance(GovernanceUpdate::always(change).into()));
        }
        apply(&mut state, Command::RulesRaise(11));
        let anonymous = state.governance().tokens().get(&ANONYMOUS.into()).expect("the token is stored");
        assert_eq!((mode(&state), anonymous.content.links.policies.len()), (expected, links), "{founded}");
    }
}

#[test]
fn with_identities_etcds_auth_neither_hides_services_nor_opens_the_cluster() {
    let (enable, disable) = (command("governance auth enable"), command("governance auth disable"));
    let refusal = |state: &State, command| state.check_proposal(command).unwrap_err().to_string();
    let lines = [&IDENTITY[..], &ETCD_ROOT].concat();
    assert!(refusal(&cluster(10, "writes", &lines), &enable).contains("spine upgrade finalize"));
    for (founded, expected) in [("writes", "all --keep-discovery"), ("all", "all")] {
        let mut state = cluster(11, founded, &lines);
        state.check_proposal(&enable).unwrap();
        apply(&mut state, enable.clone());
        assert_eq!(mode(&state), expected);
        assert!(refusal(&state, &disable).contains("spine governance mode open"));
    }

    let mut state = cluster(11, "open", &ETCD_ROOT);
    for (command, expected) in [(enable, "all"), (disable, "open")] {
        state.check_proposal(&command).unwrap();
        apply(&mut state, command);
        assert_eq!(mode(&state), expected);
    }
}
