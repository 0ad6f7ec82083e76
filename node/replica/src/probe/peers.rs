//! Probes that servers run for each other, over the port for peers.
//!
//! A request contains a check and the index of its definition. The target comes from the state of the server
//! that runs the probe, so a request can't reach anything that this server wouldn't probe as its own check.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_core::{Check, CheckId, CheckKey, Index, Member, NodeName, Status as Health};
use spine_net::dial_address;
use spine_proto::internal::v1::{
    self as proto, ProbeStatus,
    probes_client::ProbesClient,
    probes_server::{Probes, ProbesServer},
};
use spine_registry::Registry;
use tokio::{runtime::Handle, sync::Semaphore, task::JoinSet};
use tonic::{Request, Response, Status};

use super::{ProbeResult, Prober, RemoteProber, net::time_limit, run_check, site::ProbeSite};
use crate::{
    limits::{PEER_PROBE_RUNS_MAX, PROBE_OPINION_BYTES_MAX},
    peer::{Lane, LateService, Links},
    raft::{Gate, admit, header},
    startup::identity::Identity,
};

/// Time allowed for the request and its response on the network, in addition to the time limit of the probe.
const TRAVEL_TIME: Duration = Duration::from_secs(1);

/// Most probes that a server runs for others at once. Its own have the larger share of the open files.
pub(super) fn runs_for_peers(prober: &dyn Prober) -> usize {
    prober.runs_max().div_ceil(4).min(PEER_PROBE_RUNS_MAX)
}

/// Service on the port for peers that answers other servers' requests.
pub type ProbeService = ProbesServer<PeerAnswers>;

/// Asks other servers to run probes, and runs probes for them.
#[derive(Clone, Debug)]
pub struct PeerProbes {
    links: Arc<Links>,
    identity: Identity,
    boot_number: u64,
    gate: Arc<dyn Gate>,
    service: LateService<ProbeService>,
}

impl PeerProbes {
    /// Creates the client and server for these probes. `identity` and the boot number identify this server.
    /// Requests go out over `links`, and `service` answers those of other servers.
    pub fn new(
        links: Arc<Links>,
        (identity, boot_number): (Identity, u64),
        gate: Arc<dyn Gate>,
        service: LateService<ProbeService>,
    ) -> Self {
        Self { links, identity, boot_number, gate, service }
    }

    /// Starts to answer requests of other servers, for checks in `registry` and with `prober`. Call it on the
    /// runtime that should run the probes, because the port's runtime only transfers bytes.
    pub fn answer(&self, registry: Arc<dyn Registry>, prober: Arc<dyn Prober>) {
        let answers = PeerAnswers {
            identity: self.identity,
            gate: self.gate.clone(),
            registry,
            runs: Arc::new(Semaphore::new(runs_for_peers(&*prober))),
            prober,
            runtime: Handle::current(),
        };
        let service = ProbesServer::new(answers).max_decoding_message_size(PROBE_OPINION_BYTES_MAX);
        self.service.begin(service);
    }
}

#[async_trait]
impl RemoteProber for PeerProbes {
    async fn run(&self, server: &Member, check: &Check) -> Result<ProbeResult, String> {
        let address = self.links.addresses().current(server.id, &server.peer_address);
        let request = proto::RunProbeRequest {
            header: Some(header(self.identity, self.boot_number, server.id)),
            node: check.node.to_string(),
            check: check.definition.id.to_string(),
            definition_index: check.definition_index.0,
        };
        let limit = time_limit(&check.definition.kind) + TRAVEL_TIME;
        let run = async |channel| {
            let mut client = ProbesClient::new(channel).max_decoding_message_size(PROBE_OPINION_BYTES_MAX);
            client.run(request).await
        };
        let answer = self.links.call(Lane::Probe, &address, limit, run).await;
        let answer = answer.map_err(|error| error.to_string())?;
        finding(&answer).ok_or_else(|| "the response has no status".to_owned())
    }

    async fn reaches_machine(&self, server: &Member) -> bool {
        let address = self.links.addresses().current(server.id, &server.peer_address);
        let dialled = dial_address(self.links.net(), &address).await;
        dialled.err().is_none_or(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    }
}

/// Runs probes for other servers.
#[derive(Clone)]
pub struct PeerAnswers {
    identity: Identity,
    gate: Arc<dyn Gate>,
    registry: Arc<dyn Registry>,
    prober: Arc<dyn Prober>,
    runtime: Handle,
    /// Permits for [`runs_for_peers`] simultaneous runs.
    runs: Arc<Semaphore>,
}

impl fmt::Debug for PeerAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerAnswers").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl PeerAnswers {
    /// Finds the requested check. Returns `None` if this server's state doesn't have it with that definition,
    /// or if servers don't probe it.
    fn find(&self, request: &proto::RunProbeRequest) -> Option<Arc<Check>> {
        let key =
            CheckKey { node: NodeName::parse(&request.node).ok()?, id: CheckId::parse(&request.check).ok()? };
        let state = self.registry.hub().newest();
        let check = state.health().check(&key)?;
        let is_meant = check.definition_index == Index(request.definition_index);
        (is_meant && check.definition.kind.interval().is_some()).then(|| check.clone())
    }
}

#[tonic::async_trait]
impl Probes for PeerAnswers {
    async fn run(
        &self,
        request: Request<proto::RunProbeRequest>,
    ) -> Result<Response<proto::RunProbeResponse>, Status> {
        let request = request.into_inner();
        admit(self.identity, &*self.gate, request.header.as_ref())?;
        let Some(check) = self.find(&request) else {
            return Err(Status::not_found(
                "no server probes this check, or its definition is another one here",
            ));
        };
        if ProbeSite::of(&self.registry.hub().newest(), &check, &self.registry.status().name).is_elsewhere() {
            return Err(Status::permission_denied("the target is the loopback interface of another machine"));
        }
        let Ok(permit) = self.runs.clone().try_acquire_owned() else {
            let limit = runs_for_peers(&*self.prober);
            return Err(Status::resource_exhausted(format!(
                "at most {limit} probes at once for other servers"
            )));
        };
        let prober = self.prober.clone();
        // The task is aborted with the call, if the caller disconnects.
        let mut task = JoinSet::new();
        task.spawn_on(
            async move {
                let finding = run_check(&*prober, &check).await;
                drop(permit);
                finding
            },
            &self.runtime,
        );
        match task.join_next().await {
            Some(Ok(finding)) if finding.denied => Err(Status::permission_denied(&*finding.output)),
            Some(Ok(finding)) => Ok(Response::new(message(&finding))),
            Some(Err(_)) | None => Err(Status::internal("the probe panicked; see the server's log")),
        }
    }
}

fn message(finding: &ProbeResult) -> proto::RunProbeResponse {
    let status = match finding.status {
        Health::Passing => ProbeStatus::Passing,
        Health::Warning => ProbeStatus::Warning,
        Health::Critical => ProbeStatus::Critical,
    };
    proto::RunProbeResponse { status: status.into(), output: finding.output.to_string() }
}

/// Decodes a response. Returns `None` if its status is unknown.
fn finding(message: &proto::RunProbeResponse) -> Option<ProbeResult> {
    let status = match ProbeStatus::try_from(message.status).ok()? {
        ProbeStatus::Passing => Health::Passing,
        ProbeStatus::Warning => Health::Warning,
        ProbeStatus::Critical => Health::Critical,
        ProbeStatus::Unspecified => return None,
    };
    Some(ProbeResult::new(status, &message.output))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use spine_core::limits::{NAME_BYTES_MAX, OUTPUT_BYTES_MAX};

    use super::*;
    use crate::{limits::PROBE_OPINION_BYTES_MAX, startup::identity::ClusterId};

    #[test]
    fn requests_and_responses_are_within_the_size_limit() {
        let identity = Identity { cluster: ClusterId(u128::MAX), node: u64::MAX };
        let question = proto::RunProbeRequest {
            header: Some(header(identity, u64::MAX, u64::MAX)),
            node: "n".repeat(NAME_BYTES_MAX),
            check: "c".repeat(NAME_BYTES_MAX),
            definition_index: u64::MAX,
        };
        let answer = message(&ProbeResult::critical("x".repeat(2 * OUTPUT_BYTES_MAX)));
        assert!(question.encoded_len() < PROBE_OPINION_BYTES_MAX);
        assert!(answer.encoded_len() < PROBE_OPINION_BYTES_MAX);
        assert_eq!(finding(&answer), Some(ProbeResult::critical("x".repeat(OUTPUT_BYTES_MAX))));
        assert_eq!(finding(&proto::RunProbeResponse::default()), None);
    }
}
