//! The most expensive forms of the queries whose work grows with the state or with the request. The times are
//! those of reading the answer. They leave out its encoding, and never delay the apply loop.

use std::{hint::black_box, rc::Rc};

use spine_core::{
    AllChecks, AllEndpoints, AuditFilter, AuditRecords, ChainOf, CountKeys, EventsFrom, ExecutePreparedQuery,
    FirstInQueue, FirstKeysAt, KeyNames, KeyQueue, KeyRange, ListKeys, ListKeysAt, MeshEndpoints, NodeChecks,
    NodeServices, Nodes, Query, ReadKeys, ReadTxn, ResolvePreparedQuery, Revision, ServiceChecks,
    ServiceHealth, ServiceName, ServiceSummaries, Services, ServicesAfter, State, Topic, Txn, TxnOp,
    WallTime,
    etcd::KeyOp,
    kv::{RangeRead, SortField},
    limits,
    stored::ChainOptions,
};

use super::{
    commands::{nested, template},
    fixture::{CROWDED, Fixture, SERVER, SERVICE, count_at, first_keys, node, protocol, resolver, router},
};

/// Name of a case, and the function that asks its query.
type Case = (&'static str, Box<dyn Fn()>);

fn case(name: &'static str, state: &Rc<State>, query: impl Query + 'static) -> Case {
    let state = state.clone();
    (name, Box::new(move || drop(black_box(query.ask(&state)))))
}

pub(crate) fn all(f: &Fixture) -> Vec<Case> {
    let routes = router(SERVICE, std::iter::repeat_n(String::new(), 10_000));
    let state = &Rc::new(f.after([template(0), protocol("http"), resolver(SERVICE, 6_000), routes]));
    let mut cases = keys(f, state);
    cases.extend(catalog(state));
    cases
}

fn keys(f: &Fixture, state: &Rc<State>) -> Vec<Case> {
    let (range, revision) = (|| first_keys(f.keys), f.past);
    let mut sorted = RangeRead::of(range());
    (sorted.revision, sorted.order.by) = (Some(revision), SortField::Modified);
    let counts =
        (0..20_000).map(|n| KeyOp::Read(count_at(first_keys(f.keys - n), Revision(1 + n as u64 % 40))));
    let read = TxnOp::Read(ReadKeys {
        range: range(),
        revision: Some(Revision(1)),
        limit: Some(1),
        required: false,
    });
    let reads = Txn { then: vec![read; 8], ..Txn::default() };
    let queue = KeyQueue { prefix: "k/".into(), places_max: f.keys, includes_deeper: true };
    let events = EventsFrom {
        from: state.changes().oldest(),
        interest: vec![Topic::Keys(KeyRange::prefix("none".into()))],
        limit: 1_000,
    };
    let audit =
        AuditRecords { filter: AuditFilter::default(), from: spine_core::Index(0), limit: usize::MAX };
    vec![
        case("ListKeys: all", state, ListKeys { range: range(), limit: None }),
        case("ListKeysAt: all", state, ListKeysAt { range: range(), revision, limit: None }),
        case(
            "FirstKeysAt: none left",
            state,
            FirstKeysAt { range: range(), revision: Revision(1), limit: 1 },
        ),
        case("CountKeys: all", state, CountKeys(range())),
        case("KeyNames: all", state, KeyNames { prefix: "k/".into(), separator: Some("/".into()) }),
        case("RangeRead: all at an old revision, sorted", state, sorted),
        case("RangeRead: count at an old revision", state, count_at(range(), revision)),
        case("NestedTxn: 20,000 counts at old revisions", state, nested(counts)),
        case("ReadTxn: 8 reads of all at an old revision", state, ReadTxn(reads)),
        case("FirstInQueue: all keys wait", state, FirstInQueue(queue)),
        case("EventsFrom: none matches", state, events),
        case("AuditRecords: page", state, audit),
    ]
}

fn catalog(state: &Rc<State>) -> Vec<Case> {
    let service = || ServiceName::parse(SERVICE).expect("a valid name");
    let name = || format!("q0-{}", "x".repeat(limits::QUERY_NAME_BYTES_MAX)).into();
    let execute = ExecutePreparedQuery {
        name: name(),
        near: "_ip".into(),
        only_passing: false,
        agent: node(SERVER),
        client: "10.0.0.1".into(),
        seed: 1,
        datacenter: "dc1".into(),
        wall: WallTime(0),
    };
    let chain = ChainOptions { service: SERVICE.into(), ..ChainOptions::default() };
    vec![
        case("Nodes", state, Nodes),
        case("NodeServices: crowded node", state, NodeServices { node: CROWDED.into() }),
        case("NodeChecks: crowded node", state, NodeChecks(node(CROWDED))),
        case("Services", state, Services),
        case("ServicesAfter: page", state, ServicesAfter { after: None, limit: 1_000 }),
        case("ServiceSummaries", state, ServiceSummaries),
        case("ServiceHealth: all instances", state, ServiceHealth(service())),
        case("ServiceChecks: all instances", state, ServiceChecks(service())),
        case("MeshEndpoints: all instances", state, MeshEndpoints(service())),
        case("AllEndpoints", state, AllEndpoints),
        case("AllChecks", state, AllChecks { status: None }),
        case("ResolvePreparedQuery: longest name", state, ResolvePreparedQuery(name())),
        case("ExecutePreparedQuery: all instances, 682 tags", state, execute),
        case("ChainOf: 10,000 routes, 6,000 targets", state, ChainOf(chain)),
    ]
}
