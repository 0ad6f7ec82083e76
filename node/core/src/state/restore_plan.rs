//! Plan for restoring a saved state into a running cluster: the commands that change what differs.
//!
//! ```text
//! rows of a snapshot -> Survey -> RowStore, such as a file -> SavedState --+
//!                                                                          +-> Planner -> a step
//!                                                       the newest state --+
//! ```
//!
//! Neither the saved state nor the whole plan is in memory, and no state is held from one step to the next.

mod catalog;
mod keys;
mod planner;
mod room;
mod saved;

pub use self::{
    planner::Planner,
    saved::{RowStore, SavedState, Survey},
};
use crate::{codec::DecodeError, outcome::Rejection};

/// Reason for which a restore can't be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The cluster can't take the saved state.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// The [`RowStore`] has failed.
    #[error("the saved rows can't be read: {0}")]
    Unreadable(String),
}

impl From<DecodeError> for PlanError {
    fn from(error: DecodeError) -> Self {
        Self::Unreadable(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Command, State,
        command::{
            CheckDefinition, CheckKind, Delete, Deregister, Entry, ExistingChecks, Guard, LeaseGrant,
            Locking, Member, NodeDefinition, Put, Register, Repeat, Request, Scope, Service, Status, Target,
            Thresholds, Txn, TxnOp, Weights,
        },
        id::{CheckId, InstanceId, LeaseId, NodeName, ServiceName},
        kv::KeyRange,
        limits,
        stored::{
            ChainPart, ConfigChange, ConfigEntry, ConfigKind, ConfigUpdate, PreparedQuery,
            PreparedQueryUpdate, ServiceSplit,
        },
        time::{Time, Ttl, WallTime},
    };

    fn apply(state: &mut State, command: Command) {
        let entry = Entry { time: Time(1), wall: WallTime(0), requests: vec![Request::internal(command)] };
        let applied = state.apply(&entry).applied;
        assert!(applied[0].result.is_ok(), "{applied:?}");
    }

    fn put(key: &str, value: &str, lease: Option<u128>) -> Command {
        Command::Put(Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            flags: 7,
            lease: lease.map(LeaseId),
            guard: Guard::Always,
            repeat: Repeat::Skip,
        })
    }

    fn lock(key: &str, lease: u128) -> Command {
        let locking = Locking { key: key.to_owned().into(), lease: LeaseId(lease), content: None };
        Command::Txn(Txn { then: vec![TxnOp::Lock(locking)], ..Txn::default() })
    }

    fn register(node: &str, service: &str, status: Status) -> Command {
        let id = InstanceId::parse(service).unwrap();
        let check = CheckDefinition {
            id: CheckId::parse(&format!("{node}-{service}")).unwrap(),
            name: "c".into(),
            notes: "".into(),
            service: Some(id.clone()),
            status: Some(status),
            output: "o".into(),
            kind: CheckKind::Ttl(Ttl::seconds(60)),
            deregister_after: None,
            thresholds: Thresholds::default(),
        };
        let service = Service {
            id,
            name: ServiceName::parse(service).unwrap(),
            kind: "".into(),
            tags: Vec::new(),
            address: "".into(),
            tagged_addresses: std::collections::BTreeMap::default(),
            port: 80,
            socket_path: "".into(),
            meta: std::collections::BTreeMap::default(),
            weights: Weights::default(),
            enable_tag_override: false,
        };
        Command::Register(Box::new(Register {
            node: NodeName::parse(node).unwrap(),
            node_update: Some(NodeDefinition { address: "10.0.0.9".into(), ..NodeDefinition::default() }),
            service: Some(service),
            checks: vec![check],
            existing: ExistingChecks::Overwrite,
            heartbeat: None,
        }))
    }

    fn cluster() -> State {
        let mut state = State::new().with_newest_rules();
        apply(
            &mut state,
            Command::MemberUp(Member {
                name: NodeName::parse("s1").unwrap(),
                id: 1,
                node_uuid: "".into(),
                host: "10.0.0.1".into(),
                peer_address: "".into(),
                http_address: "".into(),
                grpc_address: "".into(),
                version: "".into(),
                rules: 5,
            }),
        );
        state
    }

    /// Executes a restore. Returns the number of its commands.
    fn restore(state: &mut State, saved: &State) -> usize {
        let mut rows = Survey::new(state, None).of_state(saved).unwrap();
        let (mut planner, mut count) = (Planner::begin(state, &mut rows, None).unwrap(), 0);
        while let Some(step) = planner.next_step(state, &mut rows).unwrap() {
            count += step.len();
            for command in step {
                apply(state, command);
            }
        }
        count
    }

    fn keys(state: &State) -> Vec<(String, String, u64)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let rows = state.kv.rows(&KeyRange::all());
        rows.map(|(key, row)| (text(&key), text(&row.value), row.lock_index)).collect()
    }

    fn services(state: &State) -> Vec<(String, Status)> {
        let checks = state.health.checks();
        checks.map(|check| (check.definition.id.to_string(), check.status)).collect()
    }

    #[test]
    fn a_restored_cluster_has_the_saved_keys_and_services_and_keeps_its_servers() {
        let mut state = cluster();
        // One more than `RESTORED_KEYS_MAX`, so that there are two intervals.
        for key in ["a", "b", "c", "d"] {
            apply(&mut state, put(key, "old", None));
        }
        let grant = |id| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl: Ttl::seconds(60) });
        apply(&mut state, grant(1));
        apply(&mut state, put("leased", "old", Some(1)));
        apply(&mut state, lock("a", 1));
        apply(&mut state, register("s1", "web", Status::Passing));
        apply(&mut state, register("n", "db", Status::Warning));
        let saved = state.clone();

        apply(&mut state, Command::LeaseRevoke(LeaseId(1)));
        apply(&mut state, grant(2));
        apply(&mut state, lock("a", 2));
        apply(&mut state, put("b", "new", None));
        apply(&mut state, put("x", "new", None));
        apply(&mut state, Command::Delete(Delete { range: KeyRange::one("d".into()), guard: Guard::Always }));
        let remove = |node, target| {
            Command::Deregister(Deregister {
                node: NodeName::parse(node).unwrap(),
                target,
                scope: Scope::Node,
            })
        };
        apply(&mut state, remove("n", Target::Node));
        apply(&mut state, register("m", "new", Status::Passing));
        let (index, revision) = (state.index(), state.revision());

        assert!(restore(&mut state, &saved) > 0);
        let key = |key: &str, lock_index| (key.to_owned(), "old".to_owned(), lock_index);
        // The lock of `a` was acquired once more since the snapshot, and nobody holds it now.
        assert_eq!(keys(&state), [key("a", 2), key("b", 0), key("c", 0), key("d", 0)]);
        assert_eq!(state.kv.locks(), 0);
        assert_eq!(state.leases.iter().count(), 0);
        assert_eq!(services(&state), services(&saved));
        assert!(state.index() > index && state.revision() > revision);
        assert_eq!(state.members().count(), 1);
        // What is equal isn't written again.
        assert_eq!(restore(&mut state, &saved), 0);
    }

    #[test]
    fn keys_and_locks_of_leases_that_begin_during_a_restore_stay() {
        let (mut state, mut saved) = (cluster(), cluster());
        for key in ["a", "b", "d", "f"] {
            apply(&mut saved, put(key, "old", None));
            apply(&mut state, put(key, "newer", None));
        }
        let mut rows = Survey::new(&state, None).of_state(&saved).unwrap();
        let mut planner = Planner::begin(&state, &mut rows, None).unwrap();
        let grant = Command::LeaseGrant(LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(60) });
        let leased = |key| put(key, "mine", Some(1));
        let mut step = Some(vec![grant, lock("b", 1), leased("c"), put("e", "x", None), leased("z")]);
        while let Some(commands) = step {
            for command in commands {
                apply(&mut state, command);
            }
            step = planner.next_step(&state, &mut rows).unwrap();
        }
        let left: Vec<_> = keys(&state).into_iter().map(|(key, value, _)| format!("{key}={value}")).collect();
        assert_eq!(left, ["a=old", "b=newer", "c=mine", "d=old", "f=old", "z=mine"]);
        assert_eq!(state.kv.locks(), 1);
    }

    #[test]
    fn queries_and_config_entries_are_restored_in_an_order_that_works() {
        let query = |id: &str, name: &str| {
            let mut query = PreparedQuery::default();
            (query.id, query.name, query.target.service) = (id.into(), name.into(), "web".into());
            query
        };
        let update_query = |update| Command::PreparedQuery(Box::new(update));
        let configure =
            |change| Command::ConfigEntry(Box::new(ConfigUpdate { change, guard: Guard::Always }));
        let entry = |kind, part| {
            let mut entry = ConfigEntry::default();
            (entry.kind, entry.name, entry.part) = (kind, "web".into(), part);
            ConfigChange::Set(entry)
        };
        let protocol = |name: &str| entry(ConfigKind::ServiceDefaults, ChainPart::Protocol(name.into()));
        let split = ServiceSplit { weight: 10_000, ..ServiceSplit::default() };
        let splitter = entry(ConfigKind::ServiceSplitter, ChainPart::Splitter(vec![split]));
        let mut state = cluster();
        // A splitter needs the protocol http.
        apply(&mut state, configure(protocol("http")));
        apply(&mut state, configure(splitter.clone()));
        apply(&mut state, update_query(PreparedQueryUpdate::Create(query("q1", "find"))));
        let saved = state.clone();

        apply(&mut state, configure(ConfigChange::Remove(splitter.key())));
        apply(&mut state, configure(protocol("tcp")));
        apply(&mut state, update_query(PreparedQueryUpdate::Replace(query("q1", "other"))));
        apply(&mut state, update_query(PreparedQueryUpdate::Create(query("q2", "find"))));

        assert!(restore(&mut state, &saved) > 0);
        let entries = |state: &State| -> Vec<_> {
            let rows = state.stored.config.rows.iter();
            rows.map(|(_, row)| row.content.clone()).collect()
        };
        let queries = |state: &State| -> Vec<_> {
            let rows = state.stored.queries.rows.iter();
            rows.map(|(_, row)| row.content.clone()).collect()
        };
        assert_eq!(entries(&state), entries(&saved));
        assert_eq!(queries(&state), queries(&saved));
        assert_eq!(restore(&mut state, &saved), 0);
    }

    #[test]
    fn a_state_above_the_quota_is_refused_as_a_whole() {
        let mut saved = cluster();
        for key in ["a", "b", "c"] {
            apply(&mut saved, put(key, &"x".repeat(2 << 10), None));
        }
        let mut state = cluster();
        apply(&mut state, Command::QuotaSet(limits::STATE_QUOTA_MIN));
        let mut rows = Survey::new(&state, None).of_state(&saved).unwrap();
        let refused = Planner::begin(&state, &mut rows, None).err();
        assert!(matches!(refused, Some(PlanError::Refused(Rejection::QuotaExceeded { .. }))), "{refused:?}");
    }
}
