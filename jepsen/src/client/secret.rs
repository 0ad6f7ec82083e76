//! Secrets through the native API and Consul's port.

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{Method, StatusCode};
use serde::Deserialize;

use super::{
    Consul, Failure, Native,
    consul::{decode, mode, send, success},
    lease::written,
    text,
};
use crate::history::{Response, Row, SecretAction};

impl Native {
    pub(super) async fn secret(&self, name: &str, action: &SecretAction) -> Result<Response, Failure> {
        match action {
            SecretAction::Put(value) => {
                Ok(written(true, Some(self.client().secrets.put(name, value.clone()).await?)))
            }
            SecretAction::Get { version, stale, .. } => {
                let found = self.reader(*stale).secrets.get(name, *version).await?;
                let row = found.map(|found| row(name, found.version, &found.value));
                Ok(Response::Row { row, applied: None })
            }
        }
    }
}

/// Version of a secret. The response to a write has no value.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SecretVersion {
    version: u64,
    #[serde(default)]
    value: String,
}

impl Consul {
    pub(super) async fn secret(&self, name: &str, action: &SecretAction) -> Result<Response, Failure> {
        let path = format!("/spine/secret/{name}");
        match action {
            SecretAction::Put(value) => {
                let body = success(send(self.request(Method::PUT, &path).body(value.clone())).await?)?;
                Ok(written(true, Some(decode::<SecretVersion>(StatusCode::OK, &body)?.version)))
            }
            SecretAction::Get { version, stale, .. } => {
                let version = version.map_or_default(|number| format!("&version={number}"));
                let path = format!("{path}?{}{version}", mode(*stale));
                let (status, _, body) = send(self.request(Method::GET, &path)).await?;
                if status == StatusCode::NOT_FOUND {
                    return Ok(Response::Row { row: None, applied: None });
                }
                let SecretVersion { version, value } = decode(status, &body)?;
                let value =
                    BASE64_STANDARD.decode(value).map_err(|error| Failure::Fail(error.to_string()))?;
                Ok(Response::Row { row: Some(row(name, version, &value)), applied: None })
            }
        }
    }
}

fn row(name: &str, version: u64, value: &[u8]) -> Row {
    Row { key: name.to_owned(), value: text(value), modify: version }
}
