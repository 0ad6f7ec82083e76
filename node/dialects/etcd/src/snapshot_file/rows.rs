//! Buckets of etcd's database, and their rows. They are the same from 3.4 to 3.7.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision, `_`, number within it, and `t` for a deletion | `KeyValue` |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | revision |
//! | `lease` | id | `Lease` |
//! | `auth` | `authEnabled`, `authRevision` | a byte, a number |
//! | `authRoles`, `authUsers` | name | `Role`, `User` |
//! | `cluster` | `clusterVersion` | text |
//! | `alarm` | `AlarmMember` | nothing |
//!
//! Numbers have 8 bytes and are big-endian.

use std::sync::Arc;

use prost::Message;
use spine_core::{
    Revision, Ttl,
    limits::GOVERNANCE_ROW_BYTES_MAX,
    state::etcd_import::{EtcdImport, Imported, ImportedHistory, ImportedVersion, quoted},
};
use spine_etcd_proto::{
    authpb,
    etcdserverpb::{AlarmMember, AlarmType},
    mvccpb::KeyValue,
};

use super::{
    EtcdFileError,
    bolt::{Damage, Database},
};
use crate::{
    auth::{passwords, roles},
    decode,
};

/// Major and minor version of the newest etcd whose buckets are known.
const NEWEST_VERSION: (u64, u64) = (3, 7);
/// Buckets with the servers of the old cluster. The new one has its own.
const MEMBER_BUCKETS: [&[u8]; 2] = [b"members", b"members_removed"];

#[derive(Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    seconds: i64,
}

#[derive(Message)]
struct User {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    password: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    roles: Vec<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    options: Option<authpb::UserAddOptions>,
}

#[derive(Message)]
struct Role {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<authpb::Permission>,
}

/// Version of the cluster. Refuses a database that isn't etcd's, or is from a newer one.
pub(super) fn version(database: &mut Database<'_>) -> Result<Option<String>, EtcdFileError> {
    let has = |bucket: &[u8]| database.unscanned().any(|name| name == bucket);
    if !(has(b"key") && has(b"meta")) {
        return Err(EtcdFileError::Foreign);
    }
    let mut version = None;
    database.scan(b"cluster", |key, value| {
        if key == b"clusterVersion" {
            version = Some(major_and_minor(value).ok_or("the version of the cluster is malformed")?);
        }
        Ok(())
    })?;
    let Some((major, minor)) = version else { return Ok(None) };
    let text = format!("{major}.{minor}");
    if (major, minor) > NEWEST_VERSION { Err(EtcdFileError::Newer(text)) } else { Ok(Some(text)) }
}

fn major_and_minor(version: &[u8]) -> Option<(u64, u64)> {
    let mut numbers = str::from_utf8(version).ok()?.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Imports all buckets that [`version`] has left.
pub(super) fn import(
    database: &mut Database<'_>,
    history: ImportedHistory,
) -> Result<Imported, EtcdFileError> {
    let compacted = compacted(database)?;
    let mut import = EtcdImport::new(compacted, history);
    database.scan(b"key", |key, value| add_change(&mut import, compacted, key, value))?;
    database.scan(b"lease", |key, value| add_lease(&mut import, key, value))?;
    database.scan(b"authRoles", |key, value| add_role(&mut import, key, value))?;
    database.scan(b"authUsers", |key, value| add_user(&mut import, key, value))?;
    set_auth(database, &mut import)?;
    database.scan(b"alarm", |key, _| {
        let alarm = AlarmMember::decode(key).map_err(|_| "an alarm can't be decoded")?;
        if alarm.alarm() == AlarmType::Corrupt {
            let member = alarm.member_id;
            import.warn(format!("etcd had found member {member:x} corrupt: don't use a file from that one"));
        }
        Ok(())
    })?;
    for name in database.unscanned().filter(|name| !MEMBER_BUCKETS.contains(name)) {
        import.warn(format!("bucket {} is left out, because etcd's API doesn't show it", quoted(name)));
    }
    Ok(import.finish())
}

/// Revision of the last compaction. It counts for clients once it is scheduled, and it may have dropped
/// versions before it is finished.
fn compacted(database: &mut Database<'_>) -> Result<Revision, EtcdFileError> {
    let mut compacted = Revision(0);
    database.scan(b"meta", |key, value| {
        if matches!(key, b"scheduledCompactRev" | b"finishedCompactRev") {
            compacted = compacted.max(position(value)?.0);
        }
        Ok(())
    })?;
    Ok(compacted)
}

/// Decodes the position of a change. Returns its revision, and the bytes that follow.
fn position(bytes: &[u8]) -> Result<(Revision, &[u8]), Damage> {
    match bytes.split_first_chunk() {
        Some((revision, [b'_', _, _, _, _, _, _, _, _, rest @ ..])) => {
            Ok((Revision(u64::from_be_bytes(*revision)), rest))
        }
        _ => Err("a revision is malformed"),
    }
}

fn add_change(import: &mut EtcdImport, compacted: Revision, key: &[u8], value: &[u8]) -> Result<(), Damage> {
    let (revision, mark) = position(key)?;
    // `etcdutl snapshot restore --bump-revision` leaves an empty row, and compacts at its revision.
    if value.is_empty() && mark.is_empty() && revision <= compacted {
        return Ok(());
    }
    // Decoded from a slice, the key and the value are copies, and don't keep their page in memory.
    let row = KeyValue::decode(value).map_err(|_| "a key can't be decoded")?;
    let after = match mark {
        b"t" => None,
        b"" if decode::revision(row.mod_revision) == Some(revision) => Some(ImportedVersion {
            value: row.value,
            lease: decode::lease(row.lease),
            create_revision: decode::revision(row.create_revision).unwrap_or_default(),
            version: u64::try_from(row.version).unwrap_or_default(),
        }),
        _ => return Err("a key is stored under another revision than its own"),
    };
    import.add_change(revision, &row.key, after).map_err(|impossible| impossible.0)
}

fn add_lease(import: &mut EtcdImport, key: &[u8], value: &[u8]) -> Result<(), Damage> {
    let lease = Lease::decode(value).ok().filter(|lease| key == lease.id.to_be_bytes());
    let lease = lease.ok_or("a lease can't be decoded")?;
    import.add_lease(decode::lease_id(lease.id), Ttl::seconds(lease.seconds.max(0).cast_unsigned()));
    Ok(())
}

fn add_role(import: &mut EtcdImport, name: &[u8], value: &[u8]) -> Result<(), Damage> {
    if !fits(import, "role", name, value) {
        return Ok(());
    }
    let role = Role::decode(value).ok().filter(|role| role.name == name).ok_or("a role can't be decoded")?;
    match role.permissions.into_iter().map(roles::decoded).collect() {
        Some(permissions) => import.add_role(name, permissions),
        None => import.refuse(format!("role {} has a permission of an unknown kind", quoted(name))),
    }
    Ok(())
}

fn add_user(import: &mut EtcdImport, name: &[u8], value: &[u8]) -> Result<(), Damage> {
    if !fits(import, "user", name, value) {
        return Ok(());
    }
    let user = User::decode(value).ok().filter(|user| user.name == name).ok_or("a user can't be decoded")?;
    let has_password = !user.options.is_some_and(|options| options.no_password);
    let hash = has_password.then(|| Arc::from(String::from_utf8_lossy(&user.password)));
    // No password matches an empty hash, here as in etcd.
    if let Some(hash) = hash.as_deref().filter(|hash: &&str| !hash.is_empty())
        && let Err(problem) = passwords::check_bcrypt(hash)
    {
        import.refuse(format!("the password of user {} {problem}", quoted(name)));
    }
    let roles = user.roles.iter().map(|role| str::from_utf8(role).map(Arc::from));
    match roles.collect() {
        Ok(roles) => import.add_user(name, hash, roles),
        Err(_) => import.refuse(format!("user {} has a role whose name is not UTF-8", quoted(name))),
    }
    Ok(())
}

/// Checks the size of a user or a role before it is decoded, which may multiply it.
fn fits(import: &mut EtcdImport, what: &str, name: &[u8], value: &[u8]) -> bool {
    let (size, limit) = (value.len(), GOVERNANCE_ROW_BYTES_MAX);
    if size > limit {
        import.refuse(format!("{what} {} has {size} bytes, and at most {limit} are allowed", quoted(name)));
    }
    size <= limit
}

fn set_auth(database: &mut Database<'_>, import: &mut EtcdImport) -> Result<(), EtcdFileError> {
    const MALFORMED: Damage = "the settings of authentication are malformed";
    let (mut is_enabled, mut revision) = (false, 0);
    database.scan(b"auth", |key, value| {
        match (key, value) {
            (b"authEnabled", [byte @ (0 | 1)]) => is_enabled = *byte == 1,
            (b"authRevision", _) => revision = u64::from_be_bytes(value.try_into().map_err(|_| MALFORMED)?),
            // A damaged row must not open the cluster to everybody.
            _ => return Err(MALFORMED),
        }
        Ok(())
    })?;
    import.set_auth(is_enabled, revision);
    Ok(())
}
