//! Definition files of a server. They pass through its Consul dialect, so they are validated and authorized
//! like the requests of any client.

use async_trait::async_trait;
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
};
use http::{Request, StatusCode};
use spine_replica::Task;
use tower::ServiceExt;

use crate::definitions::registrar::{AgentEndpoints, DefinitionFiles};

/// Keeps the definitions registered on this server's node.
pub(super) fn keep_registered(files: DefinitionFiles, http: Router) -> Task {
    Task::spawn(async move { files.keep_registered(&http).await })
}

#[async_trait]
impl AgentEndpoints for Router {
    async fn put(&self, path: &str, body: String, token: Option<String>) -> Option<(StatusCode, String)> {
        let request = Request::put(path)
            .header("x-consul-token", token.unwrap_or_default())
            .extension(ConnectInfo("definition file"));
        let Ok(request) = request.body(Body::from(body)) else {
            return Some((StatusCode::BAD_REQUEST, "its token isn't valid text".to_owned()));
        };
        let Ok(response) = self.clone().oneshot(request).await;
        let status = response.status();
        let text = to_bytes(response.into_body(), usize::MAX).await.ok()?;
        Some((status, String::from_utf8_lossy(&text).into_owned()))
    }
}
