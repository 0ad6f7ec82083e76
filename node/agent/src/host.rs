//! State that the parts of an agent share, and the agent's own calls to the servers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use parking_lot::Mutex;
use spine_consul::{AGENT_TOKEN, Classified, HOST, Listeners, classify, offer::Put};
use spine_core::{NodeDefinition, NodeName, WallTime};
use spine_replica::world::clock::Clock;
use spine_server::{
    definitions::{DefinitionFiles, Definitions},
    server::gate::ConnectionGate,
};
use tokio::sync::{Notify, RwLock, watch};

use super::{
    address::Addresses,
    catalog::Catalog,
    lease::Presence,
    memory::Memory,
    native::PlacementWarnings,
    reads::ReadOrder,
    renewal::RenewalState,
    repeats::Repeats,
    reports::CheckResults,
    servers::{Answer, Lane, NoAnswer, Reply, ServerRequest, Servers, X_CONSUL_TOKEN},
    store::Store,
    sync::Pauses,
    tokens::{Token, TokenHash, Tokens},
};

/// Time for the response to a call: the server's deadline plus 1 s for the network.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(6);
/// Pause before a call that no server answered is sent again.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause after a call that the cluster has refused. Only an operator can change the reason.
pub(super) const REFUSED_DELAY: Duration = Duration::from_secs(10);

/// The host of an agent.
pub(super) struct Host {
    pub(super) name: NodeName,
    /// Id, addresses and metadata of its node.
    pub(super) node: Mutex<Arc<NodeDefinition>>,
    pub(super) addresses: Addresses,
    /// Addresses on which the agent serves DNS and gRPC.
    pub(super) listeners: Mutex<Listeners>,
    /// Admits the connections of the host's programs, on all ports.
    pub(super) gate: Arc<ConnectionGate>,
    pub(super) servers: Arc<Servers>,
    pub(super) tokens: Tokens,
    pub(super) renewal: RenewalState,
    pub(super) store: Store,
    pub(super) memory: Arc<Memory>,
    /// Its wall time ends the rights of credentials that expire.
    pub(super) clock: Arc<dyn Clock>,
    pub(super) presence: watch::Sender<Presence>,
    /// Asks for a new registration of the node, because the catalog has none, another host's, or outdated addresses.
    pub(super) node_is_lost: Notify,
    /// Held while the node is registered or removed.
    pub(super) leaving: tokio::sync::Mutex<()>,
    /// `None` until a server has described the host.
    pub(super) catalog: watch::Sender<Option<Arc<Catalog>>>,
    /// Decides which read is published in `catalog`. It is held meanwhile.
    pub(super) reads: Mutex<ReadOrder>,
    pub(super) warnings: PlacementWarnings,
    /// False if every lookup goes to a server.
    pub(super) keeps_copies: bool,
    /// True once an operator has removed the host, and its store is erased.
    pub(super) has_left: watch::Sender<bool>,
    pub(super) files: DefinitionFiles,
    /// Definition files as they were last accepted.
    pub(super) definitions: watch::Sender<Arc<Definitions>>,
    pub(super) results: CheckResults,
    pub(super) repeats: Repeats,
    pub(super) pauses: Mutex<Pauses>,
    /// Programs hold it for reading while their changes are under way. A comparison with the catalog holds it
    /// for writing, so the catalog that it reads has every change that the store has.
    pub(super) sync_lock: RwLock<()>,
}

impl Host {
    /// Its node as it is now. The address may change.
    pub(super) fn node(&self) -> Arc<NodeDefinition> {
        self.node.lock().clone()
    }

    /// Newest known rows of the host. None before the first answer of a server.
    pub(super) fn known_catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone().unwrap_or_default()
    }

    /// Sends a call with the agent's own token.
    pub(super) async fn call(&self, request: ServerRequest) -> Result<Answer, NoAnswer> {
        let unreadable =
            |error| NoAnswer::Unreachable(format!("can't read the agent's token: {error}").into());
        let outcome = self.call_as(self.tokens.of_agent().map_err(unreadable)?.as_ref(), request).await;
        // A restore may have undone this host's joining, and the CA may be new.
        let may_renewal_help = match &outcome {
            Ok(answer) => answer.status == StatusCode::FORBIDDEN && !self.tokens.overrides_identity(),
            Err(error) => error.cause().concerns_certificate,
        };
        if may_renewal_help {
            self.renewal.is_wanted.notify_one();
        }
        outcome
    }

    /// Sends a call for this host with any token.
    pub(super) async fn call_as(
        &self,
        token: Option<&Token>,
        mut request: ServerRequest,
    ) -> Result<Answer, NoAnswer> {
        request.headers.insert(HOST, self.name_header());
        request.headers.insert(AGENT_TOKEN, self.tokens.proof());
        if let Some(token) = token.and_then(Token::header) {
            request.headers.insert(X_CONSUL_TOKEN, token);
        }
        self.send(&request).await
    }

    /// Sends a request whose response the agent needs whole.
    pub(super) async fn send(&self, request: &ServerRequest) -> Result<Answer, NoAnswer> {
        let answer = self.servers.send(request).await?;
        self.forget_if_ended(request, &answer);
        Ok(answer)
    }

    /// Sends a request whose response is for a program.
    pub(super) async fn pass(&self, request: &ServerRequest) -> Result<Reply, NoAnswer> {
        let reply = self.servers.pass(request).await?;
        if let Reply::Whole(answer) = &reply {
            self.forget_if_ended(request, answer);
        }
        Ok(reply)
    }

    /// Forgets the rights and the kept responses of a request's credential, if the answer shows its end.
    pub(super) fn forget_if_ended(&self, request: &ServerRequest, answer: &Answer) {
        if answer.says_credential_ended(&request.target) {
            let token = Token::of(&Uri::default(), &request.headers);
            self.repeats.doubt(token.as_ref());
            let token = TokenHash::of(token.as_ref());
            self.memory.forget(|question| question.credential == token);
            self.servers.copies.table().forget_last(|list| list.credential == token);
            // A change copies the store, and any client can send a wrong token.
            if self.store.get().rights.knows(&token, WallTime(0)) {
                self.store.change(|stored| stored.rights.end(&token));
            }
        }
    }

    pub(super) fn address_header(&self) -> HeaderValue {
        HeaderValue::from_str(&self.node().address).unwrap_or(HeaderValue::from_static(""))
    }

    pub(super) fn name_header(&self) -> HeaderValue {
        HeaderValue::from_str(self.name.as_str()).unwrap_or(HeaderValue::from_static(""))
    }
}

impl ServerRequest {
    /// Call of the agent itself. Each of them may be sent twice.
    pub(super) fn own(method: Method, target: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self {
            method,
            target: target.into(),
            headers: HeaderMap::new(),
            body: body.into(),
            within: ANSWER_TIME,
            lane: Lane::Agent,
            is_repeatable: true,
            suspect_for: Duration::ZERO,
        }
    }

    /// The same with one of the bodies of [`spine_consul::host`].
    pub(super) fn put_json(path: &str, body: &impl serde::Serialize) -> Self {
        Self::own(Method::PUT, path, serde_json::to_vec(body).expect("the bodies are plain data"))
    }

    pub(super) fn route(&self) -> Classified<'_> {
        classify(&self.method, self.target.split('?').next().unwrap_or_default())
    }
}

impl From<Put> for ServerRequest {
    fn from(put: Put) -> Self {
        Self::own(Method::PUT, put.target, put.body)
    }
}

/// Reason for which a task waits. It is logged once, and again when it changes.
#[derive(Default)]
pub(super) struct Waiting(Option<String>);

impl Waiting {
    pub(super) fn because(&mut self, what: &str, reason: String) {
        if self.0.as_ref() != Some(&reason) {
            tracing::warn!(reason, "{what}");
            self.0 = Some(reason);
        }
    }

    /// Returns true if the task was waiting.
    pub(super) fn end(&mut self) -> bool {
        self.0.take().is_some()
    }
}
