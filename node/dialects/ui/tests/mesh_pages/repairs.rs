//! Repairs: their warnings, and what happens between the preview and the confirmation. The browser test has their rights.

use super::*;

impl Site {
    /// Sends the form of a page that was loaded before, with these visible fields.
    async fn confirm(&self, path: &str, page: &str, fields: &str) -> (StatusCode, String) {
        let hidden = |name: &str| {
            let rest = page.split_once(&format!(r#"name="{name}" value=""#)).map_or("", |(_, rest)| rest);
            format!("{name}={}", rest.split('"').next().unwrap())
        };
        let form = [hidden("input"), hidden("state"), fields.to_owned()].join("&");
        let request = Request::post(format!("/ui/dc1/{path}")).body(form.into()).unwrap();
        send(spine_ui::router(self.0.local.clone()), request).await
    }

    async fn entry(&self, path: &str) -> String {
        self.0.get(&format!("/v1/config/{path}"), None).await.2
    }

    /// `api` has an instance with a sidecar on each of two nodes.
    async fn two_instances() -> Self {
        let site = Self::open().await;
        for number in [1, 2] {
            site.instance("api", number, "passing", Some("passing")).await;
        }
        site
    }

    async fn split(&self, first: u8) {
        self.config("service-defaults", "api", r#""Protocol": "http""#).await;
        self.config("service-resolver", "api", r#""Subsets": {"v1": {}, "v2": {}}"#).await;
        let fields = format!(
            r#""Meta": {{"spine-rollout": "{{}}"}}, "Splits": [{{"Weight": {}, "ServiceSubset": "v2"}},
                {{"Weight": {first}, "ServiceSubset": "v1", "RequestHeaders": {{"Set": {{"x-old": "1"}}}}}}]"#,
            100 - first
        );
        self.config("service-splitter", "api", &fields).await;
    }
}

#[track_caller]
fn says(page: &str, text: &str) {
    assert!(page.contains(text), "no {text:?} in {page}");
}

#[tokio::test]
async fn of_two_who_drain_the_last_instances_the_second_is_asked_again() {
    let site = Site::two_instances().await;
    let (instance, node) = ("repair/drain/host-1/api/api-1", "repair/drain/host-2");
    let (first, second) = (site.page(instance, None).await, site.page(node, None).await);
    says(&second, "keeps 1 of 2 healthy instances");
    assert_eq!(site.confirm(instance, &first, "").await.0, StatusCode::SEE_OTHER);

    let (status, again) = site.confirm(node, &second, "reason=disk").await;
    assert_eq!(status, StatusCode::CONFLICT);
    says(&again, "api will have no healthy instance");
    says(&again, "spine maint write --node=host-2 --reason=disk");
    assert_eq!(site.confirm(node, &again, "reason=disk").await.0, StatusCode::SEE_OTHER);
    assert_eq!(site.0.get("/v1/health/service/api?passing", None).await.2.trim(), "[]");
}

#[tokio::test]
async fn no_page_shows_a_maintenance_as_a_failure() {
    let site = Site::two_instances().await;
    site.maintain(1, "").await;
    let of_api = ["services/api", "services/api/topology", "services/api/instances/host-1/api-1"];
    for path in
        ["overview", "services", "nodes", "nodes/host-1", "proxies", "search?q=api-1"].iter().chain(&of_api)
    {
        let page = site.page(path, None).await;
        says(&page, "health maintenance");
        for failure in
            ["health critical", "health warning", r#"class="critical""#, "verdict critical", "Failing now"]
        {
            // The overview warns that a single server survives no loss.
            assert!(
                !page.contains(failure) || (*path, failure) == ("overview", "health warning"),
                "{path}: {failure}: {page}"
            );
        }
    }
}

#[tokio::test]
async fn a_split_is_written_only_as_it_was_shown_and_keeps_its_other_fields() {
    let (site, path) = (Site::two_instances().await, "repair/split/api");
    site.split(80).await;
    site.put("/v1/kv/spine/apply/shop/service-splitter/api", "{}".into()).await;
    let shown = site.page(&format!("{path}?shares=v1=100"), None).await;
    for text in [
        "80% → 100%",
        "20% → 0%",
        "ends the rollout",
        "spine apply --set shop",
        "spine split api v2=0 v1=100",
    ] {
        says(&shown, text);
    }
    let before = site.entry("service-splitter/api").await;
    for (typed, answer) in [
        ("v1 = 50%25, v2 = 50%25", "Nothing is changed yet"),
        ("v1=50", "add up to 50;"),
        ("", "add up to 0;"),
        ("v3=100", "no subset v3"),
        ("v1=50 v1=50", "each version once"),
        ("v1=NaN", "from 0 to 100"),
        ("v1", "VERSION=PERCENT"),
    ] {
        says(&site.confirm(path, &shown, &format!("shares={typed}")).await.1, answer);
    }
    assert_eq!(site.entry("service-splitter/api").await, before);

    site.split(70).await;
    let (status, again) = site.confirm(path, &shown, "shares=v1=100").await;
    assert_eq!(status, StatusCode::CONFLICT);
    says(&again, "70% → 100%");
    assert_eq!(site.confirm(path, &again, "shares=v1=100").await.0, StatusCode::SEE_OTHER);
    let stored = site.entry("service-splitter/api").await;
    assert!(stored.contains("x-old") && stored.contains("v2") && !stored.contains("rollout"), "{stored}");
}

#[tokio::test]
async fn a_change_of_one_caller_says_who_is_affected_and_keeps_the_others() {
    let (site, path) = (Site::shop().await, "repair/intention/api");
    let for_all = site.page(&format!("{path}?caller=*&action=allow"), None).await;
    says(&for_all, "The calls of batch will be allowed");
    says(&site.page(&format!("{path}?caller=wbe&action=allow"), None).await, "No instance of wbe");
    let shown = site.page(&format!("{path}?caller=web&action=deny"), None).await;
    says(&shown, "the proxies of web have the upstream api, and their calls will be denied");
    assert_eq!(site.confirm(path, &shown, "caller=web&action=deny").await.0, StatusCode::SEE_OTHER);
    let stored = site.entry("service-intentions/api").await;
    assert_eq!((stored.matches("deny").count(), stored.contains("allow")), (2, false), "{stored}");
    assert_eq!(site.confirm(path, &for_all, "caller=*&action=allow").await.0, StatusCode::CONFLICT);
}

#[tokio::test]
async fn the_search_finds_an_instance_by_its_id_and_its_address() {
    let site = Site::open().await;
    site.instance("api", 1, "warning", None).await;
    for (text, found) in [("API-1", 1), ("10.0.0.1:80", 1), ("10.0.0.1:81", 0)] {
        let page = site.page(&format!("search?q={text}"), None).await;
        assert_eq!(rows(&page, "instances"), ["warning | api-1 | api | host-1 | 10.0.0.1:80"][..found]);
    }
}

#[tokio::test]
async fn a_preview_says_what_it_cannot_know() {
    let site = Site::two_instances().await;
    site.split(80).await;
    says(
        &site.page("repair/drain/host-1/api-sidecar-proxy/api-1-sidecar-proxy", None).await,
        ">api</a> <span class=\"text\">keeps 1 of 2",
    );
    site.proxy("hidden", &["api"]).await;
    site.restrict_by(
        [Resource::Service, Resource::Intention].map(|kind| rule(Access::Write, kind, "api")).into(),
    )
    .await;
    says(
        &site.page("repair/split/api?shares=v2=100", Some("reader")).await,
        "known whether v2 has a healthy instance",
    );
    let for_all = site.page("repair/intention/api?caller=*&action=deny", Some("reader")).await;
    assert!(for_all.contains("may concern callers") && !for_all.contains("of hidden"), "{for_all}");
}
