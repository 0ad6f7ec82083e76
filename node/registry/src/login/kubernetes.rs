//! Service accounts of Kubernetes: its API verifies their tokens.

use std::{collections::HashMap, sync::Arc};

use serde::Deserialize;
use serde_json::json;
use url::Url;

use super::{Identity, LoginHost, LoginRequest, method::KubernetesConfig};
use crate::{access::IdentityError, limits::JWT_BYTES_MAX};

/// Annotation of a service account that names the service, if it differs from the account. It is that of
/// Consul.
const SERVICE_NAME: &str = "consul.hashicorp.com/service-name";

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReview {
    status: ReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    user: User,
    audiences: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
    uid: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceAccount {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    annotations: HashMap<String, String>,
}

/// Has the Kubernetes API verify the token of a service account.
///
/// # Errors
/// The token isn't valid, or the API can't be asked.
pub(super) async fn verify(
    config: &KubernetesConfig,
    host: &dyn LoginHost,
    token: &str,
) -> Result<Identity, IdentityError> {
    if token.len() > JWT_BYTES_MAX {
        let text = format!("it has {} bytes, at most {JWT_BYTES_MAX} are allowed", token.len());
        return Err(IdentityError::Malformed(text));
    }
    let own_token = host.kubernetes_token().map_err(IdentityError::Unavailable)?;
    let own_token = own_token.ok_or_else(|| {
        let text = "this server has no token for the Kubernetes API; start it with --kubernetes-token-file";
        IdentityError::Unavailable(text.into())
    })?;
    let send = |url: Url, body| {
        host.send(LoginRequest { url, ca: config.ca.clone(), bearer: Some(own_token.clone()), body })
    };
    let review = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": { "token": token, "audiences": config.audiences },
    });
    let url = below(&config.host, &["apis", "authentication.k8s.io", "v1", "tokenreviews"]);
    let answer = send(url, Some(review.to_string().into())).await.map_err(|error| unavailable(&error))?;
    let TokenReview { status } =
        serde_json::from_slice(&answer).map_err(|_| unavailable("the response isn't a TokenReview"))?;
    if !status.authenticated {
        // The status has a text of Kubernetes, which may quote the token.
        return Err(IdentityError::Unacceptable("Kubernetes says that it isn't valid".into()));
    }
    // An authenticator that knows no audiences accepts the token for the Kubernetes API, and names none.
    if !config.audiences.is_empty() && !status.audiences.iter().any(|one| config.audiences.contains(one)) {
        return Err(IdentityError::Unacceptable("it has none of the auth method's audiences".into()));
    }
    let User { username, uid } = status.user;
    let account = username.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
    let Some((namespace, name)) = account.filter(|(_, name)| !name.contains(':')) else {
        return Err(IdentityError::Unacceptable("it isn't the token of a service account".into()));
    };
    let url = below(&config.host, &["api", "v1", "namespaces", namespace, "serviceaccounts", name]);
    let answer = send(url, None).await.map_err(|error| unavailable(&error))?;
    let ServiceAccount { metadata } =
        serde_json::from_slice(&answer).map_err(|_| unavailable("the response isn't a ServiceAccount"))?;
    let name = metadata.annotations.get(SERVICE_NAME).map_or(name, String::as_str);
    let variables = [("namespace", namespace), ("name", name), ("uid", &uid)];
    Ok(Identity {
        fields: json!({ "serviceaccount": HashMap::from(variables) }),
        variables: variables
            .map(|(field, value)| (format!("serviceaccount.{field}"), Some(value.to_owned())))
            .into(),
        subject: Arc::from(username.as_str()),
        unverified: Vec::new(),
        not_before: None,
        expires: None,
    })
}

/// Address below that of the API.
fn below(host: &Url, path: &[&str]) -> Url {
    let mut url = host.clone();
    if let Ok(mut segments) = url.path_segments_mut() {
        segments.pop_if_empty().extend(path);
    }
    url
}

fn unavailable(error: &str) -> IdentityError {
    IdentityError::Unavailable(format!("can't ask the Kubernetes API: {error}"))
}
