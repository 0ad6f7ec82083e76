//! Consul as the old registry, through its HTTP API. This file has the requests and the blocking queries.

mod catalog;
mod definitions;
mod keys;
mod policy;
mod reduced;
mod rights;

use std::time::Duration;

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_encode};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde::de::DeserializeOwned;
use spine_model::objects::NO_SECRET;
use tokio::time::sleep;

pub use self::definitions::{Definitions, Unread};
pub(crate) use self::{keys::objection_to_key, reduced::ReducedCopies};
use crate::{
    Error, Result,
    http::{self, Http, WATCH_TIME},
};

/// Beginning of the origin in Spine's record, before the URL.
pub(crate) const ORIGIN_PREFIX: &str = "consul ";
/// Pause between two blocking queries. Each answer is a whole list, so a burst of changes should share one.
const QUERY_PAUSE: Duration = Duration::from_millis(20);

/// Client of Consul.
pub(crate) struct Consul {
    pub(crate) http: Http,
    pub(crate) token: Option<String>,
    pub(crate) reduced: ReducedCopies,
}

/// Answer to a read.
struct Answer<T> {
    value: T,
    index: u64,
    /// True if Consul has left out rows that the token may not read.
    is_filtered: bool,
}

impl Consul {
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, path);
        match &self.token {
            Some(token) => request.header("x-consul-token", token),
            None => request,
        }
    }

    async fn put(&self, path: &str, body: impl Into<reqwest::Body>) -> Result<()> {
        let response = self.request(Method::PUT, path).body(body).send().await?;
        // The connection is used again only if the body was read.
        http::successful(response).await?.bytes().await?;
        Ok(())
    }

    /// Reads something that is no list of rows with an index.
    async fn fetch<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        http::json(self.request(Method::GET, path).send().await?).await
    }

    async fn read<T: DeserializeOwned + Default>(&self, path: &str) -> Result<Answer<T>> {
        Self::decode(self.request(Method::GET, path).send().await?).await
    }

    /// Reads without a credential. `None` if that is refused.
    async fn read_anonymously<T: DeserializeOwned + Default>(&self, path: &str) -> Result<Option<T>> {
        // Without any token, an agent would use its default token.
        let complete = |request: RequestBuilder| request.header("x-consul-token", NO_SECRET);
        match self.http.send_anonymously(Method::GET, path, complete).await? {
            Some(response) => Ok(Some(Self::decode(response).await?.value)),
            None => Ok(None),
        }
    }

    async fn decode<T: DeserializeOwned + Default>(response: Response) -> Result<Answer<T>> {
        // A 404 without an index comes from another server. Taken for an empty list, it would delete all
        // copies.
        let Some(index) = header(&response, "x-consul-index").and_then(|index| index.parse().ok()) else {
            http::successful(response).await?;
            return Err(Error::Unusable("its answer has no X-Consul-Index; check the URL".into()));
        };
        let is_filtered = header(&response, "x-consul-results-filtered-by-acls") == Some("true");
        let value = if response.status() == StatusCode::NOT_FOUND {
            T::default()
        } else {
            http::json(response).await?
        };
        Ok(Answer { value, index, is_filtered })
    }

    /// Repeats a blocking query, and yields each answer with another index. `path` has a parameter already.
    fn answers<T: DeserializeOwned + Default + Send + 'static>(
        &self,
        path: String,
        index: u64,
    ) -> BoxStream<'_, Result<Answer<T>>> {
        let next = move |(path, index): (String, u64)| async move {
            loop {
                sleep(QUERY_PAUSE).await;
                let answer =
                    self.read(&format!("{path}&index={index}&wait={}s", WATCH_TIME.as_secs())).await?;
                if answer.index != index {
                    let state = (path, answer.index);
                    return Ok(Some((answer, state)));
                }
            }
        };
        stream::try_unfold((path, index), next).boxed()
    }
}

fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Name or key as the end of a path.
fn escaped(name: &[u8]) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
    percent_encode(name, RESERVED)
}
