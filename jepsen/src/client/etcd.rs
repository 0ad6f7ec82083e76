//! Client of etcd's v3 API. It uses the generated stubs and repeats no request, so the history contains
//! exactly what the server responds.

mod keys;
mod lease;
mod store;
mod watch;

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use spine_etcd_proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};
use tokio::time::timeout;
use tonic::{Code, Request, Status, metadata::AsciiMetadataValue, transport::Channel};

pub(crate) use self::watch::{EtcdWatch, WatchMessage, WatchOptions};
use super::{DEADLINE, Failure, lease::was_not_sent, member_key, native::CONNECT_WITHIN, text};
use crate::{
    access::Access,
    history::{Call, KEY_MIRRORED, Response, Row},
};

/// Interval between pings, and their time limit. They reveal a connection whose server is gone.
const PING: Duration = Duration::from_secs(6);

/// End of a value that the client fills up to [`LARGE_BYTES`] with this character. The history has the short
/// form.
pub(crate) const LARGE_MARK: char = '*';
const LARGE_BYTES: usize = 440 << 10;

/// Client of one server.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Etcd {
    pub(super) fn new(address: SocketAddr, access: &Access) -> Self {
        let endpoint = access
            .grpc(address)
            .connect_timeout(CONNECT_WITHIN)
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING);
        Self {
            channel: endpoint.connect_lazy(),
            token: access.secret().map(|secret| secret.parse().expect("credentials are ASCII")),
        }
    }

    pub(crate) async fn perform(&self, call: &Call) -> Result<Response, Failure> {
        within(DEADLINE, Box::pin(self.send(call))).await?
    }

    async fn send(&self, call: &Call) -> Result<Response, Failure> {
        match call {
            Call::Read { key, stale } => self.read(key, *stale).await,
            Call::List { prefix, stale } => self.list(prefix, *stale).await,
            Call::Members { set, stale, .. } => self.members(set, *stale).await,
            Call::Write { key, value } => self.put(key, value).await,
            Call::Add { set, member } => self.put(&member_key(set, *member), &member.to_string()).await,
            Call::Cas { key, expect, value } => self.compare_and_set(key, expect.index, value).await,
            Call::Delete { key } => self.delete(key, Bytes::new()).await,
            Call::DeletePrefix { prefix } => self.delete(prefix, prefix_end(prefix)).await,
            Call::Transact(transaction) => self.transact(transaction).await,
            Call::Grant { ttl_ms, .. } => self.grant(*ttl_ms).await,
            Call::Renew { lease } => self.renew(lease).await,
            Call::Revoke { lease } => self.revoke(lease).await,
            Call::Alive { lease, .. } => self.is_alive(lease).await,
            Call::Attach { lease, keys } => self.attach(lease, keys).await,
            Call::Acquire { lock, lease, queue: true, wait_ms } => {
                self.lock(lock, lease, Duration::from_millis(*wait_ms)).await
            }
            Call::Release { lock, lease, queue: true } => self.unlock(lock, lease).await,
            Call::Acquire { queue: false, .. }
            | Call::Release { queue: false, .. }
            | Call::Block { .. }
            | Call::RegisterInstance { .. }
            | Call::DeregisterInstance { .. }
            | Call::Passing { .. }
            | Call::RevokeCredential { .. }
            | Call::Mesh { .. }
            | Call::Hosts { .. }
            | Call::Secret { .. }
            | Call::Tenant(_)
            | Call::Save { .. } => Err(Failure::Fail("etcd's API has no such call".to_owned())),
        }
    }

    /// Adds the client's credential to a message.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

/// Cancels a request that has no response within `limit`.
async fn within<T>(limit: Duration, request: impl Future<Output = T>) -> Result<T, Failure> {
    let result = timeout(limit, request).await;
    result.map_err(|_| Failure::Unknown(format!("no response within {limit:?}")))
}

/// Returns the message of a response.
fn message<T>(result: Result<tonic::Response<T>, Status>) -> Result<T, Failure> {
    result.map(tonic::Response::into_inner).map_err(|status| failure(&status))
}

/// Converts a gRPC status. The outcome of `Unavailable` is unknown whatever its text says, as it is for
/// etcd's clients.
fn failure(status: &Status) -> Failure {
    let is_definite = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::OutOfRange
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::ResourceExhausted
            | Code::PermissionDenied
            | Code::Unauthenticated
    );
    // The transport uses some of these codes, too.
    let is_refusal = is_definite
        && (status.message().starts_with("etcdserver: ") || status.message().contains(KEY_MIRRORED));
    let outcome = if is_refusal || was_not_sent(status) { Failure::Fail } else { Failure::Unknown };
    outcome(format!("{:?}: {}", status.code(), status.message()))
}

/// Returns the revision of a response. Without a header it is 0, which the checkers report.
fn revision(header: Option<ResponseHeader>) -> u64 {
    header.unwrap_or_default().revision.cast_unsigned()
}

fn row(kv: &KeyValue) -> Row {
    Row { key: text(&kv.key), value: recorded(&kv.value), modify: kv.mod_revision.cast_unsigned() }
}

/// Returns the bytes that are stored for a value of the history.
fn stored(value: &str) -> Bytes {
    match value.strip_suffix(LARGE_MARK) {
        Some(start) => [start, &LARGE_MARK.to_string().repeat(LARGE_BYTES - start.len())].concat().into(),
        None => value.to_owned().into(),
    }
}

/// Returns the value of the history for stored bytes. A damaged large value equals none that was written.
fn recorded(bytes: &[u8]) -> String {
    let whole = text(bytes);
    let Some(mark) = whole.find(LARGE_MARK) else { return whole };
    let short = &whole[..=mark];
    if stored(short) == bytes { short.to_owned() } else { format!("{short} damaged, {} bytes", bytes.len()) }
}

/// Returns the first key after all keys with a prefix.
fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    // No byte of UTF-8 is 0xff.
    *end.last_mut().expect("no workload has an empty prefix") += 1;
    end.into()
}

#[cfg(test)]
mod tests {
    use super::{Failure, LARGE_BYTES, Status, failure, recorded, stored};

    #[test]
    fn only_an_intact_large_value_has_its_short_form() {
        let large = stored("7*");
        assert_eq!(large.len(), LARGE_BYTES);
        assert_eq!(recorded(&large), "7*");
        assert_eq!(recorded(&large[..9]), "7* damaged, 9 bytes");
        assert_eq!(recorded(&stored("7.1")), "7.1");
    }

    #[test]
    fn only_a_refusal_by_the_server_is_a_certain_failure() {
        let is_certain = |status| matches!(failure(&status), Failure::Fail(_));
        assert!(is_certain(Status::permission_denied("etcdserver: permission denied")));
        assert!(!is_certain(Status::unavailable("etcdserver: no leader")));
        assert!(!is_certain(Status::deadline_exceeded("context deadline exceeded")));
        assert!(!is_certain(Status::resource_exhausted("h2 protocol error")));
    }
}
