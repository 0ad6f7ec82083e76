//! The web page under `/ui/`.
//!
//! ```text
//!  request ──► visit ──► path ──► pages ──► page ──► frame ──► templates/page.html
//!                          └────► actions (POST) ──► repair
//!  live: tells the script in the browser when to fetch its page again
//! ```
//!
//! A function in [`pages`] turns a view into a [`Page`]: tables, facts and forms, without any markup. One
//! template renders them all, and each drawing has a template of its own. Only templates write markup, and
//! they escape the text of users. Every page and form works without the script.
//!
//! Pages show the state that this server has applied. So they also work while the cluster has no leader, and
//! then say so.
//!
//! The crate depends on `spine-registry`, `spine-model` and `spine-core`, and on nothing that implements the registry.
//!
//! `chart.rs` and `graph.rs` compute the geometry of drawings, and `diff.rs` compares values. `condition.rs` draws
//! the conditions of `spine_registry::status`; no page computes one. `repair/` plans a change for its preview, and again before its guarded write.
//! Invariants: what the reader may not read is shown as unknown; a repair is written only with the warnings that it
//! has shown.

mod actions;
mod chart;
mod condition;
mod diff;
mod frame;
mod graph;
pub mod limits;
mod live;
mod oidc;
mod page;
mod pages;
mod path;
pub mod proxied;
mod repair;
mod visit;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Redirect, Response},
    routing::get,
};
use spine_core::Endpoint;
use spine_registry::{Registry, fair::Turns, overview};

pub use self::diff::line_changes;
use self::{page::Page, path::PagePath, visit::Visit};

/// Permits only scripts, styles and connections of this server, and forbids frames around the page.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
     img-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Number of pages that are rendered at the same time. A list of a large registry keeps a processor busy for
/// a while.
const RENDERED_AT_ONCE: usize = 2;

/// Functions of the server process that the page needs.
pub trait Host: Send + Sync {
    /// Available and total bytes on the disk with the server's data. It may block.
    fn disk_space(&self) -> Option<(u64, u64)>;

    /// State of this server's certificates and backups. It must not block. `None` if it is unknown.
    fn upkeep(&self) -> Option<overview::Upkeep> {
        None
    }

    /// False for a single server that listens for no peers. Its member has a peer address all the same.
    fn has_peer_port(&self) -> bool {
        true
    }

    /// True if the filter of a subset matches one of the endpoints. `None` if it can't be evaluated. The
    /// language of filters belongs to Consul's dialect. It may block.
    fn matches_any(&self, _filter: &str, _datacenter: &str, _endpoints: &[&Endpoint]) -> Option<bool> {
        None
    }
}

/// State that all requests share.
#[derive(Clone)]
struct Site {
    registry: Arc<dyn Registry>,
    host: Option<Arc<dyn Host>>,
    rendering: Turns,
}

/// Builds the routes of the page, which all start with `/ui`.
pub fn router(registry: Arc<dyn Registry>) -> Router {
    router_with_host(registry, None)
}

/// Like [`router`], with data about the server's machine.
pub fn router_with_host(registry: Arc<dyn Registry>, host: Option<Arc<dyn Host>>) -> Router {
    let rendering = Turns::new(RENDERED_AT_ONCE, 0).counted_in(registry.workload());
    Router::new()
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .route("/ui/", get(show))
        .route("/ui/oidc/begin", get(oidc::begin))
        .route(spine_registry::login::browser::UI_CALLBACK, get(oidc::callback))
        .route("/ui/events", get(live::events))
        .route(
            "/ui/assets/app.js",
            get(async |headers: HeaderMap| asset(&headers, "text/javascript", include_str!("assets/app.js"))),
        )
        .route(
            "/ui/assets/style.css",
            get(async |headers: HeaderMap| asset(&headers, "text/css", include_str!("assets/style.css"))),
        )
        .route(
            "/ui/assets/icon.svg",
            get(async |headers: HeaderMap| asset(&headers, "image/svg+xml", include_str!("assets/icon.svg"))),
        )
        .route("/ui/{*page}", get(show).post(submit))
        .layer(middleware::from_fn(harden))
        .with_state(Site { registry, host, rendering })
}

async fn show(State(site): State<Site>, request: Request) -> Response {
    let visit = Visit::new(site, &request.into_parts().0);
    let report = match visit.path {
        PagePath::Overview | PagePath::Cluster => {
            overview::ask_leader(&*visit.site.registry, &visit.view).await
        }
        _ => None,
    };
    let rendering = visit.in_turn(move |visit| {
        let page = pages::of(&visit, report.as_ref()).unwrap_or_else(Page::from);
        pages::credentials::or_login(&visit, page).respond(&visit)
    });
    rendering.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn submit(State(site): State<Site>, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let form = Visit::new(site.clone(), &request).read_form(&request.headers, body).await;
    // The form is carried out on the state after its arrival.
    let mut visit = Visit::new(site, &request);
    let taken = async {
        let (form, meter) = form?;
        visit.take_form(&form).await.map(|()| meter)
    };
    let _meter = match taken.await {
        Ok(meter) => meter,
        Err(page) => return page.respond(&visit),
    };
    actions::run(&visit).await.unwrap_or_else(|error| actions::failed(&visit, error).respond(&visit))
}

/// Response with an embedded file. The browser caches it, but checks for a new version each time, so an
/// upgrade takes effect at once.
fn asset(headers: &HeaderMap, media_type: &'static str, text: &'static str) -> Response {
    let tag = format!("\"{}-{}\"", env!("CARGO_PKG_VERSION"), spine_core::codec::content_hash(&text));
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let caching = [(header::ETAG, tag), (header::CACHE_CONTROL, "no-cache".to_owned())];
    if known {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    let media_type = [(header::CONTENT_TYPE, format!("{media_type}; charset=utf-8"))];
    (caching, media_type, text).into_response()
}

async fn harden(request: Request, next: Next) -> Response {
    let prefix = proxied::prefix(request.headers()).and_then(|prefix| prefix.parse().ok());
    let mut response = next.run(request).await;
    response.headers_mut().extend(prefix.map(|prefix| (proxied::PREFIX_HEADER, prefix)));
    let mut set =
        |name: HeaderName, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
    set(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY);
    set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    // With `no-referrer`, browsers would hide the origin of this page's own forms.
    set(header::REFERRER_POLICY, "same-origin");
    response
}
