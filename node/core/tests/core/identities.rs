//! What servers keep outside of the state follows the changes of identities: judged grants, and waiting reads.

use spine_core::{Batch, Entry, State, Time, Topic, WallTime};

use crate::script::requests_of;

fn apply(state: &mut State, line: &str) -> Batch {
    let requests = requests_of(line).expect("a command");
    let batch = state.apply(&Entry { time: Time(0), wall: WallTime(0), requests });
    assert!(batch.applied[0].result.is_ok(), "{line}: {:?}", batch.applied);
    batch
}

#[test]
fn grants_are_judged_again_when_the_rights_of_an_operator_change() {
    let mut state = State::new().with_newest_rules();
    apply(&mut state, "governance policy p \"write key a\"");
    apply(&mut state, "identity invite i operator policies=p");
    apply(&mut state, "identity enroll i operator alice authority=k");
    for line in ["governance policy p", "governance remove policy p", "governance token t-alice"] {
        let before = state.governance().grant_rules_version();
        apply(&mut state, line);
        assert_ne!(state.governance().grant_rules_version(), before, "{line}");
    }
}

#[test]
fn a_host_that_joins_or_is_revoked_wakes_only_those_that_wait_on_its_own_rights() {
    let mut state = State::new().with_newest_rules();
    apply(&mut state, "identity invite i host");
    for line in ["identity enroll i host web1", "identity revoke host web1"] {
        let events = apply(&mut state, line).events;
        let wakes = |topic| events.iter().any(|event| event.change.touches(&topic));
        assert!(wakes(Topic::Governance) && wakes(Topic::Rights("t-web1".into())), "{line}");
        assert!(!wakes(Topic::Rights("other".into())), "{line}");
    }
}
