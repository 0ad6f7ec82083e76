//! Clients of a run, one for each server and API, and the meaning of their errors.

mod backup;
mod consul;
mod credential;
pub(crate) mod dns;
mod etcd;
mod lease;
mod native;
mod secret;
mod tenant;
mod transact;

use std::time::Duration;

pub(crate) use self::{
    backup::{RESTORED_WITHIN, RestoredServer},
    credential::Credential,
    dns::resolve,
    etcd::{Etcd, EtcdWatch, LARGE_MARK, WatchMessage, WatchOptions},
    lease::uuid,
    native::{row, text},
    tenant::{Case, Names, TABLE, TenantClients, Thing},
};
pub use self::{consul::Consul, native::Native};
use crate::{
    endpoint::Endpoint,
    history::{
        Call, Dialect, Effect, HostAction, MeshAction, Process, Recorder, Response, SecretAction, Workload,
    },
};

/// Deadline of a call. The servers' own deadline is 5 s, so the history records their response, and not a
/// timeout of the client.
const DEADLINE: Duration = Duration::from_secs(6);
/// Address under which instances are registered; only their checks have the real one. The clients of other
/// workloads lose locks at that address, and a hold wouldn't serve the instances there.
const INSTANCE_HOST: &str = "instance.invalid";

/// Error of an operation without a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The operation had no effect and never will. Used only where that is certain.
    Fail(String),
    /// The operation may have had an effect, or may still have one.
    Unknown(String),
}

impl Failure {
    /// Returns the text of the error.
    pub(crate) fn into_text(self) -> String {
        let (Self::Fail(text) | Self::Unknown(text)) = self;
        text
    }
}

/// Clients of one server.
#[derive(Clone, Debug)]
pub struct NodeClient {
    /// The server's name.
    pub node: String,
    /// Client of the native gRPC API.
    pub native: Native,
    /// Client of Consul's HTTP API.
    pub consul: Consul,
    /// Client of etcd's API, if the server offers it.
    pub(crate) etcd: Option<Etcd>,
}

impl NodeClient {
    /// Creates the clients of a server. They connect when they are used. Must be called within a tokio
    /// runtime.
    pub fn new(endpoint: &Endpoint) -> Self {
        let access = &endpoint.access;
        Self {
            node: endpoint.name.clone(),
            native: Native::new(endpoint.grpc, DEADLINE, access),
            consul: Consul::new(endpoint, DEADLINE),
            etcd: endpoint.etcd.map(|address| Etcd::new(address, access)),
        }
    }

    /// Sends a call, and waits for the response.
    pub async fn perform(&self, dialect: Dialect, call: &Call) -> Result<Response, Failure> {
        let result = match dialect {
            Dialect::Native => self.native.perform(call).await,
            Dialect::Consul => self.consul.perform(call).await,
            Dialect::Etcd => match &self.etcd {
                Some(etcd) => etcd.perform(call).await,
                None => Err(Failure::Fail(format!("{} has no address of etcd's API", self.node))),
            },
        };
        result.map_err(|failure| match failure {
            // The outcome of a read is never in doubt, because it changes nothing.
            Failure::Unknown(error) if call.is_read() => Failure::Fail(error),
            other => other,
        })
    }
}

/// Client process that runs one operation at a time, and records all of them.
#[derive(Clone, Debug)]
pub struct RecordingClient {
    recorder: Recorder,
    workload: Workload,
    process: Process,
}

impl RecordingClient {
    /// Creates a client with a new process number.
    pub fn new(recorder: &Recorder, workload: Workload) -> Self {
        Self { recorder: recorder.clone(), workload, process: recorder.process() }
    }

    /// Sends a call to a server, and records the outcome. Returns `None` if there was no response.
    pub async fn call(&mut self, at: &NodeClient, dialect: Dialect, call: Call) -> Option<Response> {
        let invocation = self.recorder.invoke(self.process, self.workload, &at.node, dialect, call.clone());
        let (answer, process) = invocation.end(at.perform(dialect, &call).await);
        self.process = process;
        answer
    }
}

impl Call {
    /// Returns whether the call changes nothing.
    pub fn is_read(&self) -> bool {
        match self {
            Self::Read { .. }
            | Self::List { .. }
            | Self::Block { .. }
            | Self::Members { .. }
            | Self::Passing { .. }
            | Self::Alive { .. }
            | Self::Save { .. } => true,
            Self::Transact(transaction) => transaction.is_read(),
            Self::Mesh { action } => matches!(action, MeshAction::Proxied | MeshAction::Direct),
            Self::Hosts { action } => matches!(
                action,
                HostAction::Lookup { .. } | HostAction::TtlChecks { .. } | HostAction::Catalog
            ),
            Self::Secret { action, .. } => matches!(action, SecretAction::Get { .. }),
            // A write to the things of another tenant must change nothing either.
            Self::Tenant(call) => {
                matches!(call.effect, Effect::Read | Effect::Watch) || call.sender != call.owner
            }
            Self::Write { .. }
            | Self::Cas { .. }
            | Self::Delete { .. }
            | Self::DeletePrefix { .. }
            | Self::Add { .. }
            | Self::RegisterInstance { .. }
            | Self::DeregisterInstance { .. }
            | Self::Grant { .. }
            | Self::Renew { .. }
            | Self::Revoke { .. }
            | Self::RevokeCredential { .. }
            | Self::Attach { .. }
            | Self::Acquire { .. }
            | Self::Release { .. } => false,
        }
    }
}

/// Cryptography of the clients' TLS.
#[expect(deprecated, reason = "the servers have no post-quantum key exchange either")]
pub(crate) fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns the builder of a client for plain HTTP that uses no proxy.
pub(crate) fn http_builder() -> reqwest::ClientBuilder {
    // Without a provider reqwest panics, even for plain HTTP. An error means that one is installed already.
    let _ = crypto_provider().install_default();
    // A run creates hundreds of clients. Each would read all certificates of the system, and delay the
    // faults.
    reqwest::Client::builder().no_proxy().tls_certs_only([])
}

/// Returns the key that stores a member of a set.
fn member_key(set: &str, member: u64) -> String {
    format!("{set}{member:08}")
}

/// Returns the members of a set, from their keys. Any other key becomes `u64::MAX`, a member that nobody
/// adds.
fn members(set: &str, keys: impl Iterator<Item = String>) -> Vec<u64> {
    let member = |key: String| key.strip_prefix(set)?.parse().ok();
    keys.map(|key| member(key).unwrap_or(u64::MAX)).collect()
}
