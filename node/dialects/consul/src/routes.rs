//! Routing: maps paths to handlers, and does the steps that all requests share.

pub(crate) mod class;

use std::{
    collections::HashMap,
    mem,
    pin::Pin,
    sync::{Arc, LazyLock},
};

use axum::{
    body::{Body, HttpBody as _},
    extract::Request,
};
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, request::Parts};
use http_body_util::BodyExt;
use spine_registry::{
    Context, Read,
    access::{BodyMeter, Demand, precheck},
    client_address,
    fair::Client,
    memory::Budget,
    registry::Consistency,
};

use self::class::{Filtering, RouteClass};
use super::{
    Dialect, acl, agent, audit,
    call::{Call, HandlerResult},
    catalog, config_entry, connect, coordinate,
    error::Failure,
    event,
    filter::{Cancellation, RequestFilter},
    forbidden, health, kv, metrics, operator,
    params::Params,
    prepared_query,
    reply::{Reply, accepts_gzip},
    secret, session, snapshot, status, txn, unsupported,
    wire::Encoding,
};
use crate::limits;

/// Path with its handlers. A path that ends with a slash also matches everything below it.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) methods: &'static [RouteMethod],
}

/// Method of a route.
pub(super) struct RouteMethod {
    pub(super) name: &'static str,
    pub(super) handler: Handler,
    pub(super) class: RouteClass,
}

pub(super) type Handler = fn(Call) -> Pin<Box<dyn Future<Output = HandlerResult> + Send>>;

/// Table of routes: each line has a path, and its methods with their handlers and their [classes](class).
macro_rules! route_table {
    ($($path:tt $($method:ident $handler:path as $class:ident),+;)*) => {
        &[$($crate::routes::Route {
            path: $path,
            methods: &[$($crate::routes::RouteMethod {
                name: stringify!($method),
                handler: |call| Box::pin($handler(call)),
                class: $crate::routes::class::$class,
            }),+],
        }),*]
    };
}

pub(super) use route_table;

/// All routes, in one table for each group of endpoints.
static TABLES: &[&[Route]] = &[
    ROUTES,
    agent::control::ROUTES,
    agent::host::ROUTES,
    config_entry::ROUTES,
    connect::ROUTES,
    coordinate::ROUTES,
    event::ROUTES,
    crate::host_dns::ROUTES,
    operator::ROUTES,
    prepared_query::ROUTES,
    snapshot::ROUTES,
];

#[rustfmt::skip]
static ROUTES: &[Route] = route_table! {
    "/" GET to_ui as READ;
    "/v1/kv/" GET kv::get as KEY_READ, PUT kv::put as KEY_WRITE, DELETE kv::delete as KEY_WRITE;

    "/v1/catalog/register" PUT catalog::register as WRITE;
    "/v1/catalog/deregister" PUT catalog::deregister as WRITE;
    "/v1/catalog/datacenters" GET catalog::datacenters as DATACENTERS;
    "/v1/catalog/nodes" GET catalog::nodes as TABLE_LOOKUP;
    "/v1/catalog/services" GET catalog::services as LOOKUP;
    "/v1/catalog/service/" GET catalog::service as LOOKUP;
    "/v1/catalog/node/" GET catalog::node as LOOKUP;
    "/v1/catalog/node-services/" GET catalog::node_services as LOOKUP;
    "/v1/catalog/connect/" GET catalog::connect as LOCAL_LOOKUP;

    "/v1/health/node/" GET health::node as LOOKUP;
    "/v1/health/checks/" GET health::checks as LOOKUP;
    "/v1/health/state/" GET health::state as TABLE_LOOKUP;
    "/v1/health/service/" GET health::service as LOOKUP;
    "/v1/health/connect/" GET health::connect as LOCAL_LOOKUP;
    "/v1/health/ingress/" GET health::none as LOCAL_LOOKUP;

    // Consul only accepts PUT, but some clients register and send heartbeats with POST.
    "/v1/agent/service/register"
        PUT agent::service::register as HEARTBEAT,
        POST agent::service::register as HEARTBEAT;
    "/v1/agent/service/deregister/" PUT agent::service::deregister as WRITE;
    "/v1/agent/service/maintenance/" PUT agent::maintenance::service as WRITE;
    "/v1/agent/service/" GET agent::service::one as AGENT_READ;
    "/v1/agent/services" GET agent::service::all as AGENT_LIST;
    "/v1/agent/health/service/id/" GET agent::health::by_id as AGENT_READ;
    "/v1/agent/health/service/name/" GET agent::health::by_name as AGENT_READ;
    "/v1/agent/maintenance" PUT agent::maintenance::node as WRITE;
    "/v1/agent/checks" GET agent::check::all as AGENT_LIST;
    "/v1/agent/check/register" PUT agent::check::register as WRITE;
    "/v1/agent/check/deregister/" PUT agent::check::deregister as WRITE;
    "/v1/agent/check/pass/" PUT agent::check::pass as HEARTBEAT;
    "/v1/agent/check/warn/" PUT agent::check::warn as HEARTBEAT;
    "/v1/agent/check/fail/" PUT agent::check::fail as HEARTBEAT;
    "/v1/agent/check/update/" PUT agent::check::update as HEARTBEAT;
    "/v1/agent/self" GET agent::server::itself as AGENT_READ;
    "/v1/agent/members" GET agent::server::members as AGENT_READ;
    "/v1/agent/version" GET agent::server::version as AGENT_READ;
    "/v1/agent/token/" PUT agent::token::set as WRITE;
    "/v1/agent/metrics" GET metrics::all as MACHINE_READ;

    "/v1/session/create" PUT session::create as WRITE;
    "/v1/session/destroy/" PUT session::destroy as WRITE;
    "/v1/session/renew/" PUT session::renew as RENEWAL;
    "/v1/session/info/" GET session::info as READ;
    "/v1/session/node/" GET session::node as READ;
    "/v1/session/list" GET session::list as TABLE_READ;
    "/v1/txn" PUT txn::apply as TRANSACTION;

    "/v1/acl/bootstrap" PUT acl::token::bootstrap as WRITE;
    "/v1/acl/token/"
        GET acl::token::read as READ,
        PUT acl::token::write as WRITE,
        DELETE acl::token::delete as WRITE;
    "/v1/acl/token/self" GET acl::token::read_self as READ;
    "/v1/acl/tokens" GET acl::token::list as TABLE_READ;
    "/v1/acl/policy/"
        GET acl::policy::read as READ,
        PUT acl::policy::write as WRITE,
        DELETE acl::policy::delete as WRITE;
    "/v1/acl/policy/name/" GET acl::policy::named as READ;
    "/v1/acl/policies" GET acl::policy::list as TABLE_READ;
    "/v1/acl/role/"
        GET acl::role::read as READ,
        PUT acl::role::write as WRITE,
        DELETE acl::role::delete as WRITE;
    "/v1/acl/role/name/" GET acl::role::named as READ;
    "/v1/acl/roles" GET acl::role::list as TABLE_READ;
    "/v1/acl/templated-policy/name/" GET acl::template::named as READ;
    "/v1/acl/templated-policy/preview/" POST acl::template::preview as WRITE;
    "/v1/acl/templated-policies" GET acl::template::list as READ;
    "/v1/acl/auth-method/"
        GET acl::auth_method::read as READ,
        PUT acl::auth_method::write as WRITE,
        DELETE acl::auth_method::delete as WRITE;
    "/v1/acl/auth-methods" GET acl::auth_method::list as READ;
    "/v1/acl/binding-rule/"
        GET acl::binding_rule::read as READ,
        PUT acl::binding_rule::write as WRITE,
        DELETE acl::binding_rule::delete as WRITE;
    "/v1/acl/binding-rules" GET acl::binding_rule::list as READ;
    "/v1/acl/login" PUT acl::login::login as WRITE, POST acl::login::login as WRITE;
    "/v1/acl/logout" PUT acl::login::logout as WRITE, POST acl::login::logout as WRITE;
    "/v1/acl/oidc/auth-url" POST acl::login::auth_url as WRITE;
    "/v1/acl/oidc/callback" POST acl::login::callback as WRITE;
    "/v1/acl/replication" GET acl::replication as READ;
    "/v1/acl/"
        GET acl::other as READ,
        PUT acl::other as WRITE,
        POST acl::other as WRITE,
        DELETE acl::other as WRITE;

    "/v1/spine/audit" GET audit::list as TABLE_READ;

    "/v1/status/leader" GET status::leader as READ;
    "/v1/status/peers" GET status::peers as READ;

    "/v1/spine/secret/" GET secret::get as READ, PUT secret::put as KEY_WRITE, DELETE secret::delete as KEY_WRITE;
    "/v1/spine/secrets" GET secret::list as TABLE_READ;
};

/// Methods and paths of all routes. A path that ends with a slash also stands for everything below it.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    let methods = |route: &'static Route| route.methods.iter().map(|method| (method.name, route.path));
    all_routes().flat_map(methods)
}

fn all_routes() -> impl Iterator<Item = &'static Route> {
    TABLES.iter().copied().flatten()
}

/// Greatest number of slashes in the path of a route.
const ROUTE_SLASHES_MAX: usize = 6;

/// Mount at which values are encoded in hexadecimal. It contains the same keys.
const HEX_MOUNT: &str = "/hex";

/// Route of a request.
#[derive(Clone, Copy, Debug)]
pub struct Classified<'a> {
    /// Properties of the route.
    pub class: RouteClass,
    /// Path of the route. It is empty if this release has no such route or method.
    pub route: &'static str,
    /// Rest of the request's path, still encoded.
    pub rest: &'a str,
}

/// Finds the route of a request as the router does. A write that this release doesn't know may change anything.
pub fn classify<'a>(method: &http::Method, path: &'a str) -> Classified<'a> {
    let known = find(below_hex_mount(path).unwrap_or(path)).and_then(|(route, rest)| {
        Some(Classified { class: route.method(method)?.class, route: route.path, rest })
    });
    let unknown = if method.is_safe() { class::READ } else { class::WRITE };
    known.unwrap_or(Classified { class: unknown, route: "", rest: "" })
}

fn below_hex_mount(path: &str) -> Option<&str> {
    path.strip_prefix(HEX_MOUNT).filter(|path| path.starts_with("/v1/kv/") || *path == "/v1/kv")
}

/// Handles a request.
pub(crate) async fn answer(dialect: Arc<Dialect>, request: Request) -> Response<Body> {
    let (parts, mut body) = request.into_parts();
    let is_gzip_accepted = accepts_gzip(&parts.headers);
    let client = client_of(&dialect, &parts);
    let question = agent::rights::RightsQuestion::of(&parts);
    let is_from_agent = parts.headers.contains_key(crate::HOST);
    let has_short_body = (1..=limits::UNCHECKED_BYTES_MAX as u64).contains(&stated_length(&parts.headers))
        && !parts.headers.contains_key(header::EXPECT);
    let result = handle(dialect.clone(), parts, &mut body).await;
    // A body that is left unread closes the connection, while the client sends its next request there.
    if has_short_body && !body.is_end_stream() {
        Box::pin(drain(body)).await;
    }
    let error_code = result.as_ref().err().filter(|_| is_from_agent).and_then(Failure::error_code);
    let statement = question.and_then(|question| question.answer(&*dialect.registry, &result));
    let reply = result.unwrap_or_else(|failure| forbidden::explained(failure, &*dialect.registry).reply());
    // A list that isn't encoded yet was read a moment ago.
    let hold = |memory: &Budget| {
        dialect.registry.newest_view(&Context::new(spine_core::Dialect::Consul)).hold(memory)
    };
    let reply = reply.encoded(&dialect, &client, is_gzip_accepted, limits::WHOLE_LIST_BYTES_MAX, hold);
    let mut reply = reply.unwrap_or_else(|refusal| Failure::from(refusal).reply());
    if let Some(statement) = statement {
        reply = reply.with(crate::host::RIGHTS, statement);
    }
    if let Some(code) = error_code {
        reply = reply.with(crate::host::ERROR_CODE, code);
    }
    let policy = forbidden::default_policy(&*dialect.registry);
    let reply = reply.with(DEFAULT_ACL_POLICY, HeaderValue::from_static(policy));
    reply.into_response(&dialect.registry.workers().sending, &client)
}

/// Client of a request. The port of a server has named it already.
fn client_of(dialect: &Dialect, parts: &Parts) -> Client {
    parts.extensions.get().cloned().unwrap_or_else(|| {
        let cx = Context {
            credential: crate::credential_of(&parts.uri, &parts.headers),
            peer: client_address::of(&parts.extensions),
            ..Context::new(spine_core::Dialect::Consul)
        };
        Client::of(&*dialect.registry, &cx)
    })
}

pub(crate) const DEFAULT_ACL_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");

/// Leaves the body in place if the request is answered without it.
async fn handle(dialect: Arc<Dialect>, parts: Parts, body: &mut Body) -> HandlerResult {
    let whole = parts.uri.path();
    let (path, encoding) =
        below_hex_mount(whole).map_or((whole, Encoding::Base64), |path| (path, Encoding::Hex));
    let Some((route, rest)) = find(path) else {
        return unsupported::answer(path);
    };
    if parts.method == http::Method::OPTIONS {
        let allow = HeaderValue::from_str(&route.allow()).expect("names of methods");
        return Ok(Reply::empty(StatusCode::OK).with(header::ALLOW, allow));
    }
    let Some(method) = route.method(&parts.method) else {
        return Err(Failure::MethodNotAllowed { method: parts.method.clone(), allow: route.allow() });
    };
    // Without the rest of the path: whoever follows the log may have no right to the names in it.
    tracing::debug!(method = %parts.method, route = route.path, "request");
    let params = Params::parse(parts.uri.query().unwrap_or_default());
    let link = dialect.link_for(method.class.other_datacenter, &params)?;
    check_namespace(&params)?;
    if let Some(link) = link.as_ref().filter(|_| params.has("consistent")) {
        // Boxed, so that other requests needn't have room for its state.
        Box::pin(dialect.confirm_link(link)).await?;
    }
    let limit = match encoding {
        Encoding::Base64 => limits::BODY_BYTES_MAX,
        Encoding::Hex => limits::HEX_BODY_BYTES_MAX,
    };
    let mut call = Call {
        dialect,
        path: whole.to_owned(),
        rest: rest.to_owned(),
        params,
        headers: parts.headers,
        body: Bytes::new(),
        ignored: Arc::default(),
        encoding,
        peer: client_address::of(&parts.extensions),
        connected_host: parts.extensions.get().cloned(),
        link,
    };
    // A snapshot is longer than all other bodies, and is read while it arrives.
    if path == snapshot::PATH && parts.method == http::Method::PUT {
        // Boxed, so that other requests needn't have room for its large state.
        return Box::pin(snapshot::restore(call, mem::take(body))).await;
    }
    let meter = || BodyMeter::new(call.dialect.registry.clone(), call.context(Consistency::Stale));
    let _meter;
    (call.body, _meter) = read_body(mem::take(body), &call.headers, limit, meter).await?;
    let ignored = call.ignored.clone();
    let reply = if call.body.len() > limits::UNCHECKED_BYTES_MAX || call.params.text("filter").is_some() {
        Box::pin(handle_costly(call, route, method)).await?
    } else {
        (method.handler)(call).await?
    };
    Ok(match ignored.get() {
        Some(ignored) => reply.with_ignored(ignored),
        None => reply,
    })
}

/// Handles a request with a large body or a filter. Nothing is decoded or compiled for a sender who may do
/// nothing.
async fn handle_costly(mut call: Call, route: &Route, method: &'static RouteMethod) -> HandlerResult {
    let RouteMethod { handler, class, .. } = *method;
    // A value in base64's mount is stored as it arrives.
    let is_decoded = route.path != "/v1/kv/" || call.encoding == Encoding::Hex;
    if call.body.len() > limits::UNCHECKED_BYTES_MAX && is_decoded {
        let demand = if class.effect.may_only_read() { Demand::AnyAccess } else { Demand::AnyWrite };
        call.precheck(&demand).await?;
    }
    let Some(text) = call.params.text("filter").filter(|_| class.filtering != Filtering::None) else {
        return handler(call).await;
    };
    let filter = Arc::new(call.compile_filter(text).await?);
    call.params.filter = Some(filter.clone());
    let _cancellation = Cancellation(filter.clone());
    let dialect = call.dialect.clone();
    let queue = dialect.registry.workers().filters.queue(&filter, true);
    let reply = if let Some(queue) = queue.filter(|_| class.filtering == Filtering::InHandler) {
        let runtime = tokio::runtime::Handle::current();
        let client = Client::of(call.registry(), &call.context(Consistency::Stale));
        queue.run(&client, move || runtime.block_on(handler(call))).await??
    } else {
        handler(call).await?
    };
    filter.check_completed().map_err(|error| Failure::bad_request(error.to_string()))?;
    Ok(reply)
}

impl Call {
    /// Refuses the request before costly work for it, unless its credential meets the demand.
    pub(super) async fn precheck(&self, demand: &Demand) -> Result<(), Failure> {
        let cx = self.context(Consistency::Linearizable);
        Ok(precheck(self.registry(), &cx, demand).await?)
    }

    /// Compiles the regular expressions of a filter, if the sender may read something.
    pub(super) async fn compile_filter(&self, text: &str) -> Result<RequestFilter, Failure> {
        let cx = self.context(Consistency::Linearizable);
        Ok(self.dialect.registry.workers().filters.compile(self.registry(), &cx, text).await?)
    }
}

/// Finds the longest route that matches a path, and the rest of the path.
fn find(path: &str) -> Option<(&'static Route, &str)> {
    static BY_STEM: LazyLock<HashMap<&str, &Route>> =
        LazyLock::new(|| all_routes().map(|route| (route.stem(), route)).collect());
    let parents = path.match_indices('/').take(ROUTE_SLASHES_MAX).map(|(at, _)| &path[..at]);
    let stems = parents.chain([path]);
    let routes = stems.filter_map(|stem| BY_STEM.get(stem).copied());
    routes.filter_map(|route| Some((route, route.rest(path)?))).last()
}

impl Route {
    /// Path without a slash at its end.
    fn stem(&self) -> &'static str {
        self.path.strip_suffix('/').unwrap_or(self.path)
    }

    fn rest<'a>(&self, path: &'a str) -> Option<&'a str> {
        match self.path.strip_suffix('/') {
            // Matches only `/`, not every path.
            Some("") => (path == "/").then_some(""),
            Some(parent) if path == parent => Some(""),
            Some(_) => path.strip_prefix(self.path),
            None => (path == self.path).then_some(""),
        }
    }

    fn method(&self, wanted: &http::Method) -> Option<&'static RouteMethod> {
        self.methods.iter().find(|method| method.name == wanted.as_str())
    }

    fn allow(&self) -> String {
        let methods = self.methods.iter().map(|method| method.name);
        std::iter::once("OPTIONS").chain(methods).collect::<Vec<_>>().join(",")
    }
}

/// Checks that a request is for this datacenter, and for the only namespace and partition.
pub(crate) fn check_realm(datacenter: &str, params: &Params) -> Result<(), Failure> {
    if crate::datacenter::other_than(datacenter, params).is_some() {
        return Err(Failure::NoDatacenter);
    }
    check_namespace(params)
}

fn check_namespace(params: &Params) -> Result<(), Failure> {
    for (name, feature) in [("ns", "Namespaces"), ("partition", "Partitions")] {
        if params.text(name).is_some_and(|value| !value.eq_ignore_ascii_case("default")) {
            return Err(Failure::Enterprise { name, feature });
        }
    }
    Ok(())
}

/// Bytes for each of which a body keeps its room for another [`spine_registry::limits::BODY_ROOM_TIME_MAX`].
const BODY_STEP_BYTES: usize = 32 << 10;

/// Reads a body up to its size limit. A body that is somewhat too large is read to its end and dropped,
/// because a client that is still sending would not read the error.
///
/// A client that sends `Expect` gets the error before it sends the body, and so does one that announces a
/// body far above the limit. The meter counts the body until it is dropped.
async fn read_body(
    mut body: Body,
    headers: &HeaderMap,
    limit: usize,
    new_meter: impl Fn() -> BodyMeter,
) -> Result<(Bytes, Option<BodyMeter>), Failure> {
    let too_large = |size: u64| Failure::BodyTooLarge { size, limit: limit as u64 };
    let length = stated_length(headers);
    let expects_answer = headers.contains_key(header::EXPECT);
    if length > limit as u64 && (expects_answer || length > (limit * limits::BODY_DRAINED_TIMES) as u64) {
        return Err(too_large(length));
    }
    let mut kept = BytesMut::new();
    let mut size = 0;
    // Most requests have no body, and need none.
    let mut meter = None;
    if let Ok(length) = usize::try_from(length)
        && (limits::UNCHECKED_BYTES_MAX + 1..=limit).contains(&length)
        && let Err(refusal) = Box::pin(meter.insert(new_meter()).wait_for_room(length)).await
    {
        if !expects_answer {
            drain(body).await;
        }
        return Err(refusal.into());
    }
    let began = tokio::time::Instant::now();
    // A header costs its sender nothing, so the room is kept only while the body keeps coming.
    let mut has_unused_room = meter.is_some();
    loop {
        let steps = u32::try_from(1 + size / BODY_STEP_BYTES).unwrap_or(u32::MAX);
        let kept_for = spine_registry::limits::BODY_ROOM_TIME_MAX * steps;
        let room_time = if has_unused_room { kept_for } else { limits::BODY_TIME_MAX };
        let until = began + room_time.min(limits::BODY_TIME_MAX);
        let frame = match tokio::time::timeout_at(until, body.frame()).await {
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(error))) => return Err(Failure::BodyBroken(error.to_string())),
            Ok(None) => break,
            Err(_) if has_unused_room => {
                has_unused_room = false;
                meter.iter_mut().for_each(BodyMeter::release_unused);
                continue;
            }
            Err(_) => return Err(Failure::BodyBroken("it took too long".into())),
        };
        let Ok(data) = frame.into_data() else { continue };
        size += data.len();
        if size <= limit {
            meter.get_or_insert_with(&new_meter).hold(size)?;
            kept.extend_from_slice(&data);
        } else if size > limit * limits::BODY_DRAINED_TIMES {
            break;
        }
    }
    if size > limit {
        return Err(too_large(size as u64));
    }
    Ok((kept.freeze(), meter))
}

/// Reads a body and drops it, because a client that is still sending would not read the error.
async fn drain(mut body: Body) {
    let draining = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = tokio::time::timeout(limits::BODY_TIME_MAX, draining).await;
}

/// Length of a body by its header, or 0. The body itself doesn't know its length any more.
fn stated_length(headers: &HeaderMap) -> u64 {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok());
    length.and_then(|length| length.parse().ok()).unwrap_or(0)
}

async fn to_ui(_call: Call) -> HandlerResult {
    let ui = HeaderValue::from_static("/ui/");
    Ok(Reply::empty(StatusCode::MOVED_PERMANENTLY).with(header::LOCATION, ui))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn meter() -> BodyMeter {
        let registry = spine_registry::local::Local::new(spine_core::NodeName::parse("n1").unwrap());
        BodyMeter::new(Arc::new(registry), Context::new(spine_core::Dialect::Consul))
    }

    fn path_of(path: &str) -> Option<(&'static str, &str)> {
        find(path).map(|(route, rest)| (route.path, rest))
    }

    #[test]
    fn the_longest_route_wins() {
        assert_eq!(path_of("/v1/agent/service/register"), Some(("/v1/agent/service/register", "")));
        assert_eq!(path_of("/v1/agent/service/web"), Some(("/v1/agent/service/", "web")));
        assert_eq!(
            path_of("/v1/agent/service/deregister/a/b"),
            Some(("/v1/agent/service/deregister/", "a/b"))
        );
        assert_eq!(path_of("/v1/kv/a//b%2Fc"), Some(("/v1/kv/", "a//b%2Fc")));
        assert_eq!(path_of("/v1/kv"), Some(("/v1/kv/", "")));
        assert_eq!(path_of("/"), Some(("/", "")));
        assert_eq!(path_of("/v1/kvx"), None);
        assert_eq!(path_of("/v2/kv/a"), None);
        assert_eq!(path_of(""), None);
    }

    #[test]
    fn a_request_is_classified_by_the_route_that_answers_it() {
        let classified = |method: &str, path| {
            let Classified { class, rest, .. } = classify(&method.parse().unwrap(), path);
            (class, rest)
        };
        assert_eq!(classified("GET", "/hex/v1/kv/a/b"), (class::KEY_READ, "a/b"));
        assert_eq!(classified("PUT", "/v1/agent/service/register"), (class::HEARTBEAT, ""));
        assert_eq!(classified("GET", "/v1/agent/service/registered"), (class::AGENT_READ, "registered"));
        assert_eq!(classified("PUT", "/hex/v1/session/renew/a"), (class::WRITE, ""));
        assert_eq!(classified("GET", "/v1/of/a/later/release"), (class::READ, ""));
    }

    #[test]
    fn no_method_but_get_is_kept_and_no_get_writes() {
        use spine_registry::route::Effect;

        for (route, method) in all_routes().flat_map(|route| route.methods.iter().map(move |it| (route, it)))
        {
            let is_kept = matches!(method.class.at_agent, class::AtAgent::Kept | class::AtAgent::KeptOnDisk);
            let is_sound = if method.name == "GET" { method.class.effect == Effect::Read } else { !is_kept };
            assert!(is_sound, "{} {}", method.name, route.path);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_times_out() {
        let body = Body::from_stream(futures::stream::pending::<Result<Bytes, std::io::Error>>());
        let failure = read_body(body, &HeaderMap::new(), 10, meter).await.err().unwrap();
        assert_eq!(failure.to_string(), "Request body could not be read: it took too long");
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_stalls_keeps_only_the_room_of_what_has_arrived() {
        use spine_registry::{Registry, limits, local::Local, memory::Use};

        let registry = Arc::new(Local::new(spine_core::NodeName::parse("n1").unwrap()));
        let meter = || BodyMeter::new(registry.clone(), Context::new(spine_core::Dialect::Consul));
        let (sender, mut pieces) = tokio::sync::mpsc::unbounded_channel::<std::io::Result<Bytes>>();
        let body = Body::from_stream(futures::stream::poll_fn(move |cx| pieces.poll_recv(cx)));
        let headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, 100_000.into())]);
        let sending = async {
            sender.send(Ok(vec![0; 10].into())).unwrap();
            for bytes in [300_000, 30] {
                tokio::time::sleep(limits::BODY_ROOM_TIME_MAX * 2 / 3).await;
                assert_eq!(registry.memory().used(Use::Bodies), bytes);
            }
            sender.send(Ok(vec![0; 99_990].into())).unwrap();
            drop(sender);
        };
        let (read, ()) = tokio::join!(read_body(body, &headers, 100_000, meter), sending);
        let (body, _meter) = read.ok().unwrap();
        assert_eq!((body.len(), registry.memory().used(Use::Bodies)), (100_000, 300_000));
    }

    #[tokio::test]
    async fn an_endless_body_is_not_read_completely() {
        let chunk = || Ok::<_, std::io::Error>(Bytes::from_static(b"1234567"));
        let body = Body::from_stream(futures::stream::repeat_with(chunk));
        let failure = read_body(body, &HeaderMap::new(), 10, meter).await.err().unwrap();
        assert_eq!(failure.to_string(), "Request body(84 bytes) too large, max size: 10 bytes");
    }

    #[tokio::test]
    async fn a_client_that_sends_expect_gets_the_error_before_it_sends_the_body() {
        let unsent = Body::from_stream(futures::stream::pending::<Result<Bytes, std::io::Error>>());
        let mut headers = HeaderMap::new();
        headers.insert(header::EXPECT, HeaderValue::from_static("100-continue"));
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("11"));
        let failure = read_body(unsent, &headers, 10, meter).await.err().unwrap();
        assert_eq!(failure.to_string(), "Request body(11 bytes) too large, max size: 10 bytes");
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("10"));
        let sent = read_body(Body::from("1234567890"), &headers, 10, meter).await;
        assert_eq!(sent.unwrap().0, "1234567890");
    }

    #[test]
    fn each_route_is_found_by_its_path_and_by_those_below_it() {
        for route in all_routes() {
            assert_eq!(path_of(route.path), Some((route.path, "")));
            if route.path.ends_with('/') && route.path != "/" {
                assert_eq!(path_of(&format!("{}a/b", route.path)), Some((route.path, "a/b")));
            }
        }
        let stems: HashSet<&str> = all_routes().map(Route::stem).collect();
        assert_eq!(stems.len(), all_routes().count(), "each path has one route");
    }
}
