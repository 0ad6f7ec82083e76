//! Rows and tombstones of a host, compared with a naive model in random plays.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use spine_core::{Entry, HostRows, NodeName, Query, State, Time, WallTime, catalog::HostRowId};

use crate::script::requests_of;

#[derive(Clone, Copy, Debug)]
enum Step {
    Register { instance: &'static str, check: &'static str, replaces: bool },
    RemoveInstance(&'static str, Remover),
    RemoveCheck(&'static str, Remover),
    RemoveNode,
    Rename,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Remover {
    Catalog,
    Transaction,
    Agent,
}

/// Host. Ids of instances and checks differ.
#[derive(Debug, Default, PartialEq)]
struct Model {
    instances: BTreeSet<String>,
    /// Instance of each check.
    checks: BTreeMap<String, String>,
    tombstones: BTreeSet<String>,
}

impl Model {
    fn run(&mut self, step: Step) {
        let (id, was_there, remover) = match step {
            Step::Register { instance, check, replaces } => {
                self.checks.retain(|_, of| !replaces || of != instance);
                self.instances.insert(instance.into());
                self.checks.insert(check.into(), instance.into());
                return self.tombstones.retain(|id| id != instance && id != check);
            }
            Step::RemoveInstance(id, remover) => {
                self.checks.retain(|_, of| of != id);
                (id, self.instances.remove(id), remover)
            }
            Step::RemoveCheck(id, remover) => (id, self.checks.remove(id).is_some(), remover),
            Step::RemoveNode => return *self = Self::default(),
            Step::Rename => return,
        };
        if was_there && remover != Remover::Agent {
            self.tombstones.insert(id.into());
        }
    }

    fn of(state: &State, node: &NodeName) -> Self {
        let host = HostRows(node.clone()).ask(state).value.expect("the host is registered");
        let checks = host.checks.iter().map(|check| &check.definition);
        let tombstones = host.tombstones.iter().map(|id| match id {
            HostRowId::Instance(id) => id.to_string(),
            HostRowId::Check(id) => id.to_string(),
        });
        Self {
            instances: host.instances.iter().map(|row| row.service.id.to_string()).collect(),
            checks: checks
                .filter_map(|check| Some((check.id.to_string(), check.service.as_ref()?.to_string())))
                .collect(),
            tombstones: tombstones.collect(),
        }
    }
}

/// Commands of a step on a node, in the language of the scripts.
fn lines(step: Step, node: &NodeName) -> String {
    let host =
        format!("registration {node} node-id=h node-address=h 'lease:ttl,status=passing' host-lease=yes");
    let remove = |kind, id, remover| match remover {
        Remover::Catalog => format!("deregister {node} {kind}={id}"),
        Remover::Transaction => format!("catalog_txn \"remove-{kind} {node}/{id}\""),
        Remover::Agent => format!("deregister {node} {kind}={id} scope=agent"),
    };
    match step {
        Step::Register { instance, check, replaces } => {
            let existing = if replaces { "replace" } else { "keep" };
            format!("register {node} service={instance} '{check}@{instance}:ttl' existing={existing}")
        }
        Step::RemoveInstance(id, remover) => remove("instance", id, remover),
        Step::RemoveCheck(id, remover) => remove("check", id, remover),
        Step::RemoveNode => format!("deregister {node}\n{host}"),
        Step::Rename => host,
    }
}

fn step() -> impl Strategy<Value = Step> {
    let (instance, check) = (|| select(&["a", "b"][..]), || select(&["x", "y", "z"][..]));
    let remover = || select(&[Remover::Catalog, Remover::Transaction, Remover::Agent][..]);
    prop_oneof![
        6 => (instance(), check(), any::<bool>()).prop_map(|(instance, check, replaces)| Step::Register { instance, check, replaces }),
        4 => (instance(), remover()).prop_map(|(id, remover)| Step::RemoveInstance(id, remover)),
        4 => (check(), remover()).prop_map(|(id, remover)| Step::RemoveCheck(id, remover)),
        1 => Just(Step::RemoveNode),
        1 => Just(Step::Rename),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_host_behaves_like_its_model(steps in prop::collection::vec(step(), 1..40)) {
        let (mut state, mut model) = (State::new().with_newest_rules(), Model::default());
        // Answers have an index of at least 1.
        state.apply(&Entry { time: Time(1), wall: WallTime(1), requests: requests_of("pulse").expect("a command") });
        let mut names = ["g", "h"].map(|name| NodeName::parse(name).expect("a name"));
        for step in [Step::Rename].into_iter().chain(steps) {
            if matches!(step, Step::Rename) {
                names.reverse();
            }
            let query = HostRows(names[0].clone());
            let before = query.ask(&state);
            let requests = requests_of(&lines(step, &names[0])).expect("commands");
            let batch = state.apply(&Entry { time: Time(1), wall: WallTime(1), requests });
            state.check_references().expect("a snapshot file of this state can be restored");
            model.run(step);
            assert_eq!(Model::of(&state, &names[0]), model, "{step:?}");
            let after = query.ask(&state);
            let is_woken = batch.events.iter().any(|event| before.interest.iter().any(|topic| event.change.touches(topic)));
            let tombstones = |host: Option<spine_core::HostView>| host.map(|host| host.tombstones);
            let has_risen = after.index > before.index;
            assert!(tombstones(after.value) == tombstones(before.value) || (is_woken && has_risen), "{step:?}");
        }
    }
}
