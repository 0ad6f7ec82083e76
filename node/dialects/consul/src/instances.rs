//! Lists of the instances of a service: `health/service`, `catalog/service`, and their forms for the mesh.
//!
//! A server selects and encodes the rows of its state. The agent of a host does the same with the rows of its
//! copy, through [`CopyRequest`].

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, header};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use spine_core::{Endpoint, Index, Query, ServiceName, Status};

use crate::{
    blocking::{FILTERED_BY_ACLS, Source},
    call::{Call, ElementFilter, HandlerResult},
    catalog::NodeMeta,
    coordinate::near::{self, Origin},
    error::Failure,
    filter::{CATALOG_SERVICE, ENDPOINT, ScannedFilter},
    list::Shape,
    params::Params,
    reply::write_json,
    routes::{DEFAULT_ACL_POLICY, check_realm},
    wire::{CatalogServiceWire, EndpointWire},
};

/// Parameters that a copy can honour. With any other, a server answers.
const OF_COPIES: [&str; 12] = [
    "index",
    "wait",
    "stale",
    "cached",
    "passing",
    "tag",
    "node-meta",
    "filter",
    "pretty",
    "dc",
    "ns",
    "partition",
];

/// Form of the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Health,
    Catalog,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Row<'a> {
    Health(EndpointWire<'a>),
    Catalog(CatalogServiceWire<'a>),
}

impl Form {
    fn row<'a>(self, endpoint: &'a Endpoint, datacenter: &'a str) -> Row<'a> {
        match self {
            Self::Health => Row::Health(EndpointWire::of(endpoint, datacenter)),
            Self::Catalog => {
                Row::Catalog(CatalogServiceWire::of(&endpoint.node, &endpoint.instance, datacenter))
            }
        }
    }
}

/// Conditions of a request for the instances that it lists.
struct Selection {
    form: Form,
    only_passing: bool,
    filter: ElementFilter,
    meta: NodeMeta,
    /// In lower case.
    tags: BTreeSet<String>,
}

impl Selection {
    fn of(form: Form, params: &Params) -> Result<Self, Failure> {
        let (only_passing, filter) = match form {
            Form::Health => {
                (params.switch("passing")?.unwrap_or(false), ElementFilter::of(params, &ENDPOINT)?)
            }
            Form::Catalog => (false, ElementFilter::of(params, &CATALOG_SERVICE)?),
        };
        let tags = params.all("tag").filter(|tag| !tag.is_empty()).map(str::to_lowercase).collect();
        Ok(Self { form, only_passing, filter, meta: NodeMeta::of(params), tags })
    }

    fn keeps(&self, endpoint: &Endpoint, datacenter: &str) -> bool {
        let tags = &endpoint.instance.service.tags;
        self.meta.fits(&endpoint.node)
            && self.tags.iter().all(|wanted| tags.iter().any(|tag| tag.to_lowercase() == *wanted))
            && (!self.only_passing || endpoint.status() == Status::Passing)
            && match self.form {
                Form::Health => self.filter.holds_for(|| EndpointWire::of(endpoint, datacenter)),
                Form::Catalog => self
                    .filter
                    .holds_for(|| CatalogServiceWire::of(&endpoint.node, &endpoint.instance, datacenter)),
            }
    }
}

/// Lists the instances that a query finds for the service in the path.
pub(crate) async fn list<Q>(call: Call, form: Form, query: fn(ServiceName) -> Q) -> HandlerResult
where
    Q: Query<Value = Vec<Endpoint>> + 'static,
{
    let name = ServiceName::parse(&call.name_or(Failure::MissingServiceName)?)?;
    let selection = Selection::of(form, &call.params)?;
    let near = Origin::of(&call).await?;
    let origin = near.clone();
    let list = move |call: &Call, mut endpoints: Vec<Endpoint>| {
        near::sort(origin.as_ref(), &mut endpoints, |row| (&row.node, Some(&row.instance)));
        endpoints.retain(|endpoint| selection.keeps(endpoint, call.datacenter()));
        call.json_rows(Shape::List, endpoints, move |endpoint, datacenter, piece| {
            piece.push(&form.row(endpoint, datacenter));
        })
    };
    call.respond_near(near, query(name), list).await
}

/// Request that a copy of a service's endpoints answers as a server would.
pub struct CopyRequest {
    /// Service in the path.
    pub service: ServiceName,
    /// Index that the client has, and the time for which it waits for a greater one.
    pub wait: Option<(Index, Duration)>,
    params: Params,
    selection: Selection,
}

/// Treatment of a filter that is long, or has regular expressions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CostlyFilter {
    /// A server must answer.
    Refused,
    /// It is compiled and evaluated on this thread, within the bounds of a server.
    Evaluated,
}

/// Facts about a copy that the headers of a response show.
#[derive(Clone, Copy, Debug)]
pub struct CopyFacts {
    /// Index of the list.
    pub index: Index,
    /// Time since the server's last contact with the leader, when it last vouched for the copy.
    pub last_contact: Duration,
    /// True if the request has a token, and rows were left out that it may not read.
    pub is_restricted: bool,
    /// True if the cluster allows what no rule forbids.
    pub allows_by_default: bool,
}

/// Service whose instances a path lists, in either form.
pub fn listed_service(path: &str) -> Option<ServiceName> {
    parse_path(path).map(|(_, service)| service)
}

fn parse_path(path: &str) -> Option<(Form, ServiceName)> {
    let forms = [("/v1/health/service/", Form::Health), ("/v1/catalog/service/", Form::Catalog)];
    let (form, name) = forms.into_iter().find_map(|(start, form)| Some((form, path.strip_prefix(start)?)))?;
    let name = percent_decode_str(name).decode_utf8().ok().filter(|name| !name.is_empty())?;
    Some((form, ServiceName::parse(&name).ok()?))
}

impl CopyRequest {
    /// Reads the path and query of a `GET`, without the token. `None` if a server must answer: the request is
    /// another one, demands the newest state or a bound on the age, is invalid, or has a costly filter.
    pub fn of(target: &str, headers: &HeaderMap) -> Option<Self> {
        let (path, query) = target.split_once('?')?;
        let params = Params::parse(query);
        let is_cached = params.has("cached");
        let may_lag = params.wait().ok()?.is_some() || is_cached || params.has("stale");
        let has_age_limit = is_cached && headers.contains_key(header::CACHE_CONTROL);
        (may_lag && !has_age_limit).then(|| Self::read(path, params, CostlyFilter::Refused))?
    }

    /// Reads a path and query for the time when no server answers, so that the age of the list doesn't matter.
    pub fn of_any_age(target: &str, costly: CostlyFilter) -> Option<Self> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut params = Params::parse(query);
        // The order of the rows and a proxy's merged settings matter less than which instances there are.
        params.ignore("near");
        params.ignore("merge-central-config");
        Self::read(path, params, costly)
    }

    fn read(path: &str, mut params: Params, costly: CostlyFilter) -> Option<Self> {
        let (form, service) = parse_path(path)?;
        let wait = params.wait().ok()?;
        if params.iter().any(|(name, _)| !OF_COPIES.contains(&name)) {
            return None;
        }
        if let Some(text) = params.text("filter") {
            params.filter = Some(Arc::new(match (ScannedFilter::new(text).cached(), costly) {
                (Ok(filter), _) => filter,
                (Err(scanned), CostlyFilter::Evaluated) => scanned.compile(),
                (Err(_), CostlyFilter::Refused) => return None,
            }));
        }
        let is_affordable = costly == CostlyFilter::Evaluated || !params.has_costly_filter();
        let selection = Selection::of(form, &params).ok().filter(|_| is_affordable)?;
        Some(Self { service, wait, params, selection })
    }

    /// False if a server of this datacenter would refuse the request.
    pub fn is_for(&self, datacenter: &str) -> bool {
        check_realm(datacenter, &self.params).is_ok()
    }

    /// Writes the body of the response.
    ///
    /// # Errors
    /// That of the writer, or the filter has used up its steps. Then the text must not be sent.
    pub fn write(
        &self,
        endpoints: &[Arc<Endpoint>],
        datacenter: &str,
        mut to: impl io::Write,
    ) -> io::Result<()> {
        struct Rows<'a>(&'a Selection, &'a [Arc<Endpoint>], &'a str);
        impl Serialize for Rows<'_> {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let Self(selection, endpoints, datacenter) = self;
                let kept = endpoints.iter().filter(|endpoint| selection.keeps(endpoint, datacenter));
                serializer.collect_seq(kept.map(|endpoint| selection.form.row(endpoint, datacenter)))
            }
        }
        let is_pretty = self.params.is_pretty();
        write_json(&mut to, &Rows(&self.selection, endpoints, datacenter), is_pretty)?;
        if is_pretty {
            to.write_all(b"\n")?;
        }
        self.params
            .filter
            .as_ref()
            .map_or(Ok(()), |filter| filter.check_completed().map_err(io::Error::other))
    }

    /// Headers of the response.
    pub fn headers(&self, facts: CopyFacts) -> HeaderMap {
        let source = if self.params.has("cached") { Source::CacheHit } else { Source::Server };
        let mut headers = source.headers(facts.index, true, Some(facts.last_contact));
        let policy = if facts.allows_by_default { "allow" } else { "deny" };
        let texts = [
            (header::CONTENT_TYPE, "application/json"),
            (header::VARY, "Accept-Encoding"),
            (DEFAULT_ACL_POLICY, policy),
        ];
        let texts = texts.into_iter().chain(facts.is_restricted.then_some((FILTERED_BY_ACLS, "true")));
        headers.extend(texts.map(|(name, text)| (name, HeaderValue::from_static(text))));
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_only_requests_that_may_lag_and_that_it_understands() {
        let is_taken = |target: &str| {
            CopyRequest::of(target, &HeaderMap::new()).is_some_and(|request| request.is_for("dc1"))
        };
        for query in
            ["stale", "cached&pretty", "index=7&wait=1s&passing&tag=a", "stale&filter=Service.Port==1&dc=dc1"]
        {
            assert!(is_taken(&format!("/v1/health/service/web?{query}")), "{query}");
        }
        for query in [
            "",
            "passing",
            "index=0",
            "index=x",
            "index=7&consistent",
            "index=7&wait=x",
            "stale&near=_agent",
            "stale&max_stale=1s",
            "stale&dc=other",
            "stale&ns=other",
            "stale&peer=other",
            "stale&passing=maybe",
            "stale&filter=Unknown==1",
            "stale&filter=Service.ID+matches+\"a\"",
        ] {
            assert!(!is_taken(&format!("/v1/health/service/web?{query}")), "{query}");
        }
        assert!(is_taken("/v1/catalog/service/web?stale"));
        assert!(!is_taken("/v1/catalog/service/?stale") && !is_taken("/v1/health/connect/web?stale"));
        let bounded = HeaderMap::from_iter([(header::CACHE_CONTROL, HeaderValue::from_static("max-age=1"))]);
        assert!(CopyRequest::of("/v1/health/service/web?cached", &bounded).is_none());
    }
}
