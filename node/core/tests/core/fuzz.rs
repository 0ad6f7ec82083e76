//! Fuzz tests of the decoders. Bytes from a disk or a peer may be anything, so each decoder gets valid bytes,
//! mutations of them, and random bytes.
//!
//! A decoder must not panic and must not allocate memory beyond its limit. What it accepts must have the same
//! meaning when it is encoded again. The bytes may differ: a number may be encoded in a longer form than
//! necessary, and a map may have repeated or unordered keys. The new bytes are in the form that this release
//! writes, which is never longer. Valid bytes must stay the same. `SPINE_FUZZ_INPUTS` sets the number of
//! inputs for each decoder.

// Random bytes are cut from a larger random number. The ban on reading the environment is for the core
// itself.
#![allow(clippy::cast_possible_truncation, clippy::disallowed_methods)]

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, LazyLock},
};

use proptest::{
    prelude::Rng,
    test_runner::{RngAlgorithm, TestRng},
};
use spine_core::{
    CatalogKey, CatalogOp, CatalogRow, CatalogTxn, CheckDefinition, CheckId, CheckKind, Command, Compare,
    Delete, Deregister, Entry, ExistingChecks, Guard, InstanceId, InstanceKey, KeyRange, LeaseGrant, LeaseId,
    LeaseOpen, LeaseTerms, Locking, NodeDefinition, NodeName, Operand, Pace, Put, ReadKeys, Register,
    Relation, Renewal, RenewalRequest, Repeat, Request, RequestId, Scope, Service, ServiceName, SessionId,
    State, Status, Target, TcpProbe, Thresholds, Time, Ttl, Txn, TxnOp, WallTime, Weights,
    access::Authorization,
    codec, limits,
    snapshot::{self, Header, Proof, Restore, RestoreError},
};

use crate::script::in_format_1;

/// Tests the decoder of entries. A decoded entry is encoded again, and must not be longer than before.
fn entry(bytes: &[u8]) {
    let Ok(entry) = codec::decode_entry(bytes) else {
        return;
    };
    let written = if bytes[0] == 1 { in_format_1(&entry) } else { codec::encode_entry(&entry) };
    assert!(written.len() <= bytes.len());
    assert_eq!(codec::decode_entry(&written).as_ref(), Ok(&entry));
    // Applying any decodable entry must not stop the node, whether it is replayed or new.
    for mut state in [State::new(), State::new().with_newest_rules()] {
        state.apply(&entry);
        state.apply(&entry);
    }
}

/// Tests the decoder of snapshot headers.
fn header(bytes: &[u8]) {
    let Ok(header) = Header::decode(bytes) else {
        return;
    };
    let written = header.encode();
    assert!(written.len() <= bytes.len());
    assert_eq!(Header::decode(&written), Ok(header));
    // A header of another release is rejected. Any other header waits for its rows.
    let _ = Restore::new(header).map(Restore::finish);
}

/// Tests the decoder of snapshot chunks, with arbitrary chunk boundaries.
fn chunks(bytes: &[u8]) {
    let header = Header::of(&State::new());
    let mut restore = Restore::new(header).expect("this release's own");
    for chunk in bytes.chunks(1 + bytes.len() / 3) {
        if restore.push(chunk).is_err() {
            return;
        }
    }
    if let Ok(state) = restore.finish() {
        assert_eq!(state.digest(), header.digest);
    }
}

/// Tests the metadata of a node and an instance: it is refused, or stored as it was sent.
fn metadata(bytes: &[u8]) {
    static REGISTER: LazyLock<Command> = LazyLock::new(|| commands().swap_remove(1));
    let Ok(meta) = codec::decode_row::<BTreeMap<Arc<str>, Arc<str>>>(bytes) else {
        return;
    };
    let mut command = REGISTER.clone();
    let Command::Register(register) = &mut command else {
        panic!("{command:?} is no registration");
    };
    let (node, service) = (register.node_update.as_mut(), register.service.as_mut());
    node.expect("the registration has a node").meta = meta.clone();
    service.expect("the registration has a service").meta = meta.clone();
    let is_valid = command.check_sent().is_ok();
    let mut state = State::new().with_newest_rules();
    let applied = state.apply(&entry_of(vec![Command::OpenSession, command])).applied;
    assert_eq!(applied[1].result.is_ok(), is_valid, "{applied:?}");
    let stored = state.catalog().nodes().map(|node| &node.definition.meta);
    let instances = state.catalog().instances();
    let stored: Vec<_> = stored.chain(instances.map(|instance| &instance.service.meta)).collect();
    assert_eq!(stored, if is_valid { vec![&meta; 2] } else { Vec::new() });
}

/// Runs `body` on a corpus and on mutations of it.
pub(crate) fn fuzz(name: &str, corpus: &[Vec<u8>], body: fn(&[u8])) {
    let inputs: usize =
        std::env::var("SPINE_FUZZ_INPUTS").map_or(20_000, |text| text.parse().expect("a number"));
    // The inputs are always the same, so that a failure can be repeated.
    let mut rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let run = |bytes: &[u8]| {
        let survived = catch_unwind(AssertUnwindSafe(|| body(bytes))).is_ok();
        assert!(survived, "{name}: {bytes:02x?}");
    };
    for bytes in corpus {
        run(bytes);
    }
    for _ in 0..inputs {
        let bytes = mutated(corpus, &mut rng);
        run(&bytes);
    }
}

fn mutated(corpus: &[Vec<u8>], rng: &mut TestRng) -> Vec<u8> {
    let mut below = |bound: usize| (rng.next_u64() % bound.max(1) as u64) as usize;
    let mut bytes = corpus[below(corpus.len())].clone();
    for _ in 0..=below(4) {
        let at = below(bytes.len() + 1);
        match below(8) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, below(256) as u8),
            2 if at < bytes.len() => drop(bytes.remove(at)),
            3 => {
                let other = &corpus[below(corpus.len())];
                let from = below(other.len() + 1);
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from..]);
            }
            // Markers of long numbers, and the longest numbers.
            4 if at < bytes.len() => bytes[at] = 250 + below(6) as u8,
            5 => drop(bytes.splice(at..at, [0xfd, 255, 255, 255, 255, 255, 255, 255, 255])),
            6 => bytes = (0..below(64)).map(|_| below(256) as u8).collect(),
            _ if at < bytes.len() => bytes[at] ^= 1 << below(8),
            _ => {}
        }
    }
    bytes
}

#[test]
fn entries() {
    let mut corpus = Vec::new();
    for command in commands() {
        for encode in [in_format_1, codec::encode_entry] {
            let bytes = encode(&entry_of(vec![command.clone()]));
            let entry = codec::decode_entry(&bytes).expect("honest bytes");
            assert_eq!(encode(&entry), bytes, "honest bytes come back as they were");
            corpus.push(bytes);
        }
    }
    fuzz("entry", &corpus, entry);
}

#[test]
fn headers() {
    let corpus = [State::new(), full_state()].map(|state| Header::of(&state).encode());
    fuzz("header", &corpus, header);
}

#[test]
fn metadata_of_nodes_and_instances() {
    let pairs = |count: usize| (0..count).map(|number| (format!("key-{number}"), "value".repeat(number)));
    let corpus = [0, 1, 3, limits::META_PAIRS_MAX].map(|count| {
        let meta: BTreeMap<String, String> = pairs(count).collect();
        codec::encode_row(&meta)
    });
    fuzz("metadata", &corpus, metadata);
}

#[test]
fn rows_and_chunks() {
    let whole: Vec<u8> = snapshot::chunks(&full_state()).flatten().collect();
    // Each row separately, and all rows together. A chunk consists of rows, each with its length before it.
    let mut corpus = vec![whole.clone(), snapshot::chunks(&State::new()).flatten().collect()];
    corpus.extend(rows(&whole).iter().map(|row| row.to_vec()));
    corpus.push(deletion_rows().concat());
    fuzz("chunks", &corpus, chunks);
}

/// Splits a snapshot into rows, each with its length before it.
fn rows(mut rest: &[u8]) -> Vec<&[u8]> {
    let mut rows = Vec::new();
    while let Some((length, _)) = rest.split_first_chunk::<4>() {
        let (row, after) = rest.split_at(4 + u32::from_le_bytes(*length) as usize);
        rows.push(row);
        rest = after;
    }
    rows
}

/// Rows of a deletion whose keys are not all archived. They are the last ones of a snapshot: its own row, and
/// those of two keys.
fn deletion_rows() -> Vec<Vec<u8>> {
    let whole: Vec<u8> = snapshot::chunks(&state_while_archiving()).flatten().collect();
    let rows = rows(&whole);
    rows[rows.len() - 3..].iter().map(|row| row.to_vec()).collect()
}

/// Checks that `Proof` finds the damage that `Restore` finds by building the state.
#[test]
fn a_proof_finds_the_damage_that_a_restore_finds() {
    let seen = proof_sees_damage(&full_state(), usize::MAX);
    assert!(seen > 1_000, "{seen}");
    let seen = proof_sees_damage(&state_while_archiving(), deletion_rows().concat().len());
    assert!(seen > 100, "{seen}");
}

/// Damages each bit of the last bytes of a snapshot. Returns the number of damages that a restore finds only
/// by the digest.
fn proof_sees_damage(state: &State, last: usize) -> usize {
    let header = Header::of(state);
    let whole: Vec<u8> = snapshot::chunks(state).flatten().collect();
    let restored = |bytes: &[u8]| {
        let mut restore = Restore::new(header)?;
        restore.push(bytes)?;
        restore.finish().map(|_| ())
    };
    let proven = |bytes: &[u8]| {
        let mut proof = Proof::new(header)?;
        proof.push(bytes)?;
        proof.finish()
    };
    assert_eq!((restored(&whole), proven(&whole)), (Ok(()), Ok(())));
    assert_eq!(proven(&whole[..whole.len() - 1]), Err(RestoreError::Truncated));
    let mut seen = 0;
    for bit in whole.len().saturating_sub(last) * 8..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let proven = proven(&damaged);
        if restored(&damaged) == Err(RestoreError::DigestDiffers) {
            assert!(proven.is_err(), "bit {bit}");
            seen += 1;
        }
    }
    seen
}

/// A length beyond the available bytes must be rejected without a large allocation.
#[test]
fn lengths_are_bounded() {
    let long = [&[1, 0, 1, 2][..], &[0xfd, 255, 255, 255, 255, 255, 255, 255, 127]].concat();
    assert!(codec::decode_entry(&long).is_err());
    let mut restore = Restore::new(Header::of(&State::new())).expect("this release's own");
    assert!(restore.push(&u32::MAX.to_le_bytes()).is_err());
}

fn entry_of(commands: Vec<Command>) -> Entry {
    let id = RequestId { session: SessionId(1), sequence: 300, answered_up_to: 2 };
    let request = |command| Request {
        id: (command != Command::OpenSession).then_some(id),
        ..Request::internal(command)
    };
    Entry {
        time: Time(70_000),
        wall: WallTime(1 << 40),
        requests: commands.into_iter().map(request).collect(),
    }
}

/// Creates a state with rows in every table.
fn full_state() -> State {
    let mut state = State::new().with_newest_rules();
    for command in commands() {
        state.apply(&Entry { requests: vec![Request::internal(command)], ..entry_of(Vec::new()) });
    }
    state
}

/// Creates a state in which two deleted keys are not archived yet.
fn state_while_archiving() -> State {
    // An entry archives this number of rows, and two more for each of its events.
    let keys = limits::COMPACT_VERSIONS_PER_ENTRY + 2 + 2;
    let put = |number: usize| {
        Request::internal(Command::Put(Put {
            key: number.to_string().into(),
            value: "".into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        }))
    };
    let delete = Command::Delete(Delete { range: KeyRange::all(), guard: Guard::Always });
    let mut state = State::new().with_newest_rules();
    state.apply(&Entry { requests: (0..keys).map(put).collect(), ..entry_of(Vec::new()) });
    state.apply(&Entry { requests: vec![Request::internal(delete)], ..entry_of(Vec::new()) });
    state
}

fn commands() -> Vec<Command> {
    let node = NodeName::parse("n1").expect("a name");
    let check = |id: &str, kind| CheckDefinition {
        id: CheckId::parse(id).expect("an id"),
        name: "a check".into(),
        notes: "".into(),
        service: Some(InstanceId::parse("web").expect("an id")),
        status: Some(Status::Passing),
        output: "fine".into(),
        kind,
        deregister_after: Some(Ttl::seconds(60)),
        thresholds: Thresholds::default(),
    };
    let pace = Pace { interval: Ttl::seconds(10), timeout: Ttl::seconds(1) };
    let register = |heartbeat, checks| {
        Command::Register(Box::new(Register {
            node: node.clone(),
            node_update: Some(NodeDefinition {
                id: "uuid".into(),
                address: "10.0.0.1".into(),
                meta: [("k".into(), "v".into()), ("l".into(), "w".into())].into(),
                ..NodeDefinition::default()
            }),
            service: Some(Service {
                id: InstanceId::parse("web").expect("an id"),
                name: ServiceName::parse("web").expect("a name"),
                kind: "".into(),
                tags: vec!["v1".into(), "v2".into()],
                address: "".into(),
                tagged_addresses: [].into(),
                port: 8080,
                socket_path: "".into(),
                meta: [("k".into(), "v".into())].into(),
                weights: Weights::default(),
                enable_tag_override: false,
            }),
            checks,
            existing: ExistingChecks::Keep,
            heartbeat,
        }))
    };
    let put = |key: &'static str, lease| {
        Command::Put(Put {
            key: key.into(),
            value: "value".into(),
            flags: 300,
            lease,
            guard: Guard::Always,
            repeat: Repeat::Write,
        })
    };
    let lease = LeaseId(1 << 100);
    vec![
        Command::OpenSession,
        register(Some(Ttl::seconds(30)), Vec::new()),
        register(
            None,
            vec![
                check("c1", CheckKind::Ttl(Ttl::seconds(10))),
                check("c2", CheckKind::Tcp(TcpProbe { address: "127.0.0.1:1".into(), tls: false, pace })),
            ],
        ),
        Command::LeaseGrant(LeaseGrant { id: lease, ttl: Ttl::seconds(10) }),
        put("a", Some(lease)),
        put("a", Some(lease)),
        put("b", None),
        Command::Delete(Delete { range: KeyRange::prefix("b".into()), guard: Guard::Always }),
        session(&node),
        txn(),
        Command::RulesRaise(2),
        catalog_txn(&node),
        Command::QuotaSet(16 << 20),
        Command::Renew(vec![RenewalRequest {
            authorization: Authorization::internal(),
            renewal: Renewal::Lease(lease),
        }]),
        Command::Compact(spine_core::Revision(3)),
        deregister(),
        Command::Pulse,
    ]
}

fn session(node: &NodeName) -> Command {
    Command::LeaseOpen(Box::new(LeaseOpen {
        id: LeaseId(7),
        ttl: None,
        terms: LeaseTerms {
            name: "session".into(),
            node: Some(node.clone()),
            node_checks: vec![CheckId::parse("c1").expect("an id")],
            lock_delay: Ttl::seconds(15),
            ..LeaseTerms::default()
        },
    }))
}

fn deregister() -> Command {
    Command::Deregister(Deregister {
        node: NodeName::parse("n9").expect("a name"),
        target: Target::Node,
        scope: Scope::Servers,
    })
}

fn catalog_txn(node: &NodeName) -> Command {
    let key = InstanceKey { node: node.clone(), id: InstanceId::parse("web").expect("an id") };
    Command::CatalogTxn(CatalogTxn {
        ops: vec![
            CatalogOp::Keys(TxnOp::Put(Put {
                key: "d".into(),
                value: "value".into(),
                flags: 300,
                lease: None,
                guard: Guard::Absent,
                repeat: Repeat::Skip,
            })),
            CatalogOp::Set(CatalogRow::Node(node.clone(), NodeDefinition::default()), Guard::Always),
            CatalogOp::Read(CatalogKey::Instance(key.clone())),
            CatalogOp::Remove(CatalogKey::Instance(key), Guard::ModifyIndex(spine_core::Index(300))),
            CatalogOp::EndLease(LeaseId(1 << 90)),
        ],
    })
}

fn txn() -> Command {
    Command::Txn(Txn {
        when: vec![Compare {
            range: KeyRange::one("a".into()),
            relation: Relation::Less,
            operand: Operand::Value("z".into()),
        }],
        then: vec![TxnOp::Lock(Locking {
            key: "c".into(),
            lease: LeaseId(7),
            content: Some(("value".into(), 300)),
        })],
        otherwise: vec![TxnOp::Read(ReadKeys {
            range: KeyRange::all(),
            revision: None,
            limit: Some(9),
            required: false,
        })],
    })
}
