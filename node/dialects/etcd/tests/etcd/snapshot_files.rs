//! Snapshot files of etcd. `tests/snapshots/make.sh` has written those of real servers.

mod writer;

use std::{
    cell::RefCell,
    fs::File,
    io::{Cursor, Read},
};

use flate2::read::GzDecoder;
use proptest::{collection::vec, prelude::*, sample::Index, test_runner::TestRunner};
use prost::{Message, encoding::bytes::encode as put_field};
use spine_core::{
    KeyRange, LeaseId, Revision, State, Ttl,
    access::{Mode, PermissionKind},
    limits::GOVERNANCE_ROW_BYTES_MAX,
    snapshot::{Header, Restore, chunks},
    state::etcd_import::ImportedHistory,
};
use spine_etcd::{
    limits,
    snapshot_file::{self, EtcdFileError, EtcdSnapshot, ReadOptions, ReadStep},
};
use spine_etcd_proto::mvccpb::KeyValue;

use self::writer::{PAGE_BYTES, Rows, Writer, file_of};

const VERSIONS: [&str; 4] = ["3.4", "3.5", "3.6", "3.7"];
const STRICT: ReadOptions = ReadOptions { history: ImportedHistory::Kept, allows_missing_hash: false };

#[expect(clippy::disallowed_methods, reason = "the test reads files of its own")]
fn real_file(version: &str) -> Vec<u8> {
    let path = format!("{}/tests/snapshots/{version}.db.gz", env!("CARGO_MANIFEST_DIR"));
    let mut bytes = Vec::new();
    GzDecoder::new(File::open(path).unwrap()).read_to_end(&mut bytes).unwrap();
    bytes
}

fn read_strictly(file: &[u8]) -> Result<EtcdSnapshot, EtcdFileError> {
    snapshot_file::read(Cursor::new(file), STRICT, &|_, _| {})
}

fn read(file: &[u8]) -> Result<EtcdSnapshot, EtcdFileError> {
    snapshot_file::read(Cursor::new(file), ReadOptions { allows_missing_hash: true, ..STRICT }, &|_, _| {})
}

fn refusal(file: &[u8]) -> String {
    read(file).map(|snapshot| snapshot.content.summary).unwrap_err().to_string()
}

fn state_of(file: &[u8]) -> State {
    read(file).unwrap().content.state.unwrap()
}

#[test]
fn the_files_of_each_version_have_their_keys_and_their_history() {
    for version in VERSIONS {
        let snapshot = read_strictly(&real_file(version)).unwrap();
        assert_eq!(snapshot.version.as_deref(), Some(version));
        assert!(snapshot.content.warnings.is_empty(), "{:?}", snapshot.content.warnings);
        let state = snapshot.content.state.unwrap();
        let kv = state.kv();
        assert_eq!((kv.revision(), kv.compacted(), kv.len()), (Revision(12), Revision(5), 95), "{version}");
        let first = kv.list(&KeyRange::all(), Some(6)).rows;
        let rows = first.iter().map(|(key, row)| {
            let (created, modified) = (row.create_revision.0, row.mod_revision.0);
            (&key[..], row.value.len(), created, modified, row.version, row.lease)
        });
        let expected: [(&[u8], _, _, _, _, _); 6] = [
            (b"\0\xff\n", 0, 9, 9, 1, None),
            (b"app/a", 1, 2, 6, 3, None),
            (b"app/gone", 5, 12, 12, 1, None),
            (b"app/large", 10_000, 8, 8, 1, None),
            (b"app/leased", 1, 7, 7, 1, Some(LeaseId(7))),
            (b"many/001", 50, 10, 10, 1, None),
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected, "{version}");

        let oldest = kv.list_at(&KeyRange::all(), Revision(5), None).unwrap().rows;
        let oldest: Vec<_> = oldest.iter().map(|(key, row)| (&key[..], &row.value[..])).collect();
        assert_eq!(oldest, [(&b"app/a"[..], &b"2"[..])], "{version}");
        let changes = kv.changes_from(Revision(6), &|_| true).unwrap().changes;
        let deleted = changes.iter().filter(|change| change.after.is_none());
        assert_eq!(
            deleted.map(|change| change.revision).collect::<Vec<_>>(),
            [Revision(11); 10],
            "{version}"
        );
        assert_eq!(changes.len(), 115, "{version}");
    }
}

#[test]
fn the_files_of_each_version_have_their_leases_users_and_roles() {
    for version in VERSIONS {
        let state = state_of(&real_file(version));
        let leases: Vec<_> = state.leases().iter().map(|(id, lease)| (id.0, lease.ttl)).collect();
        assert_eq!(leases, [(7, Ttl::seconds(600)), (u128::from(u64::MAX - 1), Ttl::seconds(9_000_000_000))]);
        let governance = state.governance();
        assert_eq!(governance.settings().content.mode, Mode::All);
        let users = governance.users().iter().map(|(name, row)| {
            let hash = row.content.password.as_ref();
            (&**name, hash.map(|hash| bcrypt::verify("secret", hash).unwrap()), row.content.roles.join(","))
        });
        assert_eq!(
            users.collect::<Vec<_>>(),
            [
                ("app", Some(true), "app".into()),
                ("certified", None, String::new()),
                ("root", Some(true), "root".into())
            ]
        );
        let permissions = &governance.user_roles().get(&"app".into()).unwrap().content.permissions;
        assert_eq!(
            permissions
                .iter()
                .map(|permission| (permission.kind, permission.keys.clone()))
                .collect::<Vec<_>>(),
            [
                (PermissionKind::ReadWrite, KeyRange::prefix("app/".into())),
                (PermissionKind::Read, KeyRange::one("many/001".into())),
                (PermissionKind::Write, KeyRange { start: "x".into(), end: None }),
            ]
        );
    }
}

#[test]
fn progress_is_told_for_the_hash_and_then_for_the_pages() {
    let (file, told) = (real_file("3.7"), RefCell::new(Vec::new()));
    snapshot_file::read(Cursor::new(&file), STRICT, &|step, bytes| told.borrow_mut().push((step, bytes)))
        .unwrap();
    let (told, pages) = (told.into_inner(), file.len() as u64 - 32);
    assert_eq!(told[..2], [(ReadStep::Verifying, pages), (ReadStep::Reading, 4096)]);
    assert!(told.len() > 5 && told[1..].is_sorted_by_key(|(_, bytes)| *bytes), "{told:?}");
}

#[test]
fn a_changed_cut_or_extended_file_is_refused() {
    let file = real_file("3.7");
    for at in (0..file.len()).step_by(61).chain([file.len() - 1]) {
        let mut changed = file.clone();
        changed[at] ^= 0x10;
        assert!(
            matches!(read(&changed), Err(EtcdFileError::WrongHash | EtcdFileError::Damaged { .. })),
            "{at}"
        );
    }
    for length in (0..file.len() - 32).step_by(32).chain([file.len() - 1]) {
        assert!(matches!(read(&file[..length]), Err(EtcdFileError::CutOff(_))), "{length}");
    }
    assert!(refusal(&[&file[..], b"\n"].concat()).ends_with("there is data after the last page"));
}

#[test]
fn a_file_without_a_hash_is_read_only_on_request() {
    let file = real_file("3.5");
    // The database of a server has room to grow.
    let copy = [&file[..file.len() - 32], &[0; 8192]].concat();
    assert!(matches!(read_strictly(&copy), Err(EtcdFileError::NoHash)));
    assert_eq!(read(&copy).unwrap().sha256, None);
    assert_eq!(state_of(&copy).digest(), state_of(&file).digest());
}

/// Without a hash, damage reaches the reader of pages. Whatever it accepts must be a valid state.
#[test]
fn no_damage_causes_a_panic_or_an_invalid_state() {
    let mut file = real_file("3.7");
    file.truncate(file.len() - 32);
    // Most bytes are unused or within values.
    let near_content = |at: &usize| at % 4096 < 64 || !matches!(file[*at], 0 | b'0');
    let places: Vec<_> = (0..file.len()).filter(near_content).collect();
    let byte = prop_oneof![0..20_u8, Just(0xff), any::<u8>()];
    let config = ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() };
    let outcomes = RefCell::new([0; 2]);
    let result = TestRunner::new(config).run(&vec((any::<Index>(), byte, 1..5_usize), 1..4), |changes| {
        let mut damaged = file.clone();
        for (place, byte, length) in changes {
            damaged.iter_mut().skip(*place.get(&places)).take(length).for_each(|old| *old = byte);
        }
        let read = read(&damaged);
        prop_assert!(!matches!(read, Err(EtcdFileError::Io(_))), "it reads only within the file");
        let state = read.ok().and_then(|snapshot| snapshot.content.state.ok());
        outcomes.borrow_mut()[usize::from(state.is_some())] += 1;
        if let Some(state) = state {
            state.kv().changes_from(state.kv().compacted().max(Revision(1)), &|_| true)?;
            let resumed = state.resumed(1);
            let mut restore = Restore::new(Header::of(&resumed))?;
            chunks(&resumed).try_for_each(|chunk| restore.push(&chunk))?;
            restore.finish()?;
        }
        Ok(())
    });
    result.unwrap();
    assert!(outcomes.borrow().iter().all(|count| *count > 100), "refused and accepted: {outcomes:?}");
}

/// File whose bucket `key` has the root page that `build` returns.
fn with_keys(build: impl FnOnce(&mut Writer) -> u64) -> Vec<u8> {
    let mut writer = Writer::new();
    let root = build(&mut writer);
    let meta = writer.leaf(&Rows::new(), false);
    writer.finish(&[("key", root), ("meta", meta)])
}

/// Key of the first change of a revision.
fn position(revision: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat()
}

fn put_at(revision: i64) -> Vec<u8> {
    let key = "a".into();
    KeyValue { key, create_revision: 2, mod_revision: revision, version: 1, ..KeyValue::default() }
        .encode_to_vec()
}

#[test]
fn trees_that_lead_astray_are_refused() {
    let leaf =
        |writer: &mut Writer, at: u64| writer.leaf(&[(position(at), put_at(at.cast_signed()))].into(), false);
    let chain = |levels: usize| {
        with_keys(|writer| {
            let bottom = leaf(writer, 2);
            (1..levels).fold(bottom, |below, _| writer.branch(&[below]))
        })
    };
    assert_eq!(state_of(&chain(limits::BOLT_DEPTH_MAX)).kv().len(), 1);
    let with_overflow = |pages: usize| {
        let mut file = chain(1);
        file[2 * PAGE_BYTES + 12..][..4].copy_from_slice(&u32::try_from(pages).unwrap().to_le_bytes());
        file
    };
    let swapped = with_keys(|writer| {
        let children = [leaf(writer, 3), leaf(writer, 2)];
        writer.branch(&children)
    });
    for (file, damage) in [
        (chain(limits::BOLT_DEPTH_MAX + 1), "2: the tree is deeper than any can be"),
        (with_keys(|writer| writer.branch(&[2])), "2: it is used twice"),
        (with_keys(|writer| writer.branch(&[1])), "1: a tree refers to this page, which it can't have"),
        (with_keys(|writer| writer.branch(&[99])), "99: a tree refers to this page, which it can't have"),
        (with_keys(|writer| writer.branch(&[])), "2: a branch is empty"),
        (with_overflow(limits::BOLT_PAGE_BYTES_MAX / PAGE_BYTES), "2: it is longer than any can be"),
        (with_overflow(3), "2: it reaches past the last page"),
        (with_overflow(1), "2: it is used twice"),
        (swapped, "3: the keys are out of order"),
        (
            file_of(&[("key", &position(3), &put_at(2))]),
            "2: a key is stored under another revision than its own",
        ),
        (file_of(&[("auth", b"authEnablee", &[1])]), "2: the settings of authentication are malformed"),
    ] {
        assert_eq!(refusal(&file), format!("the file is damaged at page {damage}"));
    }
}

#[test]
fn other_databases_and_newer_versions_are_refused() {
    let mut writer = Writer::new();
    let logs = writer.leaf(&Rows::new(), false);
    assert_eq!(
        refusal(&writer.finish(&[("logs", logs)])),
        "this is a database of bbolt, but not one of etcd"
    );
    assert!(refusal(&file_of(&[("cluster", b"clusterVersion", b"3.10.0")])).contains("from etcd 3.10"));
}

/// etcd's revision went back after a crash in this situation (its issue 17780).
#[test]
fn a_scheduled_compaction_counts_even_if_it_has_dropped_the_last_change() {
    let state = state_of(&file_of(&[
        ("key", &position(2), &put_at(2)),
        ("meta", b"finishedCompactRev", &position(2)),
        ("meta", b"scheduledCompactRev", &position(9)),
    ]));
    assert_eq!((state.revision(), state.kv().compacted(), state.kv().len()), (Revision(9), Revision(9), 1));
}

/// `etcdutl snapshot restore --bump-revision --mark-compacted` writes these rows.
#[test]
fn an_etcd_whose_revision_was_bumped_is_read() {
    let bumped = |compacted| {
        file_of(&[
            ("key", &position(2), &put_at(2)),
            ("key", &position(1_002), b""),
            ("meta", b"scheduledCompactRev", &position(compacted)),
        ])
    };
    let state = state_of(&bumped(1_002));
    assert_eq!((state.revision(), state.kv().compacted()), (Revision(1_002), Revision(1_002)));
    assert_eq!(state.kv().len(), 1);
    assert!(refusal(&bumped(1_001)).ends_with("a key is stored under another revision than its own"));
}

#[test]
fn passwords_that_are_not_verified_and_unknown_content_are_named() {
    let user = |name: &str, hash: &str| {
        let mut row = Vec::new();
        put_field(1, &name.as_bytes().to_vec(), &mut row);
        put_field(2, &hash.as_bytes().to_vec(), &mut row);
        row
    };
    let hash = |cost| format!("$2a${cost}$FYrIKo4zMR42YMarQZM2ROz859waFcrU50gitYqrA301fT7j4rsHy");
    let content = read(&file_of(&[
        ("authUsers", b"costly", &user("costly", &hash(limits::BCRYPT_COST_MAX + 1))),
        ("authUsers", b"empty", &user("empty", "")),
        ("authUsers", b"fine", &user("fine", &hash(limits::BCRYPT_COST_MAX))),
        ("authUsers", b"plain", &user("plain", "secret")),
        ("authRoles", b"huge", &vec![0; GOVERNANCE_ROW_BYTES_MAX + 1]),
        ("alarm", &[8, 0x1f, 16, 2], b""),
        ("extra", b"a", b"b"),
    ]))
    .unwrap()
    .content;
    assert_eq!(
        content.state.err().unwrap().lines(),
        [
            r#"role "huge" has 786433 bytes, and at most 786432 are allowed"#,
            r#"the password of user "costly" has the bcrypt cost 15, and at most 14 is allowed"#,
            r#"the password of user "plain" has no valid hash of bcrypt"#,
        ]
    );
    assert_eq!(
        content.warnings.lines(),
        [
            "etcd had found member 1f corrupt: don't use a file from that one",
            r#"bucket "extra" is left out, because etcd's API doesn't show it"#,
        ]
    );
}
