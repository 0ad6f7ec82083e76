//! Client of the Kubernetes API: lists, watches, and the identity of the cluster.

mod kubeconfig;
mod plugin;
mod session;

use std::{error::Error as _, iter, mem, sync::Arc, time::Duration};

use reqwest::{Response, StatusCode, header::RETRY_AFTER};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::sync::Mutex;

pub use self::kubeconfig::Location;
use self::session::Session;
use crate::{
    Error, Result,
    limits::{PROBLEM_CHARS_MAX, RESPONSE_BYTES_MAX},
    objects::{Metadata, Object, or_default},
};

/// Objects in one page of a list.
const PAGE_OBJECTS: &str = "250";
/// Time after which the server ends a watch. A quiet watch sends nothing, so only its end shows a living server.
const WATCH_SECONDS: &str = "30";

/// Client of one Kubernetes cluster.
pub(crate) struct Api {
    location: Location,
    /// Locked while a new one is made, so that a credential plugin runs once for all lists.
    session: Mutex<Option<Arc<Session>>>,
}

/// All objects of a kind at one version.
pub(crate) struct Listing<T> {
    pub(crate) objects: Vec<T>,
    pub(crate) version: String,
}

/// Change of an object.
pub(crate) enum Change<T> {
    Put(T),
    Deleted(T),
}

/// Open watch.
pub(crate) struct Watch {
    response: Response,
    path: &'static str,
    /// Start of a line whose end hasn't arrived.
    partial: Vec<u8>,
    /// Version after which the next watch continues.
    pub(crate) version: String,
}

/// All fields are required, so that another program's JSON is no empty list.
#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
struct Page<T> {
    kind: String,
    metadata: PageMetadata,
    #[serde(deserialize_with = "or_default")]
    items: Vec<T>,
}

#[derive(Deserialize)]
struct PageMetadata {
    #[serde(rename = "resourceVersion")]
    version: String,
    #[serde(default, rename = "continue")]
    next: String,
}

#[derive(Deserialize)]
struct WatchEvent {
    #[serde(rename = "type")]
    kind: String,
    object: Value,
}

impl Api {
    /// Fails if the kubeconfig can't be read. It sends no request.
    pub(crate) fn new(location: Location) -> Result<Self> {
        Ok(Self { location: location.pinned()?, session: Mutex::default() })
    }

    /// UID of the namespace `kube-system`, which lasts as long as its cluster.
    pub(crate) async fn cluster_uid(&self) -> Result<String> {
        #[derive(Deserialize)]
        struct Namespace {
            metadata: Metadata,
        }
        let path = "/api/v1/namespaces/kube-system";
        let uid = self.read::<Namespace>(path, &[]).await?.metadata.uid;
        if uid.is_empty() { Err(unavailable(path, "it has no UID")) } else { Ok(uid) }
    }

    /// Reads all pages. They name no version, so they are at least as new as every earlier list.
    pub(crate) async fn list<T: Object>(&self) -> Result<Listing<T>> {
        let (mut objects, mut next) = (Vec::new(), String::new());
        loop {
            let page: Page<T> = self.read(T::PATH, &[("limit", PAGE_OBJECTS), ("continue", &next)]).await?;
            if page.kind.strip_suffix("List") != Some(T::KIND) || page.metadata.version.is_empty() {
                return Err(unavailable(T::PATH, "the response isn't that list"));
            }
            objects.extend(page.items);
            if page.metadata.next.is_empty() {
                return Ok(Listing { objects, version: page.metadata.version });
            }
            if mem::replace(&mut next, page.metadata.next) == next {
                return Err(unavailable(T::PATH, "a page is repeated"));
            }
        }
    }

    /// Opens a watch of the changes after a version.
    pub(crate) async fn watch<T: Object>(&self, version: String) -> Result<Watch> {
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", WATCH_SECONDS),
            ("resourceVersion", &version),
        ];
        let response = self.get(T::PATH, &query).await?;
        Ok(Watch { response, path: T::PATH, partial: Vec::new(), version })
    }

    async fn read<T: DeserializeOwned>(&self, path: &str, query: &[(&str, &str)]) -> Result<T> {
        let body = body_of(self.get(path, query).await?, path).await?;
        serde_json::from_slice(&body).map_err(|error| unavailable(path, &error.to_string()))
    }

    async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Response> {
        let sent = self.session().await?.get(path, query).send().await;
        let is_unauthorized =
            sent.as_ref().is_ok_and(|response| response.status() == StatusCode::UNAUTHORIZED);
        let error = match sent {
            Ok(response) if response.status().is_success() => return Ok(response),
            Ok(response) => {
                let status = response.status();
                let seconds =
                    response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
                let body = body_of(response, path).await.unwrap_or_default();
                match refusal(path, status, &serde_json::from_slice(&body).unwrap_or_default()) {
                    Error::Unavailable(reason)
                        if status == StatusCode::TOO_MANY_REQUESTS || seconds.is_some() =>
                    {
                        Error::Overloaded(reason, seconds.map(Duration::from_secs))
                    }
                    error => error,
                }
            }
            Err(error) => failure(path, &error),
        };
        // A credential may have been replaced, or have ended early.
        if is_unauthorized {
            *self.session.lock().await = None;
        }
        Err(error)
    }

    async fn session(&self) -> Result<Arc<Session>> {
        let mut current = self.session.lock().await;
        if let Some(session) = current.as_ref().filter(|session| session.is_fresh()) {
            return Ok(session.clone());
        }
        Ok(current.insert(Arc::new(Session::open(self.location.load()?).await?)).clone())
    }
}

impl Watch {
    /// Waits for the next changes. `None` if the server has ended the watch.
    pub(crate) async fn next<T: Object>(&mut self) -> Result<Option<Vec<Change<T>>>> {
        let chunk = self.response.chunk().await.map_err(|error| failure(self.path, &error))?;
        let Some(chunk) = chunk else { return Ok(None) };
        let mut changes = Vec::new();
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            append(&mut self.partial, piece, self.path)?;
            if piece.ends_with(b"\n") {
                let line = mem::take(&mut self.partial);
                changes.extend(self.decode(&line)?);
            }
        }
        Ok(Some(changes))
    }

    fn decode<T: Object>(&mut self, line: &[u8]) -> Result<Option<Change<T>>> {
        let path = self.path;
        let unreadable = |error: serde_json::Error| unavailable(path, &error.to_string());
        let WatchEvent { kind, object } = serde_json::from_slice(line).map_err(unreadable)?;
        if let Some(version) = object["metadata"]["resourceVersion"].as_str() {
            version.clone_into(&mut self.version);
        }
        match kind.as_str() {
            "ADDED" | "MODIFIED" => Ok(Some(Change::Put(T::deserialize(object).map_err(unreadable)?))),
            "DELETED" => Ok(Some(Change::Deleted(T::deserialize(object).map_err(unreadable)?))),
            "BOOKMARK" => Ok(None),
            // An error arrives as an event once the response has begun.
            _ => {
                let code = object["code"].as_u64().and_then(|code| u16::try_from(code).ok());
                let status = code.and_then(|code| StatusCode::from_u16(code).ok());
                Err(refusal(path, status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), &object))
            }
        }
    }
}

async fn body_of(mut response: Response, path: &str) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| failure(path, &error))? {
        append(&mut body, &chunk, path)?;
    }
    Ok(body)
}

fn append(buffer: &mut Vec<u8>, bytes: &[u8], path: &str) -> Result<()> {
    if buffer.len() + bytes.len() > RESPONSE_BYTES_MAX {
        return Err(unavailable(path, &format!("the response has over {} MiB", RESPONSE_BYTES_MAX >> 20)));
    }
    buffer.extend_from_slice(bytes);
    Ok(())
}

/// Converts an error of the API server. `body` is its object of the kind `Status`.
fn refusal(path: &str, status: StatusCode, body: &Value) -> Error {
    let message = body["message"].as_str().unwrap_or_default();
    let message: String = message.chars().filter(|c| !c.is_control()).take(PROBLEM_CHARS_MAX).collect();
    match status {
        StatusCode::GONE => Error::Expired,
        StatusCode::UNAUTHORIZED => {
            Error::Forbidden("the credential; renew it, or check the kubeconfig".into())
        }
        StatusCode::FORBIDDEN => Error::Forbidden(format!(
            "a request: {message}; allow list and watch of services, endpointslices and nodes, and get of the \
             namespace kube-system"
        )),
        _ => unavailable(path, format!("{status} {message}").trim_end()),
    }
}

fn failure(path: &str, error: &reqwest::Error) -> Error {
    let server = error.url().map_or_default(|url| url.origin().ascii_serialization());
    unavailable(&format!("{server}{path}"), &cause_of(error))
}

/// The innermost cause, such as a certificate that doesn't fit.
fn cause_of(error: &reqwest::Error) -> String {
    if let Some(sentence) = spine_net::explain_tls(error) {
        return sentence.to_owned();
    }
    let cause = iter::successors(error.source(), |cause| (*cause).source()).last();
    cause.map_or_else(|| error.to_string(), ToString::to_string)
}

fn unavailable(path: &str, reason: &str) -> Error {
    Error::Unavailable(format!("{path}: {reason}"))
}

#[cfg(test)]
mod tests;
