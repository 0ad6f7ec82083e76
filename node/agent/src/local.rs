//! Calls that concern the agent itself. They aren't passed on: `agent/leave` would make a server leave its
//! cluster.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use http::{HeaderMap, Method, Response, StatusCode, request::Parts};
use serde_json::json;
use spine_core::NodeName;
use spine_server::definitions::registrar::DefinitionFiles;
use tokio::{sync::watch, time::timeout};

use super::{
    host::{Presence, text},
    proxy::refusal,
    servers::{ServerRequest, Servers},
    tokens::{TokenKind, Tokens},
};

/// Time for the response of a server.
const ANSWER_TIME: Duration = Duration::from_secs(6);
/// Longest wait of a program's registration for that of its host.
const PRESENCE_TIME: Duration = Duration::from_secs(3);
/// Call by which a server decides whether a client may control this agent.
const CONTROL: &str = "/v1/spine/host/control";
/// Calls of `/v1/agent/` that servers answer for their own machine, and everything below them.
const OF_MACHINE: &[&str] =
    &["/v1/agent/join", "/v1/agent/force-leave", "/v1/agent/host", "/v1/agent/monitor", "/v1/agent/metrics"];

/// Call that the agent answers itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalCall {
    /// Is the agent alive?
    Alive,
    /// Read the definition files again.
    Reload,
    /// Remove the host, and end the agent.
    Leave,
    /// Replace a token. `None` is a kind that agents don't have.
    SetToken(Option<TokenKind>),
    /// The call has another method.
    NeedsPut,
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
        "/v1/agent/reload" => return Some(of_put(LocalCall::Reload)),
        "/v1/agent/leave" => return Some(of_put(LocalCall::Leave)),
        _ => {}
    }
    if let Some(kind) = path.strip_prefix("/v1/agent/token/") {
        return Some(of_put(LocalCall::SetToken(TokenKind::parse(kind))));
    }
    let is_below = |parent: &&&str| {
        let rest = path.strip_prefix(**parent);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    OF_MACHINE.iter().find(is_below).copied().map(LocalCall::NotSupported)
}

/// Parts of the agent that operators control.
pub(super) struct Control {
    pub(super) node: NodeName,
    pub(super) servers: Arc<Servers>,
    pub(super) files: DefinitionFiles,
    pub(super) tokens: Arc<Tokens>,
    pub(super) presence: Arc<watch::Sender<Presence>>,
}

impl Control {
    /// Waits a moment for the registration of the host. Without it, a program that starts together with the
    /// agent couldn't register its service.
    pub(super) async fn await_presence(&self) {
        let mut presence = self.presence.subscribe();
        let is_present = presence.wait_for(|now| *now != Presence::Unknown);
        // After it, a server gives the reason why the request fails.
        let _ = timeout(PRESENCE_TIME, is_present).await;
    }

    /// Answers a call. `headers` has the client's credential.
    pub(super) async fn answer(&self, call: LocalCall, headers: HeaderMap, body: &[u8]) -> Response<Body> {
        match call {
            LocalCall::Alive => refusal(StatusCode::OK, "ok"),
            LocalCall::Reload => {
                let answer = self.put(CONTROL, headers, String::new()).await;
                if answer.status().is_success()
                    && let Err(error) = self.files.reload()
                {
                    return refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string());
                }
                answer
            }
            LocalCall::Leave => {
                let node = json!({ "Node": self.node.as_str() }).to_string();
                let answer = self.put("/v1/catalog/deregister", headers, node).await;
                if answer.status().is_success() {
                    self.presence.send_replace(Presence::Left);
                }
                answer
            }
            LocalCall::SetToken(Some(kind)) => {
                let answer = self.put(CONTROL, headers, String::new()).await;
                if answer.status().is_success()
                    && let Err(text) = self.tokens.set(kind, body)
                {
                    return refusal(StatusCode::BAD_REQUEST, text);
                }
                answer
            }
            LocalCall::SetToken(None) => refusal(
                StatusCode::NOT_IMPLEMENTED,
                "not supported: a host agent has the tokens default, agent and config_file_service_registration",
            ),
            LocalCall::NeedsPut => refusal(StatusCode::METHOD_NOT_ALLOWED, "this call needs PUT"),
            LocalCall::NotSupported(call) => {
                let text = format!("not supported by host agents: {call}. Ask a server");
                refusal(StatusCode::NOT_IMPLEMENTED, &text)
            }
        }
    }

    /// Sends a request with the client's credential, so that a server decides whether the client may do that.
    async fn put(&self, path: &str, headers: HeaderMap, body: String) -> Response<Body> {
        let request = ServerRequest {
            method: Method::PUT,
            target: path.to_owned(),
            headers,
            body: body.into(),
            within: ANSWER_TIME,
        };
        match self.servers.send(&request).await {
            Ok(answer) if answer.status.is_success() => refusal(StatusCode::OK, ""),
            Ok(answer) => refusal(answer.status, &text(&answer)),
            Err(error) => refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        }
    }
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
        for below in
            ["/v1/agent/force-leave/s1", "/v1/agent/join/10.0.0.1", "/v1/agent/metrics?format=prometheus"]
        {
            assert!(matches!(local("PUT", below), Some(LocalCall::NotSupported(_))), "{below}");
        }
        for passed_on in
            ["/v1/agent/services", "/v1/agent/self", "/v1/agent/check/pass/leave", "/v1/kv/v1/agent/leave"]
        {
            assert_eq!(local("PUT", passed_on), None, "{passed_on}");
        }
    }
}
