//! The most expensive accepted forms of each command. A test of the core includes this file, and holds their
//! counted work.

use spine_core::{
    Autopilot, AutopilotUpdate, CaRoot, CatalogKey, CatalogOp, CatalogRow, CatalogTxn, CheckDetails,
    CheckKind, CheckUpdate, Command, Compare, ConfigKind, Delete, Deregister, EncryptedValue, Entry,
    GovernanceChange, Guard, Key, KeyRange, KeysRestore, LeaseGrant, LeaseId, LeaseOpen, LeaseTerms, Locking,
    MemberAddresses, MemberName, MemberReport, MemberStatus, NewDataKey, Operand, Operation, PreparedQuery,
    PreparedQueryUpdate, Put, RULES_KNOWN, ReadKeys, Registration, Relation, Renewal, RenewalRequest,
    RestoredKey, Revision, Scope, SecretPut, SecretUpdate, State, Status, Target, Ttl, Txn, TxnOp,
    UpdateSource, UserEvent, WallTime,
    access::{
        Access, Authority, Authorization, NamePattern, Policy, Resource, Rule, RuleSet, SecretHash, User,
        UserRole,
    },
    audit::AuditRetention,
    codec,
    etcd::{EtcdUpdate, KeyDelete, KeyOp, KeyPut, LeaseChoice, NestedTxn},
    identity::{IdentityChange, IdentityRole, Invitation, KeyHash, Newcomer},
    kv::{RangeRead, SortField},
    limits,
    link::{Import, LinkChange, NewLink, exported},
    mesh::CaUpdate,
    mirror::{MirrorStart, MirrorUpdate},
    stored::{ConfigChange, ConfigKey},
    work::EntryWork,
};

use super::fixture::{
    self, CROWDED, Fixture, SERVER, SERVICE, bytes, check_id, config, count_at, first_keys, governance,
    instance_id, key, large_key, member, node, node_of, protocol, put, register, resolver, router, text,
};

/// Requests that wait for one entry, and the state that they meet.
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) state: Box<State>,
    requests: Vec<Command>,
}

impl Case {
    /// Entry with the requests, and their counted steps.
    pub(crate) fn entry(&self) -> (Entry, u64) {
        let steps = |command| self.state.check_work(command).expect("the form is accepted").0;
        (fixture::entry(self.requests.clone()), self.requests.iter().map(steps).sum())
    }
}

/// Makes the list of all cases from those of each command. A new command doesn't compile without its line.
macro_rules! cases {
    ($f:ident: $($variant:ident => $cases:expr,)*) => {
        fn variant(command: &Command) -> &'static str {
            match command {
                $(Command::$variant { .. } => stringify!($variant),)*
            }
        }

        /// Cases of all commands, each made when it is needed.
        pub(crate) fn all(fixture: &Fixture) -> impl Iterator<Item = Case> {
            let lists: Vec<(&str, fn(&Fixture) -> Vec<Case>)> =
                vec![$((stringify!($variant), |$f| Vec::from($cases)),)*];
            lists.into_iter().flat_map(|(name, cases)| {
                cases(fixture).into_iter().map(move |mut case| {
                    assert_eq!(case.requests.first().map(variant), Some(name));
                    case.name = format!("{name}: {}", case.name);
                    case
                })
            })
        }
    };
}

cases! { f:
    Put => puts(f),
    Delete => deletions(f),
    Compact => [f.once("all history", Command::Compact(f.state.revision()))],
    Register => [f.many("64 checks", |n| {
        Command::Register(register(CROWDED, f.instances + n, limits::CHECKS_PER_REGISTRATION_MAX).into())
    })],
    Registration => [f.many("64 alias checks", |n| aliases(f.instances + n, 1))],
    PartialRegistration => [f.many("64 checks", |n| {
        let registration = register(CROWDED, f.instances + n, limits::CHECKS_PER_REGISTRATION_MAX).into();
        let partial = spine_core::PartialRegistration::new(registration, spine_core::UnstatedFields::default());
        Command::PartialRegistration(partial.into())
    })],
    InstanceUpdate => [f.many("most tags", most_tags)],
    Deregister => [f.once("node with a tenth of the instances", Command::Deregister(Deregister {
        node: node(CROWDED),
        target: Target::Node,
        scope: Scope::Node,
    }))],
    CheckUpdate => reports(f),
    HostTiming => [timing(f)],
    LeaseGrant => [f.many("new", grant)],
    LeaseRevoke => [f.case("most locks", with_locks(f), [Command::LeaseRevoke(LeaseId(1))])],
    LeaseOpen => [sessions(f, |open| Command::LeaseOpen(open.into()))],
    SpelledLeaseOpen => [sessions(f, |open| {
        let ttl_text = "0".repeat(limits::NAME_BYTES_MAX).into();
        Command::SpelledLeaseOpen(spine_core::SpelledLeaseOpen { open, ttl_text }.into())
    })],
    Renew => [renewals(f)],
    Pulse => [expiry(f)],
    OpenSession => [f.many("new", |_| Command::OpenSession)],
    MemberUp => [f.once("on a crowded node", Command::MemberUp(member(CROWDED)))],
    MemberStatus => [f.once("lost", Command::MemberStatus(MemberReport {
        name: node(SERVER),
        id: 1,
        status: MemberStatus::Failed,
    }))],
    MemberRemove => [f.once("with instances", Command::MemberRemove(server()))],
    MemberAddresses => [f.many("largest", |n| Command::MemberAddresses(MemberAddresses {
        member: server(),
        addresses: [("a".into(), text(limits::REGISTRATION_BYTES_MAX - 100 - n))].into(),
    }))],
    CaRootSet => [f.many("largest", |n| Command::CaRootSet(root(n)))],
    CaRootInitial => [f.many("largest", |n| Command::CaRootInitial(root(n)))],
    Ca => [f.many("lifetime", |n| Command::Ca(CaUpdate::SetLeafTtl(Ttl::seconds(60 + n as u64))))],
    RulesRaise => [rules_raise(f)],
    Txn => transactions(f),
    CatalogTxn => catalog_transactions(f),
    NestedTxn => nested_transactions(f),
    QuotaSet => [f.many("default", |_| Command::QuotaSet(limits::STATE_BYTES_MAX))],
    HoldLimitSet => [f.case("end of a hold", held(f), [Command::HoldLimitSet(Ttl(0))])],
    HoldRelease => [f.case("all instances", held(f), [Command::HoldRelease])],
    Governance => governance_changes(f),
    AuditKeep => [f.many("fewest", |_| Command::AuditKeep(AuditRetention {
        records: limits::AUDIT_RECORDS_MIN as u64,
        age: limits::AUDIT_AGE_MIN,
    }))],
    Audit => [f.many("first reads", |version| {
        let (name, reader) = ("n".repeat(limits::NAME_BYTES_MAX).into(), spine_core::access::RequestAuthor::default());
        let (written, wall) = (spine_core::Index(0), WallTime(0));
        let read = spine_core::audit::SecretRead { name, version: version as u64, written, reader, wall };
        Command::Audit(spine_core::audit::AuditUpdate::Read(read).into())
    })],
    Secret => [secrets(f)],
    PreparedQuery => [f.many("template with most references", template)],
    ConfigEntry => config_entries(f),
    EventFire => [f.many("largest", |_| {
        let mut event = UserEvent::default();
        (event.name, event.payload) = ("deploy".into(), bytes(limits::USER_EVENT_BYTES_MAX - 100));
        Command::EventFire(event.into())
    })],
    AutopilotSet => [f.many("default", |_| {
        Command::AutopilotSet(AutopilotUpdate { settings: Autopilot::default(), guard: None })
    })],
    KeysRestore => [f.once("writes most keys, deletes all others", Command::KeysRestore(KeysRestore {
        range: first_keys(f.keys),
        keys: (0..limits::RESTORED_KEYS_MAX)
            .map(|n| RestoredKey { key: f.scattered(n), value: bytes(2_000), flags: 0, lock_index: 0 })
            .collect(),
    }))],
    RestoreStep => [f.many("most checks", |n| {
        let register = register(CROWDED, f.instances + n, limits::CHECKS_PER_REGISTRATION_MAX);
        Command::Register(register.into()).into_restore_step()
    })],
    Mirror => [copies(f)],
    Link => [import(f)],
    Operation => [f.many("record", |_| Command::Operation(Operation::RotateSeal))],
    Identity => identity_changes(f),
    Etcd => [f.many("long lease", |n| {
        Command::Etcd(EtcdUpdate::GrantLongLease(LeaseGrant { id: lease(n), ttl: limits::LONG_LEASE_TTL_MAX }))
    })],
}

/// As many rows as one import takes.
fn import(f: &Fixture) -> Case {
    let data_key = NewDataKey { id: "link".into(), sealed: bytes(32), after: None };
    let identity = EncryptedValue { data_key: data_key.id.clone(), bytes: bytes(32) };
    let link = NewLink {
        name: "west".into(),
        keep: Ttl::seconds(60),
        uses_wan_addresses: false,
        identity,
        replaces: false,
    };
    let state = f.after([
        Command::Secret(SecretUpdate::AddDataKey(data_key).into()),
        Command::Link(LinkChange::Add(link).into()),
    ]);
    let rows = spine_core::Query::ask(&spine_core::AllEndpoints, &state).value;
    let import = Import {
        link: "west".into(),
        follows: state.links().get("west").expect("it was added").version,
        cluster_id: "west".into(),
        puts: rows.iter().filter_map(exported).take(limits::IMPORT_ROWS_MAX).map(Into::into).collect(),
        ..Import::default()
    };
    f.case("most rows", state, [Command::Link(LinkChange::Import(import).into())])
}

impl Fixture {
    /// Takes as many of the requests as the leader would put into one entry, or fewer in a small state.
    fn case(&self, name: &str, state: State, requests: impl IntoIterator<Item = Command>) -> Case {
        let (mut work, mut size) = (EntryWork::default(), 0);
        let fits = |command: &Command| {
            size += codec::encoded_len(command);
            let steps = state.check_work(command).expect("the form is accepted");
            work.admit(steps) && size <= limits::ENTRY_BYTES_MAX as u64
        };
        let requests = requests.into_iter().take(self.scaled(limits::ENTRY_REQUESTS_MAX));
        Case { name: name.into(), requests: requests.take_while(fits).collect(), state: Box::new(state) }
    }

    fn once(&self, name: &str, command: Command) -> Case {
        self.case(name, self.state.clone(), [command])
    }

    fn many(&self, name: &str, command: impl Fn(usize) -> Command) -> Case {
        self.case(name, self.state.clone(), (0..).map(command))
    }

    /// Case of the largest size up to `max` that is accepted.
    fn largest(&self, name: &str, max: usize, command: impl Fn(usize) -> Command) -> Case {
        let is_accepted = |size: &usize| {
            let command = command(*size);
            command.check().is_ok() && self.state.check_work(&command).is_ok()
        };
        let size = (1..=max).collect::<Vec<_>>().partition_point(is_accepted);
        let requests = std::iter::repeat(command(size));
        self.case(&name.replace('#', &size.to_string()), self.state.clone(), requests)
    }
}

fn lease(number: usize) -> LeaseId {
    LeaseId((number + 1).try_into().expect("a small number"))
}

fn grant(number: usize) -> Command {
    let (id, ttl) = (lease(number), Ttl::seconds(10));
    Command::LeaseGrant(LeaseGrant { id, ttl })
}

fn server() -> MemberName {
    let (name, id) = (node(SERVER), 1);
    MemberName { name, id }
}

fn root(number: usize) -> CaRoot {
    CaRoot {
        id: format!("r{}", number % 2).into(),
        trust_domain: "example".into(),
        certificate_pem: text(limits::CA_ROOT_BYTES_MAX - 100),
        serial: "".into(),
        key_id: "".into(),
        key_type: "".into(),
        key_bits: 0,
        not_before: WallTime(0),
        not_after: WallTime(0),
        sealed_key: None,
    }
}

fn plain(ops: impl IntoIterator<Item = TxnOp>) -> Txn {
    Txn { then: ops.into_iter().collect(), ..Txn::default() }
}

/// Transaction with any number of operations, in three levels.
pub(crate) fn nested(ops: impl IntoIterator<Item = KeyOp>) -> NestedTxn {
    let list = |then| NestedTxn { then, ..NestedTxn::default() };
    let group = |ops: Vec<KeyOp>| {
        let lists = ops.chunks(limits::TXN_OPS_MAX / 3);
        lists.map(|ops| KeyOp::Txn(list(ops.to_vec()))).collect()
    };
    list(group(group(ops.into_iter().collect())))
}

/// Write of a key. Without a size it keeps its value.
pub(crate) fn key_put(key: Key, size: Option<usize>) -> KeyOp {
    KeyOp::Put(KeyPut { key, value: size.map(bytes), lease: LeaseChoice::Set(None), returns_previous: false })
}

fn delete(range: KeyRange) -> Delete {
    let guard = Guard::Always;
    Delete { range, guard }
}

fn puts(f: &Fixture) -> [Case; 2] {
    let longest = |n| [&f.scattered(n)[..], &bytes(limits::KEY_BYTES_MAX - 10)].concat();
    [
        f.many("over large values", |n| Command::Put(put(large_key(n), 1))),
        f.many("longest keys", |n| Command::Put(put(longest(n).into(), 1))),
    ]
}

fn deletions(f: &Fixture) -> [Case; 4] {
    let slice = |n: usize, size: usize| {
        Command::Delete(delete(KeyRange { start: key(n * size), end: Some(key((n + 1) * size)) }))
    };
    let all = || Command::Delete(delete(first_keys(f.keys)));
    // Beyond this number of deletions that wait for their archiving, the next one archives its rows itself.
    let waiting = (0..limits::DELETIONS_UNARCHIVED_MAX).map(|n| slice(n, f.scaled(1_000)));
    [
        f.once("all keys", all()),
        f.case("all keys, while 64 deletions wait", f.after(waiting), [all()]),
        f.many("256 keys", |n| slice(n, limits::DELETE_ARCHIVED_AT_ONCE_MAX)),
        f.many("large values", |n| Command::Delete(delete(KeyRange::one(large_key(n))))),
    ]
}

/// Update that compares as many tags as there can be.
fn most_tags(number: usize) -> Command {
    let tags = |prefix| (0..limits::TAGS_MAX).map(|n| format!("{prefix}{n:03}").into()).collect::<Vec<_>>();
    let mut change = spine_core::ServiceChange::default();
    (change.tags, change.add_tags, change.remove_tags) = (Some(tags("a")), tags("a"), tags("b"));
    let (node, id) = (node(&node_of(number)), instance_id(number));
    let update = spine_core::InstanceUpdate { node, id, scope: Scope::Node, change, ignores_agent: true };
    Command::InstanceUpdate(update.into())
}

/// Registration of an instance whose checks are aliases of another instance.
pub(crate) fn aliases(number: usize, target: usize) -> Command {
    let mut registration =
        Registration::from(register("aliases", number, limits::CHECKS_PER_REGISTRATION_MAX));
    let mut details = CheckDetails::default();
    (details.alias_node, details.alias_service) = (Some(node(&node_of(target))), Some(instance_id(target)));
    for check in &mut registration.register.checks {
        check.kind = CheckKind::External;
        registration.checks.insert(check.id.clone(), details.clone());
    }
    Command::Registration(registration.into())
}

pub(crate) fn failure(instance: usize) -> Command {
    Command::CheckUpdate(CheckUpdate {
        node: node(&node_of(instance)),
        check: check_id(instance, 0),
        status: Status::Critical,
        output: text(limits::OUTPUT_BYTES_MAX),
        source: UpdateSource::Service,
        scope: Scope::Node,
    })
}

fn reports(f: &Fixture) -> [Case; 2] {
    let followed = f.after((0..f.scaled(160)).map(|n| aliases(f.instances + n, 1)));
    [
        f.many("longest output", |n| failure(n % f.instances)),
        f.case("followed by 10,000 alias checks", followed, [failure(1)]),
    ]
}

/// Renewals of a host that each replace all its marks.
fn timing(f: &Fixture) -> Case {
    let (most, each) = (limits::HOST_TIMED_ROWS_MAX, limits::CHECKS_PER_REGISTRATION_MAX);
    let lease = spine_core::CheckKey { node: node("host"), id: check_id(f.instances, 0) };
    let mut host = Registration::from(register("host", f.instances, 1));
    host.register.checks[0].service = None;
    let mut details = CheckDetails::default();
    details.host_lease = true;
    host.checks.insert(lease.id.clone(), details);
    let renewal = |number: usize| {
        let rows = (0..most).map(|row| number % 2 * most + row);
        let rows = rows.map(|row| check_id(f.instances + 1 + row / each, row % each));
        let timed = rows.map(|id| (spine_core::catalog::HostRowId::Check(id), Ttl(0))).collect();
        let (lease, output, window) = (lease.clone(), "".into(), limits::HOST_TIMING_WINDOW_MAX);
        let timing = spine_core::HostTiming { lease, output, window, timed, missed: [].into(), seen: None };
        Command::HostTiming(timing.into())
    };
    let instances =
        (1..=2 * most / each).map(|n| Command::Register(register("host", f.instances + n, each).into()));
    let state =
        f.after([Command::Registration(host.into())].into_iter().chain(instances).chain([renewal(1)]));
    f.case("most rows", state, (0..).map(renewal))
}

fn with_locks(f: &Fixture) -> State {
    let lock = |n| {
        Command::Txn(plain([TxnOp::Lock(Locking { key: f.scattered(n), lease: lease(0), content: None })]))
    };
    f.after([grant(0)].into_iter().chain((0..f.scaled(limits::LEASE_KEYS_MAX)).map(lock)))
}

fn sessions(f: &Fixture, command: fn(LeaseOpen) -> Command) -> Case {
    let checks = limits::LEASE_CHECKS_MAX;
    let state = f.after([Command::Register(register(CROWDED, 1, checks).into())]);
    let open = |n| {
        let terms = LeaseTerms {
            node: Some(node(CROWDED)),
            service_checks: (0..checks).map(|check| check_id(1, check)).collect(),
            ..LeaseTerms::default()
        };
        let (id, ttl) = (lease(n), None);
        command(LeaseOpen { id, ttl, terms })
    };
    f.case("most checks", state, (0..).map(open))
}

fn renewals(f: &Fixture) -> Case {
    let leases = 0..f.scaled(limits::ENTRY_RENEWALS_MAX);
    let renewal =
        |n| RenewalRequest { authorization: Authorization::internal(), renewal: Renewal::Lease(lease(n)) };
    let state = later(f.after(leases.clone().map(grant)), 1);
    f.case("most", state, [Command::Renew(leases.map(renewal).collect())])
}

/// State after this number of seconds, before any pulse.
fn later(mut state: State, seconds: u64) -> State {
    let mut entry = fixture::entry([]);
    entry.time = entry.time.after(Ttl::seconds(seconds));
    state.apply(&entry);
    state
}

fn expiry(f: &Fixture) -> Case {
    let attach = |n| Command::Put(Put { lease: Some(lease(0)), ..put(f.scattered(n), 100) });
    let keys = (0..f.scaled(limits::LEASE_KEYS_MAX)).map(attach);
    let state = later(f.after([grant(0)].into_iter().chain(keys)), 20);
    f.case("lease with most keys", state, [Command::Pulse])
}

/// State in which the checks of all instances have expired.
fn held(f: &Fixture) -> State {
    let mut state = later(f.state.clone(), 61);
    while state.next_deadline().is_some_and(|next| next <= state.time()) {
        fixture::run(&mut state, [Command::Pulse]);
    }
    state
}

fn transactions(f: &Fixture) -> [Case; 4] {
    let ops = limits::TXN_OPS_MAX;
    let past = |keys| {
        TxnOp::Read(ReadKeys {
            range: first_keys(keys),
            revision: Some(Revision(1)),
            limit: Some(1),
            required: false,
        })
    };
    let small = |n, op| TxnOp::Put(put(f.scattered(n * ops + op), 100));
    [
        f.many("128 puts", |n| Command::Txn(plain((0..ops).map(|op| small(n, op))))),
        f.largest("puts over # large values", ops, |count| {
            Command::Txn(plain((0..count).map(|n| TxnOp::Put(put(large_key(n), 1)))))
        }),
        f.largest("read of # keys at an old revision", f.keys, |keys| {
            Command::Txn(plain([small(0, 0), past(keys)]))
        }),
        f.once(
            "deletes 10,000 keys, of which it wrote one",
            Command::Txn(plain([small(0, 0), TxnOp::Delete(delete(first_keys(limits::TXN_ROWS_MAX)))])),
        ),
    ]
}

fn catalog_transactions(f: &Fixture) -> [Case; 2] {
    let set = |n| {
        let service = register(CROWDED, f.instances + n, 0).service.expect("it has one");
        CatalogOp::Set(CatalogRow::Instance(node(CROWDED), service.into()), Guard::Always)
    };
    let remove = |n| CatalogOp::Remove(CatalogKey::Node(node(&format!("n{n}"))), Guard::Always);
    let txn = |n: usize, op: &dyn Fn(usize) -> CatalogOp| {
        let ops = (0..limits::TXN_OPS_MAX).map(|at| op(n * limits::TXN_OPS_MAX + at));
        Command::CatalogTxn(CatalogTxn { ops: ops.collect() })
    };
    [f.many("128 instances", |n| txn(n, &set)), f.many("removes 128 nodes", |n| txn(n, &remove))]
}

fn nested_transactions(f: &Fixture) -> Vec<Case> {
    let most = f.keys.min(limits::NESTED_TXN_ROWS_MAX * 9 / 10);
    let with_put =
        |ops: Vec<KeyOp>| Command::NestedTxn(nested(ops.into_iter().chain([key_put("x".into(), Some(1))])));
    let sorted = |range| {
        let mut read = RangeRead::of(range);
        (read.order.by, read.limit) = (SortField::Value, Some(1));
        with_put(vec![KeyOp::Read(read)])
    };
    let large = |count| KeyRange { start: large_key(0), end: Some(large_key(count)) };
    let compare = |count| Compare {
        range: large(count),
        relation: Relation::Equal,
        operand: Operand::Value(bytes(limits::VALUE_BYTES_MAX)),
    };
    let remove =
        |n| KeyOp::Delete(KeyDelete { range: KeyRange::one(f.scattered(n)), returns_previous: false });
    vec![
        f.largest("# puts", most, |count| {
            with_put((0..count).map(|n| key_put(f.scattered(n), Some(100))).collect())
        }),
        f.largest("# puts that keep large values", f.large_keys, |count| {
            with_put((0..count).map(|n| key_put(large_key(n), None)).collect())
        }),
        f.largest("count of # keys at an old revision", f.keys, |keys| {
            with_put(vec![KeyOp::Read(count_at(first_keys(keys), Revision(1)))])
        }),
        f.largest("# counts at old revisions", most, |count| {
            let read = |n| KeyOp::Read(count_at(first_keys(1_000), Revision(1 + n as u64 % 2)));
            with_put((0..count).map(read).collect())
        }),
        f.largest("sorts # keys by value", most, |count| sorted(first_keys(count))),
        f.largest("sorts # large values", f.large_keys, |count| sorted(large(count))),
        f.largest("compares # large values", f.large_keys, |count| {
            Command::NestedTxn(NestedTxn {
                when: vec![compare(count)],
                ..key_put("x".into(), Some(1)).into()
            })
        }),
        f.largest("# deletions of one key", most, |count| with_put((0..count).map(remove).collect())),
    ]
}

/// Policy with most rules.
pub(crate) fn policy(number: usize, rules: usize) -> Policy {
    let rule =
        |n| Rule { resource: Resource::Key, names: NamePattern::Prefix(key(2 * n)), access: Access::Write };
    let mut policy = Policy::default();
    (policy.id, policy.name) = (format!("p{number}").into(), format!("p{number}").into());
    policy.rules = RuleSet::new((0..rules).map(rule)).expect("not too many rules");
    policy
}

fn governance_changes(f: &Fixture) -> [Case; 3] {
    let rows = f.scaled(limits::GOVERNANCE_ROWS_MAX / 10 * 9);
    let set_policy = |n, rules| governance(GovernanceChange::SetPolicy(policy(n, rules)));
    let ceiling = policy(0, limits::RULES_MAX).rules;
    let authority = |n: usize| {
        let mut authority = Authority::default();
        (authority.name, authority.key) = (format!("a{n}").into(), format!("{n:032}").into());
        (authority.parent, authority.ceiling) = ((n > 0).then(|| "a0".into()), ceiling.clone());
        governance(GovernanceChange::SetAuthority(authority))
    };
    let mut role = UserRole::default();
    role.name = "all".into();
    let user = |n| {
        let mut user = User::default();
        (user.name, user.roles) = (format!("u{n}").into(), vec!["all".into()]);
        governance(GovernanceChange::SetUser(user))
    };
    let users = [governance(GovernanceChange::SetUserRole(role))].into_iter().chain((0..rows).map(user));
    [
        f.case(
            "policy with most rules, among 9,000",
            f.after((0..rows).map(|n| set_policy(n, 1))),
            (rows..).map(|n| set_policy(n, limits::RULES_MAX)),
        ),
        f.case("authority with most rules", f.after([authority(0)]), (1..).map(authority)),
        f.case(
            "removes a role of 9,000 users",
            f.after(users),
            [governance(GovernanceChange::RemoveUserRole("all".into()))],
        ),
    ]
}

fn identity_changes(f: &Fixture) -> [Case; 2] {
    let identity = |change| Command::Identity(Box::new(change));
    let hash = |n: usize| {
        let mut hash = [0; 32];
        hash[..size_of::<usize>()].copy_from_slice(&n.to_le_bytes());
        hash
    };
    let invite = |n, created: u64| {
        let mut invitation = Invitation::default();
        (invitation.secret, invitation.role) = (SecretHash(hash(n)), IdentityRole::Operator);
        (invitation.created, invitation.expires) = (WallTime(created), Some(WallTime(created + 1)));
        invitation.uses_max = Some(limits::INVITATION_USES_MAX);
        identity(IdentityChange::Invite(invitation))
    };
    let enroll = |n: usize| {
        let newcomer = Newcomer {
            role: IdentityRole::Operator,
            name: format!("o{n}").into(),
            key: KeyHash(hash(n)),
            accessor: format!("t{n}").into(),
            token: SecretHash(hash(n)),
            authority_key: Some(hash(n).to_vec().into()),
            datacenter: "dc1".into(),
            now: WallTime(0),
        };
        identity(IdentityChange::Enroll {
            invitation: SecretHash(hash(n % limits::INVITATIONS_MAX)),
            newcomer,
        })
    };
    let operators = f.scaled(limits::GOVERNANCE_ROWS_MAX / 10 * 9);
    let invitations = || (0..limits::INVITATIONS_MAX).map(|n| invite(n, 0));
    [
        f.case(
            "invitation that drops all others",
            f.after(invitations()),
            [invite(limits::INVITATIONS_MAX, 2 * limits::ENDED_INVITATIONS_KEPT.0)],
        ),
        f.case(
            "operator with an authority, among 9,000",
            f.after(invitations().chain((0..operators).map(enroll))),
            (operators..).map(enroll),
        ),
    ]
}

/// Feature level 3 looks at the topics of all nodes once.
fn rules_raise(f: &Fixture) -> Case {
    let mut state = State::new();
    let registration = |n| Command::Register(register(&node_of(n), n, 0).into());
    fixture::run(&mut state, (0..f.instances).map(registration));
    f.case("from the first rules", state, [Command::RulesRaise(RULES_KNOWN)])
}

fn secrets(f: &Fixture) -> Case {
    let secret = |update: SecretUpdate| Command::Secret(update.into());
    let data_key =
        secret(SecretUpdate::AddDataKey(NewDataKey { id: "key".into(), sealed: bytes(32), after: None }));
    let version = |version| {
        secret(SecretUpdate::Put(SecretPut {
            name: "secret".into(),
            version,
            value: EncryptedValue { data_key: "key".into(), bytes: bytes(limits::ENCRYPTED_VALUE_BYTES_MAX) },
        }))
    };
    f.case("largest versions", f.after([data_key]), (1..).map(version))
}

/// Template `qNUMBER-` for the service of all instances, whose tags refer to the name as often as they can.
pub(crate) fn template(number: usize) -> Command {
    let mut query = PreparedQuery::default();
    (query.id, query.name) = (format!("id{number}").into(), format!("q{number}-").into());
    query.template.get_or_insert_default().regex = r"^q\d+-(\w{1,20})".into();
    query.target.service = SERVICE.into();
    query.target.tags = vec!["!${name.full}".into(); limits::PREPARED_QUERY_BYTES_MAX / 24];
    Command::PreparedQuery(PreparedQueryUpdate::Create(query).into())
}

/// Write of a config entry as the step of a restore, which may exceed the limits on work.
fn restored(mut command: Command) -> Command {
    if let Command::ConfigEntry(update) = &mut command
        && let ConfigChange::Set(entry) = &update.change
    {
        update.change = ConfigChange::Restore(entry.clone());
    }
    command
}

fn config_entries(f: &Fixture) -> Vec<Case> {
    let narrow = |n| {
        let others = (1..limits::SMALL_CHAIN_WORK_MAX / 40).map(|at| format!("s{at}"));
        router(&format!("r{n}"), others.chain([SERVICE.into()]))
    };
    let narrow_routers = (0..f.scaled(9_000)).map(narrow);
    let widest = |name: &str| {
        let others = (3..limits::CHAIN_NODES_MAX).map(|n| format!("s{n}"));
        router(name, others.chain([SERVICE.into()]).skip(1))
    };
    let routers = |count| {
        let routers = (0..count).map(|n| restored(widest(&format!("r{n}"))));
        f.after([protocol("http"), resolver(SERVICE, 0)].into_iter().chain(routers))
    };
    let resolvers = (1..f.scaled(limits::CONFIG_ENTRIES_MAX)).map(|n| resolver(&format!("s{n}"), 2));
    let removal = config(ConfigChange::Remove(ConfigKey::new(ConfigKind::ServiceResolver, SERVICE)));
    vec![
        f.case("router to 996 services", routers(0), (0..).map(|n| widest(&format!("r{n}")))),
        f.case(
            "resolver with 6,000 targets behind 7 such routers",
            routers(f.scaled(7)),
            (0..).map(|n| resolver(SERVICE, f.scaled(6_000) - n)),
        ),
        f.case(
            "removes a resolver behind 100 such routers from a backup",
            routers(f.scaled(100)),
            [removal.clone()],
        ),
        f.case(
            "removes a resolver behind 9,000 routers with 12 routes",
            f.after([protocol("http"), resolver(SERVICE, 0)].into_iter().chain(narrow_routers)),
            [removal],
        ),
        f.case("protocol of 10,000 resolvers", f.after(resolvers), [protocol("http")]),
    ]
}

fn copies(f: &Fixture) -> Case {
    let mirror = |update: MirrorUpdate| Command::Mirror(update.into());
    let start = mirror(MirrorUpdate::Start(MirrorStart {
        lease: lease(0),
        origin: "old".into(),
        prefixes: vec!["k/".into()],
        overwrite: true,
    }));
    let copy = |n: usize| {
        let keys = (0..limits::TXN_OPS_MAX).map(|op| f.scattered(n * limits::TXN_OPS_MAX + op));
        let txn = plain(keys.map(|key| TxnOp::Put(put(key, 100))));
        mirror(MirrorUpdate::Copy { lease: lease(0), txn })
    };
    f.case("copies of 128 keys", f.after([grant(0), start]), (0..).map(copy))
}
