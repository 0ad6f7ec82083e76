//! Catalogs with many instances of few services: their lists, and the texts that their rows share.

use std::{collections::BTreeSet, sync::Arc};

use spine_core::{
    Entry, Query, ServiceSummaries, State, Status, Time, WallTime, codec,
    snapshot::{self, Header, Restore},
};

use crate::script::{lists, requests_of};

/// Applies a line of a script, decoded as from the log.
fn apply(state: &mut State, line: &str) {
    let entry = Entry { time: Time(1), wall: WallTime(1), requests: requests_of(line).expect("commands") };
    let entry = codec::decode_entry(&codec::encode_entry(&entry)).expect("an entry");
    assert!(state.apply(&entry).applied.iter().all(|applied| applied.result.is_ok()), "{line}");
}

/// State with the services `web` and `api` on each of 20 nodes. All are passing.
fn catalog() -> State {
    let mut state = State::new().with_newest_rules();
    for (node, service) in (0..20).flat_map(|node| [(node, "web"), (node, "api")]) {
        let check = format!("'{service}@{service}:ttl,status=passing'");
        apply(&mut state, &format!("register n{node} node-address=h service={service} tags=blue {check}"));
    }
    state
}

#[test]
fn lists_count_failing_nodes_other_spellings_and_short_pages() {
    let mut state = catalog();
    apply(&mut state, "register n1 service=Web");
    // So many failures that a page with this service alone is read instance by instance.
    apply(&mut state, "register n1 service=alone");
    for node in 0..10 {
        apply(&mut state, &format!("register n{node} 'disk:ttl,status=warning' 'late@web:ttl'"));
        lists::compare(&state);
    }
    let counted = ServiceSummaries.ask(&state).value.services.into_iter().map(|service| {
        let counts = [Status::Passing, Status::Warning, Status::Critical].map(|status| service.count(status));
        format!("{} {counts:?}", service.name)
    });
    assert_eq!(counted.collect::<Vec<_>>(), ["alone [0, 1, 0]", "api [10, 10, 0]", "Web [10, 1, 10]"]);
}

#[test]
fn equal_texts_are_stored_once_also_after_a_restore() {
    let state = catalog();
    let mut restore = Restore::new(Header::of(&state)).expect("a header");
    for chunk in snapshot::chunks(&state) {
        restore.push(&chunk).expect("rows");
    }
    for state in [state, restore.finish().expect("the same digest")] {
        let copies = |texts: Vec<&str>| texts.into_iter().map(str::as_ptr).collect::<BTreeSet<_>>().len();
        let instances: Vec<_> = state.catalog().instances().map(Arc::as_ref).collect();
        let checks: Vec<_> = state.health().checks().map(Arc::as_ref).collect();
        let nodes = instances.iter().map(|row| &row.node).chain(checks.iter().map(|row| &row.node));
        assert_eq!(copies(nodes.map(spine_core::NodeName::as_str).collect()), 20);
        assert_eq!(copies(instances.iter().map(|row| row.service.name.as_str()).collect()), 2);
        assert_eq!(copies(instances.iter().map(|row| &*row.service.tags[0]).collect()), 2);
        assert_eq!(copies(checks.iter().map(|row| &*row.definition.notes).collect()), 2);
    }
}
