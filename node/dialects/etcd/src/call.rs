//! State that all calls share, and the context of one call.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::HeaderMap;
use prost::Message;
use spine_core::{
    Command, Dialect, Members, Outcome, Query, Revision, StoreStatus, StoreStatusView,
    access::{Access, Need, Resource},
};
use spine_etcd_proto::etcdserverpb::ResponseHeader;
use spine_registry::{
    Consistency, Context, Error, Read, Registry, View,
    access::{Demand, precheck},
    fair::Client,
    memory::{Budget, HeldState},
    registry::Credential,
    workers::{Effort, Workers, return_to_task},
};
use tokio::sync::Semaphore;

use crate::{
    ClientConnection, Host, Settings,
    auth::{Logins, token_of},
    encoding::Encoding,
    hash::HashTurns,
    limits,
    messages::Responses,
    methods::MethodId,
    metrics::Counters,
    status::{self, CallError, Result},
};

/// Interval between two checks of a condition that wakes no waiter.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// State that all calls of a server share.
pub(crate) struct Api {
    pub(crate) registry: Arc<dyn Registry>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) settings: Settings,
    pub(crate) counters: Counters,
    pub(crate) logins: Logins,
    /// Room for further watchers.
    pub(crate) watchers: Semaphore,
    pub(crate) hashes: HashTurns,
    cluster_id: u64,
    node_id: u64,
    /// Member id, once this server has its row among the members.
    member_id: OnceLock<u64>,
}

/// Runs the work for a long response until it ends, or its state has become too expensive to keep.
pub(crate) async fn unless_evicted<T>(held: &HeldState, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        evicted = held.evicted() => Err(evicted.into()),
        done = work => done,
    }
}

impl Api {
    pub(crate) fn memory(&self) -> &Budget {
        self.registry.memory()
    }

    pub(crate) fn workers(&self) -> &Workers {
        self.registry.workers()
    }

    pub(crate) fn new(registry: Arc<dyn Registry>, host: Arc<dyn Host>, settings: Settings) -> Self {
        let status = registry.status();
        Self {
            registry,
            host,
            settings,
            counters: Counters::default(),
            logins: Logins::default(),
            watchers: Semaphore::new(limits::WATCHERS_MAX),
            hashes: HashTurns::new(),
            cluster_id: xxhash_rust::xxh3::xxh3_64(status.cluster_id.as_bytes()).max(1),
            node_id: status.node_id,
            member_id: OnceLock::new(),
        }
    }

    /// Answers a query of the server itself from its newest state.
    pub(crate) fn own<Q: Query>(&self, query: &Q) -> Q::Value {
        let view = self.registry.newest_view(&Context::new(Dialect::Internal));
        view.ask(query).expect("the server may read everything").value
    }

    /// Encodes the only response of a call, on another thread if it is long.
    pub(crate) async fn respond(
        &self,
        cx: &Context,
        encoding: Encoding,
        message: impl Message + 'static,
    ) -> Result<Responses> {
        if !encoding.is_long(message.encoded_len()) {
            return Responses::one(&encoding, &message);
        }
        let client = Client::of(&*self.registry, cx);
        Box::pin(self.workers().make(&client, Effort::Costly, move || Responses::one(&encoding, &message)))
            .await
    }

    pub(crate) fn store(&self) -> StoreStatusView {
        self.own(&StoreStatus)
    }

    pub(crate) fn member_id(&self) -> u64 {
        if let Some(id) = self.member_id.get() {
            return *id;
        }
        if !self.own(&Members).iter().any(|view| view.member.id == self.node_id) {
            return self.node_id;
        }
        *self.member_id.get_or_init(|| self.store().cluster.member_id(self.node_id))
    }

    /// Random id of a lease or a member: positive as a signed number, too.
    pub(crate) fn random_id(&self) -> u64 {
        let id = u64::try_from(self.host.random_bits() >> 65).expect("63 bits are left");
        id.max(1)
    }
}

/// One call of a client.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) api: Arc<Api>,
    pub(crate) cx: Context,
    /// Token as the client sent it.
    pub(crate) token: Option<Credential>,
    pub(crate) method: MethodId,
    pub(crate) encoding: Encoding,
    /// True if the call came without TLS.
    pub(crate) is_plain: bool,
    /// True if the client wants an error from a server without a leader.
    needs_leader: bool,
}

impl Call {
    /// Reads the metadata of a call. Its credential is still missing.
    pub(crate) fn new(
        api: Arc<Api>,
        method: MethodId,
        headers: &HeaderMap,
        connection: &ClientConnection,
        encoding: Encoding,
    ) -> Result<Self> {
        let version = headers.get("client-api-version");
        if version.is_some_and(|version| str::from_utf8(version.as_bytes()).is_err()) {
            return Err(status::invalid("invalid client api version"));
        }
        let wish = headers.get("hasleader").or_else(|| headers.get("grpc-metadata-hasleader"));
        let needs_leader = wish.is_some_and(|wish| wish == "true");
        let mut cx = Context::new(Dialect::Etcd);
        cx.peer.clone_from(&connection.address);
        Ok(Self {
            api,
            cx,
            token: token_of(headers),
            method,
            encoding,
            is_plain: connection.is_plain,
            needs_leader,
        })
    }

    /// Refuses a call that needs a leader on a server that is cut off. During an election or a transfer of
    /// leadership the call waits instead, because clients don't repeat a watch that was told "no leader".
    pub(crate) async fn require_leader(&self) -> Result<()> {
        let has_leader = |api: &Api| api.host.raft().leader.is_some() && *api.registry.ready().borrow();
        if !self.needs_leader || has_leader(&self.api) {
            return Ok(());
        }
        // Boxed, so that the usual call isn't larger for it.
        Box::pin(async {
            tokio::select! {
                biased;
                error = self.interrupted() => Err(error),
                found = self.poll_until(has_leader) => found.map_err(|_| status::no_leader().into()),
            }
        })
        .await
    }

    /// Refuses the call on a server without a vote.
    pub(crate) fn require_voter(&self) -> Result<()> {
        if self.api.host.raft().is_learner {
            return Err(status::unmet("rpc not supported for learner"));
        }
        Ok(())
    }

    /// Refuses the call unless its sender may administer the cluster.
    pub(crate) fn require_operator(&self) -> Result<()> {
        Ok(self.newest().require(Need::unnamed(Access::Write, Resource::Operator))?)
    }

    /// Refuses the call before costly work for it, unless its credential meets the demand.
    pub(crate) async fn precheck(&self, demand: &Demand) -> Result<()> {
        Ok(precheck(&*self.api.registry, &self.cx, demand).await?)
    }

    /// Lets the call read this server's state without asking the leader, if `is_serializable`.
    pub(crate) fn serializable(mut self, is_serializable: bool) -> Self {
        if is_serializable {
            self.cx.consistency = Consistency::Stale;
        }
        self
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome> {
        return_to_task().await;
        Ok(self.api.registry.propose(&self.cx, command).await?.result?)
    }

    /// View with the call's consistency.
    pub(crate) async fn consistent_view(&self) -> Result<View> {
        Ok(self.api.registry.consistent_view(&self.cx).await?)
    }

    /// View of what this server has applied.
    pub(crate) fn newest(&self) -> View {
        self.api.registry.newest_view(&self.cx)
    }

    /// Client under which the work of this call counts.
    pub(crate) fn client(&self) -> Client {
        Client::of(&*self.api.registry, &self.cx)
    }

    /// Answers a query, on another thread if that takes long. Returns the revision of the store as well.
    pub(crate) async fn read<Q: Query + 'static>(&self, query: Q) -> Result<(Q::Value, Revision)> {
        let view = self.consistent_view().await?;
        Ok((self.ask(&view, query).await?, view.revision()))
    }

    /// Answers a query in a view, on another thread if that takes long.
    pub(crate) async fn ask<Q: Query + 'static>(&self, view: &View, query: Q) -> Result<Q::Value> {
        if !view.is_large(&query) {
            return Ok(view.ask(&query)?.value);
        }
        let (held, view) = (view.hold(self.api.memory()), view.clone());
        let client = view.client();
        let asking = self.api.workers().try_make(&client, Effort::Costly, move || view.ask(&query));
        unless_evicted(&held, async { Ok(asking.await??.value) }).await
    }

    /// Waits for a condition that wakes no waiter, for as long as a call may take.
    pub(crate) async fn poll_until(&self, holds: impl Fn(&Api) -> bool) -> Result<()> {
        let polling = async {
            while !holds(&self.api) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let polled = tokio::time::timeout(spine_registry::limits::REQUEST_DEADLINE_MAX, polling).await;
        Ok(polled.map_err(|_| Error::Deadline("waiting for the effect of the request".into()))?)
    }

    /// Waits until a stream must end, and returns its error.
    pub(crate) async fn interrupted(&self) -> CallError {
        tokio::select! {
            // A client that hears of the stop goes on with another server.
            biased;
            () = self.api.registry.stopping() => Error::ShuttingDown.into(),
            () = self.api.registry.cut_off(), if self.needs_leader => Error::NoLeader.into(),
        }
    }

    /// Header with the newest revision of this server.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        self.header_at(self.newest().revision())
    }

    #[expect(clippy::unnecessary_wraps, reason = "every message has the field in this form")]
    pub(crate) fn header_at(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.api.cluster_id,
            member_id: self.api.member_id(),
            revision: revision.0.cast_signed(),
            raft_term: self.api.host.raft().term,
        })
    }
}
