//! State in which the cases run, and the parts of their commands.

use std::sync::Arc;

use bytes::Bytes;
use spine_core::{
    Batch, CheckDefinition, CheckId, CheckKind, Command, ConfigEntry, ConfigKind, ConfigUpdate, Entry,
    ExistingChecks, GovernanceChange, GovernanceUpdate, Guard, InstanceId, Key, KeyRange, Member,
    NodeDefinition, NodeName, Outcome, Put, RULES_KNOWN, Register, Repeat, Request, Revision, Service,
    ServiceName, State, Status, Thresholds, Time, Ttl, WallTime, Weights,
    access::{AccessSettings, Mode},
    kv::{RangeRead, ReadContent},
    limits,
    stored::{ChainPart, ConfigChange, ServiceResolver, ServiceSubset, ServiceTarget},
};

/// Node of a server. A tenth of the instances is on it.
pub(crate) const SERVER: &str = "server";
/// Node of a host with another tenth. Each other node has ten instances.
pub(crate) const CROWDED: &str = "crowded";
/// Service of all instances.
pub(crate) const SERVICE: &str = "web";

/// State with keys and instances, in which each change gets an audit record.
pub(crate) struct Fixture {
    pub(crate) state: State,
    /// Number of keys under `k/`, with values of 100 bytes. A fifth of them has an older version.
    pub(crate) keys: usize,
    /// Number of keys under `large/`, with the largest value.
    pub(crate) large_keys: usize,
    /// Number of instances, each with a TTL check.
    pub(crate) instances: usize,
    /// Revision before the second versions were written.
    pub(crate) past: Revision,
}

impl Fixture {
    pub(crate) fn new(keys: usize) -> Self {
        let (instances, large_keys) = (keys / 10, keys.div_ceil(1_000));
        let mut state = State::new();
        run(&mut state, [Command::RulesRaise(RULES_KNOWN), Command::MemberUp(member(SERVER))]);
        let small = |number| Command::Put(put(key(number), 100));
        run(&mut state, (0..keys).map(small));
        let large = |number| Command::Put(put(large_key(number), limits::VALUE_BYTES_MAX));
        run(&mut state, (0..large_keys).map(large));
        let past = state.revision();
        run(&mut state, (0..keys).step_by(5).map(small));
        let registrations = (0..instances).map(|number| register(&node_of(number), number, 1));
        run(&mut state, registrations.map(|register| Command::Register(register.into())));
        let mut settings = AccessSettings::default();
        settings.mode = Mode::Writes;
        run(&mut state, [governance(GovernanceChange::SetSettings(settings))]);
        Self { state, keys, large_keys, instances, past }
    }

    /// Number that is `full` in a state of 1,000,000 keys, and as much smaller as this state is.
    pub(crate) fn scaled(&self, full: usize) -> usize {
        (full * self.keys).div_ceil(1_000_000)
    }

    /// State after further commands.
    pub(crate) fn after(&self, commands: impl IntoIterator<Item = Command>) -> State {
        let mut state = self.state.clone();
        run(&mut state, commands);
        state
    }

    /// One of the keys, far from those with neighbouring numbers.
    pub(crate) fn scattered(&self, number: usize) -> Key {
        key(number * 7_919 % self.keys)
    }
}

pub(crate) fn entry(commands: impl IntoIterator<Item = Command>) -> Entry {
    Entry {
        time: Time(0),
        wall: WallTime(0),
        requests: commands.into_iter().map(Request::internal).collect(),
    }
}

/// Applies an entry whose requests must all be accepted.
pub(crate) fn apply(state: &mut State, entry: &Entry) -> Batch {
    let batch = state.apply(entry);
    for (applied, request) in batch.applied.iter().zip(&entry.requests) {
        let is_refused =
            matches!(applied.result, Err(_) | Ok(Outcome::TxnUnmet { .. } | Outcome::CatalogTxnUnmet { .. }));
        assert!(!is_refused, "{}: {:?}", request.command.name(), applied.result);
    }
    batch
}

pub(crate) fn run(state: &mut State, commands: impl IntoIterator<Item = Command>) {
    let mut commands = commands.into_iter().peekable();
    while commands.peek().is_some() {
        apply(state, &entry(commands.by_ref().take(limits::ENTRY_REQUESTS_MAX)));
    }
}

pub(crate) fn key(number: usize) -> Key {
    format!("k/{number:08}").into()
}

pub(crate) fn large_key(number: usize) -> Key {
    format!("large/{number:08}").into()
}

/// Interval of the first keys.
pub(crate) fn first_keys(count: usize) -> KeyRange {
    KeyRange { start: key(0), end: Some(key(count)) }
}

pub(crate) fn bytes(count: usize) -> Bytes {
    vec![7; count].into()
}

pub(crate) fn text(count: usize) -> Arc<str> {
    "x".repeat(count).into()
}

pub(crate) fn put(key: Key, size: usize) -> Put {
    Put { key, value: bytes(size), flags: 0, lease: None, guard: Guard::Always, repeat: Repeat::Write }
}

pub(crate) fn count_at(range: KeyRange, revision: Revision) -> RangeRead {
    RangeRead { revision: Some(revision), content: ReadContent::Count, ..RangeRead::of(range) }
}

pub(crate) fn node(name: &str) -> NodeName {
    NodeName::parse(name).expect("a valid name")
}

pub(crate) fn node_of(instance: usize) -> String {
    match instance % 10 {
        0 => SERVER.into(),
        1 => CROWDED.into(),
        _ => format!("n{}", instance / 12),
    }
}

pub(crate) fn instance_id(number: usize) -> InstanceId {
    InstanceId::parse(&format!("i{number}")).expect("a valid name")
}

pub(crate) fn check_id(instance: usize, number: usize) -> CheckId {
    CheckId::parse(&format!("c{instance}-{number}")).expect("a valid name")
}

pub(crate) fn member(name: &str) -> Member {
    Member {
        name: node(name),
        id: 1,
        node_uuid: "".into(),
        host: "10.0.0.1".into(),
        peer_address: "10.0.0.1:8300".into(),
        http_address: "".into(),
        grpc_address: "".into(),
        version: "0".into(),
        rules: RULES_KNOWN,
    }
}

/// Registration of an instance with passing TTL checks.
pub(crate) fn register(on: &str, number: usize, checks: usize) -> Register {
    let check = |check| CheckDefinition {
        id: check_id(number, check),
        name: "check".into(),
        notes: "".into(),
        service: Some(instance_id(number)),
        status: Some(Status::Passing),
        output: "".into(),
        kind: CheckKind::Ttl(Ttl::seconds(60)),
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    Register {
        node: node(on),
        node_update: Some(NodeDefinition {
            id: "".into(),
            address: "10.0.0.1".into(),
            tagged_addresses: [].into(),
            meta: [].into(),
        }),
        service: Some(Service {
            id: instance_id(number),
            name: ServiceName::parse(SERVICE).expect("a valid name"),
            kind: "".into(),
            tags: Vec::new(),
            address: "".into(),
            tagged_addresses: [].into(),
            port: 80,
            socket_path: "".into(),
            meta: [].into(),
            weights: Weights::default(),
            enable_tag_override: false,
        }),
        checks: (0..checks).map(check).collect(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    }
}

pub(crate) fn governance(change: GovernanceChange) -> Command {
    Command::Governance(GovernanceUpdate::always(change).into())
}

pub(crate) fn config(change: ConfigChange) -> Command {
    let guard = Guard::Always;
    Command::ConfigEntry(ConfigUpdate { change, guard }.into())
}

fn set_part(kind: ConfigKind, name: &str, part: ChainPart) -> Command {
    let mut entry = ConfigEntry::default();
    (entry.kind, entry.name, entry.part) = (kind, name.into(), part);
    config(ConfigChange::Set(entry))
}

/// Sets the protocol of all services.
pub(crate) fn protocol(name: &str) -> Command {
    set_part(ConfigKind::ProxyDefaults, "global", ChainPart::Protocol(name.into()))
}

/// Resolver that fails over to this number of data centres.
pub(crate) fn resolver(service: &str, datacenters: usize) -> Command {
    let target =
        |number| ServiceTarget { datacenter: format!("d{number}").into(), ..ServiceTarget::default() };
    let mut resolver = ServiceResolver::default();
    if datacenters > 0 {
        resolver.failover.insert("*".into(), (0..datacenters).map(target).collect());
    }
    set_part(ConfigKind::ServiceResolver, service, ChainPart::Resolver(resolver))
}

/// Router with a route to each of these services.
pub(crate) fn router(service: &str, destinations: impl IntoIterator<Item = String>) -> Command {
    let route = |service: String| ServiceSubset { service: service.into(), subset: "".into() };
    let routes = destinations.into_iter().map(route).collect();
    set_part(ConfigKind::ServiceRouter, service, ChainPart::Router(routes))
}
