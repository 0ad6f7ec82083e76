//! The service `Maintenance`: status, alarms and snapshots.

use std::collections::BTreeSet;

use spine_core::{
    Command, StateSnapshot, WholeState,
    etcd::{Alarm, AlarmKind, EtcdUpdate},
};
use spine_etcd_proto::etcdserverpb::{
    self as pb, AlarmType, alarm_request::AlarmAction, downgrade_request::DowngradeAction,
};
use spine_registry::{
    memory::is_state_full,
    snapshot_file::{Head, Writer},
};

use crate::{
    ApiVersion,
    call::{Api, Call, unless_evicted},
    messages::Outbox,
    status::{self, Result},
};

/// Alarms that operators have raised, and one for as long as the state exceeds its quota or the memory.
pub(crate) fn alarms(api: &Api) -> Vec<pb::AlarmMember> {
    let store = api.store();
    let is_full = store.is_full || is_state_full(&*api.registry);
    let full = is_full.then(|| Alarm { member: api.member_id(), kind: AlarmKind::NoSpace });
    let alarms: BTreeSet<_> = store.cluster.alarms.iter().copied().chain(full).collect();
    let encode = |Alarm { member, kind }| pb::AlarmMember {
        member_id: member,
        alarm: match kind {
            AlarmKind::NoSpace => AlarmType::Nospace.into(),
            AlarmKind::Corrupt => AlarmType::Corrupt.into(),
        },
    };
    alarms.into_iter().map(encode).collect()
}

pub(crate) async fn alarm(call: Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    call.consistent_view().await?.require_credential()?;
    let kind = match request.alarm() {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    };
    let named = pb::AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let mut alarms = alarms(&call.api);
    match (request.action(), kind.map(|kind| Alarm { member: request.member_id, kind })) {
        (AlarmAction::Get, _) => alarms.retain(|alarm| kind.is_none() || alarm.alarm == request.alarm),
        (AlarmAction::Activate | AlarmAction::Deactivate, None) => alarms.clear(),
        (AlarmAction::Activate, Some(alarm)) => {
            call.propose(Command::Etcd(EtcdUpdate::RaiseAlarm(alarm))).await?;
            alarms = vec![named];
        }
        (AlarmAction::Deactivate, Some(alarm)) => {
            call.propose(Command::Etcd(EtcdUpdate::DisarmAlarm(alarm))).await?;
            alarms.retain(|alarm| *alarm == named);
        }
    }
    Ok(pb::AlarmResponse { header: call.header(), alarms })
}

pub(crate) async fn status(call: Call, _: pb::StatusRequest) -> Result<pb::StatusResponse> {
    call.newest().require_credential()?;
    let api = &call.api;
    let node = api.registry.status();
    let raft = api.host.raft();
    let leader = node.leader.and(raft.leader);
    let describe = |alarm: pb::AlarmMember| {
        format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name())
    };
    let leaderless = leader.is_none().then(|| status::no_leader().message().to_owned());
    Ok(pb::StatusResponse {
        header: call.header(),
        version: api.settings.version.to_string(),
        db_size: node.state_bytes.cast_signed(),
        leader: leader.map_or(0, |leader| api.store().cluster.member_id(leader)),
        raft_index: node.committed,
        raft_term: node.term,
        raft_applied_index: node.applied,
        errors: leaderless.into_iter().chain(alarms(api).into_iter().map(describe)).collect(),
        db_size_in_use: node.state_bytes.cast_signed(),
        is_learner: raft.is_learner,
        storage_version: api.settings.version.of_cluster().to_string(),
        db_size_quota: node.state_quota.cast_signed(),
        downgrade_info: Some(pb::DowngradeInfo::default()),
    })
}

/// Does nothing: each checkpoint is written anew, so there are no fragments.
pub(crate) async fn defragment(call: Call, _: pb::DefragmentRequest) -> Result<pb::DefragmentResponse> {
    call.require_operator()?;
    Ok(pb::DefragmentResponse { header: call.header() })
}

/// Sends the state of this server as a snapshot file of Spine, and then its SHA-256. It needs no leader, as
/// in etcd.
pub(crate) async fn snapshot(call: Call, _: pb::SnapshotRequest, mut out: Outbox) -> Result<()> {
    let view = call.clone().serializable(true).consistent_view().await?;
    let state = view.ask(&WholeState)?.value;
    let _permit = call.api.workers().begin_snapshot().map_err(|_| status::too_many_requests())?;
    let held = view.hold(call.api.memory());
    unless_evicted(&held, send_snapshot(&call, &state, &mut out)).await
}

async fn send_snapshot(call: &Call, state: &StateSnapshot, out: &mut Outbox) -> Result<()> {
    const IN_MEMORY: &str = "a vector takes every chunk";
    let revision = state.header().revision;
    let node = call.api.registry.status();
    let head = Head {
        state: state.header().encode().into(),
        cluster: node.cluster_id.to_string(),
        server: node.name.to_string(),
        release: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let part = |blob: Vec<u8>, remaining_bytes| pb::SnapshotResponse {
        header: call.header_at(revision),
        remaining_bytes,
        blob: blob.into(),
        version: call.api.settings.version.of_cluster().to_string(),
    };
    // The size of the file isn't known in advance, so the remaining bytes are an estimate until the end.
    let mut writer = Writer::new(Vec::new(), &head).expect(IN_MEMORY);
    let mut remaining = state.bytes();
    for chunk in state.chunks() {
        call.newest().ask(&WholeState)?;
        writer.chunk(&chunk).expect(IN_MEMORY);
        remaining = remaining.saturating_sub(chunk.len() as u64).max(1);
        out.send_in_time(&part(writer.take(), remaining)).await?;
    }
    let (rest, sha256) = writer.finish_for_etcd().expect(IN_MEMORY);
    out.send_in_time(&part(rest, 0)).await?;
    out.send_in_time(&part(sha256.into(), 0)).await
}

/// Refuses every downgrade: Spine's releases aren't etcd's.
pub(crate) async fn downgrade(call: Call, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse> {
    call.require_operator()?;
    Err(match (request.action(), request.version.parse::<ApiVersion>()) {
        (DowngradeAction::Cancel, _) => status::unmet("no inflight downgrade job"),
        (_, Ok(_)) => status::invalid("invalid downgrade target version"),
        (_, Err(_)) => status::invalid("wrong downgrade target version format"),
    })
}
