//! Leases and locks through etcd's API. Its id of a lease is the lower half of the UUID in the history.

use std::time::Duration;

use spine_etcd_proto::{
    etcdserverpb::{
        LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
        lease_client::LeaseClient, request_op::Request as Op,
    },
    v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
};
use tokio_stream::StreamExt;
use tonic::{Status, transport::Channel};

use super::{
    Etcd, failure,
    keys::{put, txn},
    message, revision, within,
};
use crate::{
    client::{
        Failure,
        lease::{not_acquired, written},
        text, uuid,
    },
    history::Response,
};

impl Etcd {
    fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    /// Grants a lease whose id the server chooses.
    pub(super) async fn grant(&self, ttl_ms: u64) -> Result<Response, Failure> {
        let request = LeaseGrantRequest { ttl: ttl_ms.div_ceil(1_000).cast_signed(), id: 0 };
        let answer = message(self.leases().lease_grant(self.request(request)).await)?;
        Ok(Response::Granted {
            lease: uuid(&i128::from(answer.id).to_be_bytes()),
            ttl_ms: answer.ttl.cast_unsigned().saturating_mul(1_000),
        })
    }

    pub(super) async fn renew(&self, lease: &str) -> Result<Response, Failure> {
        let request = LeaseKeepAliveRequest { id: id(lease)? };
        let call = self.request(tokio_stream::once(request));
        let mut answers = message(self.leases().lease_keep_alive(call).await)?;
        match answers.next().await {
            Some(Ok(answer)) => Ok(Response::Lives { alive: answer.ttl > 0 }),
            Some(Err(status)) => Err(failure(&status)),
            None => Err(Failure::Unknown("the stream ended without a response".to_owned())),
        }
    }

    pub(super) async fn revoke(&self, lease: &str) -> Result<Response, Failure> {
        let request = LeaseRevokeRequest { id: id(lease)? };
        match self.leases().lease_revoke(self.request(request)).await {
            Err(status) if is_gone(&status) => Ok(written(false, None)),
            result => message(result).map(|_| written(true, None)),
        }
    }

    pub(super) async fn is_alive(&self, lease: &str) -> Result<Response, Failure> {
        let request = LeaseTimeToLiveRequest { id: id(lease)?, keys: false };
        let answer = message(self.leases().lease_time_to_live(self.request(request)).await)?;
        Ok(Response::Lives { alive: answer.granted_ttl > 0 })
    }

    pub(super) async fn attach(&self, lease: &str, keys: &[String]) -> Result<Response, Failure> {
        let id = id(lease)?;
        let puts = keys.iter().map(|key| PutRequest { lease: id, ..put(key, lease) });
        let request = txn(Vec::new(), puts.map(Op::RequestPut));
        match self.kv().txn(self.request(request)).await {
            Err(status) if is_gone(&status) => Ok(written(false, None)),
            result => Ok(written(true, Some(revision(message(result)?.header)))),
        }
    }

    /// Takes a lock, then reads its fencing number: the create revision of its key. The API has no limit for
    /// the wait, so the client cancels the call, and its outcome is unknown.
    pub(super) async fn lock(&self, lock: &str, lease: &str, wait: Duration) -> Result<Response, Failure> {
        let request = LockRequest { name: lock.to_owned().into(), lease: id(lease)? };
        let mut locks = LockClient::new(self.channel.clone());
        let key = match within(wait, locks.lock(self.request(request))).await? {
            Err(status) if is_gone(&status) => return Ok(not_acquired()),
            result => text(&message(result)?.key),
        };
        let place = self.get(&key).await.map_err(Failure::Unknown)?;
        let place = place.ok_or_else(|| Failure::Unknown(format!("{key} was lost before it was read")))?;
        Ok(Response::Acquired { fence: Some(place.create_revision.cast_unsigned()), index: None })
    }

    pub(super) async fn unlock(&self, lock: &str, lease: &str) -> Result<Response, Failure> {
        let key = format!("{lock}/{:x}", id(lease)?).into();
        let mut locks = LockClient::new(self.channel.clone());
        message(locks.unlock(self.request(UnlockRequest { key })).await)?;
        Ok(written(true, None))
    }
}

fn id(uuid: &str) -> Result<i64, Failure> {
    i64::from_str_radix(&uuid.replace('-', ""), 16)
        .map_err(|error| Failure::Fail(format!("etcd's API can't name the lease {uuid}: {error}")))
}

fn is_gone(status: &Status) -> bool {
    matches!(status.message(), "etcdserver: requested lease not found" | "mutex: session is expired")
}
