//! Service `spine.v1.Relay`: questions that each server answers for itself, asked through any server.
//!
//! ```text
//!  client ──► port for clients ──► own name? ──yes──► native API of this server
//!                                      └──no──► port for peers of that member ──► its native API
//! ```
//!
//! *Invariant: the member that answers checks the client's credential. The relay adds no right.*

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use spine_proto::v1::{
    self,
    admin_client::AdminClient,
    ask_server_request::Question,
    ask_server_response::Answer,
    governance_client::GovernanceClient,
    members_client::MembersClient,
    proxies_client::ProxiesClient,
    relay_client::RelayClient,
    relay_server::{self, RelayServer},
};
use spine_registry::Registry;
use tokio::{runtime::Handle, sync::Semaphore};
use tonic::{Code, Request, Response, Status, service::Routes};

use super::{Lane, LateService, Links, NoAnswer};
use crate::limits::{RELAYED_QUESTION_BYTES_MAX, RELAYED_QUESTIONS_MAX};

/// Time for a member's answer. It is below the default deadline of a client, which then learns who was silent.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// Relay on a port.
pub type RelayService = RelayServer<Relay>;

/// Answers questions to this server, and passes on those to others.
#[derive(Clone)]
pub struct Relay {
    registry: Arc<dyn Registry>,
    own_api: Routes,
    /// Runtime of that API. The port for peers has another one, which only transfers bytes.
    runtime: Handle,
    /// `None` on the port for peers, so that no question travels in a circle.
    links: Option<Arc<Links>>,
    /// Permits for questions, by the id of their member. So one that hangs delays none to the others.
    waiting: Arc<Mutex<BTreeMap<u64, Arc<Semaphore>>>>,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").finish_non_exhaustive()
    }
}

impl Relay {
    /// Begins to answer peers from `own_api`, and returns the service for clients.
    pub(crate) fn begin(
        registry: Arc<dyn Registry>,
        own_api: Routes,
        links: Arc<Links>,
        for_peers: &LateService<RelayService>,
    ) -> RelayService {
        let service = |relay| RelayServer::new(relay).max_decoding_message_size(RELAYED_QUESTION_BYTES_MAX);
        let relay =
            Self { registry, own_api, runtime: Handle::current(), links: None, waiting: Arc::default() };
        for_peers.begin(service(relay.clone()));
        service(Self { links: Some(links), ..relay })
    }

    async fn ask_peer(&self, request: Request<v1::AskServerRequest>) -> Result<Answer, Status> {
        let (own, name) = (self.registry.status().name, request.get_ref().server.clone());
        let problem = |reason: &str| Ok(Answer::Problem(format!("{own} can't ask that server: {reason}")));
        let Some(links) = &self.links else { return problem("it has taken over its address") };
        let member = self.registry.hub().newest().members().find(|it| it.name.as_str() == name).cloned();
        let Some(member) = member else { return problem("it is no member") };
        let new = || Arc::new(Semaphore::new(RELAYED_QUESTIONS_MAX));
        let waiting = self.waiting.lock().entry(member.id).or_insert_with(new).clone();
        let Ok(_permit) = waiting.try_acquire() else { return problem("too many questions wait") };

        let credential = request.metadata().get("authorization").cloned();
        let mut relayed = Request::new(request.into_inner());
        if let Some(credential) = credential {
            relayed.metadata_mut().insert("authorization", credential);
        }
        // The member is trusted, and bounds each of its answers itself.
        let ask = async |channel| {
            RelayClient::new(channel).max_decoding_message_size(usize::MAX).ask_server(relayed).await
        };
        let address = links.addresses().current(member.id, &member.peer_address);
        // The lane of probes, because an answer may wait for a disk.
        match links.call(Lane::Probe, &address, ANSWER_WITHIN, ask).await {
            Ok(response) => response.answer.map_or_else(|| problem("its answer is empty"), Ok),
            Err(NoAnswer::Failed(status)) => match status.code() {
                Code::PermissionDenied | Code::Unauthenticated
                    if status.metadata().contains_key("spine-code") =>
                {
                    Err(status)
                }
                Code::Unimplemented => problem("its release is older than 0.7"),
                _ => problem(status.message()),
            },
            Err(timeout @ NoAnswer::Timeout(_)) => problem(&timeout.to_string()),
        }
    }
}

#[tonic::async_trait]
impl relay_server::Relay for Relay {
    async fn ask_server(
        &self,
        mut request: Request<v1::AskServerRequest>,
    ) -> Result<Response<v1::AskServerResponse>, Status> {
        if self.links.is_none() {
            // They have the address of the other server, which must not pass for the client's.
            request.extensions_mut().clear();
        }
        let answer = if request.get_ref().server == self.registry.status().name.as_str() {
            let asking = self.runtime.spawn(ask_own(self.own_api.clone(), request));
            asking.await.map_err(|_| Status::unavailable("this server is stopping"))??
        } else {
            self.ask_peer(request).await?
        };
        Ok(Response::new(v1::AskServerResponse { answer: Some(answer) }))
    }
}

async fn ask_own(api: Routes, request: Request<v1::AskServerRequest>) -> Result<Answer, Status> {
    let (metadata, extensions, message) = request.into_parts();
    let call = Request::from_parts(metadata, extensions, ());
    macro_rules! ask {
        ($client:ident, $method:ident, $message:ident) => {{
            let mut client = $client::new(api).max_decoding_message_size(usize::MAX);
            client.$method(call.map(|()| $message)).await?.into_inner().into()
        }};
    }
    Ok(match message.question {
        Some(Question::Status(it)) => Answer::Status(ask!(MembersClient, server_status, it)),
        Some(Question::Diagnosis(it)) => Answer::Diagnosis(ask!(AdminClient, diagnose, it)),
        Some(Question::Debug(it)) => Answer::Debug(ask!(AdminClient, debug, it)),
        Some(Question::Proxies(it)) => Answer::Proxies(ask!(ProxiesClient, list_proxies, it)),
        Some(Question::Credentials(it)) => {
            Answer::Credentials(ask!(GovernanceClient, list_used_credentials, it))
        }
        None => Answer::Problem("this server doesn't know the question".to_owned()),
    })
}
