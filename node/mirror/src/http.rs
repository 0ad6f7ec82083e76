//! HTTP client of the old registry.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode, Url, redirect};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;
use spine_net::{Authorities, ClientTls};

use crate::{Error, Result};

/// Time for which a watch or a blocking query waits for a change. Then it is sent again, which finds out a
/// server that hangs.
pub(crate) const WATCH_TIME: Duration = Duration::from_secs(10);
/// Silence after which a request has failed.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// Characters of a refusal that an error repeats.
const REFUSAL_CHARS_MAX: usize = 300;

/// Certificates for TLS with the old registry, in PEM format.
#[derive(Default)]
pub struct TlsPem {
    /// CAs that sign its certificate. `None`: those of this machine.
    pub ca: Option<Vec<u8>>,
    /// Certificate and private key of the mirror.
    pub identity: Option<Vec<u8>>,
}

/// Client of one server.
pub(crate) struct Http {
    client: Client,
    /// The same without the mirror's certificate. `None` if it has none.
    without_certificate: Option<Client>,
    /// URL without a slash at its end.
    base: String,
}

impl Http {
    pub(crate) fn new(address: &str, default_port: u16, tls: &TlsPem) -> Result<Self> {
        let base = base_url(address, default_port, tls.ca.is_some() || tls.identity.is_some())?;
        let unusable =
            |error| Error::Usage(format!("a certificate or key for the old registry can't be used: {error}"));
        let trusting = || -> Result<ClientTls> {
            Ok(ClientTls::trusting(match &tls.ca {
                Some(ca) => Authorities::none().with_pem(ca).map_err(unusable)?,
                // A machine without CAs, such as a small container, can still use plain text.
                None if base.starts_with("http:") => Authorities::none(),
                None => Authorities::of_machine(),
            }))
        };
        let plain = client(trusting()?)?;
        let Some(identity) = &tls.identity else {
            return Ok(Self { client: plain, without_certificate: None, base });
        };
        let client = client(trusting()?.showing_pem(identity).map_err(unusable)?)?;
        Ok(Self { client, without_certificate: Some(plain), base })
    }

    pub(crate) fn base(&self) -> &str {
        &self.base
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.base))
    }

    /// Sends a request without the mirror's certificate. `None` if the server demands a certificate or another
    /// credential for it.
    pub(crate) async fn send_anonymously(
        &self,
        method: Method,
        path: &str,
        complete: impl FnOnce(RequestBuilder) -> RequestBuilder,
    ) -> Result<Option<Response>> {
        let client = self.without_certificate.as_ref().unwrap_or(&self.client);
        match complete(client.request(method, format!("{}{path}", self.base))).send().await {
            Ok(response) if matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                // The connection is used again only if the body was read.
                response.bytes().await?;
                Ok(None)
            }
            Ok(response) => Ok(Some(response)),
            // A refused handshake shows as an alert, a reset or a closed connection. A mistake here publishes nothing.
            Err(error) if self.without_certificate.is_some() && !error.is_timeout() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn client(tls: ClientTls) -> reqwest::Result<Client> {
    Client::builder()
        .tls_backend_preconfigured(tls.offering(&["http/1.1"]))
        .connect_timeout(CONNECT_TIME)
        .read_timeout(SILENCE_MAX)
        // The credential is for this server alone.
        .redirect(redirect::Policy::none())
        .no_proxy()
        .build()
}

/// Completes `HOST`, `HOST:PORT` or a URL. An error doesn't repeat the address, which may hold a password.
fn base_url(address: &str, default_port: u16, has_tls: bool) -> Result<String> {
    let scheme = if has_tls { "https" } else { "http" };
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let complete = if address.contains("://") {
        address.to_owned()
    } else if has_port {
        format!("{scheme}://{address}")
    } else {
        format!("{scheme}://{address}:{default_port}")
    };
    let is_plain = |url: &Url| url.username().is_empty() && url.password().is_none() && url.query().is_none();
    match Url::parse(&complete) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && is_plain(&url) => {
            Ok(url.as_str().trim_end_matches('/').to_owned())
        }
        _ => Err(Error::Usage(format!(
            "the address of the old registry must be one URL without credentials, such as http://HOST:{default_port}"
        ))),
    }
}

/// Turns a response that reports no success into an error.
pub(crate) async fn successful(response: Response) -> Result<Response> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let text = message(&response.text().await?);
    Err(Error::Refused { status, text })
}

/// Message in the body of a refusal, as one line. Empty if the body is a web page, or JSON without a message.
pub(crate) fn message(body: &str) -> String {
    let json = serde_json::from_str::<Value>(body).ok();
    let text = match &json {
        // etcd's calls and streams, its older releases, and Consul's transactions.
        Some(json) => ["/message", "/error/message", "/error", "/Errors/0/What", ""]
            .iter()
            .find_map(|path| json.pointer(path)?.as_str())
            .unwrap_or_default(),
        None if body.trim_start().starts_with('<') => "",
        None => body,
    };
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    text.trim().chars().take(REFUSAL_CHARS_MAX).map(printable).collect()
}

/// Decodes the body of a successful response.
pub(crate) async fn json<T: DeserializeOwned>(response: Response) -> Result<T> {
    Ok(serde_json::from_slice(&successful(response).await?.bytes().await?)?)
}

pub(crate) fn to_base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Decodes a field in base64. `null` is empty.
pub(crate) fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_text_with_advice() {
        for (status, body, expected) in [
            (
                400,
                r#"{"error":"etcdserver: user name is empty","code":3,"message":"etcdserver: user name is empty"}"#,
                "400 Bad Request: etcdserver: user name is empty; etcd has authentication enabled, so set ETCDCTL_USER or \
                 --old-user to NAME:PASSWORD",
            ),
            (
                503,
                r#"{"error":{"grpc_code":14,"message":"etcdserver: no leader"}}"#,
                "503 Service Unavailable: etcdserver: no leader; check its health and its log",
            ),
            (
                409,
                r#"{"Results":null,"Errors":[{"OpIndex":0,"What":"Permission denied"}]}"#,
                "409 Conflict: Permission denied; give the token in CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE that right",
            ),
            (404, "<html>\n</html>", "404 Not Found; check its kind and URL"),
            (401, "one\ntwo\n", "401 Unauthorized: one two; check the mirror's credential for it"),
        ] {
            let error = Error::Refused { status: StatusCode::from_u16(status).unwrap(), text: message(body) };
            assert_eq!(error.to_string(), format!("the old registry answers {expected}"));
        }
    }

    #[test]
    fn addresses_are_completed() {
        for (given, expected) in [
            ("consul", "http://consul:8500"),
            ("consul:18500", "http://consul:18500"),
            ("[::1]", "http://[::1]:8500"),
            ("https://proxy/consul/", "https://proxy/consul"),
        ] {
            assert_eq!(base_url(given, 8500, false).unwrap(), expected);
        }
        assert_eq!(base_url("a:8501", 8500, true).unwrap(), "https://a:8501");
    }

    #[test]
    fn credentials_in_an_address_are_refused_and_not_shown() {
        for given in ["http://me:hunter2@a", "a:1?token=hunter2", "unix:///hunter2", "a:1,b:2", ""] {
            assert!(!base_url(given, 8500, false).unwrap_err().to_string().contains("hunter2"));
        }
    }
}
