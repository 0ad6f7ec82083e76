//! The kinds of requests. Reads find what the writes above them have stored.

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http::Method;
use spine_etcd_proto::etcdserverpb as etcd;
use spine_proto::v1;

use crate::connection::Connection;

const KEY: Bytes = Bytes::from_static(b"key");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    Consul,
    Etcd,
    Native,
}

impl Api {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Consul => "consul",
            Self::Etcd => "etcd",
            Self::Native => "native",
        }
    }

    pub(crate) fn port(self) -> u16 {
        match self {
            Self::Consul => 8500,
            Self::Etcd => 2379,
            Self::Native => 8502,
        }
    }
}

/// Sends one request. The number differs each time, so that a write can change something.
type Send = fn(&mut Connection, u64) -> LocalBoxFuture<'_, ()>;

pub(crate) struct Kind {
    pub(crate) api: Api,
    pub(crate) name: &'static str,
    pub(crate) send: Send,
}

macro_rules! kinds {
    ($($api:ident $name:literal: |$connection:ident, $number:pat_param| $request:expr;)*) => {
        &[$(Kind { api: Api::$api, name: $name, send: |$connection, $number| Box::pin(async move { $request.await }) }),*]
    };
}

pub(crate) const KINDS: &[Kind] = kinds! {
    Consul "put": |to, number| to.http(Method::PUT, "/v1/kv/key", value(number));
    Consul "read": |to, _| get(to, "/v1/kv/key");
    Consul "stale read": |to, _| get(to, "/v1/kv/key?stale");
    Consul "registration": |to, number| to.http(Method::PUT, "/v1/agent/service/register", with_ttl(number));
    Consul "report": |to, _| to.http(Method::PUT, "/v1/agent/check/pass/service:web", String::new());
    Consul "health query": |to, _| get(to, "/v1/health/service/web?passing");
    Etcd "put": |to, number| to.grpc("/etcdserverpb.KV/Put", etcd_put(number));
    Etcd "read": |to, _| to.grpc("/etcdserverpb.KV/Range", etcd_range(false));
    Etcd "stale read": |to, _| to.grpc("/etcdserverpb.KV/Range", etcd_range(true));
    Etcd "lease": |to, _| to.grpc("/etcdserverpb.Lease/LeaseGrant", etcd::LeaseGrantRequest { ttl: 600, id: 0 });
    Native "put": |to, number| to.grpc("/spine.v1.KV/Put", native_put(number));
    Native "read": |to, _| to.grpc("/spine.v1.KV/Get", native_get(v1::Consistency::Linearizable));
    Native "stale read": |to, _| to.grpc("/spine.v1.KV/Get", native_get(v1::Consistency::Stale));
    Native "registration": |to, number| to.grpc("/spine.v1.Catalog/Register", native_registration(number));
    Native "health query": |to, _| to.grpc("/spine.v1.Catalog/ServiceInstances", native_instances());
};

/// Value of 256 bytes.
fn value(number: u64) -> String {
    format!("{number:0256}")
}

async fn get(connection: &mut Connection, path: &str) {
    connection.http(Method::GET, path, String::new()).await;
}

fn with_ttl(version: u64) -> String {
    format!(
        r#"{{"Name":"web","Port":80,"Tags":["v{version:06}"],"Check":{{"TTL":"10m","Status":"passing"}}}}"#
    )
}

fn etcd_put(number: u64) -> etcd::PutRequest {
    etcd::PutRequest { key: KEY, value: value(number).into(), ..Default::default() }
}

fn etcd_range(serializable: bool) -> etcd::RangeRequest {
    etcd::RangeRequest { key: KEY, serializable, ..Default::default() }
}

fn native_put(number: u64) -> v1::PutRequest {
    v1::PutRequest { key: KEY, value: value(number).into(), ..Default::default() }
}

fn native_get(consistency: v1::Consistency) -> v1::GetRequest {
    v1::GetRequest { key: KEY, consistency: consistency.into(), ..Default::default() }
}

fn native_registration(version: u64) -> v1::RegisterRequest {
    let tags = vec![format!("v{version:06}")];
    let service = v1::Service { name: "shop".into(), port: 80, tags, ..Default::default() };
    v1::RegisterRequest { service: Some(service), ..Default::default() }
}

fn native_instances() -> v1::ServiceInstancesRequest {
    v1::ServiceInstancesRequest { service: "web".into(), passing_only: true, ..Default::default() }
}
