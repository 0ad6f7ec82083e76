//! Leases and locks through the native API and Consul's.
//!
//! Their leases belong to a catalog node that is not a server ([`LEASE_NODE`]). So each lease is also a
//! session: both APIs can renew it and lock keys with it, and it doesn't end with a server.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use spine_client::{
    Error, LeaseId, Op,
    proto::{
        LeaseEnd, LeaseGrantRequest, LockAcquireRequest, LockReleaseRequest, lock_client::LockClient,
        txn_result,
    },
};
use tonic::{ConnectError, Request, Status};

use super::{
    Consul, Failure, Native,
    consul::{decode, mode, parse_bool, send, success},
};
use crate::history::{Call, Response};

/// Catalog node that all leases belong to.
const LEASE_NODE: &str = "harness";
/// Time for a lock request beyond its wait: for the network, and for an election.
const WAIT_GRACE: Duration = Duration::from_secs(6);
/// Error code for a lease that doesn't exist.
const UNKNOWN_LEASE: &str = "unknown_lease";

impl Native {
    /// Sends a call about leases or locks.
    pub(super) async fn perform_lease_call(&self, call: &Call) -> Result<Response, Failure> {
        match call {
            Call::Grant { lease, ttl_ms, lock_delay_ms, deletes } => {
                self.grant(lease, *ttl_ms, *lock_delay_ms, *deletes).await
            }
            Call::Renew { lease } => match self.client().lease.renew(id(lease)?).await {
                Ok(_) => Ok(Response::Lives { alive: true }),
                Err(error) if is_gone(&error) => Ok(Response::Lives { alive: false }),
                Err(error) => Err(error.into()),
            },
            Call::Revoke { lease } => match self.client().lease.revoke(id(lease)?).await {
                Ok(answer) => Ok(written(true, Some(answer.index))),
                Err(error) if is_gone(&error) => Ok(written(false, None)),
                Err(error) => Err(error.into()),
            },
            Call::Alive { lease, stale } => {
                let answer = self.reader(*stale).lease.get(id(lease)?).await?;
                let alive = answer.lease.is_some();
                Ok(Response::Lives { alive })
            }
            Call::Attach { lease, keys } => {
                let mut txn = self.client().kv.txn();
                for key in keys {
                    txn = txn.then(Op::put_on(key.clone(), lease.clone(), id(lease)?));
                }
                match txn.commit().await {
                    Ok(answer) => Ok(written(true, Some(answer.index))),
                    Err(error) if is_gone(&error) => Ok(written(false, None)),
                    Err(error) => Err(error.into()),
                }
            }
            Call::Acquire { lock, lease, queue: true, wait_ms } => {
                self.wait_for_lock(lock, id(lease)?, *wait_ms).await
            }
            Call::Acquire { lock, lease, .. } => self.lock_key(lock, id(lease)?).await,
            Call::Release { lock, lease, queue: true } => {
                let request = LockReleaseRequest {
                    name: lock.clone().into(),
                    lease: id(lease)?.into(),
                    ..LockReleaseRequest::default()
                };
                let mut locks = LockClient::new(self.channel());
                let answer = locks.release(self.request(request, Duration::ZERO)).await;
                let answer = answer.map_err(|status| failure(&status))?.into_inner();
                Ok(written(answer.found, Some(answer.index)))
            }
            Call::Release { lock, lease, .. } => {
                let txn = self.client().kv.txn().then(Op::unlock(lock.clone(), id(lease)?));
                let answer = txn.commit().await?;
                Ok(written(answer.unmet.is_empty(), Some(answer.index)))
            }
            other => Err(Failure::Fail(format!("{other:?} is no call about leases or locks"))),
        }
    }

    async fn grant(
        &self,
        lease: &str,
        ttl_ms: u64,
        lock_delay_ms: u64,
        deletes: bool,
    ) -> Result<Response, Failure> {
        let end = if deletes { LeaseEnd::Delete } else { LeaseEnd::Release };
        let request = LeaseGrantRequest {
            id: id(lease)?.into(),
            ttl_ms,
            lock_delay_ms,
            end: end.into(),
            node: LEASE_NODE.to_owned(),
            ..LeaseGrantRequest::default()
        };
        let answer = self.client().lease.grant_with(request).await?;
        Ok(Response::Granted { lease: uuid(&answer.id), ttl_ms: answer.ttl_ms })
    }

    /// Adds the credential and a deadline to a request that the server may hold for `wait`.
    fn request<T>(&self, message: T, wait: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(wait + WAIT_GRACE);
        if let Some(secret) = self.access.secret() {
            let bearer = format!("Bearer {secret}").parse().expect("credentials are ASCII");
            request.metadata_mut().insert("authorization", bearer);
        }
        request
    }

    async fn wait_for_lock(&self, lock: &str, lease: LeaseId, wait_ms: u64) -> Result<Response, Failure> {
        let request = LockAcquireRequest {
            name: lock.to_owned().into(),
            lease: lease.into(),
            wait_ms,
            keep_place: false,
        };
        let wait = Duration::from_millis(wait_ms);
        match LockClient::new(self.channel()).acquire(self.request(request, wait)).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                let fence = answer.place.filter(|_| answer.acquired).map(|place| place.fence);
                Ok(Response::Acquired { fence, index: None })
            }
            Err(status) if said(&status, "spine-code") == Some(UNKNOWN_LEASE) => Ok(not_acquired()),
            Err(status) => Err(failure(&status)),
        }
    }

    /// Takes the lock of a key, which Consul's API can take as well. The fencing number tells how often the
    /// lock was taken.
    async fn lock_key(&self, lock: &str, lease: LeaseId) -> Result<Response, Failure> {
        let answer = match self.client().kv.txn().then(Op::lock(lock.to_owned(), lease)).commit().await {
            Ok(answer) => answer,
            Err(error) if is_gone(&error) => return Ok(not_acquired()),
            Err(error) => return Err(error.into()),
        };
        if !answer.unmet.is_empty() {
            return Ok(not_acquired());
        }
        let put = answer.results.into_iter().find_map(|result| match result.result {
            Some(txn_result::Result::Put(put)) => Some(put),
            _ => None,
        });
        let kv = put.as_ref().and_then(|put| put.kv.as_ref());
        let number = kv.map(|kv| kv.lock_index);
        let number = number
            .ok_or_else(|| Failure::Unknown("a response to a lock without the key's row".to_owned()))?;
        Ok(Response::Acquired { fence: Some(number), index: put.and_then(|put| put.fence) })
    }
}

/// Response to the creation of a session.
#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
struct CreatedSession {
    id: String,
}

/// Locked key, as Consul's API returns it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockedRow {
    lock_index: u64,
    session: Option<String>,
}

impl Consul {
    /// Registers the catalog node that all leases belong to.
    pub(crate) async fn register_node(&self) -> Result<(), Failure> {
        let body = json!({"Node": LEASE_NODE, "Address": "127.0.0.1"}).to_string();
        let request = self.request(Method::PUT, "/catalog/register").body(body);
        success(send(request).await?).map(drop)
    }

    /// Sends a call about leases or locks.
    pub(super) async fn perform_lease_call(&self, call: &Call) -> Result<Response, Failure> {
        match call {
            Call::Grant { ttl_ms, lock_delay_ms, deletes, .. } => {
                self.create(*ttl_ms, *lock_delay_ms, *deletes).await
            }
            Call::Renew { lease } => {
                let request = self.request(Method::PUT, &format!("/session/renew/{lease}"));
                let (status, _, _) = send(request).await?;
                let alive = status != StatusCode::NOT_FOUND;
                Ok(Response::Lives { alive })
            }
            Call::Revoke { lease } => {
                let request = self.request(Method::PUT, &format!("/session/destroy/{lease}"));
                let done = parse_bool(&success(send(request).await?)?)?;
                Ok(written(done, None))
            }
            Call::Alive { lease, stale } => {
                let path = format!("/session/info/{lease}?{}", mode(*stale));
                let (status, _, body) = send(self.request(Method::GET, &path)).await?;
                let sessions: Vec<Value> = decode(status, &body)?;
                let alive = !sessions.is_empty();
                Ok(Response::Lives { alive })
            }
            Call::Attach { lease, keys } => {
                let lock = |key| {
                    let value = BASE64_STANDARD.encode(lease);
                    json!({"KV": {"Verb": "lock", "Key": key, "Value": value, "Session": lease}})
                };
                let ops: Vec<Value> = keys.iter().map(lock).collect();
                let request = self.request(Method::PUT, "/txn").body(Value::from(ops).to_string());
                match send(request).await {
                    Ok(done) => success(done).map(|_| written(true, None)),
                    Err(Failure::Fail(error)) if error.contains("invalid session") => {
                        Ok(written(false, None))
                    }
                    Err(failure) => Err(failure),
                }
            }
            Call::Acquire { queue: true, .. } | Call::Release { queue: true, .. } => {
                Err(Failure::Fail("Consul's locks have no queue".to_owned()))
            }
            Call::Acquire { lock, lease, .. } => self.acquire(lock, lease).await,
            Call::Release { lock, lease, .. } => {
                self.put(&format!("/kv/{lock}?release={lease}"), lease.clone()).await
            }
            other => Err(Failure::Fail(format!("{other:?} is no call about leases or locks"))),
        }
    }

    async fn create(&self, ttl_ms: u64, lock_delay_ms: u64, deletes: bool) -> Result<Response, Failure> {
        // A session lasts twice its TTL, which is at least 10 s. One with the name that Spine's Python client
        // gives lasts its TTL, in every release.
        let (name, given_ms) =
            if ttl_ms >= 20_000 { ("", ttl_ms.div_ceil(2)) } else { ("hms_spine", ttl_ms) };
        let body = json!({
            "Name": name, "Node": LEASE_NODE, "NodeChecks": [],
            "TTL": format!("{given_ms}ms"), "LockDelay": format!("{lock_delay_ms}ms"),
            "Behavior": if deletes { "delete" } else { "release" },
        });
        let request = self.request(Method::PUT, "/session/create").body(body.to_string());
        let (status, _, body) = send(request).await?;
        let CreatedSession { id } = decode(status, &body)?;
        Ok(Response::Granted { lease: id, ttl_ms })
    }

    /// Takes the lock of a key, then reads its fencing number. The lock may be lost again by then.
    async fn acquire(&self, lock: &str, lease: &str) -> Result<Response, Failure> {
        let request = self.request(Method::PUT, &format!("/kv/{lock}?acquire={lease}"));
        let taken = parse_bool(&success(send(request.body(lease.to_owned())).await?)?)?;
        if !taken {
            return Ok(not_acquired());
        }
        let doubt = |failure: Failure| Failure::Unknown(failure.into_text());
        let request = self.request(Method::GET, &format!("/kv/{lock}?consistent"));
        let (status, _, body) = send(request).await.map_err(doubt)?;
        let rows: Vec<LockedRow> = decode(status, &body).map_err(doubt)?;
        let row = rows.into_iter().find(|row| row.session.as_deref() == Some(lease));
        let row = row.ok_or_else(|| {
            Failure::Unknown("the lock was taken, and lost before its number was read".to_owned())
        })?;
        Ok(Response::Acquired { fence: Some(row.lock_index), index: None })
    }
}

pub(super) fn written(done: bool, index: Option<u64>) -> Response {
    Response::Written { done, index }
}

pub(super) fn not_acquired() -> Response {
    Response::Acquired { fence: None, index: None }
}

/// Parses a lease id that is written as a UUID.
fn id(uuid: &str) -> Result<LeaseId, Failure> {
    let id = u128::from_str_radix(&uuid.replace('-', ""), 16).ok();
    let id = id.and_then(|id| LeaseId::from_bytes(&id.to_be_bytes()));
    id.ok_or_else(|| Failure::Fail(format!("{uuid:?} is not a lease id: it must be a UUID")))
}

/// Formats a lease id as a UUID.
pub(crate) fn uuid(id: &[u8]) -> String {
    let id: [u8; 16] = id.try_into().unwrap_or_default();
    let digits = format!("{:032x}", u128::from_be_bytes(id));
    let part = |from: usize, to: usize| digits.get(from..to).unwrap_or_default().to_owned();
    [part(0, 8), part(8, 12), part(12, 16), part(16, 20), part(20, 32)].join("-")
}

fn is_gone(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal) if refusal.code == UNKNOWN_LEASE)
}

/// Converts the gRPC status of a request that did not use the client library.
fn failure(status: &Status) -> Failure {
    let error = format!("{:?}: {}", status.code(), status.message());
    if was_not_sent(status) || said(status, "spine-outcome") == Some("not-applied") {
        Failure::Fail(error)
    } else {
        Failure::Unknown(error)
    }
}

/// Returns whether a request failed because there was no connection.
pub(super) fn was_not_sent(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |cause| (*cause).source());
    causes.any(<dyn std::error::Error>::is::<ConnectError>)
}

fn said<'a>(status: &'a Status, key: &str) -> Option<&'a str> {
    status.metadata().get(key)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use spine_client::LeaseId;

    use super::{id, uuid};

    #[test]
    fn an_id_is_written_as_a_session_s_and_read_back() {
        let bytes: [u8; 16] = std::array::from_fn(|at| u8::try_from(at).unwrap());
        let text = uuid(&bytes);
        assert_eq!(text, "00010203-0405-0607-0809-0a0b0c0d0e0f");
        assert_eq!(id(&text).unwrap(), LeaseId::from_bytes(&bytes).unwrap());
        assert!(id("n1").is_err());
    }
}
