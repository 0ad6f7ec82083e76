//! The service `Lease`.

use futures::{FutureExt, StreamExt, stream::FuturesOrdered};
use spine_core::{
    Command, LeaseGrant, LeaseId, Outcome, Rejection, Renewal, Renewed, TimedLeases, Ttl, etcd::EtcdUpdate,
    limits::TTL_MAX,
};
use spine_etcd_proto::etcdserverpb as pb;
use spine_registry::{Context, Error};

use crate::{
    call::Call,
    decode, encode, limits,
    messages::{Outbox, RequestStream},
    status::Result,
    stream_login::StreamLogin,
};

fn seconds(time: Ttl) -> i64 {
    (time.0 / 1_000).cast_signed()
}

pub(crate) async fn grant(call: Call, request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse> {
    let grant = LeaseGrant {
        id: match request.id {
            0 => LeaseId(call.api.random_id().into()),
            id => decode::lease_id(id),
        },
        ttl: Ttl(request.ttl.max(1).cast_unsigned().saturating_mul(1_000)),
    };
    let command = if grant.ttl > TTL_MAX {
        Command::Etcd(EtcdUpdate::GrantLongLease(grant))
    } else {
        Command::LeaseGrant(grant)
    };
    match call.propose(command).await? {
        Outcome::LeaseGranted { id, ttl } => Ok(pb::LeaseGrantResponse {
            header: call.header(),
            id: encode::lease_id(id),
            ttl: seconds(ttl),
            error: String::new(),
        }),
        other => Err(Error::unexpected(&other).into()),
    }
}

pub(crate) async fn revoke(call: Call, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse> {
    call.propose(Command::LeaseRevoke(decode::lease_id(request.id))).await?;
    Ok(pb::LeaseRevokeResponse { header: call.header() })
}

/// Renews the leases of a stream side by side, so that they share log entries, and answers in the order of
/// the requests.
pub(crate) async fn keep_alive(
    call: Call,
    mut requests: RequestStream<pb::LeaseKeepAliveRequest>,
    mut out: Outbox,
) -> Result<()> {
    let mut pending = FuturesOrdered::new();
    let mut is_open = true;
    let mut login = StreamLogin::new(&call);
    loop {
        tokio::select! {
            biased;
            request = requests.next(), if is_open && pending.len() < limits::RENEWALS_PENDING_MAX => match request? {
                Some(request) => pending.push_back(renew(&call, login.context().await, request)),
                None => is_open = false,
            },
            Some(first) = pending.next() => {
                let mut next = Some(first);
                while let Some(Ok(response)) = next {
                    out.push(&response).await?;
                    next = pending.next().now_or_never().flatten();
                }
                out.flush().await?;
                next.transpose()?;
            }
            else => return Ok(()),
        }
    }
}

async fn renew(
    call: &Call,
    cx: Context,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse> {
    // The header is from before the renewal, so the lease has existed at its revision.
    let id = request.id;
    let header = call.header();
    let ttl = match call.api.registry.renew(&cx, Renewal::Lease(decode::lease_id(id))).await? {
        Renewed::Until(ttl) => {
            call.api.counters.renewals.inc();
            seconds(ttl.unwrap_or_default())
        }
        Renewed::NotARenewal => 0,
        Renewed::StaleAuthorization(stale) => return Err(Rejection::StaleAuthorization(stale).into()),
    };
    Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
}

pub(crate) async fn time_to_live(
    call: Call,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse> {
    let query = TimedLeases { only: Some(decode::lease_id(request.id)), with_keys: request.keys };
    let (mut leases, revision) = call.read(query).await?;
    call.newest().require_credential()?;
    let mut response = pb::LeaseTimeToLiveResponse {
        header: call.header_at(revision),
        id: request.id,
        ttl: -1,
        ..Default::default()
    };
    if let Some(lease) = leases.pop() {
        response.ttl = seconds(lease.deadline.since(call.api.host.cluster_time()).min(lease.ttl));
        response.granted_ttl = seconds(lease.ttl);
        response.keys = lease.keys;
    }
    Ok(response)
}

pub(crate) async fn list(call: Call, _: pb::LeaseLeasesRequest) -> Result<pb::LeaseLeasesResponse> {
    // The keys aren't sent, but the list needs the right to read them.
    let (leases, revision) = call.read(TimedLeases { only: None, with_keys: true }).await?;
    call.newest().require_credential()?;
    let ids = leases.iter().map(|lease| encode::lease_id(lease.id));
    Ok(pb::LeaseLeasesResponse {
        header: call.header_at(revision),
        leases: ids.map(|id| pb::LeaseStatus { id }).collect(),
    })
}
