//! Costs of config entries and prepared queries: what is compiled for whom, and whom a change wakes.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{sync::Arc, task::Poll};

use axum::body::Body;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Map, Value, json};
use spine_consul::router as consul_router;
use spine_core::{
    Dialect, GovernanceChange, MatchingIntentions, NodeName, ResolvePreparedQuery,
    access::{Access, AccessSettings, Mode, NamePattern, Policy, Resource, Rule, RuleSet},
    limits::{CHAIN_TARGETS_MAX, QUERY_NAME_BYTES_MAX},
};
use spine_fixtures::{
    consul::settings,
    governed::Governed,
    worker::{occupy_worker, with_one_worker},
};
use spine_registry::{Context, Read, Registry, limits, local::Local};
use tower::ServiceExt;

async fn send(server: &Governed, method: &str, path: &str, body: &Value) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path);
    let request = request.body(Body::from(body.to_string())).unwrap();
    let (head, body) = server.router.clone().oneshot(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status, String::from_utf8(body.to_vec()).unwrap())
}

async fn set(server: &Governed, entry: Value) {
    let answer = send(server, "PUT", "/v1/config", &entry).await;
    assert_eq!(answer.0, StatusCode::OK, "{answer:?}");
}

fn resolver(subsets: usize, regex: &str) -> Value {
    let subset = |n| (format!("s{n}"), json!({"Filter": format!("Service.Service matches `{regex}`")}));
    let subsets: Map<_, _> = (0..subsets).map(subset).collect();
    json!({"Kind": "service-resolver", "Name": "web", "Subsets": subsets})
}

fn router(routes: usize, regex: &str) -> Value {
    let routes = vec![json!({"Match": {"HTTP": {"PathRegex": regex}}}); routes];
    json!({"Kind": "service-router", "Name": "web", "Routes": routes})
}

fn template(name: &str, regex: &str) -> Value {
    json!({"Name": name, "Template": {"Type": "name_prefix_match", "Regexp": regex}, "Service": {"Service": "${match(1)}"}})
}

fn intention(source: &str, destination: &str) -> Value {
    json!({"Kind": "service-intentions", "Name": destination, "Sources": [{"Name": source, "Action": "allow"}]})
}

#[tokio::test]
async fn nothing_is_compiled_without_the_right() {
    for (mode, status) in [(Mode::Open, StatusCode::BAD_REQUEST), (Mode::All, StatusCode::FORBIDDEN)] {
        let server = Governed::start(mode, false).await;
        for (method, path, body) in [
            ("PUT", "/v1/config", resolver(1, "(")),
            ("PUT", "/v1/config", router(1, "(")),
            ("POST", "/v1/query", template("q", "(")),
        ] {
            assert_eq!(send(&server, method, path, &body).await.0, status, "{body}");
        }
    }
}

#[tokio::test]
async fn explain_compiles_no_template_without_the_right_to_it() {
    let server = Governed::start(Mode::Open, false).await;
    send(&server, "POST", "/v1/query", &template("x-", "x-(.*)")).await;
    let (_, created) = send(&server, "POST", "/v1/query", &template("x-hidden-", "-(.*)")).await;
    let created: Value = serde_json::from_str(&created).unwrap();
    server.token("reader", "").await;
    let mut policy = Policy::default();
    (policy.id, policy.name) = ("reader".into(), "reader".into());
    let rule =
        Rule { resource: Resource::Query, names: NamePattern::Exact("x-".into()), access: Access::Read };
    policy.rules = RuleSet::new([rule]).unwrap();
    server.change(GovernanceChange::SetPolicy(policy)).await;
    let mut settings = AccessSettings::default();
    settings.mode = Mode::All;
    server.change(GovernanceChange::SetSettings(settings)).await;

    let view = server.local.newest_view(&Context::new(Dialect::Internal));
    for (name, expected) in [
        ("X-Hidden-web", StatusCode::FORBIDDEN),
        (created["ID"].as_str().unwrap(), StatusCode::FORBIDDEN),
        ("x-web", StatusCode::OK),
    ] {
        let (status, _, text, _) = server.get(&format!("/v1/query/{name}/explain"), Some("reader")).await;
        assert_eq!(status, expected, "{name}: {text}");
        let is_compiled = !view.is_large(&ResolvePreparedQuery(name.into()));
        assert_eq!(is_compiled, expected == StatusCode::OK, "{name}");
    }
}

#[test]
fn a_limited_number_of_costly_filters_wait() {
    with_one_worker(async {
        let server = Governed::start(Mode::Open, false).await;
        // No filter is compiled while this occupies the only thread.
        let release = occupy_worker();
        let get = || server.get("/v1/catalog/nodes?filter=Node+matches+queued", None);
        let mut waiting = Vec::new();
        for _ in 0..limits::COSTLY_REQUESTS_MAX {
            let mut request = Box::pin(get());
            assert!(futures::poll!(&mut request).is_pending());
            waiting.push(request);
            // A task that never yields uses up its budget, and then everything is pending.
            tokio::task::yield_now().await;
        }
        let (status, _, text, _) = get().await;
        assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(text, "too many requests with costly filters: at most 1024 at once");
        drop((waiting, release));
        assert_eq!(get().await.0, StatusCode::OK);
    });
}

#[test]
fn a_simple_filter_and_a_route_without_filters_do_not_wait_behind_costly_filters() {
    with_one_worker(async {
        let server = Governed::start(Mode::Open, false).await;
        let release = occupy_worker();
        let comparisons = vec!["Node+!%3D+x"; 30].join("+and+");
        let get = async |path: String| server.get(&path, None).await.0;
        let costly = |name| get(format!("/v1/catalog/nodes?filter=Node+!%3D+n{name}+and+{comparisons}"));
        let mut waiting = Vec::new();
        for name in 1..=limits::COSTLY_REQUESTS_MAX {
            let mut request = Box::pin(costly(name));
            assert!(futures::poll!(&mut request).is_pending());
            waiting.push(request);
            tokio::task::yield_now().await;
        }
        assert_eq!(costly(0).await, StatusCode::TOO_MANY_REQUESTS);
        let key = futures::poll!(Box::pin(get("/v1/kv/a?filter=Node+matches+never".to_owned())));
        assert_eq!(key, Poll::Ready(StatusCode::NOT_FOUND));
        let mut simple = Box::pin(get("/v1/catalog/nodes?filter=Node+matches+simple".to_owned()));
        assert!(futures::poll!(&mut simple).is_pending());
        drop(release);
        // The others aren't polled, so they keep their places.
        assert_eq!(simple.await, StatusCode::OK);
    });
}

#[test]
fn only_a_request_that_a_change_has_woken_passes_a_full_queue_of_filters() {
    with_one_worker(async {
        let server = Governed::start(Mode::Open, false).await;
        let register = async |name: &str| {
            send(&server, "PUT", "/v1/catalog/register", &json!({"Node": name, "Address": "10.0.0.1"})).await
        };
        register("first").await;
        register("second").await;
        // These are costly without a regular expression. Each is another request, so none shares a response.
        let comparisons = vec!["Node+!%3D+x"; 30].join("+and+");
        let get = async |name: usize, options: &str| {
            let path = format!("/v1/catalog/nodes?filter=Node+!%3D+n{name}+and+{comparisons}{options}");
            server.get(&path, None).await.0
        };
        let current = format!("&index={}", server.local.hub().newest().index().0);
        let mut woken = Box::pin(get(0, &current));
        assert!(futures::poll!(&mut woken).is_pending());

        let release = occupy_worker();
        let mut waiting = Vec::new();
        for name in 1..=limits::COSTLY_REQUESTS_MAX {
            let mut request = Box::pin(get(name, ""));
            assert!(futures::poll!(&mut request).is_pending());
            waiting.push(request);
            tokio::task::yield_now().await;
        }
        for options in ["&index=0", "&index=1"] {
            let answer = futures::poll!(Box::pin(get(usize::MAX, options)));
            assert_eq!(answer, Poll::Ready(StatusCode::TOO_MANY_REQUESTS), "{options}");
        }
        register("third").await;
        assert!(futures::poll!(&mut woken).is_pending());
        drop((waiting, release));
        assert_eq!(woken.await, StatusCode::OK);
    });
}

#[tokio::test]
async fn too_much_work_is_refused() {
    let local = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
    let server = Governed { router: consul_router(local.clone(), settings()), local };
    set(&server, json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})).await;
    for name in ["web", "db"] {
        let targets: Vec<_> =
            (0..CHAIN_TARGETS_MAX / 2).map(|n| json!({"Service": format!("{name}{n}")})).collect();
        set(
            &server,
            json!({"Kind": "service-resolver", "Name": name, "Failover": {"*": {"Targets": targets}}}),
        )
        .await;
    }
    let both =
        json!({"Kind": "service-router", "Name": "web", "Routes": [{"Destination": {"Service": "db"}}]});
    let (status, text) = send(&server, "PUT", "/v1/config", &both).await;
    assert!(!status.is_success() && text.contains(&format!(" {CHAIN_TARGETS_MAX} ")), "{status} {text}");
}

#[tokio::test]
async fn an_entry_has_a_greatest_number_of_regular_expressions() {
    let server = Governed::start(Mode::Open, false).await;
    set(&server, json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"})).await;
    for limit in [spine_model::limits::SUBSET_REGEXES_MAX, spine_model::limits::ROUTE_REGEXES_MAX] {
        let entry = if limit == spine_model::limits::SUBSET_REGEXES_MAX { resolver } else { router };
        set(&server, entry(limit, "a")).await;
        let (status, text) = send(&server, "PUT", "/v1/config", &entry(limit + 1, "a")).await;
        assert_eq!(status, StatusCode::BAD_REQUEST);
        assert!(text.contains(&format!("more than {limit} ")), "{text}");
    }
}

#[tokio::test]
async fn templates_take_ordinary_expressions_and_names() {
    let server = Governed::start(Mode::Open, false).await;
    let create =
        async |name: &str, regex: &str| send(&server, "POST", "/v1/query", &template(name, regex)).await;
    assert_eq!(create("x-", r"^x-(\w{1,20})$").await.0, StatusCode::OK);
    assert_eq!(create("six", &r"(\w+)-".repeat(6)).await.0, StatusCode::OK);
    let (status, text) = create("slow", &format!("(?i){}", r"\p{Any}".repeat(300))).await;
    assert!(status == StatusCode::BAD_REQUEST && text.contains("ignores case"), "{text}");
    let long = "x".repeat(QUERY_NAME_BYTES_MAX + 1);
    assert_eq!(create(&long, "").await.0, StatusCode::BAD_REQUEST);
    for call in ["execute", "explain"] {
        let found = server.get(&format!("/v1/query/x-web/{call}"), None).await;
        assert!(found.2.contains(r#""Service":"web""#), "{found:?}");
        let (status, _, text, _) = server.get(&format!("/v1/query/x-{long}/{call}"), None).await;
        assert!(status == StatusCode::BAD_REQUEST && text.contains("at most 512 bytes"), "{text}");
    }
}

#[tokio::test]
async fn a_match_of_intentions_reads_only_its_entries() {
    let server = Governed::start(Mode::Open, false).await;
    for (source, destination) in [("a", "x"), ("b", "x"), ("A", "y"), ("*", "z"), ("c", "*")] {
        set(&server, intention(source, destination)).await;
    }
    let view = server.local.newest_view(&Context::new(Dialect::Consul));
    for (query, expected) in [
        (MatchingIntentions::Source("a".into()), ["y", "z"]),
        (MatchingIntentions::Destination("X".into()), ["*", "x"]),
    ] {
        let rows = view.ask(&query).unwrap().value;
        assert_eq!(rows.iter().map(|row| &*row.content.name).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_config_entry_wakes_only_those_who_wait_for_it() {
    let of = |kind, name| json!({"Kind": kind, "Name": name});
    let redirect = json!({"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "db"}});
    let timeout = json!({"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "1s"});
    for (path, change) in [
        ("/v1/config/service-resolver/web?", timeout),
        ("/v1/config/service-resolver/db?", of("service-resolver", "DB")),
        ("/v1/config/service-resolver?", of("service-resolver", "db")),
        ("/v1/discovery-chain/web?", of("service-resolver", "db")),
        ("/v1/discovery-chain/web?", of("proxy-defaults", "global")),
        ("/v1/connect/intentions/match?by=destination&name=web&", intention("a", "*")),
        ("/v1/connect/intentions/match?by=source&name=web&", intention("web", "db")),
        ("/v1/connect/intentions/check?source=a&destination=web&", intention("a", "web")),
    ] {
        let server = Governed::start(Mode::Open, false).await;
        set(&server, redirect.clone()).await;
        let index = server.get(path, None).await.1;
        let blocking = format!("{path}index={index}");
        let mut waiting = Box::pin(server.get(&blocking, None));
        assert!(futures::poll!(&mut waiting).is_pending(), "{path}");
        set(&server, of("service-defaults", "unrelated")).await;
        assert!(futures::poll!(&mut waiting).is_pending(), "{path}");
        assert_eq!(server.local.hub().waiting(), 1, "{path}");
        set(&server, change).await;
        assert!(waiting.await.1 > index, "{path}");
    }
}

#[tokio::test]
async fn a_shared_answer_has_the_index_that_ends_its_wait() {
    let server = Governed::start(Mode::Open, false).await;
    let path = "/v1/config/service-resolver?index=";
    set(&server, json!({"Kind": "service-resolver", "Name": "web"})).await;
    let first = server.get(&format!("{path}1"), None).await.1;
    set(&server, intention("a", "b")).await;
    // Otherwise a client would ask with the same index again and again.
    assert!(server.get(&format!("{path}{first}"), None).await.1 > first);
}
