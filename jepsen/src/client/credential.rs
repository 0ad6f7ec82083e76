//! Credentials for one set of keys: tokens of Consul's ACL, and signed grants.

use std::path::{Path, PathBuf};

use rand::random;
use reqwest::Method;
use serde_json::json;

use super::{
    Consul, Failure, Native, NodeClient,
    backup::spine,
    consul::{send, success},
    uuid,
};
use crate::{
    access::Access,
    governance::AUTHORITY_KEY,
    history::{Dialect, Response},
};

/// Credential that allows additions to one set.
#[derive(Debug)]
pub(crate) struct Credential {
    /// Accessor id of a token, or file of a grant.
    pub(crate) id: String,
    /// Secret that clients send.
    pub(crate) secret: String,
}

impl Credential {
    /// Creates a credential for `set`: a token with Consul's API, or a grant, which is signed without a
    /// server. `directory` is that of the run.
    pub(crate) async fn create(
        node: &NodeClient,
        dialect: Dialect,
        set: &str,
        directory: &Path,
    ) -> Result<Self, Failure> {
        match dialect {
            Dialect::Consul => node.consul.create_token(set).await,
            Dialect::Native | Dialect::Etcd => issue_grant(set, directory).await,
        }
    }
}

impl Consul {
    async fn create_token(&self, set: &str) -> Result<Credential, Failure> {
        let (id, secret) = (new_uuid(), new_uuid());
        let rules = format!("key_prefix \"{set}\" {{ policy = \"write\" }}");
        let policy = json!({ "Name": format!("writers-{id}"), "Rules": rules });
        self.put_json("/acl/policy", &policy).await?;
        let token = json!({ "AccessorID": id, "SecretID": secret, "Policies": [{ "Name": policy["Name"] }] });
        self.put_json("/acl/token", &token).await?;
        Ok(Credential { id, secret })
    }

    pub(crate) async fn put_json(&self, path: &str, body: &serde_json::Value) -> Result<(), Failure> {
        let request = self.request(Method::PUT, path).body(body.to_string());
        success(send(request).await?).map(drop)
    }

    pub(super) async fn delete_token(&self, accessor: &str) -> Result<Response, Failure> {
        let request = self.request(Method::DELETE, &format!("/acl/token/{accessor}"));
        // Status 404 means that an earlier request has deleted the token: `send` accepts it.
        send(request).await?;
        Ok(revoked(None))
    }
}

fn new_uuid() -> String {
    uuid(&random::<[u8; 16]>())
}

async fn issue_grant(set: &str, directory: &Path) -> Result<Credential, Failure> {
    let key = directory.join(AUTHORITY_KEY);
    let rule = format!("key:{set}");
    let arguments = ["grant", "issue", "--subject", "writers", "--ttl", "1h", "--write", &rule];
    let secret = spine(&Access::default(), &[&arguments[..], &["--authority"]].concat(), &[&key])
        .await
        .map_err(Failure::Fail)?;
    let file = directory.join(format!("{}.grant", set.replace('/', "-")));
    std::fs::write(&file, &secret).map_err(|error| Failure::Fail(error.to_string()))?;
    Ok(Credential { id: file.to_string_lossy().into_owned(), secret })
}

impl Native {
    pub(super) async fn revoke_grant(&self, file: &str) -> Result<Response, Failure> {
        let address = self.access.url(self.address());
        let arguments = ["grant", "revoke", "--addr", &address, "--file"];
        let said =
            spine(&self.access, &arguments, &[&PathBuf::from(file)]).await.map_err(Failure::Unknown)?;
        let index = said.strip_prefix("revoked at index ").and_then(|rest| rest.split(':').next());
        let index = index.and_then(|index| index.parse().ok());
        Ok(revoked(Some(index.ok_or_else(|| Failure::Unknown(said.clone()))?)))
    }
}

fn revoked(index: Option<u64>) -> Response {
    Response::Written { done: true, index }
}
