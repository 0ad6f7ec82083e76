//! Client of the native gRPC API, through the client library for users.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use spine_client::{
    Client, Error, Guard, KeyRange, Registration,
    proto::{self, check_definition::Kind},
};
use spine_testbed::relay::Relay;
use tonic::transport::Channel;

use super::{DEADLINE, Failure, INSTANCE_HOST, member_key, members};
use crate::{
    access::Access,
    history::{Call, Expect, Response, Row},
};

/// Time limit for a connection.
pub(super) const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// One of this many pieces of traffic breaks a connection that is meant to break.
const BREAK_ONE_IN: u64 = 20;

/// gRPC client of one server.
#[derive(Clone, Debug)]
pub struct Native {
    fresh: Client,
    stale: Client,
    address: SocketAddr,
    pub(super) access: Access,
    /// Connection for requests that the library doesn't offer by themselves.
    channel: Channel,
    /// Relay that breaks the connections of the library, if there is one.
    _relay: Option<Arc<Relay>>,
}

impl Native {
    pub(crate) fn new(address: SocketAddr, deadline: Duration, access: &Access) -> Self {
        let builder = access.native(&address.to_string()).deadline(deadline).wait_for_server(false);
        let fresh = builder.build().expect("a socket address is an address");
        let stale = fresh.stale();
        let channel = access.grpc(address).connect_timeout(CONNECT_WITHIN).connect_lazy();
        Self { fresh, stale, address, access: access.clone(), channel, _relay: None }
    }

    /// The same client, but its writes open no request session.
    pub(super) fn without_sessions(self) -> Self {
        let builder = self.access.native(&self.address.to_string()).deadline(DEADLINE).wait_for_server(false);
        let fresh = builder.exactly_once(false).build().expect("a socket address is an address");
        Self { stale: fresh.stale(), fresh, ..self }
    }

    /// The same client, but its connections break at random points. The checkers compare what the library
    /// then says of a write with the state.
    pub(crate) fn with_breaking_connections(&self, seed: u64, exactly_once: bool) -> Self {
        let relay = Relay::start(self.address).expect("the loopback interface has a free port");
        relay.break_connections(BREAK_ONE_IN, seed);
        let mut builder = self.access.native(&relay.address().to_string());
        if self.access.ca_file().is_some() {
            builder = builder.tls_server_name(self.address.ip().to_string());
        }
        let builder = builder.deadline(DEADLINE).wait_for_server(false).exactly_once(exactly_once);
        let fresh = builder.build().expect("a socket address is an address");
        Self { stale: fresh.stale(), fresh, _relay: Some(Arc::new(relay)), ..self.clone() }
    }

    /// Returns the client with linearizable reads.
    pub fn client(&self) -> &Client {
        &self.fresh
    }

    /// Returns the client with stale reads.
    pub fn stale(&self) -> &Client {
        &self.stale
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(super) fn reader(&self, stale: bool) -> &Client {
        if stale { &self.stale } else { &self.fresh }
    }

    pub(crate) async fn perform(&self, call: &Call) -> Result<Response, Failure> {
        match call {
            Call::Read { key, stale } => self.read(key, *stale).await,
            Call::Write { key, value } => self.put(key, value, None).await,
            Call::Cas { key, expect, value } => self.put(key, value, Some(guard(expect))).await,
            Call::Delete { key } => self.delete(KeyRange::Key(key.clone().into())).await,
            Call::DeletePrefix { prefix } => self.delete(KeyRange::Prefix(prefix.clone().into())).await,
            Call::List { prefix, stale } => self.list(prefix, *stale).await,
            Call::Block { .. } => {
                Err(Failure::Fail("the native API has no blocking queries: use Consul's API".to_owned()))
            }
            Call::Add { set, member } => self.put(&member_key(set, *member), &member.to_string(), None).await,
            Call::Members { set, stale, .. } => self.members(set, *stale).await,
            Call::RegisterInstance { service, id, address, interval_ms, timeout_ms, failures } => {
                let check = check(*address, *interval_ms, *timeout_ms, *failures);
                let registration = Registration::new(service, INSTANCE_HOST, address.port());
                self.register(registration.id(id).check(check)).await
            }
            Call::DeregisterInstance { id, .. } => {
                let request = proto::DeregisterRequest {
                    node: String::new(),
                    target: Some(proto::deregister_request::Target::Instance(id.clone())),
                };
                let answer = self.fresh.catalog.deregister_with(request).await?;
                Ok(Response::Registered { index: Some(answer.index) })
            }
            Call::Passing { service, stale } => {
                let answer = self.reader(*stale).catalog.resolve(service).await?;
                let mut ids: Vec<String> = answer.targets.into_iter().map(|target| target.id).collect();
                ids.sort_unstable();
                Ok(Response::Passing { ids })
            }
            Call::Transact(transaction) => self.transact(transaction).await,
            Call::RevokeCredential { credential, .. } => self.revoke_grant(credential).await,
            Call::Secret { name, action } => self.secret(name, action).await,
            Call::Mesh { .. } | Call::Hosts { .. } | Call::Tenant(_) => {
                Err(Failure::Fail("the workload sends this itself".to_owned()))
            }
            Call::Save { file, stale } => self.save(file, *stale).await,
            Call::Grant { .. }
            | Call::Renew { .. }
            | Call::Revoke { .. }
            | Call::Alive { .. }
            | Call::Attach { .. }
            | Call::Acquire { .. }
            | Call::Release { .. } => self.perform_lease_call(call).await,
        }
    }

    async fn read(&self, key: &str, stale: bool) -> Result<Response, Failure> {
        let answer = self.reader(stale).kv.get_at(key.to_owned(), None).await?;
        Ok(Response::Row {
            row: answer.kv.as_ref().map(row),
            applied: answer.header.map(|header| header.applied_index),
        })
    }

    async fn put(&self, key: &str, value: &str, guard: Option<Guard>) -> Result<Response, Failure> {
        let request = proto::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            guard: guard.map(Into::into),
            ..proto::PutRequest::default()
        };
        let answer = self.fresh.kv.put_with(request).await?;
        let done = answer.outcome() != proto::PutOutcome::GuardFailed;
        Ok(Response::Written { done, index: Some(answer.index) })
    }

    async fn delete(&self, range: KeyRange) -> Result<Response, Failure> {
        let answer = self.fresh.kv.delete(range).await?;
        Ok(Response::Deleted { count: Some(answer.deleted), index: Some(answer.index) })
    }

    async fn list(&self, prefix: &str, stale: bool) -> Result<Response, Failure> {
        let answer = self.page(prefix, stale, false).await?;
        Ok(Response::Rows {
            applied: answer.header.map(|header| header.applied_index),
            rows: answer.kvs.iter().map(row).collect(),
        })
    }

    async fn members(&self, set: &str, stale: bool) -> Result<Response, Failure> {
        let answer = self.page(set, stale, true).await?;
        Ok(Response::Members {
            applied: answer.header.map(|header| header.applied_index),
            members: members(set, answer.kvs.into_iter().map(|row| text(&row.key))),
        })
    }

    /// Reads one page. The workloads keep their lists shorter than a page.
    async fn page(&self, prefix: &str, stale: bool, keys_only: bool) -> Result<proto::ListResponse, Failure> {
        let request = proto::ListRequest {
            range: Some(KeyRange::Prefix(Bytes::from(prefix.to_owned())).into()),
            keys_only,
            ..proto::ListRequest::default()
        };
        let answer = self.reader(stale).kv.page(request).await?;
        if answer.next.is_some() {
            return Err(Failure::Fail("the list is longer than a page".to_owned()));
        }
        Ok(answer)
    }

    async fn register(&self, registration: Registration) -> Result<Response, Failure> {
        let answer = self.fresh.catalog.register(registration).await?;
        Ok(Response::Registered { index: Some(answer.index) })
    }
}

/// Converts an error of the client library by the library's own verdict. The checkers find out whether that is
/// true.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let text = match &error {
            Error::Refused(refusal) => format!("{}: {refusal}", refusal.code),
            error => error.to_string(),
        };
        if error.is_not_applied() { Self::Fail(text) } else { Self::Unknown(text) }
    }
}

/// Converts a row for the history.
pub(crate) fn row(kv: &proto::KeyValue) -> Row {
    Row { key: text(&kv.key), value: text(&kv.value), modify: kv.modify_index }
}

/// Converts bytes to text. All keys and values of the harness are text. Other bytes were not written by the
/// harness, and their text equals no value that it wrote.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn guard(expect: &Expect) -> Guard {
    match expect.index {
        0 => Guard::Absent,
        index => Guard::ModifyIndex(index),
    }
}

fn check(address: SocketAddr, interval_ms: u64, timeout_ms: u64, failures: u32) -> proto::CheckDefinition {
    let probe = proto::HttpProbe {
        url: format!("http://{address}/health"),
        pace: Some(proto::Pace { interval_ms, timeout_ms }),
        ..proto::HttpProbe::default()
    };
    proto::CheckDefinition {
        kind: Some(Kind::Http(probe)),
        thresholds: Some(proto::Thresholds {
            failures_before_critical: failures,
            ..proto::Thresholds::default()
        }),
        ..proto::CheckDefinition::default()
    }
}
