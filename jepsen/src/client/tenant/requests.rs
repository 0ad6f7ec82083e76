//! Table of the requests that tenants send. Their texts have the placeholders of [`Names::fill`].

use std::{fmt::Debug, pin::Pin};

use bytes::Bytes;
use spine_client::{
    CheckScope, Client, Error, LeaseId, Registration,
    proto::{CheckDefinition, LeaseGrantRequest, Status, UpdateCheckRequest, check_definition::Kind},
};

use self::Request::{Common, Http, Native, Watch};
use crate::{
    client::uuid,
    history::{
        Call, Dialect,
        Effect::{self, Change, Read, Renew},
        SecretAction, Tenant,
    },
};

/// Time to live of leases and checks: no fault is long enough to end them.
const DAY_MS: u64 = 86_400_000;
const ALL: &[Dialect] = &Dialect::ALL;
const NO_ETCD: &[Dialect] = &[Dialect::Native, Dialect::Consul];

/// Things of a tenant that are created together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thing {
    Keys,
    /// A lease on the tenant's node, which is a session too, and the lock that it holds.
    Lease,
    /// An instance on the tenant's node, with a TTL check.
    Instance,
    Secrets,
    /// An instance with a TTL check on each host, which its agent keeps.
    Hosted,
}

pub(crate) enum Request {
    /// Call that other workloads send too, with its name and its dialects.
    Common(&'static str, &'static [Dialect], fn(Names) -> Call),
    /// Method and path below `/v1`, and the body.
    Http(&'static str, &'static str),
    /// Call of the client library, with its name.
    Native(&'static str, fn(Client, Names) -> NativeCall),
    Watch(Watched),
}

#[derive(Clone, Copy)]
pub(crate) enum Watched {
    Prefix,
    Everything,
}

/// Call that returns its response as text.
type NativeCall = Pin<Box<dyn Future<Output = Result<String, Error>> + Send>>;

#[rustfmt::skip]
pub(crate) static TABLE: &[(Thing, &[(Effect, Request)])] = &[
    (Thing::Keys, &[
        (Read, Common("read a key", ALL, |n| Call::Read { key: n.fill("$owner/key"), stale: n.stale })),
        (Read, Common("list keys", ALL, |n| Call::List { prefix: n.fill("$owner/"), stale: n.stale })),
        (Read, Http("GET /kv/tenant-?recurse", "")),
        (Read, Http("GET /kv/tenant-?keys", "")),
        (Read, Http("GET /kv/$owner/key?index=999999999999&wait=50ms", "")),
        (Read, Http("PUT /txn", r#"[{"KV": {"Verb": "get-tree", "Key": "$owner/"}}]"#)),
        (Effect::Watch, Watch(Watched::Prefix)),
        (Effect::Watch, Watch(Watched::Everything)),
        (Renew, Common("write the busy key", ALL, write_busy_key)),
        (Change, WRITE_KEY),
        (Change, Common("delete a key", ALL, |n| Call::Delete { key: n.fill("$owner/key") })),
        (Change, Common("delete keys", ALL, |n| Call::DeletePrefix { prefix: n.fill("$owner/") })),
    ]),
    (Thing::Lease, &[
        (Read, Http("GET /session/info/$lease", "")),
        (Read, Http("GET /session/list", "")),
        (Read, Http("PUT /txn?held", LOCK_IS_HELD)),
        (Read, Native("read a lease", |c, n| shown(async move { c.lease.get(n.lease()).await }))),
        (Renew, Common("renew", ALL, |n| Call::Renew { lease: n.fill("$lease") })),
        (Change, Common("revoke", ALL, |n| Call::Revoke { lease: n.fill("$lease") })),
        (Change, Common("release", NO_ETCD, |n| {
            Call::Release { lock: n.fill("$owner-lock"), lease: n.fill("$lease"), queue: false }
        })),
        (Change, Common("tie a key", ALL, |n| {
            Call::Attach { lease: n.fill("$lease"), keys: vec![n.fill("$sender-tied")] }
        })),
    ]),
    (Thing::Instance, &[
        (Read, Http("GET /health/service/$owner", "")),
        // An agent answers these two from its copy, which the owner's requests have filled.
        (Read, Http("GET /health/service/$owner?index=1&wait=50ms", "")),
        (Read, Http("GET /catalog/service/$owner?index=1&wait=50ms", "")),
        (Read, Http("GET /health/checks/$owner", "")),
        (Read, Http("GET /catalog/node/$owner", "")),
        (Read, Http("GET /catalog/services", "")),
        (Read, Native("list instances", |c, n| shown(async move { c.catalog.instances(n.owner()).await }))),
        (Read, Native("list checks", |c, n| {
            shown(async move { c.health.checks(CheckScope::Service(n.owner().to_owned())).await })
        })),
        (Renew, Native("report", report)),
        (Change, REGISTER),
        (Change, Native("deregister", |c, n| {
            shown(async move { c.catalog.deregister(Some(n.owner()), n.owner()).await })
        })),
        (Change, Http("PUT /catalog/register", REPLACED_INSTANCE)),
        (Change, Http("PUT /catalog/deregister", r#"{"Node": "$owner", "ServiceID": "$owner"}"#)),
    ]),
    (Thing::Secrets, &[
        (Read, Common("read a secret", NO_ETCD, |n| {
            secret(n, "$owner/secret", SecretAction::Get { version: None, stale: n.stale, last: false })
        })),
        (Read, Http("GET /spine/secrets", "")),
        (Read, Native("list secrets", |c, _| shown(async move { c.secrets.list("").await }))),
        (Renew, Common("write the busy secret", NO_ETCD, |n| write_secret(n, "$owner/busy"))),
        (Change, WRITE_SECRET),
        (Change, Http("PUT /spine/secret/$owner/secret?rotate", "")),
        (Change, Http("DELETE /spine/secret/$owner/secret", "")),
        (Change, Native("delete a secret", |c, n| {
            shown(async move { c.secrets.delete(n.fill("$owner/secret")).await })
        })),
    ]),
    (Thing::Hosted, &[
        (Read, Http("GET /agent/services", "")),
        (Read, Http("GET /agent/checks", "")),
        (Renew, Http("PUT /agent/check/pass/service:$owner-hosted?note=$marker", "")),
        // Every sender's report is the same, so the agent has seen it from the owner.
        (Renew, Http("PUT /agent/check/pass/service:$owner-hosted", "")),
        (Change, REGISTER_HOSTED),
        (Change, Http("PUT /agent/check/deregister/service:$owner-hosted", "")),
        (Change, Http("PUT /agent/service/deregister/$owner-hosted", "")),
    ]),
];

const WRITE_KEY: Request = Common("write a key", ALL, |names| write_key(names, "$owner/key"));
const WRITE_SECRET: Request = Common("write a secret", NO_ETCD, |names| write_secret(names, "$owner/secret"));
const REGISTER: Request = Native("register", register);
/// The id is the owner's and the service the sender's, as in [`REPLACED_INSTANCE`].
const REGISTER_HOSTED: Request = Http(
    "PUT /agent/service/register",
    r#"{"ID": "$owner-hosted", "Name": "$sender-hosted", "Tags": ["$marker"],
        "Check": {"Name": "$marker", "TTL": "24h", "Status": "passing"}}"#,
);
/// The sender may write the new service, but not the one that it replaces.
const REPLACED_INSTANCE: &str = r#"{"Node": "$owner", "SkipNodeUpdate": true,
    "Service": {"ID": "$owner", "Service": "$sender", "Tags": ["$marker"]}}"#;
const LOCK_IS_HELD: &str = r#"[{"KV": {"Verb": "check-session", "Key": "$owner-lock", "Session": "$lease"}},
    {"KV": {"Verb": "get", "Key": "$owner-lock"}}]"#;

/// Returns the requests with which an owner creates things. Some names have the marker, for the lists that
/// have no values.
pub(super) fn creation(thing: Thing) -> &'static [Request] {
    match thing {
        Thing::Keys => &[WRITE_KEY, Http("PUT /kv/$owner/$marker", "")],
        Thing::Lease => &[Native("grant", grant), Http("PUT /kv/$owner-lock?acquire=$lease", "$marker")],
        Thing::Instance => &[REGISTER],
        Thing::Secrets => &[WRITE_SECRET, Http("PUT /spine/secret/$owner/$marker", "")],
        Thing::Hosted => &[REGISTER_HOSTED],
    }
}

impl Request {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Common(name, ..) | Http(name, _) | Native(name, _) => name,
            Watch(Watched::Prefix) => "watch keys",
            Watch(Watched::Everything) => "watch everything",
        }
    }

    pub(crate) fn dialects(&self) -> &'static [Dialect] {
        match self {
            Common(_, dialects, _) => dialects,
            Http(..) => &[Dialect::Consul],
            Native(..) | Watch(Watched::Everything) => &[Dialect::Native],
            Watch(Watched::Prefix) => &[Dialect::Native, Dialect::Etcd],
        }
    }
}

/// Parameters of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names {
    pub(crate) sender: Tenant,
    pub(crate) owner: Tenant,
    pub(crate) stale: bool,
}

impl Names {
    /// Parameters of a tenant's request about its own things.
    pub(crate) fn own(tenant: Tenant) -> Self {
        Self { sender: tenant, owner: tenant, stale: false }
    }

    /// Replaces `$owner` and `$sender` by their names, `$lease` by the id of the owner's lease, and `$marker`
    /// and `$token` by those of the sender.
    pub(crate) fn fill(self, text: &str) -> String {
        text.replace("$owner", self.owner())
            .replace("$sender", name(self.sender))
            .replace("$lease", &uuid(&Bytes::from(self.lease())))
            .replace("$marker", self.sender.marker())
            .replace("$token", &format!("5ec2e700-0000-4000-8000-00000000010{}", self.sender as u8))
    }

    fn owner(self) -> &'static str {
        name(self.owner)
    }

    /// The id is small enough for etcd's API.
    fn lease(self) -> LeaseId {
        LeaseId::from_bytes(&(0x7e00 + self.owner as u128).to_be_bytes()).expect("it has 16 bytes")
    }
}

/// Returns the name of a tenant's node and service, with which all its other names begin.
fn name(tenant: Tenant) -> &'static str {
    match tenant {
        Tenant::A => "tenant-a",
        Tenant::B | Tenant::Anonymous => "tenant-b",
    }
}

fn shown<T: Debug>(call: impl Future<Output = Result<T, Error>> + Send + 'static) -> NativeCall {
    Box::pin(async { call.await.map(|response| format!("{response:?}")) })
}

/// The value is new: no watch reports a write through Consul's API that changes nothing.
fn write_key(names: Names, key: &str) -> Call {
    Call::Write { key: names.fill(key), value: format!("{}{}", names.sender.marker(), rand::random::<u32>()) }
}

pub(super) fn write_busy_key(names: Names) -> Call {
    write_key(names, "$owner/busy")
}

fn secret(names: Names, name: &str, action: SecretAction) -> Call {
    Call::Secret { name: names.fill(name), action }
}

fn write_secret(names: Names, name: &str) -> Call {
    secret(names, name, SecretAction::Put(names.fill("$marker")))
}

fn grant(client: Client, names: Names) -> NativeCall {
    let request = LeaseGrantRequest {
        id: names.lease().into(),
        ttl_ms: DAY_MS,
        name: names.fill("$marker"),
        node: names.fill("$owner"),
        ..LeaseGrantRequest::default()
    };
    shown(async move {
        match client.lease.grant_with(request).await {
            Err(Error::Refused(refusal)) if refusal.code == "lease_exists" => Ok(()),
            granted => granted.map(drop),
        }
    })
}

fn register(client: Client, names: Names) -> NativeCall {
    let (owner, marker) = (names.owner(), names.sender.marker());
    let check = CheckDefinition {
        name: marker.to_owned(),
        status: Status::Passing.into(),
        kind: Some(Kind::TtlMs(DAY_MS)),
        ..CheckDefinition::default()
    };
    let instance = Registration::new(owner, "127.0.0.1", 80).id(owner).node(owner).tag(marker).check(check);
    shown(async move { client.catalog.register(instance).await })
}

fn report(client: Client, names: Names) -> NativeCall {
    let request = UpdateCheckRequest {
        node: names.fill("$owner"),
        check: names.fill("service:$owner"),
        status: Status::Passing.into(),
        output: names.fill("$marker"),
    };
    shown(async move { client.health.report_with(request).await })
}
