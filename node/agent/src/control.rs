//! Calls that concern the agent itself. They aren't passed on: `agent/leave` would make a server leave its
//! cluster.

use axum::{Json, body::Body, response::IntoResponse};
use http::{Method, Response, StatusCode, request::Parts};
use serde_json::json;
use spine_consul::{AtAgent, Classified, classify, host::path};
use spine_server::definitions::{DefinitionError, Definitions};
use tokio::time::Instant;

use super::{
    copy,
    host::Host,
    lease::Presence,
    offers::{Offers, Right, Row},
    proxy::{deferred, own_refusal, refusal, response},
    servers::{Answer, NoAnswer, ServerRequest},
    statements::Inquiry,
    sync::{self, Removals},
    tokens::{Token, TokenHash, TokenKind},
};

/// Call that the agent answers itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalCall {
    /// Is the agent alive?
    Alive,
    /// Show the state and the use of the copy.
    ShowCopy,
    /// Read the definition files again.
    Reload,
    /// Remove the host, and end the agent.
    Leave,
    /// Replace a token. `None` is a kind that agents don't have.
    SetToken(Option<TokenKind>),
    /// The call has another method.
    NeedsPut,
    /// Another agent takes this one for a server.
    Join,
    /// Only servers have this call.
    NotSupported(&'static str),
}

/// Returns the call if the agent has to answer it itself.
pub(super) fn call(request: &Parts) -> Option<LocalCall> {
    let path = request.uri.path();
    let of_put = |call| {
        if request.method == Method::PUT { call } else { LocalCall::NeedsPut }
    };
    match path {
        "/livez" => return Some(LocalCall::Alive),
        copy::STATUS_PATH if request.method == Method::GET => return Some(LocalCall::ShowCopy),
        path::REGISTER => return Some(LocalCall::Join),
        "/v1/agent/reload" => return Some(of_put(LocalCall::Reload)),
        "/v1/agent/leave" => return Some(of_put(LocalCall::Leave)),
        _ => {}
    }
    if let Some(kind) = path.strip_prefix("/v1/agent/token/") {
        return Some(of_put(LocalCall::SetToken(TokenKind::parse(kind))));
    }
    let Classified { class, route, .. } = classify(&request.method, path);
    (class.at_agent == AtAgent::NotSupported).then(|| LocalCall::NotSupported(route.trim_end_matches('/')))
}

/// Result of a reload that wasn't refused.
pub(super) enum Reloaded {
    Applied,
    /// The agent has the definitions, and no server has them yet.
    Deferred,
}

impl Host {
    /// Answers a call of a client with this token.
    pub(super) async fn control(
        &self,
        call: LocalCall,
        token: Option<&Token>,
        body: &[u8],
    ) -> Response<Body> {
        if matches!(call, LocalCall::Reload | LocalCall::SetToken(Some(_)))
            && let Some(refusal) = self.refusal_of_control(token).await
        {
            return refusal;
        }
        if call == LocalCall::Reload
            && let Some(refusal) = self.refusal_of_host()
        {
            return own_refusal(&refusal);
        }
        let done = || refusal(StatusCode::OK, "");
        match call {
            LocalCall::Alive => refusal(StatusCode::OK, "ok"),
            LocalCall::ShowCopy => Json(self.servers.copies.table().status(Instant::now())).into_response(),
            LocalCall::Reload => match async { self.apply_definitions(self.files.read()?).await }.await {
                Ok(Reloaded::Applied) => done(),
                Ok(Reloaded::Deferred) => deferred(),
                Err(error) => refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
            },
            LocalCall::Leave => match self.remove_node(token).await {
                Ok(answer) if answer.status.is_success() => {
                    self.store.change(|stored| stored.offers = Offers::default());
                    let erased = self.store.flush().await;
                    self.has_left.send_replace(true);
                    erased.map_or_else(
                        |error| {
                            refusal(
                                StatusCode::INTERNAL_SERVER_ERROR,
                                &format!("can't erase the store: {error}"),
                            )
                        },
                        |()| done(),
                    )
                }
                outcome => response(outcome),
            },
            LocalCall::SetToken(Some(kind)) => match self.tokens.set(kind, body) {
                Ok(()) => done(),
                Err(text) => refusal(StatusCode::BAD_REQUEST, text),
            },
            LocalCall::SetToken(None) => refusal(
                StatusCode::NOT_IMPLEMENTED,
                "not supported: a host agent has the tokens default, agent and config_file_service_registration",
            ),
            LocalCall::NeedsPut => refusal(StatusCode::METHOD_NOT_ALLOWED, "this call needs PUT"),
            LocalCall::Join => refusal(
                StatusCode::NOT_IMPLEMENTED,
                "--join leads to another host agent; give it a server's address",
            ),
            LocalCall::NotSupported(call) => {
                let text = format!("not supported by host agents: {call}. Ask a server");
                refusal(StatusCode::NOT_IMPLEMENTED, &text)
            }
        }
    }

    /// Lets a server decide whether a client may control the agent. Without one, its last decision holds.
    async fn refusal_of_control(&self, token: Option<&Token>) -> Option<Response<Body>> {
        let hash = TokenHash::of(token);
        let was_allowed = self.store.get().rights.allows(&hash, &Right::Agent, self.clock.wall());
        if was_allowed && self.servers.are_lost() {
            return None;
        }
        let mut request = ServerRequest::own(Method::PUT, path::CONTROL, "");
        let inquiry = Inquiry::attach(&mut request, hash, vec![Right::Agent]);
        let outcome = self.call_as(token, request).await;
        if let Ok(answer) = &outcome {
            self.learn_rights(&inquiry, answer);
        }
        match outcome {
            Ok(answer) if answer.status.is_success() => None,
            Ok(answer) if !answer.verdict().is_transient() => Some(response(Ok(answer))),
            Ok(_) | Err(_) if was_allowed => None,
            Ok(answer) => Some(response(Ok(answer))),
            Err(error) => Some(response(Err(NoAnswer::Unreachable(error.cause().clone())))),
        }
    }

    /// Removes the host's node with everything on it. After that the agent registers nothing.
    pub(super) async fn remove_node(&self, token: Option<&Token>) -> Result<Answer, NoAnswer> {
        // This read needs the same right. A stranger must not get the locks, for which everything else waits.
        let allowed = self.call_as(token, ServerRequest::own(Method::GET, path::STATE, "")).await?;
        if !allowed.status.is_success() {
            return Ok(allowed);
        }
        let _lock = self.sync_lock.write().await;
        let _leaving = self.leaving.lock().await;
        if let Presence::Refused { status, reason } = &*self.presence.borrow()
            && *status != StatusCode::FORBIDDEN
        {
            return Err(NoAnswer::Unreachable(format!("the node may be another host's: {reason}").into()));
        }
        let node = json!({ "Node": self.name.as_str() }).to_string();
        let answer =
            self.call_as(token, ServerRequest::own(Method::PUT, "/v1/catalog/deregister", node)).await?;
        if answer.status.is_success() {
            self.presence.send_replace(Presence::Left);
        }
        Ok(answer)
    }

    /// Makes the catalog follow new definitions. If the cluster refuses one, the earlier ones return.
    pub(super) async fn apply_definitions(
        &self,
        definitions: Definitions,
    ) -> Result<Reloaded, DefinitionError> {
        let lock = self.sync_lock.write().await;
        let before = self.store.get();
        self.store.change(|stored| stored.offers.apply_files(&definitions));
        self.pauses.lock().end_all();
        let round = if self.servers.may_have_leader() {
            sync::round(self, &lock, Removals::UnlessFileRefused).await.ok()
        } else {
            None
        };
        if let Some(Some((row, reason))) = round {
            self.store.change(|stored| stored.offers.roll_back(&before.offers));
            // What this round can't send, the next one does.
            let _ = sync::round(self, &lock, Removals::Always).await;
            let problem = format!("the cluster refuses the {row}: {reason}");
            return Err(DefinitionError::Invalid { path: file_of(&definitions, &row), problem });
        }
        // Failures are logged, and the files themselves are read again at the next start.
        let _ = self.store.flush().await;
        if let Err(error) = self.files.accept(&definitions) {
            tracing::error!(%error, "can't keep the last good form of the definition files");
        }
        if self.definitions.borrow().settings != definitions.settings {
            tracing::warn!("the files have other settings for the agent now; restart it to use them");
        }
        self.definitions.send_replace(definitions.into());
        Ok(if round.is_some() { Reloaded::Applied } else { Reloaded::Deferred })
    }
}

fn file_of(definitions: &Definitions, row: &Row) -> std::path::PathBuf {
    let file = match row {
        Row::Service(id) => {
            definitions.services.iter().find(|it| it.offer.service.id == *id).map(|it| &it.file)
        }
        Row::Check(id) => {
            definitions.checks.iter().find(|it| it.offer.definition.id == *id).map(|it| &it.file)
        }
    };
    file.cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn local(method: &str, path: &str) -> Option<LocalCall> {
        let request = Request::builder().method(method).uri(path).body(()).unwrap();
        call(&request.into_parts().0)
    }

    #[test]
    fn calls_about_the_machine_stay_here() {
        assert_eq!(local("PUT", "/v1/agent/leave"), Some(LocalCall::Leave));
        assert_eq!(local("GET", "/v1/agent/leave"), Some(LocalCall::NeedsPut));
        assert_eq!(local("PUT", "/v1/spine/host"), Some(LocalCall::Join));
        for (method, below) in [
            ("PUT", "/v1/agent/force-leave/s1"),
            ("PUT", "/v1/agent/join/10.0.0.1"),
            ("GET", "/v1/agent/metrics?format=prometheus"),
        ] {
            assert!(matches!(local(method, below), Some(LocalCall::NotSupported(_))), "{below}");
        }
        for passed_on in
            ["/v1/agent/services", "/v1/agent/self", "/v1/agent/check/pass/leave", "/v1/kv/v1/agent/leave"]
        {
            assert_eq!(local("PUT", passed_on), None, "{passed_on}");
        }
    }
}
