//! Table of all methods, and the steps that each call takes.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::{Stream, StreamExt, future::BoxFuture};
use http::HeaderMap;
use spine_core::access::{Access, Need, Resource};
use spine_registry::{
    access::{BodyMeter, Demand},
    route::Priority,
};
use tonic::Code;

use crate::{
    ClientConnection, auth,
    call::{Api, Call},
    cluster, election,
    encoding::Encoding,
    hash, kv, lease, maintenance,
    messages::{HoldBack, Requests, Responses},
    probes,
    status::Result,
    watch,
};

/// Method of a service.
pub(crate) struct Method {
    /// Path in gRPC: `/SERVICE/METHOD`.
    pub(crate) path: &'static str,
    /// Paths in the gateway, after `/v3/`.
    pub(crate) gateway: &'static [&'static str],
    pub(crate) shape: Shape,
    served: Served,
    pub(crate) priority: Priority,
    handle: Handler,
}

type Handler = fn(Call, Requests) -> BoxFuture<'static, Result<Responses>>;

/// Numbers of messages in a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Unary,
    ServerStream,
    Bidirectional,
}

/// Servers that serve a method.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Served {
    Voters,
    /// Voters and learners.
    Learners,
    /// Voters and learners, which ignore the call's credential.
    Anonymous,
}

/// Shape and handler for each kind of function:
/// - `unary` returns a message, and `encoded` returns [`Responses`] with one message;
/// - `stream` writes to an outbox until it is [interrupted](Call::interrupted), and `lasting` chooses its own
///   end;
/// - `duplex` is a `stream` that reads the requests itself.
macro_rules! handler {
    (unary $handle:path) => {
        (Shape::Unary, |call, requests: Requests| {
            Box::pin(requests.handle_only(call, |call: Call, request| async move {
                let (api, cx, encoding) = (call.api.clone(), call.cx.clone(), call.encoding.clone());
                let response = $handle(call, request).await?;
                api.respond(&cx, encoding, response).await
            }))
        })
    };
    (encoded $handle:path) => {
        (Shape::Unary, |call, requests: Requests| Box::pin(requests.handle_only(call, $handle)))
    };
    (lasting $handle:path) => {
        (Shape::ServerStream, |call, requests: Requests| {
            Box::pin(requests.handle_only(call, |call, request| async move {
                Ok(Responses::written(call.api.memory().clone(), |out| $handle(call, request, out)))
            }))
        })
    };
    (stream $handle:path) => {
        (Shape::ServerStream, |call, requests: Requests| {
            Box::pin(requests.handle_only(call, |call: Call, request| async move {
                Ok(Responses::written(call.api.memory().clone(), |out| {
                    interruptible(call.clone(), $handle(call, request, out))
                }))
            }))
        })
    };
    (duplex $handle:path) => {
        (Shape::Bidirectional, |call: Call, requests: Requests| {
            Box::pin(async {
                let requests = requests.stream(call.clone());
                Ok(Responses::written(call.api.memory().clone(), |out| {
                    interruptible(call.clone(), $handle(call, requests, out))
                }))
            })
        })
    };
}

macro_rules! methods {
    ($($path:literal $kind:ident $handle:path, $served:ident, $priority:ident, $gateway:expr;)*) => {
        &[$({
            let (shape, handle): (Shape, Handler) = handler!($kind $handle);
            Method { path: $path, gateway: &$gateway, shape, served: Served::$served, priority: Priority::$priority, handle }
        }),*]
    };
}

/// All methods, the frequent ones first.
pub(crate) static METHODS: &[Method] = methods! {
    "/etcdserverpb.KV/Range" encoded kv::range, Learners, Ordinary, ["kv/range"];
    "/etcdserverpb.KV/Put" unary kv::put, Voters, Ordinary, ["kv/put"];
    "/etcdserverpb.KV/Txn" encoded kv::txn, Voters, Ordinary, ["kv/txn"];
    "/etcdserverpb.KV/DeleteRange" unary kv::delete, Voters, Ordinary, ["kv/deleterange"];
    "/etcdserverpb.KV/RangeStream" stream kv::range_stream, Learners, Ordinary, [];
    "/etcdserverpb.KV/Compact" unary kv::compact, Voters, Ordinary, ["kv/compaction"];
    "/etcdserverpb.Watch/Watch" duplex watch::watch, Voters, Ordinary, ["watch"];
    "/etcdserverpb.Lease/LeaseGrant" unary lease::grant, Voters, Ordinary, ["lease/grant"];
    "/etcdserverpb.Lease/LeaseRevoke" unary lease::revoke, Voters, Ordinary, ["lease/revoke", "kv/lease/revoke"];
    "/etcdserverpb.Lease/LeaseKeepAlive" duplex lease::keep_alive, Voters, Vital, ["lease/keepalive"];
    "/etcdserverpb.Lease/LeaseTimeToLive" unary lease::time_to_live, Voters, Ordinary, ["lease/timetolive", "kv/lease/timetolive"];
    "/etcdserverpb.Lease/LeaseLeases" unary lease::list, Voters, Ordinary, ["lease/leases", "kv/lease/leases"];
    "/etcdserverpb.Cluster/MemberAdd" unary cluster::add, Voters, Ordinary, ["cluster/member/add"];
    "/etcdserverpb.Cluster/MemberRemove" unary cluster::remove, Voters, Ordinary, ["cluster/member/remove"];
    "/etcdserverpb.Cluster/MemberUpdate" unary cluster::update, Voters, Ordinary, ["cluster/member/update"];
    "/etcdserverpb.Cluster/MemberList" unary cluster::list, Voters, Ordinary, ["cluster/member/list"];
    "/etcdserverpb.Cluster/MemberPromote" unary cluster::promote, Voters, Ordinary, ["cluster/member/promote"];
    "/etcdserverpb.Maintenance/Alarm" unary maintenance::alarm, Voters, Ordinary, ["maintenance/alarm"];
    "/etcdserverpb.Maintenance/Status" unary maintenance::status, Learners, Ordinary, ["maintenance/status"];
    "/etcdserverpb.Maintenance/Defragment" unary maintenance::defragment, Voters, Ordinary, ["maintenance/defragment"];
    "/etcdserverpb.Maintenance/Hash" unary hash::hash, Voters, Ordinary, ["maintenance/hash"];
    "/etcdserverpb.Maintenance/HashKV" unary hash::hash_kv, Voters, Ordinary, ["maintenance/hashkv"];
    "/etcdserverpb.Maintenance/Snapshot" stream maintenance::snapshot, Learners, Ordinary, ["maintenance/snapshot"];
    "/etcdserverpb.Maintenance/MoveLeader" unary cluster::move_leader, Voters, Ordinary, ["maintenance/transfer-leadership"];
    "/etcdserverpb.Maintenance/Downgrade" unary maintenance::downgrade, Voters, Ordinary, ["maintenance/downgrade"];
    "/etcdserverpb.Auth/AuthEnable" unary auth::enable, Voters, Ordinary, ["auth/enable"];
    "/etcdserverpb.Auth/AuthDisable" unary auth::disable, Voters, Ordinary, ["auth/disable"];
    "/etcdserverpb.Auth/AuthStatus" unary auth::status, Voters, Ordinary, ["auth/status"];
    "/etcdserverpb.Auth/Authenticate" unary auth::authenticate, Anonymous, Ordinary, ["auth/authenticate"];
    "/etcdserverpb.Auth/UserAdd" unary auth::users::add, Voters, Ordinary, ["auth/user/add"];
    "/etcdserverpb.Auth/UserGet" unary auth::users::get, Voters, Ordinary, ["auth/user/get"];
    "/etcdserverpb.Auth/UserList" unary auth::users::list, Voters, Ordinary, ["auth/user/list"];
    "/etcdserverpb.Auth/UserDelete" unary auth::users::delete, Voters, Ordinary, ["auth/user/delete"];
    "/etcdserverpb.Auth/UserChangePassword" unary auth::users::change_password, Voters, Ordinary, ["auth/user/changepw"];
    "/etcdserverpb.Auth/UserGrantRole" unary auth::users::grant, Voters, Ordinary, ["auth/user/grant"];
    "/etcdserverpb.Auth/UserRevokeRole" unary auth::users::revoke, Voters, Ordinary, ["auth/user/revoke"];
    "/etcdserverpb.Auth/RoleAdd" unary auth::roles::add, Voters, Ordinary, ["auth/role/add"];
    "/etcdserverpb.Auth/RoleGet" unary auth::roles::get, Voters, Ordinary, ["auth/role/get"];
    "/etcdserverpb.Auth/RoleList" unary auth::roles::list, Voters, Ordinary, ["auth/role/list"];
    "/etcdserverpb.Auth/RoleDelete" unary auth::roles::delete, Voters, Ordinary, ["auth/role/delete"];
    "/etcdserverpb.Auth/RoleGrantPermission" unary auth::roles::grant, Voters, Ordinary, ["auth/role/grant"];
    "/etcdserverpb.Auth/RoleRevokePermission" unary auth::roles::revoke, Voters, Ordinary, ["auth/role/revoke"];
    "/v3lockpb.Lock/Lock" unary election::lock, Voters, Ordinary, ["lock/lock"];
    "/v3lockpb.Lock/Unlock" unary election::unlock, Voters, Ordinary, ["lock/unlock"];
    "/v3electionpb.Election/Campaign" unary election::campaign, Voters, Ordinary, ["election/campaign"];
    "/v3electionpb.Election/Proclaim" unary election::proclaim, Voters, Ordinary, ["election/proclaim"];
    "/v3electionpb.Election/Leader" unary election::leader, Voters, Ordinary, ["election/leader"];
    "/v3electionpb.Election/Observe" stream election::observe, Voters, Ordinary, ["election/observe"];
    "/v3electionpb.Election/Resign" unary election::resign, Voters, Ordinary, ["election/resign"];
    "/grpc.health.v1.Health/Check" unary probes::check, Anonymous, Vital, [];
    "/grpc.health.v1.Health/Watch" lasting probes::watch, Anonymous, Vital, [];
};

async fn interruptible(call: Call, writing: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        biased;
        written = writing => written,
        error = call.interrupted() => Err(error),
    }
}

/// Position of a method in [`METHODS`].
#[derive(Clone, Copy)]
pub(crate) struct MethodId(pub(crate) usize);

impl MethodId {
    pub(crate) fn find(is_wanted: impl Fn(&Method) -> bool) -> Option<Self> {
        METHODS.iter().position(is_wanted).map(Self)
    }

    /// Method with this path in gRPC.
    pub(crate) fn of_grpc(path: &str) -> Option<Self> {
        Self::find(|method| method.path == path)
    }

    pub(crate) fn method(self) -> &'static Method {
        &METHODS[self.0]
    }

    /// Least that the sender of a large request must be allowed.
    pub(crate) fn demand(self) -> Demand {
        let right = |access, resource| Demand::Right(Need::unnamed(access, resource));
        match self.method().names() {
            (_, "Range" | "RangeStream" | "Txn" | "Leader" | "Observe" | "Watch") => Demand::AnyAccess,
            (_, "AuthStatus" | "Authenticate" | "MemberList" | "Status") => Demand::AnyWrite,
            // Users need no right for their own rows, or to list alarms, but no such request is large.
            (_, "UserGet" | "UserList" | "RoleGet" | "RoleList") => right(Access::Read, Resource::Governance),
            ("etcdserverpb.Auth", _) | (_, "Snapshot") => right(Access::Write, Resource::Governance),
            ("etcdserverpb.Cluster" | "etcdserverpb.Maintenance", _) | (_, "Compact") => {
                right(Access::Write, Resource::Operator)
            }
            // The right depends on the keys or the lease in the message.
            _ => Demand::AnyWrite,
        }
    }

    /// Executes a call up to the beginning of its responses. `requests` begins to read once the caller is
    /// known.
    pub(crate) async fn call(
        self,
        api: Arc<Api>,
        headers: &HeaderMap,
        connection: &ClientConnection,
        requests: impl FnOnce(BodyMeter) -> Requests,
        encoding: Encoding,
    ) -> Result<CountedResponses> {
        api.counters.started(self);
        let mut counted = CountedResponses {
            responses: Responses::Complete(None),
            api: api.clone(),
            method: self,
            code: Code::Cancelled,
            cx: None,
        };
        let Method { served, handle, shape, .. } = self.method();
        let responses = async {
            let mut call = Call::new(api, self, headers, connection, encoding)?;
            call.require_leader().await?;
            if *served == Served::Voters {
                call.require_voter()?;
            }
            if *served != Served::Anonymous {
                call.cx.credential = match auth::identify(&call, headers, connection).await {
                    Ok(credential) => credential,
                    // The stream begins all the same, and its first request is refused.
                    Err(_) if *shape == Shape::Bidirectional => call.token.clone(),
                    Err(error) => return Err(error),
                };
            }
            if *shape != Shape::Unary {
                counted.cx = Some(call.cx.clone());
            }
            let requests = requests(BodyMeter::new(call.api.registry.clone(), call.cx.clone()));
            handle(call, requests).await
        };
        let responses = responses.await;
        counted.responses = responses.inspect_err(|error| counted.code = error.0.code())?;
        Ok(counted)
    }
}

impl Method {
    /// Names of the service and of the method.
    pub(crate) fn names(&self) -> (&'static str, &'static str) {
        self.path[1..].split_once('/').expect("each path has two parts")
    }

    /// True if one change can send a long value to all of its calls at once.
    pub(crate) fn broadcasts(&self) -> bool {
        matches!(self.names().1, "Watch" | "Observe")
    }
}

/// Responses of a call, which counts as handled when they are dropped.
pub(crate) struct CountedResponses {
    /// Context of a call with a stream of responses.
    pub(crate) cx: Option<spine_registry::Context>,
    responses: Responses,
    api: Arc<Api>,
    method: MethodId,
    code: Code,
}

impl CountedResponses {
    /// `None` unless the method sends the same event to many streams.
    pub(crate) fn hold_back(&self) -> Option<HoldBack> {
        self.responses.hold_back().filter(|_| self.method.method().broadcasts())
    }

    /// True if all bytes exist already, in one piece.
    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.responses, Responses::Complete(_))
    }
}

impl Stream for CountedResponses {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.responses.poll_next_unpin(cx));
        match &next {
            Some(Ok(bytes)) => {
                self.api.counters.sent_bytes.inc_by(bytes.len() as u64);
            }
            Some(Err(error)) => self.code = error.0.code(),
            None => self.code = Code::Ok,
        }
        Poll::Ready(next)
    }
}

impl Drop for CountedResponses {
    fn drop(&mut self) {
        self.api.counters.handled(self.method, self.code);
    }
}
