//! Every page shows the one status of a service, a node or an instance, and that status knows each cause.

use axum::body::Body;
use http::{Request, StatusCode};
use spine_core::{
    Dialect, GovernanceChange, MeshEndpoints, NodeName, ServiceHealth, ServiceName,
    access::{Access, NamePattern, Resource, Rule, Token},
    codec::content_hash,
};
use spine_registry::{
    Context, Read,
    access::hash_secret,
    overview,
    status::{Condition, InstanceWithSidecar, Statuses, Subject},
};

use super::{Site, send};

const SERVICES: [&str; 3] = ["api", "db", "web"];

/// Choices that follow from a seed.
struct Dice(u64, u64);

impl Dice {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        self.1 += 1;
        choices[usize::try_from(content_hash(&(self.0, self.1)) >> 32).unwrap() % choices.len()]
    }

    fn one_in(&mut self, number: u8) -> bool {
        self.pick(&Vec::from_iter(0..number)) == 0
    }
}

impl Site {
    async fn register(&self, node: &str, service: &str, check: &str) {
        let body = format!(
            r#"{{"Node": "{node}", "Address": "10.0.0.1", "Service": {{{service}}}, "Check": {{{check}}}}}"#
        );
        self.put(
            "/v1/catalog/register",
            body.replace(r#""Service": {}, "#, "").replace(r#", "Check": {}"#, ""),
        )
        .await;
    }

    /// Registers a proxy for `NAME-NUMBER` as an instance of the service `own`.
    async fn named_proxy(&self, own: &str, (name, number): (&str, u8), status: &str, upstream: &str) {
        let id = format!("{name}-{number}-proxy");
        let service = format!(
            r#""ID": "{id}", "Service": "{own}", "Kind": "connect-proxy", "Port": 21000, "Meta": {{"version": "v{number}"}},
               "Proxy": {{"DestinationServiceName": "{name}", "DestinationServiceID": "{name}-{number}",
                          "Upstreams": [{{"DestinationName": "{upstream}", "LocalBindPort": 9000}}]}}"#
        );
        let check = format!(r#""Name": "{id}", "ServiceID": "{id}", "Status": "{status}""#);
        self.register(&format!("host-{number}"), &service, &check).await;
    }

    async fn fail_node(&self, number: u8, status: &str) {
        let check = format!(r#""Name": "disk", "Status": "{status}", "Output": "disk full""#);
        self.register(&format!("host-{number}"), "", &check).await;
    }

    async fn split_versions(&self, name: &str, shares: [u8; 3]) {
        let subsets =
            [1, 2, 3].map(|it| format!(r#""v{it}": {{"Filter": "Service.Meta.version == v{it}"}}"#));
        self.config("service-resolver", name, &format!(r#""Subsets": {{{}}}"#, subsets.join(","))).await;
        let splits =
            [1, 2, 3].map(|it| format!(r#"{{"Weight": {}, "ServiceSubset": "v{it}"}}"#, shares[it - 1]));
        self.config("service-splitter", name, &format!(r#""Splits": [{}]"#, splits.join(","))).await;
    }

    async fn gateway(&self, route: &str) {
        let listeners = format!(
            r#""Listeners": [{{"Port": 8080, "Protocol": "http", "Services": [{{"Name": "{route}"}}]}}]"#
        );
        self.config("ingress-gateway", "gateway", &listeners).await;
    }

    async fn with_http() -> Self {
        let site = Self::open().await;
        site.config("proxy-defaults", "global", r#""Config": {"protocol": "http"}"#).await;
        site
    }

    /// Cluster in which each thing is broken with a small chance.
    async fn generated(seed: u64) -> Self {
        let (site, mut dice) = (Self::with_http().await, Dice(seed, 0));
        let rarity = dice.pick(&[3, 8, 40]);
        let status = |dice: &mut Dice| {
            if dice.one_in(rarity) { dice.pick(&["warning", "critical"]) } else { "passing" }
        };
        for (name, upstream) in SERVICES.into_iter().zip(["db", "web", "api"]) {
            let proxy = dice.pick(&["sidecar-proxy", "sidecar-proxy", "own-proxy"]);
            for number in 1..=dice.pick(&[1, 2]) {
                site.instance(name, number, status(&mut dice), None).await;
                if !dice.one_in(rarity) {
                    site.named_proxy(&format!("{name}-{proxy}"), (name, number), status(&mut dice), upstream)
                        .await;
                }
                if dice.one_in(2 * rarity) {
                    site.maintain(number, dice.pick(&["", &format!("{name}-{number}")])).await;
                }
            }
            if dice.one_in(rarity) {
                site.split_versions(name, dice.pick(&[[100, 0, 0], [50, 50, 0], [0, 0, 100]])).await;
            }
            if dice.one_in(rarity) {
                site.intentions(name, r#"{"Name": "*", "Action": "deny"}"#).await;
            }
        }
        site.fail_node(1, status(&mut dice)).await;
        site.gateway(dice.pick(&SERVICES)).await;
        site
    }

    fn statuses(&self) -> Statuses {
        Statuses::of(&self.0.local.newest_view(&Context::new(Dialect::Internal)), "dc1", None).unwrap()
    }

    /// State, cause and remedy of each problem of a service.
    fn problems(&self, name: &str) -> Vec<String> {
        let (statuses, subject) = (self.statuses(), Subject::Service(ServiceName::parse(name).unwrap()));
        statuses
            .problems_of(&subject)
            .map(|it| format!("{}: {} | {}", it.state(), it.cause, it.remedy))
            .collect()
    }

    /// First condition that a page has in its row with `mark`.
    async fn shown(&self, path: &str, mark: &str) -> String {
        let page = self.page(path, None).await;
        let content = page.split_once(r#"id="content""#).unwrap().1.replace("<details", "<tr");
        let row = content
            .split("<tr")
            .find(|row| row.contains(mark))
            .unwrap_or_else(|| panic!("{path} lacks {mark}"));
        let row = row
            .split_once("<dt>State</dt>")
            .map_or(row, |(_, rest)| rest)
            .replace(r#""verdict "#, r#""health "#);
        // A topology draws a maintenance without a colour.
        let class = row.split_once("</dd>").map_or(&*row, |(first, _)| first).split_once(r#"class="health "#);
        class.map_or("maintenance", |(_, rest)| rest.split_once('"').unwrap().0).to_owned()
    }
}

#[tokio::test]
async fn all_pages_show_the_same_status_in_generated_clusters() {
    let mut seen = Vec::new();
    for seed in 0..60 {
        let site = Site::generated(seed).await;
        let (statuses, view) = (site.statuses(), site.0.local.newest_view(&Context::new(Dialect::Internal)));
        let expect = async |condition: Condition, places: &[(&str, &str)]| {
            for (path, mark) in places {
                assert_eq!(site.shown(path, mark).await, condition.as_str(), "seed {seed}: {mark} in {path}");
            }
        };
        for name in SERVICES {
            let (service, link, page) = (
                ServiceName::parse(name).unwrap(),
                format!(">{name}</a>"),
                format!("services/{name}/instances"),
            );
            let (condition, search) = (statuses.service(&service).unwrap(), format!("search?q={name}"));
            let topology = format!("services/{name}/topology");
            expect(
                condition,
                &[("services", &link), (&search, &link), (&page, "verdict"), (&topology, "State")],
            )
            .await;
            let has_cause =
                statuses.problems_of(&Subject::Service(service.clone())).any(|it| it.condition == condition);
            assert_eq!(has_cause, condition != Condition::Passing, "seed {seed}: {name}");
            let of_service = overview::of_service(&view, "dc1", &service, 0).unwrap();
            assert_eq!(
                of_service.findings[0].status > Some(spine_core::Status::Passing),
                condition.is_failure()
            );
            seen.push(condition);

            let own = view.ask(&ServiceHealth(service.clone())).unwrap().value;
            let proxies = view.ask(&MeshEndpoints(service)).unwrap().value;
            for instance in InstanceWithSidecar::all(&own, &proxies) {
                let (node, id) = (&instance.endpoint.node.name, &instance.endpoint.instance.service.id);
                let (own_page, node_page) = (format!("{page}/{node}/{id}"), format!("nodes/{node}"));
                let (key, link) = (format!("{own_page}\""), format!("{node}/{id}\">{id}</a>"));
                let places = [
                    (&*own_page, "State"),
                    (&page, &format!("data-key=\"{key}")),
                    (&node_page, &format!("data-key=\"{key}")),
                    (&search, &link),
                ];
                expect(instance.condition(&statuses.maintenances), &places).await;
            }
        }
        let node = statuses.node(&NodeName::parse("host-1").unwrap());
        expect(node, &[("nodes", ">host-1</a>"), ("nodes/host-1", "State")]).await;
        let whole = overview::of(&view, &*site.0.local, None, None, 0).unwrap().condition();
        let worst = seen[seen.len() - SERVICES.len()..].iter().max().unwrap();
        assert!(whole >= *worst, "seed {seed}");
        if whole.is_failure() {
            expect(whole, &[("overview", "verdict")]).await;
        }
    }
    assert!(Condition::ALL.iter().all(|condition| seen.contains(condition)), "{seen:?}");
}

#[tokio::test]
async fn a_denied_call_counts_against_its_caller() {
    let site = Site::with_http().await;
    site.instance("api", 1, "passing", Some("passing")).await;
    site.proxy("web", &["api"]).await;
    site.gateway("api").await;
    assert!(site.statuses().problems().is_empty());

    site.intentions("api", r#"{"Name": "*", "Action": "deny"}"#).await;
    for caller in ["web", "gateway"] {
        let expected = format!(
            "degraded: the intentions deny its calls to api | spine intention write {caller} api --allow"
        );
        assert_eq!(site.problems(caller), [expected]);
    }
    assert!(site.problems("api").is_empty());
    assert!(site.page("overview", None).await.contains("2 services degraded"));
    assert!(
        site.page("services/api/instances", None).await.contains("spine intention write gateway api --allow")
    );

    // Permissions decide each request by itself.
    let permissions = r#""Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/v1"}}]"#;
    site.intentions(
        "api",
        &format!(r#"{{"Name": "web", {permissions}}}, {{"Name": "*", "Action": "deny"}}"#),
    )
    .await;
    assert_eq!([site.problems("web").len(), site.problems("gateway").len()], [0, 1]);

    // The intentions of the service at which a call arrives decide.
    site.instance("next", 1, "passing", Some("passing")).await;
    site.config("service-resolver", "api", r#""Redirect": {"Service": "next"}"#).await;
    assert!(site.problems("gateway").is_empty());
}

#[tokio::test]
async fn each_cause_is_named() {
    let site = Site::with_http().await;
    site.gateway("gone").await;
    let expected =
        "down: gateway calls it through the mesh, and it has no instance | spine service history gone";
    assert_eq!(site.problems("gone"), [expected]);

    let warning = r#""Name": "slow", "ServiceID": "idle", "Status": "warning", "Output": "slow""#;
    site.register("host-1", r#""Service": "idle", "Weights": {"Passing": 1, "Warning": 0}"#, warning).await;
    let expected = "down: its instances that aren't critical have the weight 0 | spine service list idle";
    assert_eq!(site.problems("idle"), [expected, "degraded: slow | "]);

    site.instance("orders", 1, "passing", None).await;
    site.named_proxy("edge", ("orders", 1), "critical", "idle").await;
    assert_eq!(site.problems("orders").iter().map(|it| &it[..5]).collect::<Vec<_>>(), ["down:"]);

    site.instance("lonely", 2, "passing", None).await;
    site.fail_node(2, "critical").await;
    assert_eq!(site.problems("lonely"), ["down: disk full | "]);
    assert!(site.page("overview", None).await.contains(">lonely</a>"));
}

#[tokio::test]
async fn a_sidecar_whose_credential_has_ended_is_no_crash() {
    let site = Site::open().await;
    site.instance("api", 1, "passing", None).await;
    let all = [Resource::Service, Resource::Node].map(|resource| Rule {
        resource,
        names: NamePattern::ALL,
        access: Access::Write,
    });
    site.restrict_by(all.into()).await;
    let mut token = Token::default();
    (token.accessor, token.secret, token.links.policies) =
        ("sidecar".into(), hash_secret("sidecar"), vec!["reader".into()]);
    site.0.change(GovernanceChange::SetToken(token)).await;
    let body = r#"{"Node": "host-1", "Address": "10.0.0.1", "Check": {"Name": "port", "ServiceID": "p", "Status": "critical", "Output": "refused"},
        "Service": {"ID": "p", "Service": "api-sidecar-proxy", "Kind": "connect-proxy", "Port": 21000,
                    "Proxy": {"DestinationServiceName": "api", "DestinationServiceID": "api-1"}}}"#;
    let request =
        Request::put("/v1/catalog/register").header("x-consul-token", "sidecar").body(Body::from(body));
    assert_eq!(send(site.0.router.clone(), request.unwrap()).await.0, StatusCode::OK);
    assert_eq!(site.problems("api"), ["down: refused | "]);

    site.0.change(GovernanceChange::RemoveToken("sidecar".into())).await;
    let cause = "its sidecar may lack a credential: the one that registered it has ended. Its check: refused";
    assert!(site.problems("api")[0].starts_with(&format!("down: {cause} | spine app api")));
    assert!(
        site.page("services/api/instances", Some("reader"))
            .await
            .contains("its sidecar may lack a credential")
    );
}

#[tokio::test]
async fn an_alias_check_of_a_sidecar_counts_unless_it_repeats_its_instance() {
    let site = Site::open().await;
    let sidecar = r#"{"Port": 21000, "Checks": [{"AliasService": "misspelt"}]}"#;
    let service = format!(r#"{{"Name": "api", "Port": 80, "Connect": {{"SidecarService": {sidecar}}}}}"#);
    site.register("n1", "", "").await;
    site.put("/v1/agent/service/register", service).await;
    assert_eq!(site.shown("services", ">api</a>").await, "critical");
}
