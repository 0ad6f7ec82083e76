//! `/v1/kv/`: the key/value store. Values are stored unchanged; the mount determines their encoding in JSON.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, header};
use spine_core::{
    Command, Delete, GetKey, Guard, Index, Key, KeyNames, KeyRange, KeysAndFolders, KvRow, LeaseId, Locking,
    OpDone, Outcome, Put, Rejection, Repeat, Txn, TxnOp, kv::KeyListing,
};

use super::{
    body::{self, HexBody},
    call::{Call, HandlerResult},
    error::Failure,
    list::{Piece, Shape},
    reply::Reply,
    session,
    wire::{Encoding, KvWire, key_text},
};

/// Reads a key, or with `?recurse` all keys with a prefix, or with `?keys` only their names.
pub(crate) async fn get(mut call: Call) -> HandlerResult {
    // Consul doesn't cache keys either.
    call.params.ignore("cached");
    let key = Key::from(call.name()?);
    if call.params.has("keys") {
        return names(call, key).await;
    }
    if call.params.has("recurse") {
        return below(call, key).await;
    }
    if key.is_empty() {
        return Err(Failure::MissingKey);
    }
    let query = GetKey(key.clone());
    let show = move |call: &Call, found: Option<Arc<KvRow>>| match found {
        None => Reply::empty(StatusCode::NOT_FOUND),
        Some(row) if call.params.has("raw") => raw(row.value.clone()),
        Some(row) => call.json(&[KvWire::of(&key, &row, call.encoding)]),
    };
    call.respond(query, show).await
}

/// Response with the raw value. The value may come from an untrusted client, so the headers keep browsers
/// from running it as a page of this server.
fn raw(value: Bytes) -> Reply {
    Reply::bytes(StatusCode::OK, "text/plain", value)
        .with(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))
        .with(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"))
}

async fn below(call: Call, prefix: Key) -> HandlerResult {
    let show = |call: &Call, listing: KeyListing| {
        if listing.is_empty() {
            return Reply::empty(StatusCode::NOT_FOUND);
        }
        let encoding = call.encoding;
        list(call, listing, move |key, row, piece| piece.push(&KvWire::of(key, row, encoding)))
    };
    call.respond(KeysAndFolders(KeyNames { prefix, separator: None }), show).await
}

async fn names(call: Call, prefix: Key) -> HandlerResult {
    // Some clients misspell the parameter.
    let separator = call.params.text("separator").or_else(|| call.params.text("seperator"));
    let separator = separator.map(|separator| Bytes::from(separator.to_owned()));
    let everything = prefix.is_empty();
    let show = move |call: &Call, listing: KeyListing| {
        if listing.is_empty() && !everything {
            return Reply::empty(StatusCode::NOT_FOUND);
        }
        list(call, listing, |name, _, piece| piece.push(&key_text(name)))
    };
    call.respond(KeysAndFolders(KeyNames { prefix, separator }), show).await
}

fn list(
    call: &Call,
    mut listing: KeyListing,
    write: impl Fn(&Key, &KvRow, &mut Piece) + Send + 'static,
) -> Reply {
    call.json_pieces(Shape::List, listing.memory(), move |piece| {
        listing.take_rows(|key, row| {
            write(key, row, piece);
            piece.has_room()
        })
    })
}

/// Response header with the revision that created a locked key. Spine's clients need it for their fencing number.
const CREATE_REVISION: HeaderName = HeaderName::from_static("x-spine-create-revision");

/// Stores a value.
pub(crate) async fn put(call: Call) -> HandlerResult {
    let key = Key::from(call.name_or(Failure::MissingKey)?);
    call.params.at_most_one_of(&["cas", "acquire", "release"])?;
    if let Some(session) = call.params.first("acquire") {
        let session = session.to_owned();
        return lock(call, key, &session).await;
    }
    if let Some(session) = call.params.first("release") {
        let session = session.to_owned();
        return unlock(call, key, &session).await;
    }
    let guard = match call.params.number("cas")? {
        None => Guard::Always,
        Some(0) => Guard::Absent,
        Some(index) => Guard::ModifyIndex(Index(index)),
    };
    let put = Put {
        key,
        value: value(&call)?,
        flags: call.params.number("flags")?.unwrap_or(0),
        lease: None,
        guard,
        repeat: Repeat::Skip,
    };
    let outcome = call.propose(Command::Put(put)).await?;
    Ok(call.json(&done(&outcome)))
}

/// Locks a key for a session, or keeps it locked, and stores the value.
async fn lock(call: Call, key: Key, session: &str) -> HandlerResult {
    let invalid = || Failure::Session(session::invalid(session));
    let lease = session::parse(session).ok_or_else(invalid)?;
    let locking = locking(&call, key, lease)?;
    match locked(&call, TxnOp::Lock(locking)).await {
        Err(Failure::Refused(Rejection::UnknownLease(_))) => Err(invalid()),
        answer => answer,
    }
}

/// Unlocks a key and stores the value.
async fn unlock(call: Call, key: Key, session: &str) -> HandlerResult {
    // A session that doesn't exist holds no lock.
    let Some(lease) = session::parse(session) else {
        return Ok(call.json(&false));
    };
    let locking = locking(&call, key, lease)?;
    locked(&call, TxnOp::Unlock(locking)).await
}

fn locking(call: &Call, key: Key, lease: LeaseId) -> Result<Locking, Failure> {
    let flags = call.params.number("flags")?.unwrap_or(0);
    Ok(Locking { key, lease, content: Some((value(call)?, flags)) })
}

async fn locked(call: &Call, op: TxnOp) -> HandlerResult {
    let txn = Txn { then: vec![op], ..Txn::default() };
    let Outcome::Txn { done, .. } = call.propose(Command::Txn(txn)).await? else {
        return Ok(call.json(&false));
    };
    let reply = call.json(&true);
    Ok(match done.first() {
        Some(OpDone::Put { row, .. }) => reply.with(CREATE_REVISION, row.create_revision.0.into()),
        _ => reply,
    })
}

/// Value in the request: the body itself, or on the mount `/hex` a JSON object with the value in hexadecimal.
fn value(call: &Call) -> Result<Bytes, Failure> {
    match call.encoding {
        Encoding::Base64 => Ok(call.body.clone()),
        Encoding::Hex => {
            let HexBody { value } = body::decode_leniently(call)?;
            let bytes = hex::decode(value).map_err(|error| Failure::Decode(format!("Value: {error}")))?;
            Ok(bytes.into())
        }
    }
}

/// Deletes a key, or with `?recurse` all keys with a prefix.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    let key = Key::from(call.name()?);
    call.params.at_most_one_of(&["recurse", "cas"])?;
    let recurse = call.params.has("recurse");
    if key.is_empty() && !recurse {
        return Err(Failure::MissingKey);
    }
    let range = if recurse { KeyRange::prefix(key) } else { KeyRange::one(key) };
    // No row has index 0, so 0 deletes nothing, as in Consul.
    let guard = call.params.number("cas")?.map_or(Guard::Always, |index| Guard::ModifyIndex(Index(index)));
    let outcome = call.propose(Command::Delete(Delete { range, guard })).await?;
    Ok(call.json(&done(&outcome)))
}

fn done(outcome: &Outcome) -> bool {
    !matches!(outcome, Outcome::GuardFailed { .. })
}
