//! Commands of etcd's API in scripts. Its own scripts show their behaviour; these are for limits and stored
//! bytes.

use std::{error::Error, fmt::Write};

use goldenscript::ArgumentConsumer;
use spine_core::{
    LeaseGrant, LeaseId, Query, Revision, State, TxnOp,
    access::{AuthChange, RoleChange, UserChange, UserLogin},
    etcd::{
        Alarm, AlarmKind, EtcdUpdate, KeyDelete, KeyOp, KeyOpResult, KeyPut, LeaseChoice, NestedTxn,
        TxnResult,
    },
    kv::RangeRead,
};

use super::{
    CommandOutput,
    access::secret,
    parse::{expand, pos, range, ttl},
    show, txn,
};

/// A transaction in the syntax of `txn`. Its writes return the previous rows.
pub(super) fn nested_txn(args: &mut ArgumentConsumer<'_>) -> Result<NestedTxn, Box<dyn Error>> {
    let convert = |op| match op {
        TxnOp::Read(read) => KeyOp::Read(RangeRead::of(read.range)),
        TxnOp::Put(put) => KeyOp::Put(KeyPut {
            key: put.key,
            value: Some(put.value),
            lease: LeaseChoice::Set(put.lease),
            returns_previous: true,
        }),
        TxnOp::Delete(delete) => KeyOp::Delete(KeyDelete { range: delete.range, returns_previous: true }),
        TxnOp::Check(compare) => KeyOp::Txn(NestedTxn { when: vec![compare], ..NestedTxn::default() }),
        TxnOp::Lock(_) | TxnOp::Unlock(_) => panic!("a nested transaction has no locks"),
    };
    let flat = txn::txn(args)?;
    Ok(NestedTxn {
        when: flat.when,
        then: flat.then.into_iter().map(convert).collect(),
        otherwise: flat.otherwise.into_iter().map(convert).collect(),
    })
}

/// `etcd WHAT NUMBER [URL|TTL]`
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Result<EtcdUpdate, Box<dyn Error>> {
    let (what, id): (_, u64) = (pos(args)?, pos(args)?.parse()?);
    let rest = args.next_pos().unwrap_or_default();
    let peer_urls = vec![expand(rest).into()];
    let alarm = Alarm { member: id, kind: AlarmKind::NoSpace };
    Ok(match what {
        "lease" => EtcdUpdate::GrantLongLease(LeaseGrant { id: LeaseId(id.into()), ttl: ttl(rest)? }),
        "add" | "learner" => EtcdUpdate::AnnounceMember { id, peer_urls, is_learner: what == "learner" },
        "move" => EtcdUpdate::MoveMember { id, peer_urls },
        "promote" => EtcdUpdate::PromoteMember(id),
        "withdraw" => EtcdUpdate::WithdrawMember(id),
        "alarm" => EtcdUpdate::RaiseAlarm(alarm),
        "disarm" => EtcdUpdate::DisarmAlarm(alarm),
        "token" => EtcdUpdate::KeepToken {
            secret: secret(&id.to_string()),
            login: UserLogin { user: "root".into(), verified_at: Some(id) },
            ttl: ttl(rest)?,
        },
        other => return Err(format!("no update {other:?}").into()),
    })
}

/// `governance auth WHAT`, for the user or role `root`.
pub(super) fn auth_change(args: &mut ArgumentConsumer<'_>) -> Result<AuthChange, Box<dyn Error>> {
    Ok(match pos(args)? {
        "enable" => AuthChange::Enable,
        "disable" => AuthChange::Disable,
        "add" => AuthChange::User("root".into(), UserChange::Add(Some("hash".into()))),
        "grant" => AuthChange::User("root".into(), UserChange::Grant("root".into())),
        "revoke" => AuthChange::Role("root".into(), RoleChange::Revoke(range(args))),
        other => return Err(format!("no change {other:?}").into()),
    })
}

/// `changes FROM [RANGE]`
pub(super) fn changes(state: &State, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
    let (from, keys) = (Revision(pos(args)?.parse()?), range(args));
    let batch = state.kv().changes_from(from, &|key| keys.contains(key))?;
    let mut text = format!("through {}:", batch.through);
    for change in batch.changes {
        write!(text, " {}@{}", show::text(&change.key), change.revision)?;
    }
    Ok(text)
}

pub(super) fn read(state: &State, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
    let result = nested_txn(args)?.ask(state).value;
    Ok(result.as_ref().map_or_else(ToString::to_string, show_result))
}

pub(super) fn show_result(result: &TxnResult) -> String {
    let ops = result.results.iter().map(|(_, op)| match op {
        KeyOpResult::Read { count, .. } => format!("read {count}"),
        KeyOpResult::Put(_) => "put".into(),
        KeyOpResult::Deleted { count, .. } => format!("deleted {count}"),
        KeyOpResult::Txn(inner) => show_result(inner),
    });
    let ops: Vec<_> = ops.collect();
    format!("held={} revision={} [{}]", result.held, result.revision, ops.join(", "))
}
