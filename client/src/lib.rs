#![doc = include_str!("../README.md")]
//!
//! # Details
//! A client can be given several servers; each of them answers every call. A call is retried at another
//! server only if that is safe, that is, if nothing was written. A write that may have been applied and got
//! no response ends with [`Error::Unknown`], never as a failure. The exception are numbered writes (see
//! [`Builder::exactly_once`]): they are sent again and take effect once. [`Error`] says what the caller can
//! do.
//!
//! A [`WatchStream`] continues at another server when its own fails. A [`resolver`] caches the instances of a
//! service, chooses among the healthy ones and skips those that fail. It continues to do so while no server
//! can be reached. It can feed tonic channels and tower services.
//!
//! Responses are the messages of the API ([`proto`]), whose definitions document every field.

// | file or folder | content |
// |---|---|
// | `pool.rs`, `pool/` | servers and their connections. `attempt.rs` says which calls are sent again, and where; `silence.rs` finds hung servers; `names.rs` looks names up; `resumed.rs` continues a stream at another server, and `read_ahead.rs` reads it for its caller |
// | `session.rs` | numbers of writes, so that they may be sent again |
// | `watch.rs`, `follow/` | watches without a gap; copies of keys and typed values that follow one |
// | `service/` | the guard that keeps an instance registered; `run.rs` says which process owns it |
// | `feed.rs`, `feed/` | copies of services. Invariant: only complete lists are shown |
// | `resolver/` | instances of a service, and channels to them. It follows the feed; `follow.rs` and `view.rs` are for servers without one. `view.rs`, `breaker.rs` and `balancer.rs` are pure |
// | `lease/`, `queue/` | renewals and the time that is left; taking, sharing, watching and releasing the place of a lock |
// | `runtime.rs` | which work runs on which runtime |
//
// Invariants: a write that may have been applied is sent again only under its number, or if repeating it changes
// nothing more; an error says "not applied" only if no attempt can have had an effect; each call may be cancelled at
// any point.

mod address;
mod admin;
mod audit;
mod catalog;
mod context;
mod credential;
mod environment;
mod error;
mod events;
pub mod feed;
pub mod follow;
mod governance;
mod health;
mod identities;
mod into_bytes;
mod kv;
mod lease;
mod limits;
mod links;
mod lock;
mod maintenance;
mod members;
mod mesh;
mod objects;
mod pool;
mod proxies;
mod queries;
mod queue;
mod registration;
#[cfg(feature = "resolver")]
pub mod resolver;
mod restore;
mod rpc;
mod runtime;
mod secrets;
pub mod service;
mod session;
mod tls;
mod transaction;
mod txn;
mod watch;

use std::{path::PathBuf, sync::Arc, time::Duration};

pub use spine_proto::v1 as proto;
use tonic::transport::{Channel, Endpoint};

#[cfg(feature = "resolver")]
pub use self::resolver::{Resolver, ResolverBuilder};
pub use self::{
    admin::{Admin, SnapshotStream},
    audit::{Audit, AuditStream},
    catalog::Catalog,
    context::Context,
    credential::read_token_file,
    environment::TlsFiles,
    error::{Error, Reason, Refusal, Result},
    events::{EventStream, Events},
    governance::Governance,
    health::{CheckScope, Health},
    identities::Identities,
    into_bytes::IntoBytes,
    kv::{Guard, KeyRange, Kv, Listing, Scan},
    lease::{Lease, LeaseId, LeaseLost, Leases},
    links::{LinkedCatalog, Links},
    lock::{Election, Leadership, Lock, LockGuard, Observer},
    maintenance::Maintenance,
    members::Members,
    mesh::Mesh,
    objects::{Objects, TypedObject, WrittenObject},
    proxies::Proxies,
    queries::Queries,
    registration::{InstanceUpdate, Proxy, Registration},
    secrets::{SecretUpdates, SecretValue, Secrets},
    transaction::{CatalogKey, CatalogOp, Transaction, TransactionOutcome},
    txn::{Compare, Op, Txn},
    watch::{Batch, Topic, Watch, WatchRequest, WatchStream},
};
use self::{
    credential::TokenSource,
    pool::{Caller, Connector, Pool, Settings},
    tls::Tls,
};

/// Client of a cluster, with one field for each service of the API. It works in any tokio runtime, and in
/// threads without one. Clones in the same runtime share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    /// The key/value store.
    pub kv: Kv,
    /// The catalog: nodes and services.
    pub catalog: Catalog,
    /// Health checks.
    pub health: Health,
    /// Leases.
    pub lease: Leases,
    /// The servers of the cluster.
    pub members: Members,
    /// Watches: streams of changes.
    pub watch: Watch,
    /// Administration: diagnosis, upgrades, snapshots.
    pub admin: Admin,
    /// Settings of the cluster's governance.
    pub governance: Governance,
    /// Status of the proxies of the service mesh.
    pub proxies: Proxies,
    /// The audit trail.
    pub audit: Audit,
    /// Sidecars, config entries and certificates of the service mesh.
    pub mesh: Mesh,
    /// Secrets for services.
    pub secrets: Secrets,
}

impl Client {
    /// Creates a client of these servers, `HOST:PORT,…` or `https://HOST:PORT,…`, with the defaults of a
    /// [`Builder`]. Connections are opened when they are needed.
    ///
    /// # Errors
    /// [`Error::Config`] if an address is invalid.
    pub fn connect(addresses: &str) -> Result<Self> {
        Self::builder(addresses).build()
    }

    /// Creates a builder for a client of these servers, `HOST:PORT,…`.
    pub fn builder(addresses: &str) -> Builder {
        let addresses = addresses.split(',').map(|address| address.trim().to_owned());
        Builder(Settings {
            addresses: addresses.collect(),
            in_process: None,
            lookup: pool::NameLookup::default(),
            context: None,
            tls: Tls::default(),
            token: None,
            write_refusal: None,
            deadline: Duration::from_secs(5),
            wait_for_server: true,
            prefer_leader: false,
            sessions: false,
            follow_members: false,
        })
    }

    /// Creates a builder for a resolver, which keeps the instances of a service up to date.
    #[cfg(feature = "resolver")]
    pub fn resolver(&self, service: impl Into<String>) -> ResolverBuilder {
        ResolverBuilder::new(self.clone(), service.into())
    }

    /// Creates a builder for a [`Feed`](feed::Feed), which keeps a copy of the instances of some services.
    pub fn feed(&self) -> feed::FeedBuilder {
        feed::FeedBuilder::new(self.kv.caller().clone())
    }

    /// Addresses of the servers that the client currently uses: the configured ones, and those learned from
    /// the cluster ([`Builder::follow_members`]).
    pub fn servers(&self) -> Vec<String> {
        self.kv.caller().pool.addresses()
    }

    /// True if the client speaks plain text to an agent whose servers have TLS. A client with the same options must
    /// not connect to them. It is known after the first call.
    #[doc(hidden)]
    pub fn needs_agent(&self) -> bool {
        self.kv.caller().pool.needs_agent()
    }

    /// True if a client with the same options may connect to a member at this address. Otherwise its credential would
    /// cross the network in plain text.
    #[doc(hidden)]
    pub fn may_use(&self, member: &str) -> bool {
        self.kv.caller().pool.may_use(member)
    }

    /// Node of the host, if the client's only address is that of a host's agent. It is known after
    /// the first call. Writes to that node, and those that name no node, go to the agent alone, also with
    /// [`Builder::follow_members`]. The exceptions are instances with a lease, and those that this client has
    /// registered at another machine's address.
    pub fn host(&self) -> Option<&str> {
        self.kv.caller().pool.host()
    }

    /// Address of that [host](Self::host) when its agent first answered. Empty for an agent of release 0.7.0.
    pub fn host_address(&self) -> Option<&str> {
        self.kv.caller().pool.host_address()
    }

    /// Returns the same client with another deadline, which covers all attempts of a call. It is at most a
    /// year; servers respect deadlines of up to 60 s.
    pub fn within(&self, deadline: Duration) -> Self {
        let caller = self.kv.caller();
        Self::over(Caller { pool: caller.pool.within(deadline), ..caller.clone() })
    }

    /// Creates a lock with this name. Waiting clients are served in order, and each holder gets a fencing
    /// number.
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
    /// let guard = client.lock("jobs/nightly").acquire().await?;
    /// println!("it is our turn, number {}", guard.fence());
    /// guard.release().await
    /// # }
    /// ```
    pub fn lock<M>(&self, name: impl IntoBytes<M>) -> Lock {
        Lock::new(self.kv.caller().clone(), name.convert())
    }

    /// Creates an election with this name: a lock whose holder publishes a value.
    pub fn election<M>(&self, name: impl IntoBytes<M>) -> Election {
        Election::new(self.kv.caller().clone(), name.convert())
    }

    /// Returns the same client with stale reads: the server answers from its own state, which may lag behind.
    /// Needs no leader.
    pub fn stale(&self) -> Self {
        Self::over(Caller { consistency: proto::Consistency::Stale, ..self.kv.caller().clone() })
    }

    /// Returns the same client without its token, to see what everybody may read. It shares the connections, and so
    /// still shows its certificate.
    #[doc(hidden)]
    pub fn anonymous(&self) -> Self {
        let caller = self.kv.caller();
        Self::over(Caller { pool: caller.pool.anonymous(), ..caller.clone() })
    }

    /// Policies, roles, tokens, auth methods, binding rules and prepared queries.
    pub fn objects(&self) -> Objects {
        Objects::new(self.kv.caller().clone())
    }

    /// Invitations, those that have joined with them, and the cluster's CA.
    pub fn identities(&self) -> Identities {
        Identities::new(self.kv.caller().clone())
    }

    fn over(caller: Caller) -> Self {
        Self {
            kv: Kv::new(caller.clone()),
            catalog: Catalog::new(caller.clone()),
            health: Health::new(caller.clone()),
            lease: Leases::new(caller.clone()),
            members: Members::new(caller.clone()),
            watch: Watch::new(caller.clone()),
            admin: Admin::new(caller.clone()),
            governance: Governance::new(caller.clone()),
            proxies: Proxies::new(caller.clone()),
            audit: Audit::new(caller.clone()),
            mesh: Mesh::new(caller.clone()),
            secrets: Secrets::new(caller),
        }
    }
}

/// Settings of a client that is not built yet.
#[derive(Clone)]
pub struct Builder(Settings);

impl Builder {
    /// Creates a builder for a client of a server in this process, to which `connect` opens connections.
    /// Programs get one from `Server::client_builder` of `spine-node`.
    #[doc(hidden)]
    pub fn in_process(connect: impl Fn(&Endpoint) -> Channel + Send + Sync + 'static) -> Self {
        let Self(settings) = Client::builder(pool::IN_PROCESS);
        // A server that has stopped doesn't come back.
        Self(Settings { in_process: Some(Connector(Arc::new(connect))), wait_for_server: false, ..settings })
    }

    /// Sets the token that the client authenticates with. It leaves the machine in plain text only if an address
    /// begins with `http://`.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.0.token = Some(TokenSource::Given(token.into()));
        self
    }

    /// Sets a file that holds the token. It is read again once a second while the client makes calls, so a
    /// replaced token needs no restart. See [`read_token_file`] for its form.
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.token = Some(TokenSource::File(path.into()));
        self
    }

    /// Sets the name of the [`Context`] that errors about unreachable servers mention.
    #[must_use]
    pub fn context_name(mut self, name: impl Into<String>) -> Self {
        self.0.context = Some(name.into());
        self
    }

    /// Lets each write fail with [`Error::Config`] and this text, before anything is sent.
    #[doc(hidden)]
    #[must_use]
    pub fn refuse_writes(mut self, text: impl Into<String>) -> Self {
        self.0.write_refusal = Some(text.into());
        self
    }

    /// Sets the CAs, in PEM form, that sign the certificates of the servers. Default: the CAs of the machine.
    ///
    /// A client uses TLS if an address begins with `https://`, or if this or a
    /// [client certificate](Self::client_certificate) is set and no address begins with `http://`. That holds
    /// for all servers, also for those that the client learns from the cluster.
    #[must_use]
    pub fn ca_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.0.tls.authorities = Some(pem.into());
        self
    }

    /// Sets the certificate that the client shows to the servers, and its private key, both in PEM form.
    #[must_use]
    pub fn client_certificate(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.0.tls.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Sets the name that the certificates of the servers must carry. Default: the host in the address of
    /// each server.
    #[must_use]
    pub fn tls_server_name(mut self, name: impl Into<String>) -> Self {
        self.0.tls.server_name = Some(name.into());
        self
    }

    /// Sets the deadline of a call, which covers all of its attempts. Default: 5 s; maximum: a year. Servers
    /// respect deadlines of up to 60 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.deadline = deadline;
        self
    }

    /// Sets whether a call waits until its deadline for a reachable server. Otherwise it fails as soon as
    /// each server was tried once. Default: true.
    #[must_use]
    pub fn wait_for_server(mut self, wait: bool) -> Self {
        self.0.wait_for_server = wait;
        self
    }

    /// Sets whether writes are sent to the leader as soon as a server has named it, if its address is one of
    /// those that the client knows. Default: false.
    ///
    /// This saves the hop from a follower to the leader. It gives up the follower's protection: when the
    /// leader fails, a follower forwards a write to the next leader under a request number of its own. A
    /// write that was sent to the leader directly ends with [`Error::Unknown`], unless this client numbers
    /// its writes ([`Builder::exactly_once`]).
    #[must_use]
    pub fn prefer_leader(mut self, prefer: bool) -> Self {
        self.0.prefer_leader = prefer;
        self
    }

    /// Sets whether writes are numbered in a request session. A numbered write without a response is sent
    /// again, at any server, and takes effect once. Default: false. [`Error::Unknown`] then only occurs if no
    /// server answers before the deadline, or if one server rejects a write that another one may have
    /// applied.
    ///
    /// These writes are numbered: puts and deletes of [`Kv`], all transactions, writes of [`Secrets`] and config
    /// entries, registrations, deregistrations and maintenances of [`Catalog`], reports of [`Health`], and
    /// [`Events`]. Writes of leases, locks, elections, members and administration are not numbered and behave as
    /// without a session.
    ///
    /// A session costs one write when it is first needed. The cluster keeps 10,000 sessions, and ends one
    /// that was not used for an hour. At most 1,024 writes are numbered at the same time; further ones behave
    /// as without a session. The response to a repeated registration may say that nothing changed although
    /// its first attempt made the change.
    #[must_use]
    pub fn exactly_once(mut self, numbered: bool) -> Self {
        self.0.sessions = numbered;
        self
    }

    /// Sets whether the client learns the addresses of the servers from the cluster. It then uses servers
    /// that join later and drops servers that leave. Default: false, which means that it only connects to the
    /// addresses given here.
    ///
    /// It reads the members in the background, every 10 s and as soon as a server has failed. It connects to
    /// the addresses that the servers advertise for the native API, and always tries those given here, too. A
    /// client that was idle while all servers moved recovers if one of the names given here resolves to one
    /// of them. A client that speaks plain text to a host's agent learns no servers if they have TLS. One
    /// with a token learns servers on other machines only with TLS, or after `http://`.
    #[must_use]
    pub fn follow_members(mut self, follow: bool) -> Self {
        self.0.follow_members = follow;
        self
    }

    /// Builds the client. Connections are opened when they are needed.
    ///
    /// # Errors
    /// [`Error::Config`] if an address, the token or a certificate is invalid, or if the token would go to another
    /// machine in plain text although no address begins with `http://`.
    pub fn build(self) -> Result<Client> {
        Ok(Client::over(Caller { pool: Pool::new(&self.0)?, consistency: proto::Consistency::Linearizable }))
    }
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("addresses", &self.0.addresses).finish_non_exhaustive()
    }
}
