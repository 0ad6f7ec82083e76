//! Request of a Consul client, with the parts that all endpoints decode alike.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use spine_core::{
    Command, NodeName, Outcome, Query, Registration,
    access::{Access, Need, Resource},
};
use spine_model::{Ignored, objects::NO_SECRET};
use spine_registry::{
    objects::ObjectStore,
    read::Read,
    registry::{Consistency, Context, Credential, Registry},
};

use super::{
    Dialect, Settings,
    error::Failure,
    filter::{Fields, Filter},
    host::ConnectedHost,
    list::{JsonList, Piece, Shape},
    params::Params,
    reply::Reply,
    wire::Encoding,
};

/// Result of a handler.
pub(crate) type HandlerResult = Result<Reply, Failure>;

/// Request for a handler.
pub(crate) struct Call {
    pub(crate) dialect: Arc<Dialect>,
    /// Path as the client sent it.
    pub(crate) path: String,
    /// Part of the path after the route.
    pub(crate) rest: String,
    pub(crate) params: Params,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// Fields that were left out when the body was decoded. The response names them.
    pub(crate) ignored: Arc<OnceLock<Ignored>>,
    /// Encoding of values in the response, which depends on the mount.
    pub(crate) encoding: Encoding,
    pub(crate) peer: Option<Arc<str>>,
    /// Present if the server wants to know which host the connection leads to.
    pub(crate) connected_host: Option<ConnectedHost>,
    /// Link whose copy answers the request.
    pub(crate) link: Option<Arc<str>>,
}

impl Call {
    pub(crate) fn registry(&self) -> &dyn Registry {
        &*self.dialect.registry
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.dialect.settings
    }

    /// Name of the datacenter that answers the request.
    pub(crate) fn datacenter(&self) -> &str {
        self.link.as_ref().unwrap_or(&self.dialect.settings.datacenter)
    }

    /// Name at the end of the path, percent-decoded once. It may contain slashes.
    pub(crate) fn name(&self) -> Result<String, Failure> {
        let decoded = percent_decode_str(&self.rest).decode_utf8();
        decoded.map(std::borrow::Cow::into_owned).map_err(|_| Failure::PathEncoding)
    }

    /// Name at the end of the path. Fails with `missing` if it is empty.
    pub(crate) fn name_or(&self, missing: Failure) -> Result<String, Failure> {
        let name = self.name()?;
        if name.is_empty() { Err(missing) } else { Ok(name) }
    }

    /// Context of the request, with the consistency of reads.
    pub(crate) fn context(&self, consistency: Consistency) -> Context {
        Context {
            credential: self.sent_token().map_or_else(|| self.default_token(), as_credential),
            peer: self.peer.clone(),
            consistency,
            ..Context::new(spine_core::Dialect::Consul)
        }
    }

    /// Policies, tokens and other objects, with the rights of the sender.
    pub(crate) fn objects(&self) -> ObjectStore<'_> {
        ObjectStore::new(self.registry(), self.context(Consistency::Linearizable), Some(&*self.dialect))
    }

    /// Token as the client sent it.
    pub(crate) fn sent_token(&self) -> Option<&str> {
        sent_token(&self.params, &self.headers)
    }

    /// Runs a query on the current state of this server, leader or not, like the local state of a Consul
    /// agent.
    pub(crate) async fn query_local<Q: Query>(&self, query: &Q) -> Result<Q::Value, Failure> {
        let cx = self.context(Consistency::Stale);
        Ok(self.registry().read(&cx, query, None).await?.value)
    }

    /// Checks the right to read data of a server or an agent that isn't part of the registry.
    pub(crate) fn require_agent(&self, node: &NodeName) -> Result<(), Failure> {
        let view = self.registry().newest_view(&self.context(Consistency::Stale));
        Ok(view.require(Need::named(Access::Read, Resource::Agent, node.as_str()))?)
    }

    /// Proposes a command.
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, Failure> {
        let applied = self.registry().propose(&self.context(Consistency::Linearizable), command).await?;
        Ok(applied.result?)
    }

    /// Proposes a registration in the form that the feature level in force supports.
    pub(crate) async fn register(&self, registration: Registration) -> Result<Outcome, Failure> {
        let level = self.registry().rules();
        self.propose(registration.into_command(level)).await
    }

    /// Proposes a registration of checks. If an instance is unknown, the error says that a check names it.
    pub(crate) async fn register_checks(&self, registration: Registration) -> Result<Outcome, Failure> {
        match self.register(registration).await {
            Err(Failure::UnknownServiceId(id)) => Err(Failure::NoServiceForCheck(id)),
            outcome => outcome,
        }
    }

    /// Compiles the `?filter` of the request, if there is one, for elements with these fields.
    pub(crate) fn filter(&self, fields: &'static Fields) -> Result<ElementFilter, Failure> {
        ElementFilter::of(&self.params, fields)
    }

    /// Response with a value as JSON.
    pub(crate) fn json(&self, value: &impl Serialize) -> Reply {
        self.json_with(StatusCode::OK, value)
    }

    /// Response with a value as JSON, and another status code.
    pub(crate) fn json_with(&self, status: StatusCode, value: &impl Serialize) -> Reply {
        Reply::json(status, value, self.params.is_pretty(), self.registry().memory())
    }

    /// Response with a list or a map of any length. `write` adds a row to it, and gets the datacenter's name.
    pub(crate) fn json_rows<T: Send + 'static>(
        &self,
        shape: Shape,
        rows: Vec<T>,
        write: impl Fn(&T, &str, &mut Piece) + Send + 'static,
    ) -> Reply {
        // A row may have a short list of its own, such as the checks of an instance.
        let rows_bytes = 2 * rows.capacity() * size_of::<T>();
        let (mut rows, datacenter) = (rows.into_iter(), self.datacenter().to_owned());
        self.json_pieces(shape, rows_bytes, move |piece| {
            while piece.has_room()
                && let Some(row) = rows.next()
            {
                write(&row, &datacenter, piece);
            }
            rows.len() > 0
        })
    }

    /// The same with rows that `next_rows` writes until a piece is full. It returns true if more may follow.
    pub(crate) fn json_pieces(
        &self,
        shape: Shape,
        rows_bytes: usize,
        next_rows: impl FnMut(&mut Piece) -> bool + Send + 'static,
    ) -> Reply {
        Reply::list(JsonList::new(shape, self.params.is_pretty(), rows_bytes, Box::new(next_rows)))
    }
}

/// Optional filter; without one, all elements are kept.
pub(crate) struct ElementFilter(Option<Filter>);

impl ElementFilter {
    pub(crate) fn of(params: &Params, fields: &'static Fields) -> Result<Self, Failure> {
        let filter = params.filter.as_ref().map(|filter| filter.for_fields(fields));
        Ok(Self(filter.transpose()?))
    }

    /// Returns true if an element is kept.
    pub(crate) fn holds(&self, element: &impl Serialize) -> bool {
        self.0.as_ref().is_none_or(|filter| filter.holds(element))
    }

    /// Does the same with an element that is made only if there is a filter.
    pub(crate) fn holds_for<T: Serialize>(&self, element: impl FnOnce() -> T) -> bool {
        self.0.as_ref().is_none_or(|filter| filter.holds(&element()))
    }
}

/// Credential of a request.
pub(super) fn credential(params: &Params, headers: &HeaderMap) -> Option<Credential> {
    sent_token(params, headers).and_then(as_credential)
}

fn as_credential(token: &str) -> Option<Credential> {
    (token != NO_SECRET).then(|| Credential::Secret(token.into()))
}

/// Token of a request. If there are several, the first of query parameter, `X-Consul-Token` and
/// `Authorization` is used.
pub(super) fn sent_token<'a>(params: &'a Params, headers: &'a HeaderMap) -> Option<&'a str> {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let bearer = || {
        let (scheme, token) = header(header::AUTHORIZATION.as_str())?.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
    };
    let places = [params.text("token"), header("x-consul-token"), bearer()];
    places.into_iter().flatten().find(|token| !token.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(query: &str, headers: &[(&'static str, &'static str)]) -> Option<String> {
        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).parse().expect("a name"), (*value).parse().expect("a value")))
            .collect();
        credential(&Params::parse(query), &headers).map(|token| token.secret().to_owned())
    }

    #[test]
    fn the_first_place_that_holds_a_token_wins() {
        let all = [("x-consul-token", "of-header"), ("authorization", "Bearer of-bearer")];
        assert_eq!(token("token=of-query", &all).as_deref(), Some("of-query"));
        assert_eq!(token("", &all).as_deref(), Some("of-header"));
        assert_eq!(token("token=", &all).as_deref(), Some("of-header"));
        assert_eq!(token("", &all[1..]).as_deref(), Some("of-bearer"));
        assert_eq!(token("", &[("authorization", "Basic b2Y6YmFzaWM=")]), None);
        assert_eq!(token("", &[("x-consul-token", "")]), None);
        assert_eq!(token("token=anonymous", &all), None);
    }
}
