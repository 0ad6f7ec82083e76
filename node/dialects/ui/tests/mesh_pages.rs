//! Pages of the mesh and of access control: what they say about calls, and what they hide from whom.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

#[path = "mesh_pages/repairs.rs"]
mod repairs;
#[path = "mesh_pages/statuses.rs"]
mod statuses;

use axum::{Router, body::Body};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use spine_core::{
    CheckId, Command, EncryptedValue, GovernanceChange, NewDataKey, SecretPut, SecretUpdate,
    access::{Access, AccessSettings, Mode, NamePattern, Policy, Resource, Role, Rule, RuleSet, Token},
};
use spine_fixtures::governed::Governed;
use spine_registry::{Registry, access::hash_secret};
use spine_ui::limits;
use tower::ServiceExt;

struct Site(Governed);

impl Site {
    async fn open() -> Self {
        Self(Governed::start(Mode::Open, false).await)
    }

    /// `web` and `batch` call `api`, which calls `db` and `mail`. Only `web` and `db` are allowed.
    async fn shop() -> Self {
        let site = Self::open().await;
        for (name, upstreams) in
            [("web", &["api"][..]), ("batch", &["api"]), ("api", &["db", "mail"]), ("db", &[])]
        {
            site.proxy(name, upstreams).await;
        }
        site.intentions("api", r#"{"Name": "Web", "Action": "allow"}, {"Name": "*", "Action": "deny"}"#)
            .await;
        site.intentions("db", r#"{"Name": "api", "Action": "allow"}"#).await;
        site.intentions("*", r#"{"Name": "api", "Action": "deny"}"#).await;
        site
    }

    async fn put(&self, path: &str, body: String) {
        let (status, text) = send(self.0.router.clone(), Request::put(path).body(body.into()).unwrap()).await;
        assert_eq!(status, StatusCode::OK, "{text}");
    }

    async fn proxy(&self, name: &str, upstreams: &[&str]) {
        let upstreams = upstreams.iter().zip(9000..);
        let upstreams: Vec<_> = upstreams
            .map(|(name, port)| format!(r#"{{"DestinationName": "{name}", "LocalBindPort": {port}}}"#))
            .collect();
        let body = format!(
            r#"{{"Node": "host", "Address": "10.0.0.1", "Service": {{"Kind": "connect-proxy", "Port": 21000,
                "Service": "{name}-sidecar-proxy",
                "Proxy": {{"DestinationServiceName": "{name}", "LocalServicePort": 80, "Upstreams": [{}]}}}}}}"#,
            upstreams.join(",")
        );
        self.put("/v1/catalog/register", body).await;
    }

    /// Registers the instance `NAME-NUMBER` on the node `host-NUMBER`, and perhaps its sidecar.
    async fn instance(&self, name: &str, number: u8, status: &str, sidecar: Option<&str>) {
        let id = format!("{name}-{number}");
        let own = format!(r#""Service": "{name}", "Meta": {{"version": "v{number}"}}"#);
        let proxy = format!(
            r#""Service": "{name}-sidecar-proxy", "Kind": "connect-proxy",
                "Proxy": {{"DestinationServiceName": "{name}", "DestinationServiceID": "{id}"}}"#
        );
        let sidecar = sidecar.map(|status| (format!("{id}-sidecar-proxy"), proxy, status));
        for (id, fields, status) in [(id, own, status)].into_iter().chain(sidecar) {
            let body = format!(
                r#"{{"Node": "host-{number}", "Address": "10.0.0.1", "Service": {{"ID": "{id}", "Port": 80, {fields}}},
                    "Check": {{"Name": "{id}", "ServiceID": "{id}", "Status": "{status}", "Output": "seen"}}}}"#
            );
            self.put("/v1/catalog/register", body).await;
        }
    }

    /// Puts an instance on the node `host-NUMBER` into maintenance, or with an empty id that node.
    async fn maintain(&self, number: u8, id: &str) {
        let check = if id.is_empty() {
            format!(r#""CheckID": "{}""#, CheckId::NODE_MAINTENANCE)
        } else {
            format!(r#""CheckID": "{}{id}", "ServiceID": "{id}""#, CheckId::MAINTENANCE_PREFIX)
        };
        let body = format!(
            r#"{{"Node": "host-{number}", "Address": "10.0.0.1",
                "Check": {{{check}, "Name": "Maintenance", "Status": "critical"}}}}"#
        );
        self.put("/v1/catalog/register", body).await;
    }

    async fn config(&self, kind: &str, name: &str, fields: &str) {
        self.put("/v1/config", format!(r#"{{"Kind": "{kind}", "Name": "{name}", {fields}}}"#)).await;
    }

    async fn intentions(&self, destination: &str, sources: &str) {
        self.config("service-intentions", destination, &format!(r#""Sources": [{sources}]"#)).await;
    }

    /// Changes to the mode `all`, with a token `reader` that may read all nodes and these items.
    async fn restrict_to(&self, items: &[(Resource, &'static str)]) {
        let exact = items.iter().map(|&(resource, name)| rule(Access::Read, resource, name));
        let nodes = Rule { resource: Resource::Node, names: NamePattern::ALL, access: Access::Read };
        self.restrict_by(exact.chain([nodes]).collect()).await;
    }

    /// Changes to the mode `all`, with a token `reader` that has these rules.
    async fn restrict_by(&self, rules: Vec<Rule>) {
        let mut policy = Policy::default();
        (policy.id, policy.name) = ("reader".into(), "reader".into());
        policy.rules = RuleSet::new(rules).unwrap();
        self.0.change(GovernanceChange::SetPolicy(policy)).await;
        self.0.link_token("reader").await;
        let mut settings = AccessSettings::default();
        settings.mode = Mode::All;
        self.0.change(GovernanceChange::SetSettings(settings)).await;
    }

    async fn get(&self, path: &str, token: Option<&str>) -> (StatusCode, String) {
        let mut request = Request::get(format!("/ui/dc1/{path}"));
        if let Some(token) = token {
            request = request.header("cookie", format!("spine-{}={token}", self.0.local.status().cluster_id));
        }
        send(spine_ui::router(self.0.local.clone()), request.body(Body::empty()).unwrap()).await
    }

    async fn page(&self, path: &str, token: Option<&str>) -> String {
        let (status, page) = self.get(path, token).await;
        assert_eq!(status, StatusCode::OK, "{page}");
        page
    }
}

fn rule(access: Access, resource: Resource, name: &'static str) -> Rule {
    Rule { resource, names: NamePattern::Exact(name.into()), access }
}

async fn send(router: Router, request: Request<Body>) -> (StatusCode, String) {
    let response = router.oneshot(request).await.unwrap();
    let status = response.status();
    (status, String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap())
}

/// Rows of the table with this name, as text with a bar between the cells, and without the buttons of intentions.
fn rows(page: &str, table: &str) -> Vec<String> {
    let between = |text, start: &str, end: &str| -> Option<&str> {
        Some(str::split_once(text, start)?.1.split_once(end)?.0)
    };
    let table = between(page, &format!(r#"aria-label="{table}""#), "</table>");
    let body = table.and_then(|table| between(table, "<tbody>", "</tbody>")).unwrap_or_default();
    let text = |row: &str| {
        let row = row.replace("</td>", " | ").replace("Allow…", "").replace("Deny…", "");
        let text: String =
            row.split('<').map(|part| part.split_once('>').map_or(part, |(_, it)| it)).collect();
        text.split_whitespace().collect::<Vec<_>>().join(" ").trim_end_matches([' ', '|']).to_owned()
    };
    body.split("</tr>").map(text).filter(|row| !row.is_empty()).collect()
}

/// Wide layout of the drawing.
fn drawing(page: &str) -> &str {
    page.split_once("graph-wide").unwrap().1.split_once("graph-narrow").unwrap().0
}

#[tokio::test]
async fn the_topology_has_each_call_with_the_intention_that_decides_it() {
    let page = Site::shop().await.page("services/api/topology", None).await;
    assert_eq!(
        rows(&page, "callers"),
        [
            "batch degraded, 1 passing | denied | intention * → api | its proxies",
            "web 1 passing | allowed | intention Web → api | its proxies",
            "all other services | denied | intention * → api",
        ]
    );
    assert_eq!(
        rows(&page, "upstreams"),
        [
            "mail down, no instance | denied | intention api → * | not split",
            "db 1 passing | allowed | intention api → db | not split",
        ]
    );
    assert_eq!(["✕ denied", "✓ allowed"].map(|label| drawing(&page).matches(label).count()), [3, 2]);
}

#[tokio::test]
async fn a_split_leads_to_its_targets_and_their_intentions_decide() {
    let site = Site::shop().await;
    site.config("proxy-defaults", "global", r#""Config": {"protocol": "http"}"#).await;
    site.config("service-resolver", "api", r#""Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}}"#)
        .await;
    let splits =
        r#""Splits": [{"Weight": 87.5, "ServiceSubset": "v1"}, {"Weight": 12.5, "Service": "next"}]"#;
    site.config("service-splitter", "api", splits).await;
    let page = site.page("services/batch/topology", None).await;
    assert_eq!(
        rows(&page, "upstreams"),
        [
            "api degraded, 1 passing | denied | intention * → api | v1 87.5%",
            "next no instance | allowed | the default | 12.5% of api",
        ]
    );
    assert!(drawing(&page).contains("v1 87.5%"));
    assert_eq!(
        rows(&site.page("services/next/topology", None).await, "callers")[..2],
        ["batch degraded,", "web"]
            .map(|name| format!("{name} 1 passing | allowed | the default | its proxies"))
    );

    let routes =
        r#""Routes": [{"Match": {"HTTP": {"PathPrefix": "/old"}}, "Destination": {"Service": "old"}}]"#;
    site.config("service-router", "db", routes).await;
    let upstreams = rows(&site.page("services/api/topology", None).await, "upstreams");
    assert_eq!(upstreams[1], "old no instance | denied | intention api → * | for db by a route");
    assert_eq!(upstreams[2], "db 1 passing | allowed | intention api → db | without a route");
    assert_eq!(
        rows(&site.page("services/old/topology", None).await, "callers")[0],
        "api degraded, 1 passing | denied | intention api → * | its proxies"
    );
}

#[tokio::test]
async fn intentions_are_listed_by_precedence_with_their_permissions() {
    let site = Site::shop().await;
    site.config("service-defaults", "orders", r#""Protocol": "http""#).await;
    let source = r#"{"Name": "web", "Permissions": [
        {"Action": "allow", "HTTP": {"PathExact": "/orders", "Methods": ["GET", "POST"]}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/",
            "Header": [{"Name": "x-user", "Present": true, "Invert": true}]}}]}"#;
    site.intentions("orders", source).await;
    assert_eq!(
        rows(&site.page("intentions", None).await, "intentions"),
        [
            "Web | → api | allowed",
            "api | → db | allowed",
            "web | → orders | by permissions | allow GET, POST on path /orders deny any method on paths \
             that begin with / if header x-user is missing other requests: the default",
            "all services | → api | denied",
            "api | → all services | denied",
        ]
    );
    assert_eq!(rows(&site.page("intentions?q=db", None).await, "intentions"), ["api | → db | allowed"]);
    assert_eq!(
        rows(&site.page("services/web/topology", None).await, "upstreams")[1],
        "orders no instance | by permissions | intention web → orders | no proxy has this upstream"
    );
}

#[tokio::test]
async fn proxies_are_listed_by_their_service() {
    let site = Site::shop().await;
    let check = r#"{"Node": "host", "Address": "10.0.0.1",
        "Check": {"Name": "port", "Status": "critical", "ServiceID": "db-sidecar-proxy"}}"#;
    site.put("/v1/catalog/register", check.into()).await;
    assert_eq!(
        rows(&site.page("proxies", None).await, "proxies"),
        [
            "passing | api | 1 passing | db mail",
            "passing | batch | 1 passing | api",
            "critical | db | 1 critical",
            "passing | web | 1 passing | api",
        ]
    );
    assert!(drawing(&site.page("services/api/topology", None).await).contains("✕ 1 critical"));
}

#[tokio::test]
async fn a_reader_sees_no_hidden_caller_and_no_decision_that_it_may_not_read() {
    let site = Site::shop().await;
    site.restrict_to(&[(Resource::Service, "api"), (Resource::Service, "web")]).await;
    let page = site.page("services/api/topology", Some("reader")).await;
    assert_eq!(
        rows(&page, "callers"),
        [
            "web 1 passing | unknown | you may not read the intentions | its proxies",
            "all other services | unknown | you may not read the intentions",
        ]
    );
    assert_eq!(
        rows(&page, "upstreams")[0],
        "db state unknown | unknown | you may not read the intentions | not split"
    );
    for path in ["services/api/topology", "proxies", "intentions"] {
        let page = site.page(path, Some("reader")).await;
        assert!(
            !page.contains("batch") && page.contains("hidden, because") && !page.contains("No intentions")
        );
    }
    for path in ["services/batch/topology", "acls/policies", "acls/policies/reader"] {
        assert_eq!(site.get(path, Some("reader")).await.0, StatusCode::FORBIDDEN, "{path}");
    }
}

#[tokio::test]
async fn the_drawing_and_its_tables_are_bounded() {
    let site = Site::open().await;
    let names: Vec<_> = (0..=limits::UI_ROWS_MAX).map(|number| format!("s{number}")).collect();
    let sources: Vec<_> =
        names.iter().map(|name| format!(r#"{{"Name": "{name}", "Action": "allow"}}"#)).collect();
    site.intentions("hub", &sources.join(",")).await;
    site.proxy("hub", &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let page = site.page("services/hub/topology", None).await;
    let callers = rows(&page, "callers");
    assert_eq!(callers.len(), limits::UI_ROWS_MAX);
    assert_eq!(callers.last().unwrap(), "all other services | allowed | the default");
    assert_eq!(rows(&page, "upstreams").len(), limits::UI_ROWS_MAX - 1);
    assert_eq!(page.matches("There are more than this table shows.").count(), 2);
    assert_eq!(drawing(&page).matches("graph-box").count(), 18);
    assert!(drawing(&page).contains("Callers: 8 of 99"));
}

#[tokio::test]
async fn names_stay_text_in_the_drawing() {
    let site = Site::open().await;
    site.proxy("web", &[r#"<marquee a=\"b\">"#]).await;
    let page = site.page("services/web/topology", None).await;
    assert!(drawing(&page).contains("marquee") && !page.contains("<marquee") && !page.contains("a=\"b"));
}

#[tokio::test]
async fn a_policy_shows_its_rules_and_who_has_it() {
    let site = Site::open().await;
    site.0.token("photo", "app/photo/").await;
    let mut role = Role::default();
    (role.id, role.name) = ("r".into(), "team".into());
    role.links.policies = vec!["photo".into()];
    site.0.change(GovernanceChange::SetRole(role)).await;
    let mut token = Token::default();
    (token.accessor, token.secret, token.description) = ("t".into(), hash_secret("t"), "deploy-bot".into());
    token.roles = vec!["r".into()];
    site.0.change(GovernanceChange::SetToken(token)).await;

    assert_eq!(rows(&site.page("acls/policies?q=photo", None).await, "policies"), ["photo | | 1 | 1 | 1"]);
    let page = site.page("acls/policies/photo", None).await;
    assert_eq!(rows(&page, "rules"), ["read | key | prefix &#34;app/photo/&#34;"]);
    assert_eq!(rows(&page, "tokens"), ["| photo | never | directly", "deploy-bot | t | never | role team"]);
    let builtin = rows(&site.page("acls/policies/builtin%2Fglobal-read-only", None).await, "rules");
    assert!(builtin.contains(&"read | key | all".into()) && !builtin.concat().contains("secret"));
    assert_eq!(site.get("acls/policies/nothing", None).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn secrets_are_listed_by_name_for_those_who_may_read_them() {
    let site = Site::open().await;
    let key = NewDataKey { id: "k".into(), sealed: "sealed".into(), after: None };
    site.0.apply(Command::Secret(SecretUpdate::AddDataKey(key).into())).await;
    for name in ["photo/db", "web/db"] {
        let value = EncryptedValue { data_key: "k".into(), bytes: "ciphertext".into() };
        let put = SecretPut { name: name.into(), version: 1, value };
        site.0.apply(Command::Secret(SecretUpdate::Put(put).into())).await;
    }
    site.restrict_to(&[(Resource::Secret, "photo/db")]).await;
    let page = site.page("secrets", Some("reader")).await;
    assert!(matches!(&rows(&page, "secrets")[..], [row] if row.starts_with("photo/db | 1 |")), "{page}");
    assert!(page.contains("Some secrets are hidden") && !page.contains("ciphertext"));
}

#[tokio::test]
async fn a_tenant_sees_that_the_proxy_of_its_service_fails() {
    let site = Site::open().await;
    site.proxy("api", &[]).await;
    let node = r#""Node": "host", "Address": "10.0.0.1""#;
    site.put("/v1/catalog/register", format!(r#"{{{node}, "Service": {{"Service": "api"}}}}"#)).await;
    let check =
        r#"{"Name": "port", "ServiceID": "api-sidecar-proxy", "Status": "critical", "Output": "refused"}"#;
    site.put("/v1/catalog/register", format!(r#"{{{node}, "Check": {check}}}"#)).await;
    let history = site.page("services/api-sidecar-proxy/instances", None).await;
    assert!(history.contains("registered"), "{history}");
    site.config("proxy-defaults", "global", r#""Config": {"protocol": "http"}"#).await;
    site.restrict_to(&[(Resource::Service, "api")]).await;

    assert!(site.page("services/api/instances", Some("reader")).await.contains("Failing proxies: 1 of 1"));
    assert!(site.page("overview", Some("reader")).await.contains("port: refused"));
    // Everybody may read `proxy-defaults`.
    assert!(site.get("overview", None).await.1.contains("<h1>Log in</h1>"));
}

#[tokio::test]
async fn list_page_and_topology_agree_on_the_state_of_a_service() {
    let site = Site::open().await;
    for (name, status) in [("api", "passing"), ("db", "critical")] {
        site.instance(name, 1, status, Some("critical")).await;
        site.instance(name, 2, status, (name == "db").then_some("passing")).await;
    }
    let listed = rows(&site.page("services", None).await, "services");
    for (name, state, drawn) in [("api", "warning", "▲ 1 of 2 critical"), ("db", "critical", "✕ 2 critical")]
    {
        assert!(listed.iter().any(|row| row.starts_with(&format!("{state} | {name} |"))), "{listed:?}");
        let page = site.page(&format!("services/{name}/instances"), None).await;
        assert!(page.contains(&format!("verdict {state}")), "{page}");
        let page = site.page(&format!("services/{name}/topology"), None).await;
        assert!(drawing(&page).contains(drawn), "{page}");
    }
}

#[tokio::test]
async fn a_maintenance_is_no_failure_and_hides_none() {
    let site = Site::open().await;
    let shows = async |token: Option<&'static str>, headline: &str, states: &[&str]| {
        let page = site.page("overview", token).await;
        assert!(page.contains(&format!("<strong>{headline}</strong>")), "{page}");
        let listed = rows(&site.page("services", token).await, "services");
        assert_eq!(listed.len(), states.len(), "{listed:?}");
        assert!(listed.iter().zip(states).all(|(row, state)| row.starts_with(*state)), "{listed:?}");
    };
    // Checks fail during a maintenance: here that of a sidecar, and that of an instance on the node.
    site.instance("api", 1, "passing", Some("critical")).await;
    site.maintain(1, "api-1").await;
    site.instance("db", 2, "critical", None).await;
    site.maintain(2, "").await;
    // Callers reach neither of them.
    shows(None, "2 services down", &["critical | api", "critical | db"]).await;
    assert!(site.page("overview", None).await.contains("spine maint delete api-1 --node=host-1"));

    site.instance("api", 4, "passing", Some("passing")).await;
    site.instance("db", 3, "critical", None).await;
    shows(None, "1 service down", &["critical | db", "maintenance | api"]).await;

    // The state of a service tells nothing of a hidden instance.
    let readable = [(Resource::Service, "db"), (Resource::Node, "host-2")];
    site.restrict_by(readable.map(|(resource, name)| rule(Access::Read, resource, name)).into()).await;
    shows(Some("reader"), "1 service in maintenance", &["maintenance | db"]).await;
    // An operator's banner would also warn that this cluster reports no servers.
    assert!(site.page("overview", Some("reader")).await.contains("verdict passing"));
}

#[tokio::test]
async fn shares_follow_nested_splits_and_name_routes() {
    let site = Site::open().await;
    site.instance("api", 1, "passing", None).await;
    site.config("proxy-defaults", "global", r#""Config": {"protocol": "http"}"#).await;
    for (name, other) in [("next", "last"), ("api", "next")] {
        let splits = format!(r#""Splits": [{{"Weight": 80}}, {{"Weight": 20, "Service": "{other}"}}]"#);
        site.config("service-splitter", name, &splits).await;
    }
    let page = site.page("services/api/instances", None).await;
    assert!(page.contains("api 80% · next 16% · last 4%") && !page.contains("no route"), "{page}");

    let routes = r#""Routes": [{"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"Service": "old"}}]"#;
    site.config("service-router", "api", routes).await;
    let page = site.page("services/api/instances", None).await;
    assert!(page.contains("next 16% · last 4%") && page.contains("requests that no route takes"), "{page}");
    assert!(site.page("services", None).await.contains("unless routed"));
}

#[tokio::test]
async fn the_writer_of_a_service_sees_who_may_call_it() {
    let site = Site::shop().await;
    site.restrict_by(vec![rule(Access::Write, Resource::Service, "api")]).await;
    assert_eq!(
        rows(&site.page("services/api/topology", Some("reader")).await, "callers"),
        [
            "web state unknown | allowed | an intention | an intention only",
            "all other services | denied | an intention for all, or the default",
        ]
    );
}

#[tokio::test]
async fn a_reader_of_some_nodes_is_told_that_instances_are_hidden() {
    let site = Site::open().await;
    site.instance("api", 1, "warning", None).await;
    site.instance("api", 2, "passing", None).await;
    assert!(site.page("services/api/instances", None).await.contains("By the weights"));
    let readable = [(Resource::Service, "api"), (Resource::Node, "host-1")];
    site.restrict_by(readable.map(|(resource, name)| rule(Access::Read, resource, name)).into()).await;
    let page = site.page("services/api/instances", Some("reader")).await;
    assert!(page.contains("has a warning") && page.contains("Other instances are hidden"), "{page}");
    assert!(!page.contains("By the weights"));
    assert_eq!(rows(&site.page("services", Some("reader")).await, "services"), ["warning | api | 1 warning"]);
}

#[tokio::test]
async fn the_live_pages_of_a_tenant_cause_no_refusal() {
    let site = Site::shop().await;
    site.instance("web", 1, "passing", Some("critical")).await;
    site.intentions("vault", r#"{"Name": "*", "Action": "deny"}"#).await;
    site.intentions("mail", r#"{"Name": "web", "Action": "allow"}"#).await;
    site.restrict_to(&[
        (Resource::Service, "web"),
        (Resource::Intention, "web"),
        (Resource::Intention, "mail"),
    ])
    .await;
    let before = site.0.local.refusals();
    for path in ["overview", "services", "services/web/instances", "services/web/topology", "proxies"] {
        site.page(path, Some("reader")).await;
        assert_eq!(site.0.local.refusals(), before, "{path}");
    }
    let upstreams = rows(&site.page("services/web/topology", Some("reader")).await, "upstreams");
    assert!(upstreams[1].starts_with("mail state unknown | allowed"), "{upstreams:?}");
    site.get("cluster", Some("reader")).await;
    assert!(site.0.local.refusals() > before);
}

#[tokio::test]
async fn a_full_timeline_says_where_it_ends() {
    let site = Site::open().await;
    for status in ["passing", "warning"].into_iter().cycle().take(limits::UI_ROWS_MAX + 1) {
        site.instance("api", 1, status, None).await;
    }
    let page = site.page("services/api/instances?timeline=all", None).await;
    assert!(page.contains("These are the newest 100 changes"), "{page}");
}

#[tokio::test]
async fn a_name_does_not_reverse_its_neighbours() {
    let site = Site::open().await;
    site.proxy("web", &["a\u{2069}\u{202e}b"]).await;
    let page = site.page("services/web/topology", None).await;
    assert!(rows(&page, "upstreams")[0].starts_with("a\u{fffd}\u{fffd}b "), "{page}");
    assert!(drawing(&page).contains("a\u{fffd}\u{fffd}b</text>"));
}

#[tokio::test]
async fn intentions_and_their_permissions_are_bounded() {
    let site = Site::open().await;
    site.config("service-defaults", "hub", r#""Protocol": "http""#).await;
    let permissions = [r#"{"Action": "allow", "HTTP": {"PathExact": "/a"}}"#; limits::UI_PERMISSIONS_MAX + 1];
    let mut sources = vec![format!(r#"{{"Name": "first", "Permissions": [{}]}}"#, permissions.join(","))];
    sources.extend(
        (0..limits::UI_ROWS_MAX).map(|number| format!(r#"{{"Name": "s{number}", "Action": "allow"}}"#)),
    );
    site.intentions("hub", &sources.join(",")).await;
    let listed = rows(&site.page("intentions", None).await, "intentions");
    assert_eq!(listed.len(), limits::UI_ROWS_MAX);
    assert_eq!(listed[0].matches("on path /a").count(), limits::UI_PERMISSIONS_MAX);
    assert!(listed[0].contains("and 1 more"));
    assert_eq!(rows(&site.page("intentions?intentions=2", None).await, "intentions").len(), 1);
}

#[tokio::test]
async fn lists_count_no_whole_catalog() {
    let site = Site::open().await;
    for number in 0..limits::UI_PROXIES_COUNTED_MAX {
        let body = format!(
            r#"{{"Node": "host-{}", "Address": "10.0.0.1", "Service": {{"Kind": "connect-proxy", "Port": 21000,
                "ID": "p{number}", "Service": "proxy", "Proxy": {{"DestinationServiceName": "big"}}}}}}"#,
            number / 100
        );
        site.put("/v1/catalog/register", body).await;
    }
    // Only the first eight neighbours are drawn.
    site.proxy("hub", &["a1", "a2", "a3", "a4", "a5", "a6", "a7", "a8", "big"]).await;
    assert_eq!(
        rows(&site.page("proxies", None).await, "proxies"),
        ["passing | big | 10000 passing", "not counted | hub | see its topology"]
    );
    let upstreams = rows(&site.page("services/hub/topology", None).await, "upstreams");
    assert!(upstreams[8].starts_with("big not counted |"), "{upstreams:?}");
}

#[tokio::test]
async fn a_share_without_a_healthy_instance_is_a_warning() {
    let site = Site::open().await;
    site.instance("api", 1, "passing", None).await;
    site.config("proxy-defaults", "global", r#""Config": {"protocol": "http"}"#).await;
    let splits = r#""Splits": [{"Weight": 80}, {"Weight": 20, "Service": "next"}]"#;
    site.config("service-splitter", "api", splits).await;
    for (status, verdict, unserved) in [("critical", "verdict warning", 1), ("warning", "verdict passing", 0)]
    {
        site.instance("next", 2, status, None).await;
        let page = site.page("services/api/instances", None).await;
        assert!(page.contains(verdict), "{page}");
        assert_eq!(page.matches("%: no healthy instance").count(), unserved);
    }
}

#[tokio::test]
async fn a_reader_of_no_node_is_told_what_is_hidden() {
    let site = Site::open().await;
    site.instance("api", 1, "passing", None).await;
    site.restrict_by(vec![rule(Access::Read, Resource::Service, "api")]).await;
    for path in ["overview", "services", "services/api/instances"] {
        let (_, page) = site.get(path, Some("reader")).await;
        assert!(page.contains("must also be allowed to read their nodes"), "{path}: {page}");
    }
    for path in ["nodes", "kv/"] {
        let (_, page) = site.get(path, Some("reader")).await;
        assert!(page.contains("that you may not read are hidden"), "{path}: {page}");
    }
}

#[tokio::test]
async fn instances_are_filtered_and_lead_to_their_sidecars() {
    let site = Site::open().await;
    site.instance("api", 1, "passing", Some("passing")).await;
    site.instance("api", 2, "critical", None).await;
    for filter in ["q=API-1", "q=host-1", "q=v1", "state=passing"] {
        let page = site.page(&format!("services/api/instances?{filter}"), None).await;
        assert_eq!(page.matches("<details").count(), 1, "{filter}");
        assert!(page.contains(r#"data-key="services/api/instances/host-1/api-1""#), "{filter}");
    }
    let page = site.page("services/api/instances/host-1/api-1", None).await;
    assert!(page.contains("services/api-sidecar-proxy/instances/host-1/api-1-sidecar-proxy"), "{page}");
}

#[tokio::test]
async fn an_intention_for_all_services_replaces_the_default() {
    let site = Site::open().await;
    site.intentions("*", r#"{"Name": "*", "Action": "deny", "Description": "zero trust"}"#).await;
    let page = site.page("intentions", None).await;
    assert!(page.contains(r#"any other call is:</span> <span class="health critical">denied"#), "{page}");
    assert_eq!(rows(&page, "intentions"), ["all services | → all services | denied | | zero trust"]);
}
