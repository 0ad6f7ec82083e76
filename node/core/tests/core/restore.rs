//! A restore turns any config entries into any others, whatever order its steps need.

use proptest::{prelude::*, string::string_regex, test_runner::RngSeed};
use spine_core::{
    ConfigEntriesOfKind, ConfigEntry, ConfigKind, Entry, Query, Rejection, Request, State, Time, WallTime,
    limits::RESTORE_PASSES_MAX,
};

use crate::script::{requests_of, restore::steps};

/// Changes in the language of the scripts. Many are refused, so what is stored is valid.
const CHANGE: &str = concat!(
    "config_entry (set service-resolver [abc] subsets=v[12]( failover='\\*:[abc]/v[12]')?",
    "|set service-resolver [abc] subsets=v1( failover='\\*:[abc]/v1')?",
    "|set service-resolver [abc] redirect='[abc](/v[12])?'",
    "|set service-(router [abc] routes='|splitter [abc] splits='10000:)[abc](/v[12])?'",
    "|set (service-defaults [abc]|proxy-defaults global) protocol=(http|http|grpc|tcp)",
    "|remove service-(defaults|resolver|splitter|router) [abc])"
);

fn apply(state: &mut State, requests: Vec<Request>) -> bool {
    let batch = state.apply(&Entry { time: Time(1), wall: WallTime(1), requests });
    batch.applied.iter().all(|applied| applied.result.is_ok())
}

fn state_after(lines: &[String]) -> State {
    let mut state = State::new().with_newest_rules();
    for line in lines {
        apply(&mut state, requests_of(line).expect("a command"));
    }
    state
}

fn entries(state: &State) -> Vec<ConfigEntry> {
    use ConfigKind::{ProxyDefaults, ServiceDefaults, ServiceResolver, ServiceRouter, ServiceSplitter};
    let kinds = [ProxyDefaults, ServiceDefaults, ServiceResolver, ServiceSplitter, ServiceRouter];
    let rows = kinds.into_iter().flat_map(|kind| ConfigEntriesOfKind(kind).ask(state).value);
    rows.map(|row| row.content.clone()).collect()
}

/// Restores with the commands of each step in reverse, because their order must not matter.
fn restore(mut state: State, saved: &State) -> Result<(), Rejection> {
    for step in steps(&state, saved)? {
        assert!(apply(&mut state, step.into_iter().rev().map(Request::internal).collect()));
    }
    assert_eq!(entries(&state), entries(saved));
    Ok(())
}

fn changes() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec(string_regex(CHANGE).expect("a regular expression"), 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn all_config_entries_are_restored(present in changes(), saved in changes()) {
        assert_eq!(restore(state_after(&present), &state_after(&saved)), Ok(()));
    }
}

#[test]
fn resolvers_that_need_too_many_passes_are_restored_without_checks() {
    // Each needs the next one by name, so each pass finds a place for one.
    let line =
        |n| format!("config_entry set service-resolver s{n:03} subsets=v1 failover='*:s{:03}/v1'", n + 1);
    let last = format!("config_entry set service-resolver s{RESTORE_PASSES_MAX:03} subsets=v1");
    let lines: Vec<_> = [last].into_iter().chain((0..RESTORE_PASSES_MAX).rev().map(line)).collect();
    assert_eq!(restore(state_after(&[]), &state_after(&lines[..RESTORE_PASSES_MAX])), Ok(()));
    assert_eq!(restore(state_after(&[]), &state_after(&lines)), Ok(()));
}

#[test]
fn independent_config_entries_are_restored_in_one_step() {
    let defaults = (0..20).map(|n| format!("config_entry set service-defaults s{n} protocol=http"));
    let resolvers = (0..20).map(|n| format!("config_entry set service-resolver s{n} subsets=v1"));
    let saved = state_after(&defaults.chain(resolvers).collect::<Vec<_>>());
    let plan = steps(&state_after(&[]), &saved).expect("a plan");
    let sizes: Vec<_> = plan.iter().map(Vec::len).filter(|size| *size > 0).collect();
    assert_eq!(sizes, [20, 20]);
}
