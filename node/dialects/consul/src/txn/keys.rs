//! Transaction operations on keys, with Consul's texts.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::Deserialize;
use spine_core::{
    Compare, Delete, Guard, Index, Key, KeyRange, KvRow, LeaseId, Locking, OpDone, Operand, Put, ReadKeys,
    Relation, Repeat, TxnOp, Unmet,
};
use spine_model::Unread;

use crate::{session, wire::session_text};

/// Operation on a key.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct KvBody {
    verb: String,
    key: String,
    value: String,
    flags: u64,
    index: u64,
    session: String,
    #[serde(rename = "LockIndex")]
    _lock_index: Unread,
}

/// Operation as the client requested it, for Consul's error texts.
#[derive(Debug)]
pub(super) struct RequestedKey {
    key: String,
    verb: KeyVerb,
    index: u64,
    session: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyVerb {
    Set,
    Cas,
    Lock,
    Unlock,
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
    Delete,
    DeleteTree,
    DeleteCas,
}

const VERBS: [(&str, KeyVerb); 13] = [
    ("set", KeyVerb::Set),
    ("cas", KeyVerb::Cas),
    ("lock", KeyVerb::Lock),
    ("unlock", KeyVerb::Unlock),
    ("get", KeyVerb::Get),
    ("get-or-empty", KeyVerb::GetOrEmpty),
    ("get-tree", KeyVerb::GetTree),
    ("check-index", KeyVerb::CheckIndex),
    ("check-session", KeyVerb::CheckSession),
    ("check-not-exists", KeyVerb::CheckNotExists),
    ("delete", KeyVerb::Delete),
    ("delete-tree", KeyVerb::DeleteTree),
    ("delete-cas", KeyVerb::DeleteCas),
];

impl KvBody {
    /// Converts the operation, and returns it with its description.
    ///
    /// # Errors
    /// The outer error means that the whole body is invalid; the inner one, that this operation is.
    pub(super) fn compile(self) -> Result<Result<(RequestedKey, TxnOp), String>, String> {
        // Some tools insert line breaks into the encoded text.
        let encoded = self.value.replace(['\r', '\n'], "");
        let value = STANDARD.decode(encoded).map_err(|error| error.to_string())?;
        Ok(op(&self, &value.into()).map(|(verb, op)| {
            let Self { key, index, session, .. } = self;
            let asked = RequestedKey { key, verb, index, session };
            (asked, op)
        }))
    }
}

fn op(kv: &KvBody, value: &Bytes) -> Result<(KeyVerb, TxnOp), String> {
    let verb = VERBS.iter().find(|(word, _)| *word == kv.verb).map(|(_, verb)| *verb);
    let verb = verb.ok_or_else(|| format!("unknown KV verb {:?}", kv.verb))?;
    let key = Key::from(kv.key.clone().into_bytes());
    if key.is_empty() && !matches!(verb, KeyVerb::GetTree | KeyVerb::DeleteTree) {
        return Err("Must provide key".into());
    }
    let one = KeyRange::one(key.clone());
    let tree = KeyRange::prefix(key.clone());
    let lease = || session::parse(&kv.session).ok_or_else(|| session::invalid(&kv.session));
    let put = |guard| {
        TxnOp::Put(Put {
            key: key.clone(),
            value: value.clone(),
            flags: kv.flags,
            lease: None,
            guard,
            repeat: Repeat::Skip,
        })
    };
    let read = |range, required| TxnOp::Read(ReadKeys { range, revision: None, limit: None, required });
    let check = |operand| TxnOp::Check(Compare { range: one.clone(), relation: Relation::Equal, operand });
    let locking = |lease| Locking { key: key.clone(), lease, content: Some((value.clone(), kv.flags)) };
    let delete = |range, guard| TxnOp::Delete(Delete { range, guard });
    let op = match verb {
        KeyVerb::Set => put(Guard::Always),
        KeyVerb::Cas if kv.index == 0 => put(Guard::Absent),
        KeyVerb::Cas => put(Guard::ModifyIndex(Index(kv.index))),
        // It fails as a condition does, so that the errors of the other operations are reported too.
        KeyVerb::Lock | KeyVerb::Unlock if kv.session.is_empty() => {
            check(Operand::ModifyIndex(Index(u64::MAX)))
        }
        KeyVerb::Lock => TxnOp::Lock(locking(lease()?)),
        KeyVerb::Unlock => TxnOp::Unlock(locking(lease()?)),
        KeyVerb::Get => read(one, true),
        KeyVerb::GetOrEmpty => read(one, false),
        KeyVerb::GetTree => read(tree, false),
        // An index is never 0, so 0 always fails, whether the key exists or not, as in Consul.
        KeyVerb::CheckIndex if kv.index == 0 => check(Operand::ModifyIndex(Index(u64::MAX))),
        KeyVerb::CheckIndex => check(Operand::ModifyIndex(Index(kv.index))),
        KeyVerb::CheckSession if kv.session.is_empty() => check(Operand::Lock(None)),
        // An invalid session ID holds no lock.
        KeyVerb::CheckSession => match session::parse(&kv.session) {
            Some(id) => check(Operand::Lock(Some(id))),
            None => check(Operand::ModifyIndex(Index(u64::MAX))),
        },
        KeyVerb::CheckNotExists => check(Operand::Version(0)),
        KeyVerb::Delete => delete(one, Guard::Always),
        KeyVerb::DeleteTree => delete(tree, Guard::Always),
        KeyVerb::DeleteCas => delete(one, Guard::ModifyIndex(Index(kv.index))),
    };
    Ok((verb, op))
}

/// Rows in the result of an operation.
pub(super) fn results(asked: &RequestedKey, done: OpDone) -> Vec<(Key, Arc<KvRow>)> {
    let key = || Key::from(asked.key.clone().into_bytes());
    match done {
        OpDone::Read { rows, .. } if rows.is_empty() && asked.verb == KeyVerb::GetOrEmpty => {
            vec![(key(), Arc::new(nothing()))]
        }
        OpDone::Read { rows, .. } => rows,
        OpDone::Put { row, .. } => vec![(key(), row)],
        OpDone::Checked { row } => row.map(|row| (key(), row)).into_iter().collect(),
        OpDone::Deleted { .. } => Vec::new(),
    }
}

/// Row that Consul returns for a missing key.
fn nothing() -> KvRow {
    KvRow {
        value: Bytes::new(),
        flags: 0,
        lease: None,
        lock: None,
        lock_index: 0,
        create_revision: spine_core::Revision(0),
        mod_revision: spine_core::Revision(0),
        version: 0,
        create_index: Index(0),
        modify_index: Index(0),
    }
}

impl RequestedKey {
    /// Returns true if the operation names this lease.
    pub(super) fn names(&self, id: LeaseId) -> bool {
        session::parse(&self.session) == Some(id)
    }

    /// Consul's text for a session that doesn't exist.
    pub(super) fn invalid_session(&self) -> String {
        session::invalid(&self.session)
    }

    /// Consul's text for a condition that failed. People read it, and programs search for it.
    pub(super) fn unmet(&self, why: &Unmet) -> String {
        let key = &self.key;
        let holder = |id: &LeaseId| session_text(*id);
        match (self.verb, why) {
            (KeyVerb::Lock | KeyVerb::Unlock, _) if self.session.is_empty() => "missing session".to_owned(),
            (_, Unmet::LockDelay) => format!("failed to lock key {key:?} due to lock delay"),
            (KeyVerb::Lock, _) => format!("failed to lock key {key:?}, lock is already held"),
            (KeyVerb::Unlock, _) => {
                format!("failed to unlock key {key:?}, lock isn't held, or is held by another session")
            }
            (KeyVerb::CheckIndex, Unmet::Changed { modify_index, .. }) => format!(
                "failed index check for key {key:?}, current modify index {modify_index} != {}",
                self.index
            ),
            (KeyVerb::CheckIndex, _) => format!("failed to check index, key {key:?} doesn't exist"),
            (KeyVerb::CheckSession, Unmet::Absent) => {
                format!("failed to check session, key {key:?} doesn't exist")
            }
            (KeyVerb::CheckSession, why) => {
                let current = if let Unmet::Locked(id) = why { holder(id) } else { String::new() };
                let asked = &self.session;
                format!("failed session check for key {key:?}, current session {current:?} != {asked:?}")
            }
            (KeyVerb::CheckNotExists, _) => format!("key {key:?} exists"),
            (KeyVerb::DeleteCas, _) => format!("failed to delete key {key:?}, index is stale"),
            (KeyVerb::Cas, _) => format!("failed to set key {key:?}, index is stale"),
            (
                KeyVerb::Get
                | KeyVerb::GetOrEmpty
                | KeyVerb::GetTree
                | KeyVerb::Set
                | KeyVerb::Delete
                | KeyVerb::DeleteTree,
                _,
            ) => format!("key {key:?} doesn't exist"),
        }
    }
}
