//! Client of Consul's HTTP API. It uses no Consul library, so the history contains exactly what the server
//! responds.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::{Failure, INSTANCE_HOST, member_key, members, native::CONNECT_WITHIN};
use crate::{
    endpoint::Endpoint,
    history::{Call, Response, Row},
};

/// Time for a blocking query beyond its wait: for the random part of the wait, up to a sixteenth, and for the
/// network.
const WAIT_GRACE: Duration = Duration::from_secs(6);

/// HTTP client of one server.
#[derive(Clone, Debug)]
pub struct Consul {
    http: Client,
    base: String,
    deadline: Duration,
    /// True if a read without a mode must be linearizable. An agent may answer it with an earlier response.
    is_server: bool,
}

impl Consul {
    pub(crate) fn new(endpoint: &Endpoint, deadline: Duration) -> Self {
        let Endpoint { access, http: address, .. } = endpoint;
        let http = access.consul().connect_timeout(CONNECT_WITHIN).build().expect("the CA was read before");
        // Of all that offer Consul's API, only Spine's servers offer etcd's as well.
        Self {
            http,
            base: format!("{}/v1", access.url(*address)),
            deadline,
            is_server: endpoint.etcd.is_some(),
        }
    }

    pub(crate) async fn perform(&self, call: &Call) -> Result<Response, Failure> {
        match call {
            Call::Read { key, stale } => {
                let mode = if self.is_server && !stale { "" } else { mode(*stale) };
                let rows = self.rows(&format!("/kv/{key}?{mode}")).await?.1;
                Ok(Response::Row { row: rows.into_iter().next(), applied: None })
            }
            Call::Write { key, value } => self.put(&format!("/kv/{key}"), value.clone()).await,
            Call::Cas { key, expect, value } => {
                self.put(&format!("/kv/{key}?cas={}", expect.index), value.clone()).await
            }
            Call::Delete { key } => self.delete(&format!("/kv/{key}")).await,
            Call::DeletePrefix { prefix } => self.delete(&format!("/kv/{prefix}?recurse")).await,
            Call::List { prefix, stale } => {
                let rows = self.rows(&format!("/kv/{prefix}?recurse&{}", mode(*stale))).await?.1;
                Ok(Response::Rows { rows, applied: None })
            }
            Call::Block { key, recurse, index, wait_ms, .. } => {
                self.block(key, *recurse, *index, *wait_ms).await
            }
            Call::Add { set, member } => {
                self.put(&format!("/kv/{}", member_key(set, *member)), member.to_string()).await
            }
            Call::Members { set, stale, .. } => self.members(set, *stale).await,
            Call::RegisterInstance { service, id, address, interval_ms, timeout_ms, failures } => {
                let body = json!({
                    "Name": service, "ID": id, "Address": INSTANCE_HOST, "Port": address.port(),
                    "Check": {
                        "HTTP": format!("http://{address}/health"),
                        "Interval": format!("{interval_ms}ms"), "Timeout": format!("{timeout_ms}ms"),
                        "FailuresBeforeCritical": failures,
                    },
                });
                self.agent("/agent/service/register", body.to_string()).await
            }
            Call::DeregisterInstance { id, .. } => {
                self.agent(&format!("/agent/service/deregister/{id}"), String::new()).await
            }
            Call::Passing { service, stale } => self.passing(service, *stale).await,
            Call::Transact(transaction) => self.transact(transaction).await,
            Call::RevokeCredential { credential, .. } => self.delete_token(credential).await,
            Call::Secret { name, action } => self.secret(name, action).await,
            Call::Mesh { .. } | Call::Hosts { .. } | Call::Tenant(_) => {
                Err(Failure::Fail("the workload sends this itself".to_owned()))
            }
            Call::Save { .. } => {
                Err(Failure::Fail("Consul's API has no snapshots here: use the native API".to_owned()))
            }
            Call::Grant { .. }
            | Call::Renew { .. }
            | Call::Revoke { .. }
            | Call::Alive { .. }
            | Call::Attach { .. }
            | Call::Acquire { .. }
            | Call::Release { .. } => self.perform_lease_call(call).await,
        }
    }

    pub(super) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.base)).timeout(self.deadline)
    }

    /// Sends a request for which there is no [`Call`]. Returns index and body of its successful response.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(Option<u64>, String), Failure> {
        let response = send(self.request(method, path).body(body)).await?;
        Ok((response.1, success(response)?))
    }

    /// Reads the rows of keys, and the index of the response. Status 404 means that there are no rows.
    async fn rows(&self, path: &str) -> Result<(Option<u64>, Vec<Row>), Failure> {
        let (status, index, body) = send(self.request(Method::GET, path)).await?;
        Ok((index, rows(status, &body)?))
    }

    pub(super) async fn put(&self, path: &str, value: String) -> Result<Response, Failure> {
        let body = success(send(self.request(Method::PUT, path).body(value)).await?)?;
        let done = parse_bool(&body)?;
        Ok(Response::Written { done, index: None })
    }

    async fn delete(&self, path: &str) -> Result<Response, Failure> {
        let body = success(send(self.request(Method::DELETE, path)).await?)?;
        if !parse_bool(&body)? {
            return Err(Failure::Unknown(format!("the answer to a deletion is {body:?}")));
        }
        Ok(Response::Deleted { count: None, index: None })
    }

    async fn block(&self, key: &str, recurse: bool, index: u64, wait_ms: u64) -> Result<Response, Failure> {
        let recurse = if recurse { "&recurse" } else { "" };
        let path = format!("/kv/{key}?index={index}&wait={wait_ms}ms{recurse}");
        let wait = Duration::from_millis(wait_ms);
        let request = self.request(Method::GET, &path).timeout(wait * 2 + WAIT_GRACE);
        let (status, index, body) = send(request).await?;
        Ok(Response::Changed {
            rows: rows(status, &body)?,
            index: index.ok_or_else(|| Failure::Fail("a response without X-Consul-Index".to_owned()))?,
        })
    }

    async fn members(&self, set: &str, stale: bool) -> Result<Response, Failure> {
        let path = format!("/kv/{set}?keys&{}", mode(stale));
        let (status, _, body) = send(self.request(Method::GET, &path)).await?;
        let keys: Vec<String> = match status {
            StatusCode::NOT_FOUND => Vec::new(),
            status => decode(status, &body)?,
        };
        Ok(Response::Members { members: members(set, keys.into_iter()), applied: None })
    }

    async fn agent(&self, path: &str, body: String) -> Result<Response, Failure> {
        success(send(self.request(Method::PUT, path).body(body)).await?)?;
        Ok(Response::Registered { index: None })
    }

    async fn passing(&self, service: &str, stale: bool) -> Result<Response, Failure> {
        let path = format!("/health/service/{service}?passing&{}", mode(stale));
        let (status, _, body) = send(self.request(Method::GET, &path)).await?;
        let entries: Vec<HealthEntry> = decode(status, &body)?;
        let mut ids: Vec<String> = entries.into_iter().map(|entry| entry.service.id).collect();
        ids.sort_unstable();
        Ok(Response::Passing { ids })
    }
}

/// Row of a key, as Consul's API returns it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulRow {
    key: String,
    value: Option<String>,
    modify_index: u64,
}

/// An entry of `/v1/health/service`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthEntry {
    service: Service,
}

#[derive(Deserialize)]
struct Service {
    #[serde(rename = "ID")]
    id: String,
}

/// Returns the query parameter for the consistency mode of a read.
pub(super) fn mode(stale: bool) -> &'static str {
    if stale { "stale" } else { "consistent" }
}

/// Sends a request. Returns status, index and body if the response answers the request: with 2xx, or with 404
/// for something that doesn't exist. Every other response is a failure.
pub(super) async fn send(request: RequestBuilder) -> Result<(StatusCode, Option<u64>, String), Failure> {
    let response = request.send().await.map_err(|error| unanswered(&error))?;
    let status = response.status();
    let (index, is_unknown) = (number(&response, "x-consul-index"), says_unknown(&response));
    let body = response.text().await.map_err(|error| unanswered(&error))?;
    if status.is_success() || status == StatusCode::NOT_FOUND {
        return Ok((status, index, body));
    }
    let error = format!("{} {}", status.as_u16(), body.trim());
    let refused = status.is_client_error() || body.trim() == "No cluster leader";
    if refused && !is_unknown { Err(Failure::Fail(error)) } else { Err(Failure::Unknown(error)) }
}

/// Converts an error into a failure. The request may have arrived, unless there was no connection.
fn unanswered(error: &reqwest::Error) -> Failure {
    let text = innermost(error);
    if error.is_connect() { Failure::Fail(text) } else { Failure::Unknown(text) }
}

/// Returns the innermost cause, which tells most: the error of the operating system.
fn innermost(error: &reqwest::Error) -> String {
    let first: &dyn std::error::Error = error;
    std::iter::successors(Some(first), |error| error.source())
        .last()
        .map_or_else(String::new, ToString::to_string)
}

fn number(response: &reqwest::Response, header: &str) -> Option<u64> {
    response.headers().get(header)?.to_str().ok()?.parse().ok()
}

fn says_unknown(response: &reqwest::Response) -> bool {
    let outcome = response.headers().get("x-spine-outcome");
    outcome.is_some_and(|outcome| outcome == "unknown")
}

/// Returns the body of a successful write. Status 404 means that the write was refused.
pub(super) fn success((status, _, body): (StatusCode, Option<u64>, String)) -> Result<String, Failure> {
    if status.is_success() {
        Ok(body)
    } else {
        Err(Failure::Fail(format!("{} {}", status.as_u16(), body.trim())))
    }
}

pub(super) fn parse_bool(body: &str) -> Result<bool, Failure> {
    match body.trim() {
        "true" => Ok(true),
        "false" => Ok(false),
        other => Err(Failure::Unknown(format!("the answer is neither true nor false: {other:?}"))),
    }
}

pub(super) fn decode<T: for<'a> Deserialize<'a>>(status: StatusCode, body: &str) -> Result<T, Failure> {
    serde_json::from_str(body).map_err(|error| Failure::Fail(format!("{} {error}", status.as_u16())))
}

fn rows(status: StatusCode, body: &str) -> Result<Vec<Row>, Failure> {
    if status == StatusCode::NOT_FOUND {
        return Ok(Vec::new());
    }
    let rows: Vec<ConsulRow> = decode(status, body)?;
    rows.into_iter()
        .map(|row| {
            let value = BASE64_STANDARD.decode(row.value.unwrap_or_default());
            let value = value.map_err(|error| Failure::Fail(error.to_string()))?;
            Ok(Row { key: row.key, value: super::native::text(&value), modify: row.modify_index })
        })
        .collect()
}
