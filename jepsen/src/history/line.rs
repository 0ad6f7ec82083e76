//! Line format of a history.
//!
//! In the operations and streams of etcd's dialect, every field for an index holds a revision.

use std::{fmt, net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::{
    dialect::Dialect,
    hosts::{CatalogRow, HostAction},
    mirror::MirrorEvent,
    secrets::SecretAction,
    tenants::{Tenant, TenantCall},
    transaction::Transaction,
};
use crate::clock::Micros;

/// Number of a client process: a sequence of operations that don't overlap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Process(pub u64);

/// Kind of work that the clients do in a run.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum Workload {
    /// Reads, writes, deletions and compare-and-set of single keys.
    Register,
    /// Unique additions, and reads of all of them.
    Set,
    /// Watches and blocking queries of keys that change.
    Watch,
    /// Services that register, hang, fail and deregister, and the instances listed for traffic.
    Catalog,
    /// Many instances that fail at once, and the instances listed for traffic.
    Outage,
    /// Transactions that read lists and append to them.
    Append,
    /// Locks whose holders write to a guarded resource.
    Lock,
    /// Leases with and without renewal, and the keys attached to them.
    Lease,
    /// Key changes during snapshots, and the state restored from the snapshots.
    Backup,
    /// Additions with credentials that are revoked while they are in use.
    Revocation,
    /// Key changes during a migration from a real Consul or etcd.
    Mirror,
    /// Requests through sidecars, while splits and certificates change.
    Mesh,
    /// Samples of every server. Runs beside all other workloads.
    Cluster,
    /// Services on hosts with agents. Runs alone, with faults of its own.
    #[value(skip)]
    Hosts,
    /// Writes and reads of secrets, while the sealing key is replaced.
    Secrets,
    /// Requests about the things of one tenant, by another tenant and without a credential.
    Tenants,
}

impl Workload {
    /// Returns whether the workload runs through the dialects that a run selects. The others always use the
    /// native API and Consul's, and `tenants` etcd's too.
    pub fn has_all_dialects(self) -> bool {
        match self {
            Self::Register
            | Self::Set
            | Self::Watch
            | Self::Append
            | Self::Lock
            | Self::Lease
            | Self::Mirror
            | Self::Revocation => true,
            Self::Catalog
            | Self::Outage
            | Self::Backup
            | Self::Mesh
            | Self::Cluster
            | Self::Hosts
            | Self::Secrets
            | Self::Tenants => false,
        }
    }

    /// Returns the name for the command line and the report.
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Set => "set",
            Self::Watch => "watch",
            Self::Catalog => "catalog",
            Self::Outage => "outage",
            Self::Append => "append",
            Self::Lock => "lock",
            Self::Lease => "lease",
            Self::Backup => "backup",
            Self::Revocation => "revocation",
            Self::Mirror => "mirror",
            Self::Mesh => "mesh",
            Self::Cluster => "cluster",
            Self::Hosts => "hosts",
            Self::Secrets => "secrets",
            Self::Tenants => "tenants",
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Line of a history: an event and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StampedLine {
    /// Time of the event.
    pub t: Micros,
    /// The event.
    #[serde(flatten)]
    pub line: Line,
}

/// Event of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub enum Line {
    /// Start of an operation.
    Invoke {
        /// The process.
        p: Process,
        /// The workload of the operation.
        w: Workload,
        /// Name of the server that is called.
        node: String,
        /// API of the call.
        dialect: Dialect,
        /// The call.
        #[serde(flatten)]
        call: Call,
    },
    /// Response to the operation of a process.
    Ok {
        /// The process.
        p: Process,
        /// The response.
        out: Response,
    },
    /// Failure of an operation that had no effect and never will.
    Fail {
        /// The process.
        p: Process,
        /// The error.
        error: String,
    },
    /// End of an operation that may have had an effect, or may still have one.
    Unknown {
        /// The process.
        p: Process,
        /// The error.
        error: String,
    },
    /// Observation that no operation asked for.
    Saw {
        /// The workload of the observation.
        w: Workload,
        /// Name of the server that was observed; empty for the harness itself.
        node: String,
        /// The observation.
        #[serde(flatten)]
        sight: Observation,
    },
}

/// Operation that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Call {
    /// Read a key.
    Read {
        /// The key.
        key: String,
        /// True for a stale read: the server responds with its local state, however old.
        stale: bool,
    },
    /// Store a value. No two writes of a run store the same value under the same key.
    Write {
        /// The key.
        key: String,
        /// The value.
        value: String,
    },
    /// Store a value if the key has not changed since it was read.
    Cas {
        /// The key.
        key: String,
        /// Version of the key that was read.
        expect: Expect,
        /// The value.
        value: String,
    },
    /// Delete a key.
    Delete {
        /// The key.
        key: String,
    },
    /// Delete all keys with a prefix.
    DeletePrefix {
        /// The prefix.
        prefix: String,
    },
    /// Read all keys with a prefix.
    List {
        /// The prefix.
        prefix: String,
        /// True for a stale read.
        stale: bool,
    },
    /// Blocking query: wait until a key, or any key with a prefix, has changed since an index.
    Block {
        /// Number of the watcher. Each of its queries passes the index of its last response.
        watcher: u64,
        /// The key or prefix.
        key: String,
        /// True if `key` is a prefix.
        recurse: bool,
        /// Index of the last response; 0: respond at once.
        index: u64,
        /// Longest wait, in milliseconds.
        wait_ms: u64,
    },
    /// Add a member to a set.
    Add {
        /// The set.
        set: String,
        /// The member, unique in its set.
        member: u64,
    },
    /// Read all members of a set.
    Members {
        /// The set.
        set: String,
        /// True for a stale read.
        stale: bool,
        /// True for the final read: no client adds members any more, no fault is active, and the server has
        /// had time to catch up.
        last: bool,
    },
    /// Register an instance with a health check.
    RegisterInstance {
        /// The service.
        service: String,
        /// The instance.
        id: String,
        /// Address that serves requests and is probed.
        address: SocketAddr,
        /// Interval between probes, in milliseconds.
        interval_ms: u64,
        /// Timeout of a probe, in milliseconds.
        timeout_ms: u64,
        /// Failures in a row that make the check critical.
        failures: u32,
    },
    /// Deregister an instance.
    DeregisterInstance {
        /// The service.
        service: String,
        /// The instance.
        id: String,
    },
    /// List the passing instances of a service, which may get traffic.
    Passing {
        /// The service.
        service: String,
        /// True for a stale read.
        stale: bool,
    },
    /// Read lists and append to them in one transaction: all steps take effect, or none.
    Transact(Transaction),
    /// Grant a lease.
    Grant {
        /// Id of the lease, a UUID; empty: the server chooses one, as for Consul's sessions.
        lease: String,
        /// Time to live after the last renewal, in milliseconds.
        ttl_ms: u64,
        /// Lock delay, in milliseconds: time after the end of the lease in which no other lease can take its
        /// locks.
        lock_delay_ms: u64,
        /// True if the end of the lease deletes the keys whose locks it holds.
        deletes: bool,
    },
    /// Renew a lease.
    Renew {
        /// Id of the lease.
        lease: String,
    },
    /// Revoke a lease.
    Revoke {
        /// Id of the lease.
        lease: String,
    },
    /// Read whether a lease exists.
    Alive {
        /// Id of the lease.
        lease: String,
        /// True for a stale read.
        stale: bool,
    },
    /// Store keys that are deleted when a lease ends, all in one transaction.
    Attach {
        /// The lease.
        lease: String,
        /// The keys. No other operation stores them.
        keys: Vec<String>,
    },
    /// Acquire a lock.
    Acquire {
        /// The lock.
        lock: String,
        /// Id of the lease that is to hold it.
        lease: String,
        /// True for a lock with a queue, in which the request waits; false for the lock of a key.
        queue: bool,
        /// Longest wait, in milliseconds.
        wait_ms: u64,
    },
    /// Release a lock.
    Release {
        /// The lock.
        lock: String,
        /// Id of the lease that holds it.
        lease: String,
        /// True for a lock with a queue, as in the acquisition.
        queue: bool,
    },
    /// Revoke the credential that allows additions to a set.
    RevokeCredential {
        /// The set.
        set: String,
        /// Accessor id of a token, or file of a grant.
        credential: String,
    },
    /// Change or use the service mesh.
    Mesh {
        /// The action.
        action: MeshAction,
    },
    /// Change or look up the services of hosts with agents.
    Hosts {
        /// The action.
        action: HostAction,
    },
    /// Write or read a secret.
    Secret {
        /// The secret.
        name: String,
        /// The action.
        action: SecretAction,
    },
    /// Send a request about the things of a tenant.
    Tenant(TenantCall),
    /// Save a snapshot of the whole state in a file.
    Save {
        /// The file.
        file: PathBuf,
        /// True for a stale snapshot: the server saves its local state, however old.
        stale: bool,
    },
}

/// Operation of the workload `mesh`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MeshAction {
    /// Store the split with this number. Sidecars that use it put the number into their responses.
    Split(u64),
    /// Replace the root of the CA.
    Rotate,
    /// Call the service through a sidecar.
    Proxied,
    /// Call an instance of the service without any sidecar.
    Direct,
}

/// Version of a key that a compare-and-set expects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expect {
    /// Index of the key's last change, which the request carries; 0: the key is absent.
    pub index: u64,
    /// Value that was read together with the index. Checkers that don't trust indexes use it.
    pub value: Option<String>,
}

/// Response to a call. Indexes are absent where the API doesn't return them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// Response of a service.
    Served {
        /// Number of the split by which a sidecar routed the request.
        split: Option<u64>,
    },
    /// Response to a read.
    Row {
        /// The key's row; `None`: the key is absent.
        row: Option<Row>,
        /// The index of the state that was read.
        applied: Option<u64>,
    },
    /// Response to a write, a compare-and-set, an addition, a revocation, a release, or a write of keys
    /// attached to a lease.
    Written {
        /// True if the change was made. False if the condition did not hold, the lease did not exist, or the
        /// lease did not hold the lock.
        done: bool,
        /// The index of the request.
        index: Option<u64>,
    },
    /// Response to a deletion.
    Deleted {
        /// Number of deleted keys.
        count: Option<u64>,
        /// The index of the request.
        index: Option<u64>,
    },
    /// Response to a list request.
    Rows {
        /// The rows, by key.
        rows: Vec<Row>,
        /// The index of the state that was read.
        applied: Option<u64>,
    },
    /// Response to a blocking query.
    Changed {
        /// Index to pass in the next query.
        index: u64,
        /// The rows, by key.
        rows: Vec<Row>,
    },
    /// Response to a read of a set.
    Members {
        /// The members, in order.
        members: Vec<u64>,
        /// The index of the state that was read.
        applied: Option<u64>,
    },
    /// Response to a registration or deregistration.
    Registered {
        /// Index from which on the change is visible.
        index: Option<u64>,
    },
    /// Response to a query for passing instances.
    Passing {
        /// Ids of the instances, sorted.
        ids: Vec<String>,
    },
    /// Response to a query for passing instances that an agent has marked as one from its copy.
    PassingInCopy {
        /// Ids of the instances, sorted.
        ids: Vec<String>,
        /// Time by which the agent says that the copy lags at most.
        age_ms: u64,
    },
    /// Response to a change of a host's services.
    Accepted {
        /// True if the agent has stored the change, and sends it later.
        deferred: bool,
    },
    /// Response to a query for all instances.
    Catalog {
        /// The instances.
        rows: Vec<CatalogRow>,
    },
    /// Response to a transaction.
    Transacted {
        /// The lists that were read, one for each read step.
        lists: Vec<Vec<u64>>,
        /// The index of the request, or of the state that was read.
        index: Option<u64>,
    },
    /// Response to the grant of a lease.
    Granted {
        /// Id of the lease.
        lease: String,
        /// Time to live after the last renewal, in milliseconds: the requested time, or longer.
        ttl_ms: u64,
    },
    /// Response to a renewal, and to a read whether a lease exists.
    Lives {
        /// True if the lease exists; for a renewal, if it was renewed.
        alive: bool,
    },
    /// Response to the acquisition of a lock.
    Acquired {
        /// The fencing number; `None`: the lock was not acquired.
        fence: Option<u64>,
        /// Index of the acquisition.
        index: Option<u64>,
    },
    /// Response to a request about the things of a tenant.
    Marked {
        /// False if it says that nothing was found or changed.
        done: bool,
        /// Tenants whose markers it contains.
        markers: Vec<Tenant>,
    },
    /// Response to a request for a snapshot.
    Saved {
        /// Index of the newest change in the snapshot.
        index: u64,
        /// Revision of the snapshot.
        revision: u64,
    },
}

/// Key with its value, as it was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The index of its last change.
    pub modify: u64,
}

/// Observation that no operation asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Observation {
    /// Start of a watch stream.
    WatchStart {
        /// The watcher.
        watcher: u64,
        /// API of all streams of this watcher.
        #[serde(default)]
        dialect: Dialect,
        /// The keys watched.
        prefix: String,
        /// Index after which the stream starts: it sends only later changes.
        from: u64,
        /// True if the watcher's previous stream ended at this index, so that the two streams together have
        /// no gap.
        resumed: bool,
        /// Kind of events that the stream leaves out.
        #[serde(default)]
        filter: Option<Filter>,
        /// True if the server had not reached `from` yet.
        #[serde(default)]
        future: bool,
    },
    /// Batch of events from a watch stream.
    WatchBatch {
        /// The watcher.
        watcher: u64,
        /// Index up to which the stream has sent all events.
        index: u64,
        /// The events, in the order in which they arrived.
        events: Vec<KeyEvent>,
    },
    /// Arrival of the watcher's next batch in fragments.
    WatchFragments {
        /// The watcher.
        watcher: u64,
        /// Revision whose events were in several fragments.
        revision: u64,
    },
    /// Notice that a stream of etcd's API can't go on, because the history was compacted.
    WatchCompacted {
        /// The watcher.
        watcher: u64,
        /// Oldest revision that is left.
        revision: u64,
    },
    /// End of a watch stream: it failed, or the watcher closed it.
    WatchEnd {
        /// The watcher.
        watcher: u64,
        /// Reason for the end.
        error: String,
    },
    /// New behaviour of an instance, set by the harness.
    Instance {
        /// The instance.
        id: String,
        /// Behaviour from now on.
        state: InstanceState,
    },
    /// Write to the resource that a lock guards. The harness keeps the resource.
    Guarded {
        /// The lock.
        lock: String,
        /// Id of the lease that holds the lock, or held it: a writer may be late.
        lease: String,
        /// Fencing number of the write.
        fence: u64,
        /// True if the resource accepted the write. It refuses a number below the greatest one that it has
        /// seen.
        accepted: bool,
    },
    /// Restore of a snapshot: a server started a new cluster with it.
    Restored {
        /// The file.
        file: PathBuf,
        /// Rows of the workload's keys on that server.
        rows: Vec<Row>,
        /// The index of the state that was read.
        applied: u64,
        /// Index and revision of the first write after the restore.
        next: (u64, u64),
        /// Events of a watch that resumes from the snapshot's index; `None`: the server refused the watch,
        /// because the changes in between have been compacted.
        told: Option<Vec<KeyEvent>>,
    },
    /// Failed restore of a snapshot.
    NotRestored {
        /// The file.
        file: PathBuf,
        /// The error.
        error: String,
    },
    /// Status that a server reports.
    Status {
        /// Raft term.
        term: u64,
        /// Applied index.
        index: u64,
        /// Leader, as far as the server knows; empty: none.
        leader: String,
        /// True if the server is ready to serve requests.
        ready: bool,
    },
    /// Checksum of a server's content at the end of the run, computed by the harness.
    Content {
        /// Applied index before the content was read.
        index: u64,
        /// Checksum over all keys and registered instances.
        checksum: String,
    },
    /// Event of the workload `mirror`.
    Mirror {
        /// The event.
        event: MirrorEvent,
    },
    /// End of a rotation of the sealing key: no server has the old key any more.
    SealRotated {
        /// Start of its first step.
        began: Micros,
    },
    /// Restart of a server with the right sealing keys, after a fault has damaged their files.
    SealKeyRestored,
    /// Search in all files of the run, except the history. The paths begin in the run's directory.
    Searched {
        /// Files with the value of a secret.
        values: Vec<String>,
        /// Files with the name of a secret.
        names: Vec<String>,
    },
    /// End of a host for good, with its agent and its instances.
    HostLost,
    /// Report of a server that a mass failure is held.
    Held,
    /// End of the fault phase: every fault has been undone, and no other follows.
    FaultsOver,
}

impl Observation {
    /// Returns the watcher, if this is an observation of a watch stream.
    pub fn watcher(&self) -> Option<u64> {
        match self {
            Self::WatchStart { watcher, .. }
            | Self::WatchBatch { watcher, .. }
            | Self::WatchFragments { watcher, .. }
            | Self::WatchCompacted { watcher, .. }
            | Self::WatchEnd { watcher, .. } => Some(*watcher),
            _ => None,
        }
    }
}

/// Kind of events that a watch of etcd's API leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Filter {
    /// Writes.
    NoPut,
    /// Deletions.
    NoDelete,
}

impl Filter {
    /// Returns whether a stream with this filter, or without any, sends a write or else a deletion.
    pub fn passes(filter: Option<Self>, is_write: bool) -> bool {
        filter != Some(if is_write { Self::NoPut } else { Self::NoDelete })
    }
}

/// Change of a key, as a watch reported it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvent {
    /// Index of the request that made the change.
    pub index: u64,
    /// The key.
    pub key: String,
    /// The row before the change; `None`: the key is new.
    pub before: Option<Row>,
    /// The row after the change; `None`: the key was deleted.
    pub after: Option<Row>,
}

/// Behaviour of an instance towards health probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceState {
    /// Responds with status 200.
    Up,
    /// Responds with status 500.
    Failing,
    /// Accepts connections and never responds.
    Hung,
    /// Refuses connections: its port is closed.
    Stopped,
    /// Alternates between `Up` and `Failing`. The checkers expect nothing of it.
    Flapping,
}
