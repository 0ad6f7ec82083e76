//! Logins with JWTs. The harness is the identity provider.

use std::time::SystemTime;

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use reqwest::Method;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

use super::churn::{Machine, put, unexpected, until};
use crate::client::{Consul, Failure, NodeClient};

const METHOD: &str = "soak";
const ISSUER: &str = "https://soak.example";
/// DER header of a public Ed25519 key, in base64.
const KEY_HEADER: &str = "MCowBQYDK2VwAyEA";

/// Creates the auth method. It gives each subject the service of its name.
pub(super) async fn create_method(consul: &Consul) -> Result<(), Failure> {
    let public = BASE64_STANDARD.encode(key().public_key());
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{KEY_HEADER}{public}\n-----END PUBLIC KEY-----\n");
    let method = json!({
        "Name": METHOD, "Type": "jwt", "MaxTokenTTL": "8s",
        "Config": { "JWTValidationPubKeys": [pem], "BoundIssuer": ISSUER, "ClaimMappings": { "sub": "sub" } },
    });
    put(consul, "/acl/auth-method", &method).await?;
    let rule = json!({ "AuthMethod": METHOD, "BindType": "service", "BindName": "${value.sub}" });
    put(consul, "/acl/binding-rule", &rule).await
}

/// Uses a new subject's JWT without a login, then logs in, uses the token, and logs out.
pub(super) async fn log_out(at: &Machine, name: &str) -> Result<(), Failure> {
    let jwt = sign(name, name);
    NodeClient::new(&at.endpoint.with_secret(&jwt)).native.client().catalog.resolve(name).await?;
    let holder = log_in(at, &jwt, name).await?;
    holder.exchange(Method::POST, "/acl/logout", String::new()).await?;
    await_refusal(&holder, name).await
}

/// Logs in, and uses the token until it has expired. The subject is always the same, because the cluster
/// keeps the expired token of each subject for a day.
pub(super) async fn let_expire(at: &Machine, name: &str) -> Result<(), Failure> {
    let holder = log_in(at, &sign("resident", name), name).await?;
    await_refusal(&holder, name).await
}

/// Returns a client with the token of a new login, with which it has read a service.
async fn log_in(at: &Machine, jwt: &str, service: &str) -> Result<Consul, Failure> {
    let request = json!({ "AuthMethod": METHOD, "BearerToken": jwt }).to_string();
    let (_, body) = at.client.consul.exchange(Method::POST, "/acl/login", request).await?;
    let token: Value = serde_json::from_str(&body).map_err(unexpected)?;
    let secret = token["SecretID"].as_str().ok_or_else(|| unexpected(&token))?;
    let holder = NodeClient::new(&at.endpoint.with_secret(secret)).consul;
    read(&holder, service).await?;
    Ok(holder)
}

async fn read(holder: &Consul, service: &str) -> Result<(), Failure> {
    holder.exchange(Method::GET, &format!("/catalog/service/{service}"), String::new()).await.map(drop)
}

async fn await_refusal(holder: &Consul, service: &str) -> Result<(), Failure> {
    until(|| async {
        match read(holder, service).await {
            Err(Failure::Fail(error)) if error.starts_with("403") => Ok(true),
            read => read.map(|()| false),
        }
    })
    .await
}

fn sign(subject: &str, id: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let claims = json!({ "iss": ISSUER, "sub": subject, "jti": id, "iat": now, "exp": now + 60 });
    let parts = [json!({ "alg": "EdDSA" }), claims];
    let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(key().sign(signed.as_bytes())))
}

/// Returns the signing key. It protects nothing.
fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any 32 bytes are a seed")
}
