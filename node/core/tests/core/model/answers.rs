//! Runs all queries before and after each entry, and checks the promises of their indexes.

use std::sync::Arc;

use serde::Serialize;
use spine_core::{
    AllChecks, AllEndpoints, AllLeases, Answer, CaRoots, Check, CheckId, CheckKey, CheckView, CountKeys,
    Endpoint, Event, FindInstance, FirstInQueue, GetKey, Index, Instance, InstanceHealth, InstanceId,
    InstanceKey, Interest, Key, KeyNames, KeyQueue, KeyRange, KvRow, LeaseId, LeaseUsage, LeaseView,
    ListKeys, Members, Node, NodeChecks, NodeName, NodeServices, Nodes, OneCheck, OneLease, OneMember, Page,
    PlaceInQueue, Query, QueuePlace, Revision, RoomInQueue, ServiceChecks, ServiceHealth, ServiceName,
    ServiceSummaries, Services, State, Status, Topic, codec,
};

use super::steps;

/// Encoded answer to a query.
#[derive(Debug)]
pub(crate) struct RecordedAnswer {
    question: String,
    value: Vec<u8>,
    index: Index,
    interest: Interest,
}

/// Checks five promises on the answers to each query before and after a batch of events. The events led from
/// the index `since` to `state`.
pub(crate) fn compare(
    before: &[RecordedAnswer],
    after: &[RecordedAnswer],
    events: &[Event],
    since: Index,
    state: &State,
) {
    assert_eq!(before.len(), after.len());
    let services = state.services_touched(events);
    let is_touched = |topic: &Topic| match topic {
        Topic::Endpoints(service) => services.contains(&service.folded()),
        other => events.iter().any(|event| event.change.touches(other)),
    };
    for (before, after) in before.iter().zip(after) {
        let touched = before.interest.iter().any(is_touched);
        let changed = before.value != after.value;
        let details = || format!("{}: {before:?} -> {after:?} by {events:?}", before.question);
        assert!(after.index >= before.index, "the index fell: {}", details());
        assert!(!changed || after.index > before.index, "the index stood: {}", details());
        assert!(touched || after.index == before.index, "the index moved: {}", details());
        assert!(!changed || touched, "a wake was missed: {}", details());
        assert!(!touched || !state.is_quiet(&before.interest, since), "it was not quiet: {}", details());
    }
}

/// Runs all queries.
pub(crate) fn all(state: &State) -> Vec<RecordedAnswer> {
    let mut recorder = AnswerRecorder { state, answers: Vec::new() };
    recorder.of_keys();
    recorder.of_catalog();
    recorder.of_checks();
    recorder.answers
}

struct AnswerRecorder<'a> {
    state: &'a State,
    answers: Vec<RecordedAnswer>,
}

impl AnswerRecorder<'_> {
    fn ask<Q: Query, S: Serialize>(&mut self, name: &str, query: &Q, shown: impl Fn(Q::Value) -> S) {
        let answer = query.ask(self.state);
        let head = query.head(self.state);
        assert_eq!((&head.index, &head.interest), (&answer.index, &answer.interest), "{name}");
        let Answer { value, index, interest, is_restricted: _ } = answer;
        self.answers.push(RecordedAnswer {
            question: name.to_owned(),
            value: codec::encode_row(&shown(value)),
            index,
            interest,
        });
    }

    fn of_keys(&mut self) {
        // The revision of a page is left out, because it is that of the store and changes with other keys.
        let page = |page: Page| -> (Vec<(Key, Arc<KvRow>)>, u64, bool) { (page.rows, page.count, page.more) };
        for key in steps::KEYS {
            let one = Key::from_static(key.as_bytes());
            self.ask(key, &GetKey(one.clone()), |row| row);
            let range = KeyRange::prefix(one);
            self.ask(key, &CountKeys(range.clone()), |count| count);
            for limit in [None, Some(1)] {
                let range = range.clone();
                self.ask(key, &ListKeys { range, limit }, page);
            }
        }
        for prefix in ["a/", "b/", ""] {
            let queue = KeyQueue { includes_deeper: false, prefix: prefix.into(), places_max: 2 };
            let row = |place: QueuePlace| (place.key, place.row);
            self.ask("queue", &FirstInQueue(queue.clone()), |front| {
                front.map(|front| (front.first.map(row), front.waiting))
            });
            self.ask("room", &RoomInQueue(queue.clone()), |room| room);
            let is_place = |key: &&str| key.strip_prefix(prefix).is_some_and(|name| !name.contains('/'));
            let places = steps::KEYS.into_iter().filter(is_place);
            // Keys have the first revisions only in short runs.
            for (key, created) in places.flat_map(|key| [2, 3, 5].map(|revision| (key, Revision(revision)))) {
                let query =
                    PlaceInQueue { queue: queue.clone(), key: Key::from_static(key.as_bytes()), created };
                self.ask("place", &query, |position| {
                    position.map(|found| found.map(|found| (row(found.place), found.before, found.ahead)))
                });
            }
        }
        for separator in [None, Some("/".into())] {
            let prefix = Key::new();
            self.ask("names", &KeyNames { prefix, separator }, |names| names);
        }
    }

    fn of_catalog(&mut self) {
        self.ask("nodes", &Nodes, |nodes| nodes);
        self.ask("services", &Services, |services| services);
        self.ask("endpoints", &AllEndpoints, endpoints);
        self.ask("summaries", &ServiceSummaries, |list| format!("{:?}", list.services));
        let member = OneMember(NodeName::parse("s1").expect("a name"));
        self.ask("member", &member, |found| found.map(|view| (view.member, view.liveness)));
        self.ask("members", &Members, |all| -> Vec<_> {
            all.into_iter().map(|view| (view.member, view.liveness)).collect()
        });
        let lease = |view: LeaseView| (view.id, view.ttl, view.terms, view.create_index);
        for node in [None, Some("n1"), Some("s1")] {
            let query = AllLeases {
                node: node.map(|name| NodeName::parse(name).expect("a name")),
                ..AllLeases::default()
            };
            self.ask("leases", &query, |all| all.into_iter().map(lease).collect::<Vec<_>>());
        }
        for id in [1, 2] {
            let lease_id = LeaseId(id);
            self.ask("lease", &OneLease(lease_id), |found| found.map(lease));
            // The remaining time is left out, because it changes with every entry.
            let usage = LeaseUsage { lease: lease_id, limit: 1 };
            self.ask("usage", &usage, |usage| (usage.keys, usage.keys_count, usage.locks, usage.locks_count));
        }
        self.ask("roots", &CaRoots, |roots| -> Vec<_> {
            roots.into_iter().map(|view| (view.root, view.active, view.index)).collect()
        });
        // Includes ids, one of which is the name of another node.
        for node in steps::NODES.into_iter().chain(["id", "uuid-s1"]) {
            let query = NodeServices { node: node.into() };
            self.ask(node, &query, |found| {
                found.map(|found| (found.node, found.instances.iter().map(instance).collect::<Vec<_>>()))
            });
        }
        for service in steps::SERVICES.into_iter().chain(["consul", "none"]) {
            let name = ServiceName::parse(service).expect("a name");
            self.compare_with_every_node(&name);
            self.ask(service, &ServiceHealth(name.clone()), endpoints);
            self.ask(service, &ServiceChecks(name), views);
        }
        for (node, id) in row_keys(&steps::INSTANCES) {
            let key = InstanceKey {
                node: NodeName::parse(node).expect("a name"),
                id: InstanceId::parse(id).expect("an id"),
            };
            self.ask(id, &InstanceHealth(key.clone()), |found| endpoints(found.into_iter().collect()));
            self.ask(id, &FindInstance(key), |found| found);
        }
    }

    /// Checks the index of a service's answers: the newest index of the service and of the nodes in the
    /// answer, as in all releases.
    fn compare_with_every_node(&self, service: &ServiceName) {
        let newest = |nodes: Vec<&NodeName>| {
            let topics = nodes.into_iter().map(|node| Topic::Node(node.clone()));
            let topics = topics.chain([Topic::Service(service.clone())]);
            topics.map(|topic| self.state.newest(&topic)).max()
        };
        let health = ServiceHealth(service.clone()).ask(self.state);
        let nodes = health.value.iter().map(|endpoint| &endpoint.node.name);
        assert_eq!(Some(health.index), newest(nodes.collect()).max(Some(Index(1))), "{service}");
        let checks = ServiceChecks(service.clone()).ask(self.state);
        let nodes = checks.value.iter().map(|view| &view.node.name);
        assert_eq!(Some(checks.index), newest(nodes.collect()).max(Some(Index(1))), "{service}");
    }

    fn of_checks(&mut self) {
        for status in [None, Some(Status::Passing), Some(Status::Critical)] {
            self.ask("checks", &AllChecks { status }, |all| -> Vec<_> {
                // The index of a check covers only the name and the tags of its instance.
                let of = |view: CheckView| {
                    let of = view.instance.map(|row| (row.service.name.clone(), row.service.tags.clone()));
                    (check(&view.check), of, view.node)
                };
                all.into_iter().map(of).collect()
            });
        }
        for node in steps::NODES {
            self.ask(node, &NodeChecks(NodeName::parse(node).expect("a name")), views);
        }
        for (node, id) in row_keys(&steps::CHECKS) {
            let key = CheckKey {
                node: NodeName::parse(node).expect("a name"),
                id: CheckId::parse(id).expect("an id"),
            };
            self.ask(id, &OneCheck(key), |found| views(found.into_iter().collect()));
        }
    }
}

fn row_keys<'a>(ids: &'a [&'a str]) -> impl Iterator<Item = (&'static str, &'a str)> {
    ["n1", "s2"].into_iter().flat_map(move |node| ids.iter().map(move |id| (node, *id)))
}

type EndpointRows = (Arc<Node>, Instance, Vec<Check>);

fn endpoints(all: Vec<Endpoint>) -> Vec<EndpointRows> {
    all.into_iter()
        .map(|one| (one.node, instance(&one.instance), one.checks.iter().map(check).collect()))
        .collect()
}

fn views(all: Vec<CheckView>) -> Vec<(Check, Option<Instance>, Arc<Node>)> {
    all.into_iter()
        .map(|view| (check(&view.check), view.instance.as_ref().map(instance), view.node))
        .collect()
}

/// The output is left out, because a change of the output alone raises no index for some time.
fn check(row: &Arc<Check>) -> Check {
    Check { output: "".into(), ..Check::clone(row) }
}

/// The hash of the registration is left out, because it is internal to the core.
fn instance(row: &Arc<Instance>) -> Instance {
    Instance { content: 0, ..Instance::clone(row) }
}
