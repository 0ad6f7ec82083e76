//! Plays streams against a model of the exporter, with batches that are written at random moments.

use std::collections::BTreeMap;

use proptest::prelude::*;
use spine_core::{
    AllEndpoints, Command, EncryptedValue, Endpoint, Entry, ExistingChecks, InstanceId, NewDataKey,
    NodeDefinition, NodeName, Query, RULES_KNOWN, Register, Request, SecretUpdate, Service, ServiceName,
    State, Time, Ttl, WallTime, Weights,
    link::{CopyKey, Import, LinkChange, LinkCopy, NewLink},
};

use super::{Pending, Piece, Size};

const SERVICES: [&str; 3] = ["a", "b", "c"];

/// Ports by the number of the instance.
type List = BTreeMap<u8, u16>;

fn apply(state: &mut State, command: Command) {
    let batch =
        state.apply(&Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(command)] });
    assert!(batch.applied[0].result.is_ok(), "{:?}", batch.applied);
}

fn row(service: &str, number: u8, port: u16) -> Endpoint {
    let service = Service {
        id: InstanceId::parse(&format!("{service}{number}")).unwrap(),
        name: ServiceName::parse(service).unwrap(),
        kind: "".into(),
        tags: Vec::new(),
        address: "".into(),
        tagged_addresses: [].into(),
        port,
        socket_path: "".into(),
        meta: [].into(),
        weights: Weights::default(),
        enable_tag_override: false,
    };
    let node =
        NodeDefinition { id: "".into(), address: "h".into(), tagged_addresses: [].into(), meta: [].into() };
    let register = Register {
        node: NodeName::parse("n").unwrap(),
        node_update: Some(node),
        service: Some(service),
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    let mut exporter = State::default();
    apply(&mut exporter, Command::Register(register.into()));
    AllEndpoints.ask(&exporter).value.remove(0)
}

struct Importer {
    state: State,
    pending: Pending,
    written_rows: usize,
    room: Size,
}

impl Importer {
    fn new() -> Self {
        let mut state = State::default();
        let key = NewDataKey { id: "k".into(), sealed: "s".into(), after: None };
        let identity = EncryptedValue { data_key: "k".into(), bytes: "i".into() };
        let link = NewLink {
            name: "w".into(),
            keep: Ttl::seconds(9),
            uses_wan_addresses: false,
            identity,
            replaces: false,
        };
        apply(&mut state, Command::RulesRaise(RULES_KNOWN));
        apply(&mut state, Command::Secret(SecretUpdate::AddDataKey(key).into()));
        apply(&mut state, Command::Link(LinkChange::Add(link).into()));
        Self {
            pending: Pending::new(&state.links().copy("w")),
            state,
            written_rows: 0,
            room: Size { bytes: u64::MAX, memory: u64::MAX },
        }
    }

    fn copy(&self) -> LinkCopy {
        self.state.links().copy("w")
    }

    /// Sends a list in two pieces. With `is_cut`, the second one never comes.
    fn send(&mut self, service: &str, list: &List, is_cut: bool) {
        let mut rows: Vec<_> = list.iter().map(|(number, port)| row(service, *number, *port)).collect();
        let (rest, service) = (rows.split_off(rows.len() / 2), ServiceName::parse(service).unwrap());
        let piece = |rows, reset| Piece {
            service: service.clone(),
            reset,
            removed: Vec::new(),
            rows,
            complete: !reset,
        };
        self.pending.add(piece(rows, true), &self.copy(), self.room).unwrap();
        if !is_cut {
            // A refusal shows in the copy.
            let _ = self.pending.add(piece(rest, false), &self.copy(), self.room);
        }
    }

    fn write(&mut self, may_remove: bool) {
        let (puts, removals) = self.pending.batch(may_remove);
        self.written_rows += puts.len() + removals.len();
        let follows = self.state.links().get("w").unwrap().version;
        let import =
            Import { link: "w".into(), follows, cluster_id: "c".into(), puts, removals, ..Import::default() };
        apply(&mut self.state, Command::Link(LinkChange::Import(import).into()));
    }

    fn list(&self, service: &str) -> List {
        let number = |row: &Endpoint| CopyKey::of(row).instance.id.as_str()[1..].parse().unwrap();
        let copy = self.copy();
        copy.of_service(&ServiceName::parse(service).unwrap())
            .map(|row| (number(row), row.instance.service.port))
            .collect()
    }

    /// Plays a stream with this snapshot, which leaves out the services without instances.
    fn snapshot(&mut self, lists: &[List; 3], writes_early: bool) {
        self.pending = Pending::new(&self.copy());
        for (service, list) in SERVICES.iter().zip(lists).filter(|(_, list)| !list.is_empty()) {
            self.send(service, list, false);
            if writes_early {
                self.write(false);
            }
        }
        self.pending.end_snapshot(&self.copy(), true);
        self.write(true);
    }
}

fn list() -> impl Strategy<Value = List> {
    prop::collection::btree_map(0..4_u8, 1..3_u16, 0..4)
}

fn lists() -> impl Strategy<Value = [List; 3]> {
    [list(), list(), list()]
}

#[test]
fn the_names_of_refused_lists_count_as_memory() {
    let mut importer = Importer::new();
    importer.room.bytes = 0;
    importer.send("a", &[(1, 80)].into(), false);
    assert_eq!(importer.pending.open_memory(), super::NAME_BYTES);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_copy_becomes_the_last_list_of_each_service(
        old in lists(), mut new in lists(), early: bool, changes in prop::collection::vec((0..3_usize, list(), any::<bool>()), 0..6),
    ) {
        let mut importer = Importer::new();
        importer.snapshot(&old, false);
        importer.snapshot(&new, early);
        for (service, list, writes) in changes {
            importer.send(SERVICES[service], &list, false);
            new[service] = list;
            if writes {
                importer.write(true);
            }
        }
        importer.write(true);
        prop_assert_eq!(SERVICES.map(|service| importer.list(service)), new.clone());

        let before = importer.written_rows;
        importer.snapshot(&new, early);
        prop_assert_eq!(importer.written_rows, before, "an equal snapshot writes nothing");
    }

    #[test]
    fn a_list_is_taken_whole_or_not_at_all(old in lists(), new in lists(), bytes in 0..1_500_u64) {
        let mut importer = Importer::new();
        importer.snapshot(&old, false);
        importer.room.bytes = importer.copy().bytes() + bytes;
        importer.pending = Pending::new(&importer.copy());
        for (service, list) in SERVICES.iter().zip(&new) {
            importer.send(service, list, false);
        }
        importer.pending.end_snapshot(&importer.copy(), true);
        importer.write(true);
        prop_assert!(importer.copy().bytes() <= importer.room.bytes);
        for (at, service) in SERVICES.iter().enumerate() {
            prop_assert!([&old[at], &new[at]].contains(&&importer.list(service)));
        }
    }

    #[test]
    fn a_list_that_breaks_off_changes_nothing(old in lists(), new in list()) {
        let mut importer = Importer::new();
        importer.snapshot(&old, false);
        importer.pending = Pending::new(&importer.copy());
        importer.send("a", &new, true);
        importer.write(true);
        prop_assert_eq!(SERVICES.map(|service| importer.list(service)), old);
    }
}
