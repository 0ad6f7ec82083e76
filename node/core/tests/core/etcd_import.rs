//! A state that is built from the rows of an etcd.

use std::sync::Arc;

use proptest::{collection::vec, prelude::*};
use spine_core::{
    AccessBootstrap, Command, Delete, Entry, GovernanceChange, GovernanceUpdate, Guard, Index, Key, KeyRange,
    KvRow, LeaseGrant, LeaseId, Outcome, Put, Rejection, Repeat, Request, Revision, State, Time, Ttl,
    WallTime,
    access::{Mode, Permission, PermissionKind, Token},
    kv::KeyChange,
    limits,
    snapshot::{Header, Restore, chunks},
    state::etcd_import::{EtcdImport, ImportedHistory, ImportedVersion},
};

const LEASE: LeaseId = LeaseId(7);
const TTL: Ttl = Ttl::seconds(60);

fn apply(state: &mut State, command: Command) -> Result<Outcome, Rejection> {
    let entry = Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(command)] };
    state.apply(&entry).applied.remove(0).result
}

fn command() -> impl Strategy<Value = Command> {
    let put = ("[ab][xy]", "[12]", any::<bool>()).prop_map(|(key, value, is_leased)| {
        let lease = is_leased.then_some(LEASE);
        let (key, value) = (key.into(), value.into());
        Command::Put(Put { key, value, flags: 0, lease, guard: Guard::Always, repeat: Repeat::Write })
    });
    let delete = "[ab][xy]?".prop_map(|prefix| {
        Command::Delete(Delete { range: KeyRange::prefix(prefix.into()), guard: Guard::Always })
    });
    prop_oneof![4 => put, 2 => delete, 1 => (1..25_u64).prop_map(|at| Command::Compact(Revision(at)))]
}

/// Everything that a client of etcd can read, and the number of old versions.
fn visible(state: &State) -> Vec<String> {
    let kv = state.kv();
    let row =
        |row: &Arc<KvRow>| KvRow { create_index: Index(0), modify_index: Index(0), ..KvRow::clone(row) };
    let leased: Vec<_> = kv.of_lease(LEASE).collect();
    let old_versions = state.counts().into_iter().find(|(name, _)| *name == "old versions of keys");
    let mut lines = vec![format!("{leased:?} {old_versions:?}")];
    for at in (1..=kv.revision().0 + 1).map(Revision) {
        let page = kv.list_at(&KeyRange::all(), at, None);
        let rows =
            page.map(|page| page.rows.iter().map(|(key, of)| (key.clone(), row(of))).collect::<Vec<_>>());
        let changes = kv.changes_from(at, &|_| true).map(|read| {
            let change = |of: KeyChange| {
                (of.revision, of.key, of.before.as_ref().map(row), of.after.as_ref().map(row))
            };
            read.changes.into_iter().map(change).collect::<Vec<_>>()
        });
        lines.push(format!("{at:?} {rows:?} {changes:?}"));
    }
    lines
}

fn reloaded(state: &State) -> State {
    let mut restore = Restore::new(Header::of(state)).expect("of this release");
    chunks(state).for_each(|chunk| restore.push(&chunk).expect("a valid chunk"));
    restore.finish().expect("the same digest")
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// The changes include compacted ones, as in a file that was saved during a compaction.
    #[test]
    fn an_imported_history_is_like_one_that_was_written_here(
        before in vec(command(), 0..30),
        after in vec(command(), 0..10),
    ) {
        let mut written = State::new().with_newest_rules();
        apply(&mut written, Command::LeaseGrant(LeaseGrant { id: LEASE, ttl: TTL }))?;
        let mut changes = Vec::new();
        for command in before {
            let next = written.revision().next();
            // A compaction may be refused.
            let _ = apply(&mut written, command);
            changes.extend(written.kv().changes_from(next, &|_| true)?.changes);
        }
        let [kept, dropped] = [ImportedHistory::Kept, ImportedHistory::Dropped].map(|history| {
            let mut import = EtcdImport::new(written.kv().compacted(), history);
            for KeyChange { revision, key, after, .. } in changes.clone() {
                let after = after.map(|row| ImportedVersion {
                    value: row.value.clone(),
                    lease: row.lease,
                    create_revision: row.create_revision,
                    version: row.version,
                });
                import.add_change(revision, &key, after).expect("a real change");
            }
            import.add_lease(LEASE, TTL);
            import.finish().state.expect("no obstacle")
        });
        prop_assert_eq!(visible(&dropped.resumed(3)), visible(&written.resumed(3)));
        prop_assert_eq!(visible(&kept), visible(&written));
        let mut kept = reloaded(&kept);
        for command in after.into_iter().chain([Command::LeaseRevoke(LEASE)]) {
            prop_assert_eq!(apply(&mut kept, command.clone()), apply(&mut written, command));
            prop_assert_eq!(visible(&kept), visible(&written));
        }
    }
}

fn import() -> EtcdImport {
    EtcdImport::new(Revision(0), ImportedHistory::Kept)
}

fn put(import: &mut EtcdImport, revision: u64, key: impl Into<Key>, bytes: usize, lease: Option<LeaseId>) {
    let version =
        ImportedVersion { value: vec![0; bytes].into(), lease, create_revision: Revision(2), version: 1 };
    import.add_change(Revision(revision), &key.into(), Some(version)).expect("a possible change");
}

fn obstacles(import: EtcdImport) -> Vec<String> {
    import.finish().state.err().unwrap_or_default().lines()
}

fn permission(kind: PermissionKind, start: &str, end: &str) -> Permission {
    Permission { kind, keys: KeyRange { start: start.to_owned().into(), end: Some(end.to_owned().into()) } }
}

#[test]
fn keys_and_values_beyond_the_limits_are_named_if_they_are_kept() {
    let filled = |history| {
        let mut import = EtcdImport::new(Revision(0), history);
        put(&mut import, 2, vec![b'f'; limits::KEY_BYTES_MAX], limits::LARGE_VALUE_BYTES_MAX, None);
        put(&mut import, 2, vec![b'k'; limits::KEY_BYTES_MAX + 1], 0, None);
        put(&mut import, 2, "large\x1b", limits::LARGE_VALUE_BYTES_MAX + 1, None);
        put(&mut import, 2, "shrunk", limits::LARGE_VALUE_BYTES_MAX + 2, None);
        put(&mut import, 3, "shrunk", 1, None);
        import
    };
    let long = format!("key \"{}\"… has a name of 4097 bytes, and at most 4096 are allowed", "k".repeat(200));
    let large = r#"key "large\x1b" has a value of 1572865 bytes, and at most 1572864 are allowed"#;
    let old = "in the history, at revision 2, key \"shrunk\" has a value of 1572866 bytes, and at most 1572864 are \
               allowed";
    assert_eq!(obstacles(filled(ImportedHistory::Kept)), [&*long, large, old]);
    assert_eq!(obstacles(filled(ImportedHistory::Dropped)), [&*long, large]);
}

#[test]
fn the_first_obstacles_are_named_and_the_rest_is_counted() {
    let mut import = import();
    (0..limits::IMPORT_REMARKS_MAX + 3).for_each(|number| import.refuse(number.to_string()));
    let lines = obstacles(import);
    assert_eq!(lines[limits::IMPORT_REMARKS_MAX - 1..], ["19", "and 3 more"]);
}

#[test]
fn leases_and_revisions_beyond_the_limits_are_named() {
    let mut import = EtcdImport::new(Revision(limits::IMPORTED_REVISION_MAX + 1), ImportedHistory::Kept);
    import.add_lease(LeaseId(10), Ttl(limits::LONG_LEASE_TTL_MAX.0 + 1_000));
    import.add_lease(LEASE, TTL);
    (0..=limits::LEASE_KEYS_MAX).for_each(|number| put(&mut import, 2, number.to_string(), 0, Some(LEASE)));
    assert_eq!(
        obstacles(import),
        [
            "lease a lives longer than 9000000000 seconds",
            "the revision 4611686018427387905 is greater than 4611686018427387904",
            "lease 7 has 10001 keys, and at most 10000 are allowed",
        ]
    );
}

#[test]
fn a_lease_ends_after_its_full_time_and_a_key_without_its_lease_stays() {
    let mut import = import();
    put(&mut import, 2, "leased", 0, Some(LEASE));
    put(&mut import, 2, "stranded", 0, Some(LeaseId(8)));
    import.add_lease(LEASE, TTL);
    let imported = import.finish();
    assert_eq!(imported.warnings.lines(), [r#"key "stranded" has no lease now, because lease 8 is gone"#]);
    let mut state = imported.state.expect("no obstacle");
    apply(&mut state, Command::LeaseGrant(LeaseGrant { id: LeaseId(8), ttl: TTL })).expect("a free id");
    for (time, keys) in [(TTL.0 - 1, &["leased", "stranded"][..]), (TTL.0, &["stranded"])] {
        let requests = vec![Request::internal(Command::Pulse)];
        state.apply(&Entry { time: Time(time), wall: WallTime(0), requests });
        assert_eq!(state.kv().names(&Key::new(), None), keys);
    }
}

#[test]
fn impossible_changes_are_refused() {
    let mut import = import();
    put(&mut import, 5, "a", 0, None);
    for (revision, key, created, version) in
        [(4, "a", 2, 1), (6, "", 2, 1), (6, "a", 7, 1), (6, "a", 0, 1), (6, "a", 2, 0)]
    {
        let after =
            ImportedVersion { value: Key::new(), lease: None, create_revision: Revision(created), version };
        let added = import.add_change(Revision(revision), &key.into(), Some(after));
        assert!(added.is_err(), "{revision} {key} {created} {version}");
    }
}

#[test]
fn users_get_exactly_the_rights_that_had_an_effect() {
    use PermissionKind::{Read, ReadWrite, Write};
    let mut import = import();
    let listed = [(Read, "b", "c"), (Read, "a", "b"), (Write, "b", "c"), (Write, "z", "y"), (Write, "", "x")];
    import.add_role(b"app", listed.map(|(kind, start, end)| permission(kind, start, end)).into());
    import.add_user(b"app", None, vec!["gone".into(), "app".into()]);
    import.set_auth(false, 17);
    let imported = import.finish();
    assert_eq!(
        imported.warnings.lines(),
        [
            r#"role "app" loses its permission from "z", which covers no key in etcd"#,
            r#"role "app" loses its permission from "", which covers no key in etcd"#,
            r#"user "app" loses the missing role "gone""#,
        ]
    );
    let state = imported.state.expect("no obstacle");
    let (governance, app) = (state.governance(), Arc::from("app"));
    let role = &governance.user_roles().get(&app).expect("the role").content;
    assert_eq!(role.permissions, [permission(Read, "a", "b"), permission(ReadWrite, "b", "c")]);
    assert_eq!(governance.users().get(&app).expect("the user").content.roles, [app]);
    assert_eq!((governance.settings().content.mode, governance.auth_revision()), (Mode::Open, 17));
}

#[test]
fn users_and_roles_beyond_the_limits_are_named() {
    let mut import = import();
    let permissions = |of: usize, count| {
        (0..count)
            .map(|at| permission(PermissionKind::Read, &format!("{of}/{at}a"), &format!("{of}/{at}b")))
            .collect()
    };
    import.add_role(b"wide", permissions(0, limits::RULES_MAX + 1));
    import.add_role(b"\xff", Vec::new());
    let roles: Vec<Arc<str>> =
        (0..=limits::ACCESS_LINKS_MAX).map(|number| number.to_string().into()).collect();
    for (number, role) in roles.iter().enumerate() {
        import.add_role(role.as_bytes(), permissions(number, 100));
    }
    import.add_user(b"many", None, roles.clone());
    import.add_user(b"rich", None, roles[1..].to_vec());
    import.add_user(b"new\nline", None, Vec::new());
    import.set_auth(true, limits::IMPORTED_REVISION_MAX + 1);
    let lines = obstacles(import);
    let expected = [
        r#"role "wide": "#,
        r#"the name of role "\xff" is not UTF-8"#,
        r#"user "many": "#,
        r#"the roles of user "rich" have more than 4096 permissions"#,
        r#"user "new\nline": "#,
        "authentication is enabled, but: ",
        "the auth revision 4611686018427387905",
    ];
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    assert!(lines.iter().zip(expected).all(|(line, start)| line.starts_with(start)), "{lines:#?}");
}

#[test]
fn with_authentication_no_stranger_creates_the_first_management_token() {
    let mut import = import();
    import.add_user(b"root", None, vec!["root".into()]);
    import.set_auth(true, 5);
    let mut state = reloaded(&import.finish().state.expect("no obstacle"));
    assert_eq!(state.governance().settings().content.mode, Mode::All);
    let bootstrap = |reset| {
        let mut token = Token::default();
        token.accessor = "11111111-2222-3333-4444-555555555555".into();
        let change = GovernanceChange::Bootstrap(AccessBootstrap { token, reset });
        Command::Governance(GovernanceUpdate::always(change).into())
    };
    assert_eq!(
        apply(&mut state, bootstrap(None)),
        Err(Rejection::AlreadyBootstrapped { reset_index: Index(0) })
    );
    assert!(state.governance().lacks_first_token());
    apply(&mut state, bootstrap(Some(Index(0)))).expect("a server may");
    assert!(!state.governance().lacks_first_token());
}
