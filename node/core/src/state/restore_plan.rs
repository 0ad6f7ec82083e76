//! Plan for restoring a saved state into a running cluster: the commands that change what differs.

use super::{State, member};
use crate::{
    catalog::{Instance, Node},
    command::{
        CheckDefinition, Command, Deregister, ExistingChecks, Guard, KeysRestore, Register, Registration,
        RestoredKey, Scope, Target,
    },
    feature::Feature,
    health::Check,
    id::{Key, NodeName},
    identity::IdentityChange,
    kv::KeyRange,
    limits,
    outcome::Rejection,
    stored::{ConfigUpdate, PreparedQueryUpdate},
};

/// Bytes of the values after which a command takes no further key.
const KEY_BYTES_PER_COMMAND: usize = 1 << 20;

/// Commands that restore a saved state. Those of one step may be executed in any order, and at the same time.
/// Each may be repeated.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Restoration {
    /// Steps in their order.
    pub steps: Vec<Vec<Command>>,
}

impl Restoration {
    /// All commands.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.steps.iter().flatten()
    }
}

impl State {
    /// Commands that give this state the keys, the catalog, the prepared queries and the config entries of a
    /// saved one. What is equal isn't changed, so the commands after an interrupted restore finish it.
    ///
    /// All sessions and leases end first. Keys of the saved state that would end with a lease are left out.
    /// The nodes of servers, and what the cluster registers there itself, stay as they are. So do the
    /// node and the lease of a host whose agent is alive. No removal leaves a tombstone.
    ///
    /// Identities, their credentials and the cluster's CA stay as they are. Invitations for servers and
    /// operators are revoked, as by every restore.
    ///
    /// # Errors
    /// The feature level in force doesn't support a command, or the saved keys and services need more than
    /// the quota. Config entries beyond the limits on work need feature level 8.
    pub fn restoration(&self, saved: &Self) -> Result<Restoration, Rejection> {
        let used = saved.kv.rows.bytes() + saved.catalog.instances.bytes() + saved.health.checks.bytes();
        let limit = self.quota();
        if used > limit {
            return Err(Rejection::QuotaExceeded { used, limit });
        }
        let leases = self.leases.iter().map(|(id, _)| Command::LeaseRevoke(id));
        let invitations = self.identities().invitations().filter(|row| row.ends_with_restore());
        let revocations = invitations.map(|row| IdentityChange::RevokeInvitation(row.id.clone()));
        let mut steps = vec![
            leases.chain(revocations.map(|change| Command::Identity(change.into()))).collect(),
            self.keys_to_restore(saved),
            self.rows_to_remove(saved),
            self.hosts_to_register(saved),
            self.rows_to_register(saved),
        ];
        steps.extend(self.queries_to_restore(saved));
        steps.extend(self.config_to_restore(saved));
        let restoration = Restoration { steps };
        let rejected = restoration.commands().find_map(|command| self.admits(command).err());
        rejected.map_or(Ok(()), Err)?;
        Ok(restoration)
    }

    /// Commands for the intervals of keys in which something differs. Together the intervals have all keys.
    fn keys_to_restore(&self, saved: &Self) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut start = Key::new();
        // The deadline that ends a delayed place isn't restored.
        let rows = saved.kv.rows(&KeyRange::all());
        let mut rows = rows.filter(|(_, row)| row.lease.is_none() && !row.is_delayed_place()).peekable();
        loop {
            let mut keys = Vec::new();
            let mut bytes = 0;
            while bytes < KEY_BYTES_PER_COMMAND && keys.len() < limits::RESTORED_KEYS_MAX {
                let Some((key, row)) = rows.next() else { break };
                bytes += key.len() + row.value.len();
                keys.push(RestoredKey {
                    key,
                    value: row.value.clone(),
                    flags: row.flags,
                    lock_index: row.lock_index,
                });
            }
            let end = rows.peek().map(|(key, _)| key.clone());
            let is_last = end.is_none();
            let next = end.clone().unwrap_or_default();
            let range = KeyRange { start: std::mem::replace(&mut start, next), end };
            if !self.has_keys(&range, &keys) {
                commands.push(Command::KeysRestore(KeysRestore { range, keys }));
            }
            if is_last {
                return commands;
            }
        }
    }

    /// True if an interval has exactly these keys, and none of them is locked or ends with a lease.
    fn has_keys(&self, range: &KeyRange, keys: &[RestoredKey]) -> bool {
        let is_same = |((key, row), restored): ((Key, std::sync::Arc<crate::KvRow>), &RestoredKey)| {
            key == restored.key
                && row.value == restored.value
                && row.flags == restored.flags
                && row.lock_index >= restored.lock_index
                && row.lease.is_none()
                && row.lock.is_none()
        };
        self.kv.count(range) == keys.len() as u64 && self.kv.rows(range).zip(keys).all(is_same)
    }

    /// Removals of nodes, instances and checks that the saved state doesn't have.
    fn rows_to_remove(&self, saved: &Self) -> Vec<Command> {
        let scope = if self.has(Feature::AgentsOwnTheirRows) { Scope::Host } else { Scope::Node };
        let remove =
            |node: &NodeName, target| Command::Deregister(Deregister { node: node.clone(), target, scope });
        let mut commands = Vec::new();
        for node in self.catalog.nodes() {
            let is_alive = self.has_living_agent(&node.name);
            let stays = self.members.contains(&node.name) || is_alive;
            if saved.catalog.node(&node.name).is_none() && !stays {
                commands.push(remove(&node.name, Target::Node));
                continue;
            }
            let instances = self.catalog.on_node(&node.name).filter(|instance| {
                saved.catalog.instance(&instance.key()).is_none() && !is_clusters_instance(instance)
            });
            commands.extend(
                instances.map(|instance| remove(&node.name, Target::Instance(instance.service.id.clone()))),
            );
            let checks = self.health.on_node(&node.name).filter(|check| {
                // The others go with their instance.
                let is_target_saved =
                    check.instance_key().is_none_or(|key| saved.catalog.instance(&key).is_some());
                let stays = is_clusters_check(check) || (check.details.host_lease && is_alive);
                saved.health.check(&check.key()).is_none() && is_target_saved && !stays
            });
            commands
                .extend(checks.map(|check| remove(&node.name, Target::Check(check.definition.id.clone()))));
        }
        commands
    }

    /// Nodes of the saved state, without those whose id a living host has under another name now.
    fn nodes_to_restore<'a>(&self, saved: &'a Self) -> impl Iterator<Item = &'a std::sync::Arc<Node>> {
        saved.catalog.nodes().filter(|node| {
            let owner = self.catalog.node_with_id(&node.definition.id);
            owner.is_none_or(|owner| {
                owner.name == self.resolve_node(&node.name) || !self.has_living_agent(&owner.name)
            })
        })
    }

    /// True if a server or a living agent decides about the row of a node.
    fn has_owner(&self, node: &NodeName) -> bool {
        self.members.contains(node) || self.has_living_agent(&self.resolve_node(node))
    }

    fn has_same_node(&self, node: &Node) -> bool {
        let present = self.catalog.node(&node.name);
        present
            .is_some_and(|present| present.definition == node.definition && present.details == node.details)
    }

    /// Registrations of the saved hosts with their leases. A lease ends unless an agent renews it. One that
    /// has ended here stays so.
    fn hosts_to_register(&self, saved: &Self) -> Vec<Command> {
        let nodes = self.nodes_to_restore(saved).filter(|node| {
            let is_present = self.has_same_node(node) && self.host_lease(&node.name).is_some();
            !is_present && !self.has_owner(&node.name)
        });
        let register = |node: &std::sync::Arc<Node>| {
            let mut lease = saved.host_lease(&node.name)?.clone();
            lease.definition = lease.definition.into_restored_lease();
            Some(self.registration(node, true, None, vec![&lease]))
        };
        nodes.filter_map(register).collect()
    }

    /// Registrations of everything else in the saved catalog that differs here.
    fn rows_to_register(&self, saved: &Self) -> Vec<Command> {
        let mut commands = Vec::new();
        for node in self.nodes_to_restore(saved) {
            let writes_node = !self.has_owner(&node.name) && saved.host_lease(&node.name).is_none();
            let has_node = !writes_node || self.has_same_node(node);
            let checks: Vec<_> = saved.health.of(&node.name, None).collect();
            let instances = saved.catalog.on_node(&node.name);
            let mut instances = instances.filter(|instance| !is_clusters_instance(instance)).peekable();
            // A former server's node is only needed for what clients registered there.
            let was_server = checks.iter().any(|check| is_clusters_check(check));
            if was_server && !self.members.contains(&node.name) && instances.peek().is_none() {
                continue;
            }
            let checks = self.differing(checks.into_iter());
            if !has_node || !checks.is_empty() {
                commands.push(self.registration(node, writes_node, None, checks));
            }
            for instance in instances {
                let checks = saved.health.of(&node.name, Some(&instance.service.id));
                let checks = self.differing(checks);
                let is_same = self.catalog.instance(&instance.key()).is_some_and(|present| {
                    // No registration takes this mark away.
                    let mut details = instance.details.clone();
                    details.is_from_server_file |= present.details.is_from_server_file;
                    present.service == instance.service && present.details == details
                });
                if !is_same || !checks.is_empty() {
                    let mut command = self.registration(node, writes_node, Some(instance), checks);
                    let heartbeat = saved.heartbeats.get(&instance.key()).map(|heartbeat| heartbeat.ttl);
                    if let Command::Register(register) = &mut command {
                        register.heartbeat = heartbeat;
                    } else if let Command::Registration(registration) = &mut command {
                        registration.register.heartbeat = heartbeat;
                    }
                    commands.push(command);
                }
            }
        }
        commands
    }

    /// Saved checks that are missing or different here. A check that a report created comes back with the
    /// next report.
    fn differing<'a>(&self, checks: impl Iterator<Item = &'a std::sync::Arc<Check>>) -> Vec<&'a Check> {
        let differs = |check: &&Check| {
            let present = self.health.check(&check.key());
            present
                .is_none_or(|present| content(present) != content(check) || present.details != check.details)
        };
        checks
            .map(|check| &**check)
            .filter(|check| !check.implicit && !check.details.host_lease && !is_clusters_check(check))
            .filter(differs)
            .collect()
    }

    fn registration(
        &self,
        node: &Node,
        writes_node: bool,
        instance: Option<&std::sync::Arc<Instance>>,
        checks: Vec<&Check>,
    ) -> Command {
        let register = Register {
            node: node.name.clone(),
            node_update: writes_node.then(|| node.definition.clone()),
            service: instance.map(|instance| instance.service.clone()),
            checks: Vec::new(),
            existing: ExistingChecks::Overwrite,
            heartbeat: None,
        };
        let mut registration = Registration::from(register);
        registration.node = node.details.clone();
        if let Some(instance) = instance {
            registration.service = instance.details.clone();
        }
        let checks = checks.into_iter().map(|check| {
            let definition = CheckDefinition {
                status: Some(check.status),
                output: check.output.clone(),
                ..check.definition.clone()
            };
            (definition, check.details.clone())
        });
        registration.with_checks(checks.collect::<Vec<_>>()).into_command(self.rules())
    }
}

impl State {
    /// Removals and changes of prepared queries. Those that end with a session are left out.
    fn queries_to_restore(&self, saved: &Self) -> [Vec<Command>; 2] {
        let command = |update| Command::PreparedQuery(Box::new(update));
        let wanted = |id| {
            let row = saved.stored.queries.rows.get(id)?;
            row.content.session.is_none().then_some(&row.content)
        };
        let present = &self.stored.queries.rows;
        let saved_rows = &saved.stored.queries.rows;
        // A name must be free before another query can have it.
        let stays = |id| {
            let names = present.get(id).zip(wanted(id));
            names.is_some_and(|(row, wanted)| row.content.name == wanted.name)
        };
        let removed = present.iter().filter(|(id, _)| !stays(id));
        let removed = removed.map(|(id, _)| command(PreparedQueryUpdate::Remove(id.clone())));
        let changed = saved_rows.iter().filter_map(|(id, _)| {
            let query = wanted(id)?;
            if !stays(id) {
                return Some(command(PreparedQueryUpdate::Create(query.clone())));
            }
            let differs = present.get(id).is_none_or(|row| row.content != *query);
            differs.then(|| command(PreparedQueryUpdate::Replace(query.clone())))
        });
        [removed.collect(), changed.collect()]
    }

    /// Commands for the config entries.
    fn config_to_restore(&self, saved: &Self) -> Vec<Vec<Command>> {
        let steps = self.stored.config.restoration(&saved.stored.config, self.has(Feature::ConfigRestore));
        let command = |change| Command::ConfigEntry(Box::new(ConfigUpdate { change, guard: Guard::Always }));
        let commands = |step: Vec<_>| step.into_iter().map(command).collect();
        steps.into_iter().map(commands).collect()
    }
}

/// Definition and status of a check. Outputs are left out, because most of them differ in each run.
fn content(check: &Check) -> CheckDefinition {
    CheckDefinition { status: Some(check.status), output: "".into(), ..check.definition.clone() }
}

/// True for the service that each server registers on its node.
fn is_clusters_instance(instance: &Instance) -> bool {
    instance.service.id.as_str() == member::SERVER_INSTANCE
}

/// True for the check that shows whether a server is alive.
fn is_clusters_check(check: &Check) -> bool {
    check.definition.id.as_str() == member::NODE_CHECK && !check.details.host_lease
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{
            CheckKind, Delete, Entry, LeaseGrant, Locking, Member, NodeDefinition, Put, Repeat, Request,
            Service, Status, Thresholds, Txn, TxnOp, Weights,
        },
        id::{CheckId, InstanceId, LeaseId, ServiceName},
        stored::{ChainPart, ConfigChange, ConfigEntry, ConfigKind, PreparedQuery, ServiceSplit},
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
        let restoration = state.restoration(saved).unwrap();
        for command in restoration.commands() {
            apply(state, command.clone());
        }
        restoration.commands().count()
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
        let refused = state.restoration(&saved);
        assert!(matches!(refused, Err(Rejection::QuotaExceeded { .. })), "{refused:?}");
    }

    #[test]
    fn an_older_feature_level_refuses_a_restore_before_anything_is_changed() {
        let mut saved = cluster();
        apply(&mut saved, put("a", "x", None));
        let refused = State::new().restoration(&saved);
        assert!(matches!(refused, Err(Rejection::RulesTooLow { .. })), "{refused:?}");
    }
}
