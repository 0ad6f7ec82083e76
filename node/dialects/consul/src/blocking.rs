//! Reads with Consul's options: consistency, blocking queries, and the response headers that describe the
//! result.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use http::{HeaderMap, HeaderName, HeaderValue, header};
use spine_core::{Answer, Index, Query};
use spine_registry::{
    read::{Blocking, Read, ViewFn},
    registry::{Consistency, Error, NodeStatus},
    view::View,
};
use tokio::time::Instant;

use super::{call::Call, datacenter::age_header, error::Failure, params::Params};
use crate::limits;

/// Result of a query, with the response headers that describe it.
#[derive(Debug)]
pub(crate) struct QueryResult<T> {
    pub(crate) value: T,
    pub(crate) headers: HeaderMap,
}

/// State from which a request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The leader confirms that the state is up to date.
    Leader,
    /// The state of this server is used as it is.
    Server,
    /// Same as `Server`, for a read with `?cached` that was made before.
    CacheHit,
    /// Same as `Leader`, for another read with `?cached`.
    CacheMiss {
        /// Use the state of this server if there is no leader.
        or_hit: bool,
    },
}

impl Source {
    fn consistency(self) -> Consistency {
        match self {
            Self::Leader | Self::CacheMiss { .. } => Consistency::Linearizable,
            Self::Server | Self::CacheHit => Consistency::Stale,
        }
    }
}

/// View that satisfies the options of a request.
pub(crate) struct RequestedView {
    pub(crate) view: View,
    pub(crate) source: Source,
}

impl Call {
    /// Runs a query with the options of the request. Waits if the client already has the current result.
    pub(crate) async fn query<Q: Query>(&self, query: &Q) -> Result<QueryResult<Q::Value>, Failure> {
        let requested = self.requested_view(&|view| view.head(query)).await?;
        let answer = requested.view.ask(query)?;
        let mut headers = requested.headers(answer.index, &self.registry().status());
        headers.extend(self.restriction(answer.is_restricted));
        Ok(QueryResult { value: answer.value, headers })
    }

    /// Runs a query on the current state of this server, leader or not, like the local state of a Consul
    /// agent. The headers only say whether rows were left out.
    pub(crate) async fn query_agent<Q: Query>(&self, query: &Q) -> Result<QueryResult<Q::Value>, Failure> {
        let cx = self.context(Consistency::Stale);
        let answer = self.registry().read(&cx, query, None).await?;
        Ok(QueryResult { value: answer.value, headers: self.restriction(answer.is_restricted) })
    }

    /// Header of a response from which rows were left out that the sender may not read. As in Consul, a
    /// client without a token doesn't learn that there are any.
    pub(crate) fn restriction(&self, is_restricted: bool) -> HeaderMap {
        let has_token = || self.context(Consistency::Stale).credential.is_some();
        let header = (FILTERED_BY_ACLS, HeaderValue::from_static("true"));
        (is_restricted && has_token()).then_some(header).into_iter().collect()
    }

    /// Applies the options of the request: where its result comes from, and whether it waits for a newer one.
    /// `head` gives the index of the result.
    ///
    /// If the server stops while a request waits, the request gets the current result instead of a broken
    /// connection. If the server loses contact with the leader, a waiting request fails, unless stale reads
    /// are allowed.
    pub(crate) async fn requested_view(
        &self,
        head: &ViewFn<'_, Answer<()>>,
    ) -> Result<RequestedView, Failure> {
        let mut source = self.source()?;
        let wait = self.params.wait()?;
        if self.params.has("cached") && !self.params.has("consistent") {
            source = self.cached_source();
        }
        loop {
            let cx = self.context(source.consistency());
            let blocking =
                wait.map(|(floor, wait)| Blocking { floor, until: Instant::now() + self.spread(wait) });
            // Until a request has had a first view, this server may lack writes that the request must see.
            let had_view = AtomicBool::new(false);
            let head = |view: &View| {
                had_view.store(true, Ordering::Relaxed);
                if self.link.is_some() { head(&self.addressed(view.clone())) } else { head(view) }
            };
            let view = match self.registry().view_after(&cx, blocking, &head).await {
                Err(Error::NoLeader) if source == (Source::CacheMiss { or_hit: true }) => {
                    source = Source::CacheHit;
                    continue;
                }
                Err(Error::ShuttingDown) if had_view.load(Ordering::Relaxed) => {
                    self.registry().newest_view(&cx)
                }
                view => view?,
            };
            return Ok(RequestedView { view: self.addressed(view), source });
        }
    }

    /// Source of a read without `?cached`.
    fn source(&self) -> Result<Source, Failure> {
        let params = &self.params;
        let max_age = params.duration("max_stale").transpose().map_err(|()| {
            let text = params.text("max_stale").unwrap_or_default();
            Failure::InvalidMaxStale(text.to_owned())
        })?;
        // A bound without a mode allows stale reads, as in Consul. Together with `?consistent` it has no
        // effect.
        let is_bounded = max_age.is_some_and(|age| !age.is_zero());
        let stale = params.has("stale") || is_bounded && !params.has("consistent");
        if stale && params.has("consistent") {
            return Err(Failure::ConflictingConsistency);
        }
        let last_contact = || self.registry().status().last_contact;
        let fresh_enough = max_age.is_none_or(|limit| last_contact().is_some_and(|age| age <= limit));
        Ok(if stale && fresh_enough { Source::Server } else { Source::Leader })
    }

    /// Extends a wait by a random time of up to 1/16, so that requests that started together don't end
    /// together.
    pub(crate) fn spread(&self, wait: Duration) -> Duration {
        let sixteenth = u64::try_from((wait / 16).as_millis()).expect("waits are bounded");
        wait + Duration::from_millis(self.dialect.draw() % (sixteenth + 1))
    }
}

impl Params {
    /// Index that the client has, and the time for which it waits for another. `None` if it doesn't wait.
    pub(crate) fn wait(&self) -> Result<Option<(Index, Duration)>, Failure> {
        let index = match self.text("index") {
            Some(text) => text.parse().map_err(|_| Failure::InvalidIndex)?,
            None => 0,
        };
        let wait = self.wait_asked()?;
        Ok((index > 0).then_some((Index(index), wait)))
    }

    /// Value of `?wait`, limited to the permitted range.
    pub(crate) fn wait_asked(&self) -> Result<Duration, Failure> {
        match self.duration("wait") {
            None | Some(Ok(Duration::ZERO)) => Ok(limits::WAIT_DEFAULT),
            Some(Ok(wait)) => Ok(wait.min(limits::WAIT_MAX)),
            Some(Err(())) => Err(Failure::InvalidWait),
        }
    }
}

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const EFFECTIVE_CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
const X_CACHE: HeaderName = HeaderName::from_static("x-cache");
pub(crate) const FILTERED_BY_ACLS: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

impl RequestedView {
    /// Headers of a response whose result has this index.
    pub(crate) fn headers(&self, index: Index, status: &NodeStatus) -> HeaderMap {
        let mut headers = self.source.headers(index, status.leader.is_some(), status.last_contact);
        headers.extend(age_header(self.view.link_age(status)));
        headers
    }
}

impl Source {
    /// Headers of a result from this source, on a server that last heard the leader so long ago.
    pub(crate) fn headers(self, index: Index, has_leader: bool, last_contact: Option<Duration>) -> HeaderMap {
        let (age, effective) = match self.consistency() {
            // The leader has just confirmed the state.
            Consistency::Linearizable => (Duration::ZERO, "consistent"),
            Consistency::Stale => (last_contact.unwrap_or(Duration::MAX), "stale"),
        };
        // Clients read a signed number of milliseconds and convert it to nanoseconds, which must not
        // overflow.
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX).min(i64::MAX as u64 / 1_000_000);
        let known_leader = if has_leader { "true" } else { "false" };
        let mut headers = HeaderMap::from_iter([
            (INDEX, HeaderValue::from(index.0.max(1))),
            (KNOWN_LEADER, HeaderValue::from_static(known_leader)),
            (LAST_CONTACT, HeaderValue::from(age_ms)),
            (EFFECTIVE_CONSISTENCY, HeaderValue::from_static(effective)),
        ]);
        match self {
            Self::Leader | Self::Server => {}
            Self::CacheMiss { .. } => {
                headers.insert(X_CACHE, HeaderValue::from_static("MISS"));
            }
            Self::CacheHit => {
                let age = last_contact.unwrap_or_default();
                headers.insert(X_CACHE, HeaderValue::from_static("HIT"));
                headers.insert(header::AGE, HeaderValue::from(age.as_secs()));
            }
        }
        headers
    }
}
