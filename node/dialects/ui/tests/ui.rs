//! The web page as HTTP: who may change what, its bounds, and its events. `tests/tests/browser.rs` walks it
//! with a browser.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{sync::Arc, time::Duration};

use axum::{body::Body, response::Response};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use spine_core::{
    AccessBootstrap, Command, Delete, GetKey, GovernanceChange, Guard, Index, KeyRange, LeaseGrant, LeaseId,
    Member, MemberReport, MemberStatus, NodeName, Put, Query, Repeat, Ttl,
    access::{Access, Mode, NamePattern, Token},
    limits::VALUE_BYTES_MAX,
};
use spine_fixtures::governed::Governed;
use spine_registry::{
    Registry,
    access::hash_secret,
    overview::{Backups, Upkeep},
};
use tower::ServiceExt;

type Headers<'a> = &'a [(&'a str, &'a str)];

/// Gets a page, or sends a form to it.
async fn send(site: &Governed, path: &str, headers: Headers<'_>, form: Option<&str>) -> Response {
    let method = if form.is_some() { "POST" } else { "GET" };
    let mut request =
        Request::builder().method(method).uri(format!("/ui/{path}")).header("host", "spine.example");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::from(form.unwrap_or_default().to_owned())).unwrap();
    spine_ui::router(site.local.clone()).oneshot(request).await.unwrap()
}

async fn text(response: Response) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

async fn page(site: &Governed, path: &str) -> String {
    text(send(site, path, &[], None).await).await
}

async fn put(site: &Governed, key: &str, value: &str) -> Index {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    site.apply(Command::Put(Put {
        key,
        value,
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Skip,
    }))
    .await
}

async fn value(site: &Governed, key: &str) -> String {
    site.get(&format!("/v1/kv/{key}?raw"), None).await.2
}

async fn open() -> Governed {
    Governed::start(Mode::Open, false).await
}

#[tokio::test]
async fn a_form_from_another_site_changes_nothing() {
    let site = open().await;
    let create =
        async |header| send(&site, "dc1/kv/create", &[header], Some("key=new&value=1")).await.status();
    for header in [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
        ("origin", "http://spine.example:81"),
        ("origin", "null"),
    ] {
        assert_eq!(create(header).await, StatusCode::FORBIDDEN, "{header:?}");
    }
    assert_eq!(value(&site, "new").await, "");
    assert_eq!(create(("origin", "http://spine.example")).await, StatusCode::SEE_OTHER);
    assert_eq!(value(&site, "new").await, "1");
}

#[tokio::test]
async fn only_the_login_gives_rights_and_only_those_of_its_credential() {
    let site = Governed::start(Mode::All, false).await;
    let mut token = Token::default();
    (token.accessor, token.secret) = ("root".into(), hash_secret("root"));
    site.change(GovernanceChange::Bootstrap(AccessBootstrap { token, reset: None })).await;
    site.token("photo", "app/photo/").await;
    let by_url = send(&site, "dc1/kv/app/photo/a/view?token=root&credential=root", &[], None).await;
    assert_eq!(by_url.status(), StatusCode::FORBIDDEN);
    let forged = send(&site, "dc1/login", &[], Some("credential=forged")).await;
    assert_eq!((forged.status(), forged.headers().get("set-cookie")), (StatusCode::FORBIDDEN, None));

    let login = send(
        &site,
        "dc1/login",
        &[("origin", "https://spine.example")],
        Some("credential=photo&next=//elsewhere.example"),
    )
    .await;
    assert_eq!(login.headers()["location"], "/ui/dc1/overview");
    let (cookie, attributes) = login.headers()["set-cookie"].to_str().unwrap().split_once("; ").unwrap();
    assert_eq!(attributes, "Path=/ui; HttpOnly; SameSite=Strict; Secure");

    let visit = async |path, form| send(&site, path, &[("cookie", cookie)], form).await;
    assert_eq!(visit("dc1/kv/app/photo/a/view", None).await.status(), StatusCode::OK);
    for (path, form) in [
        ("dc1/kv/app/web/a/view", None),
        ("dc1/kv/app/web/a/edit", None),
        ("dc1/kv/app/web/a/revision-4", None),
        ("dc1/kv/create", Some("key=app/photo/c")),
        ("dc1/cluster/transfer/n1", Some("")),
    ] {
        assert_eq!(visit(path, form).await.status(), StatusCode::FORBIDDEN, "{path}");
    }
    for path in ["dc1/kv/app/", "dc1/kv/?q=a", "dc1/search?q=app", "dc1/events"] {
        let list = text(visit(path, None).await).await;
        assert!(list.contains("app/photo/") && !list.contains("app/web"), "{path}: {list}");
    }
}

#[tokio::test]
async fn the_login_form_replaces_pages_that_need_a_credential() {
    let site = Governed::start(Mode::All, false).await;
    for path in ["", "dc1/services", "dc1/nodes", "dc1/kv/app/photo/a/view", "dc1/cluster", "dc1/events"] {
        let shown = page(&site, path).await;
        assert!(
            shown.contains("<h1>Log in</h1>") && shown.contains("action=\"/ui/dc1/login\""),
            "{path}: {shown}"
        );
    }
    assert!(page(&site, "dc1/nodes").await.contains("name=\"next\" value=\"nodes\""));

    site.token("photo", "app/photo/").await;
    let login = send(&site, "dc1/login", &[], Some("credential=photo")).await;
    let (cookie, _) = login.headers()["set-cookie"].to_str().unwrap().split_once("; ").unwrap();
    let overview = async |cookie: &str| text(send(&site, "", &[("cookie", cookie)], None).await).await;
    let shown = overview(cookie).await;
    assert!(shown.contains("Logged in as") && shown.contains("no service that you may read"), "{shown}");
    assert!(overview(&format!("{cookie}-forged")).await.contains("Log in again"));
}

#[tokio::test]
async fn a_login_returns_to_the_filtered_page() {
    let site = Governed::start(Mode::All, false).await;
    site.token("photo", "app/photo/").await;
    let form = page(&site, "dc1/search?q=a+b&token=photo").await;
    assert!(form.contains(r#"name="next" value="search?q=a+b""#), "{form}");
    let login = send(&site, "dc1/login", &[], Some("credential=photo&next=search%3Fq%3Da%0Ab%26x%3D1")).await;
    assert_eq!(login.headers()["location"], "/ui/dc1/search?q=a%0Ab");
}

#[tokio::test]
async fn overdue_backups_reach_the_top_of_the_overview() {
    struct Overdue;
    impl spine_ui::Host for Overdue {
        fn disk_space(&self) -> Option<(u64, u64)> {
            None
        }
        fn upkeep(&self) -> Option<Upkeep> {
            let every = Duration::from_hours(1);
            let backups = Some(Backups { every, age: Some(every * 5), is_failing: false });
            Some(Upkeep { backups, ..Upkeep::default() })
        }
    }
    let router = spine_ui::router_with_host(open().await.local, Some(Arc::new(Overdue)));
    let shown = text(router.oneshot(Request::get("/ui/").body(Body::empty()).unwrap()).await.unwrap()).await;
    let verdict = shown.lines().find(|line| line.contains("verdict warning")).unwrap_or_default();
    assert!(verdict.contains("Backups: "), "{shown}");
}

#[tokio::test]
async fn no_server_is_called_the_leader_without_a_majority() {
    let site = open().await;
    let name = |id| NodeName::parse(&format!("n{id}")).unwrap();
    for id in [1, 2] {
        site.apply(Command::MemberUp(Member {
            name: name(id),
            id,
            node_uuid: format!("00000000-0000-4000-8000-00000000000{id}").into(),
            host: format!("n{id}.example").into(),
            peer_address: format!("n{id}.example:8300").into(),
            http_address: format!("n{id}.example:8500").into(),
            grpc_address: "".into(),
            version: "0.1.0".into(),
            rules: spine_core::RULES_KNOWN,
        }))
        .await;
    }
    assert!(page(&site, "dc1/cluster").await.contains(">leader<"));
    site.apply(Command::MemberStatus(MemberReport { name: name(2), id: 2, status: MemberStatus::Failed }))
        .await;
    let shown = page(&site, "dc1/cluster").await;
    assert!(!shown.contains(">leader<") && shown.contains("none with a healthy majority"), "{shown}");
}

#[tokio::test]
async fn the_history_of_a_key_shows_the_changed_lines_within_bounds() {
    let site = open().await;
    let after_change = async |key: &str, old: String, new: String| {
        put(&site, key, &old).await;
        put(&site, key, &new).await;
        page(&site, &format!("dc1/kv/{key}/view")).await
    };
    let shown = after_change("short", "a\nb\nc\nd".into(), "a\nB\nc\nd\ne".into()).await;
    assert!(
        shown.contains("<span>a</span><del>b</del><ins>B</ins><span>c</span><span>d</span><ins>e</ins>"),
        "{shown}"
    );
    assert!(shown.contains("<time datetime="), "{shown}");

    for (lines, is_compared) in
        [(spine_ui::limits::UI_DIFF_LINES_MAX, true), (spine_ui::limits::UI_DIFF_LINES_MAX + 1, false)]
    {
        let shown = after_change(&format!("lines-{lines}"), "a\n".repeat(lines), "b\n".repeat(lines)).await;
        assert_eq!(shown.contains("<del>"), is_compared, "{lines}");
    }
    for (bytes, is_compared) in
        [(spine_ui::limits::UI_DIFF_BYTES_MAX, true), (spine_ui::limits::UI_DIFF_BYTES_MAX + 1, false)]
    {
        let shown = after_change(&format!("bytes-{bytes}"), "a".repeat(bytes), "b".repeat(bytes)).await;
        assert_eq!(shown.contains("<del>"), is_compared, "{bytes}");
    }
}

#[tokio::test]
async fn a_large_form_of_a_stranger_is_neither_decoded_nor_shown_again() {
    let site = Governed::start(Mode::Writes, false).await;
    let form = format!("key=a&value={}", "x".repeat(spine_registry::limits::UNCHECKED_BYTES_MAX));
    let refused = send(&site, "dc1/kv/create", &[], Some(&form)).await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert!(!text(refused).await.contains("xxx"));
}

#[tokio::test]
async fn tables_and_forms_are_bounded() {
    let site = open().await;
    let shown = "o".repeat(spine_ui::limits::UI_OUTPUT_BYTES_MAX);
    for number in 0..=spine_ui::limits::UI_ROWS_MAX {
        put(&site, &format!("many/{number}"), &format!("{shown}left out")).await;
    }
    assert_eq!(
        page(&site, "dc1/kv/many/").await.matches(&format!("{shown}…")).count(),
        spine_ui::limits::UI_ROWS_MAX
    );

    let create = async |value: String| {
        send(&site, "dc1/kv/create", &[], Some(&format!("key=large&value={value}"))).await.status()
    };
    assert_eq!(create("x".repeat(spine_ui::limits::UI_FORM_BYTES_MAX)).await, StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(create("x".repeat(VALUE_BYTES_MAX + 1)).await, StatusCode::BAD_REQUEST);
    assert_eq!(create("%0D%0A".repeat(VALUE_BYTES_MAX)).await, StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn an_edit_keeps_the_line_ends_of_the_value() {
    let site = open().await;
    for end in ["\n", "\r\n"] {
        let index = put(&site, "file", &format!("a{end}")).await;
        send(&site, "dc1/kv/file/edit", &[], Some(&format!("index={index}&value=a%0D%0Ab"))).await;
        assert_eq!(value(&site, "file").await, format!("a{end}b"));
    }
    put(&site, "file", "both\r\nkinds\n").await;
    assert!(!page(&site, "dc1/kv/file/edit").await.contains("<textarea"));
}

#[tokio::test]
async fn the_history_of_a_key_ends_at_the_compaction() {
    let site = open().await;
    put(&site, "color", "amber").await;
    put(&site, "color", "beige").await;
    let revision = site.local.hub().newest().revision();
    put(&site, "color", "coral").await;
    let shown = async || {
        let page = page(&site, "dc1/kv/color/view").await;
        ["amber", "beige", "coral"].map(|color| page.contains(color))
    };
    assert_eq!(shown().await, [true, true, true]);
    site.apply(Command::Compact(revision)).await;
    assert_eq!(shown().await, [false, true, true]);
}

#[tokio::test]
async fn without_a_leader_pages_warn_and_forms_keep_their_text() {
    let site = open().await;
    site.local.set_leaderless(true);
    let list = page(&site, "dc1/kv/app/").await;
    assert!(list.contains("knows no leader") && list.contains("photo/"), "{list}");
    let refused = send(&site, "dc1/kv/create", &[], Some("key=new&value=long+work")).await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(text(refused).await.contains("long work</textarea>"));
}

#[tokio::test(start_paused = true)]
async fn a_change_is_announced_to_its_section_alone() {
    let site = open().await;
    let (seen, changed) = (put(&site, "a", "1").await, put(&site, "a", "2").await);
    let first_event = async |section| {
        let mut events =
            send(&site, &format!("events?section={section}&from={seen}"), &[], None).await.into_body();
        events.frame().await.unwrap().unwrap().into_data().unwrap()
    };
    assert_eq!(first_event("kv/").await, format!("event: changed\nid: {changed}\ndata: {changed}\n\n"));
    assert_eq!(first_event("services").await, "event: alive\ndata: -\n\n");
}

#[tokio::test]
async fn every_response_has_the_policy_and_assets_are_cached() {
    let site = open().await;
    for (path, status) in
        [("", 200), ("services", 200), ("dc1/nothing", 404), ("dc1/nodes/%FF", 404), ("assets/app.js", 200)]
    {
        let response = send(&site, path, &[], None).await;
        assert_eq!(response.status(), status, "{path}");
        assert!(response.headers()["content-security-policy"].as_bytes().starts_with(b"default-src 'none';"));
    }
    let style = send(&site, "assets/style.css", &[], None).await;
    let known = [("if-none-match", style.headers()["etag"].to_str().unwrap())];
    assert_eq!(send(&site, "assets/style.css", &known, None).await.status(), StatusCode::NOT_MODIFIED);
}

#[tokio::test]
async fn typed_addresses_lead_to_their_pages() {
    let site = open().await;
    put(&site, "shop/cart/size", "1").await;
    assert!(page(&site, "dc1/kv/shop/cart").await.contains("kv/shop/cart/size/view"));
    assert_eq!(send(&site, "dc1/locks", &[], None).await.status(), StatusCode::OK);
}

#[tokio::test]
async fn the_second_request_of_a_double_click_succeeds() {
    let site = open().await;
    let twice = async |path: &str, form: &str| {
        for _ in 0..2 {
            assert_eq!(send(&site, path, &[], Some(form)).await.status(), StatusCode::SEE_OTHER, "{path}");
        }
    };
    twice("dc1/kv/create", "key=new&value=1").await;
    twice("dc1/kv/a/edit", &format!("value=2&index={}", put(&site, "a", "1").await)).await;
    twice("dc1/kv/a/delete", &format!("index={}", put(&site, "a", "3").await)).await;
    assert_eq!([value(&site, "new").await, value(&site, "a").await], ["1", ""]);
}

#[tokio::test]
async fn a_form_that_fails_keeps_what_was_typed() {
    let site = Governed::start(Mode::All, false).await;
    let cookie = format!("spine-{}=expired", site.local.status().cluster_id);
    let refused = send(&site, "dc1/kv/a/edit", &[("cookie", &cookie)], Some("value=my+work&index=7")).await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    let page = text(refused).await;
    assert!(page.contains("my work</textarea>") && page.contains(r#"name="index" value="7""#), "{page}");

    let site = open().await;
    site.local.set_leaderless(true);
    let page = text(send(&site, "dc1/repair/drain/n1", &[], Some("reason=new+disk")).await).await;
    assert!(page.contains(r#"name="reason" value="new disk""#) && page.contains("notice stale"), "{page}");
}

#[tokio::test]
async fn a_deleted_key_comes_back_with_its_flags_and_line_ends_but_never_without_its_lease() {
    let site = open().await;
    let write = async |key: &'static str, flags, lease| {
        let (guard, repeat) = (Guard::Always, Repeat::Skip);
        site.apply(Command::Put(Put {
            key: key.into(),
            value: "a\r\nb".into(),
            flags,
            lease,
            guard,
            repeat,
        }))
        .await;
        let revision = site.local.hub().newest().revision();
        let form = page(&site, &format!("dc1/kv/{key}/delete")).await;
        site.apply(Command::Delete(Delete { range: KeyRange::one(key.into()), guard })).await;
        (revision, form.contains("the holder loses the lock"))
    };
    let row = |key: &'static str| GetKey(key.into()).ask(&site.local.hub().newest()).value;
    let post = async |path: String, form| send(&site, &path, &[], Some(form)).await.status();

    let (revision, warns) = write("restored", 42, None).await;
    post(format!("dc1/kv/restored/revision-{revision}"), "index=0").await;
    assert_eq!((row("restored").unwrap().flags, warns), (42, false));

    write("saved", 7, None).await;
    post("dc1/kv/saved/edit".into(), "index=0&value=a%0D%0Ac").await;
    assert_eq!(row("saved").map(|row| (row.flags, row.value.clone())), Some((7, "a\r\nc".into())));

    site.apply(Command::LeaseGrant(LeaseGrant { id: LeaseId(1), ttl: Ttl::seconds(60) })).await;
    let (revision, warns) = write("leased", 0, Some(LeaseId(1))).await;
    assert_eq!(post(format!("dc1/kv/leased/revision-{revision}"), "index=0").await, StatusCode::BAD_REQUEST);
    assert_eq!((row("leased"), warns), (None, true));
}

#[tokio::test]
async fn a_lock_shows_its_holder_and_then_its_waiters() {
    let site = open().await;
    for id in [0xb7, 0xa1, 0xc3].map(LeaseId) {
        site.apply(Command::LeaseGrant(LeaseGrant { id, ttl: Ttl::seconds(60) })).await;
        let (key, guard, repeat) = (format!("deploy/{id}").into(), Guard::Always, Repeat::Skip);
        site.apply(Command::Put(Put { key, value: "".into(), flags: 0, lease: Some(id), guard, repeat }))
            .await;
    }
    let locks = page(&site, "dc1/leases?q=deploy").await;
    let row = locks.split_once(">deploy<").unwrap().1.split_once("</tr>").unwrap().0;
    let positions = ["Held by", ">b7<", "Waiting", ">a1<", ">c3<"].map(|text| row.find(text).unwrap());
    assert!(positions.is_sorted(), "{row}");
    assert!(page(&site, "dc1/search?q=c3").await.contains(">c3</a>"));
}

#[tokio::test]
async fn the_history_of_a_key_names_who_has_deleted_it() {
    let site = Governed::start(Mode::Writes, false).await;
    let form = async |who: &str, path: &str, fields: &str| {
        let cookie = format!("spine-{}={who}", site.local.status().cluster_id);
        assert_eq!(
            send(&site, path, &[("cookie", &cookie)], Some(fields)).await.status(),
            StatusCode::SEE_OTHER
        );
    };
    for name in ["ada", "bob"] {
        site.key_policy(name, NamePattern::Prefix("app/".into()), Access::Write).await;
    }
    site.link_token("ada").await;
    form("ada", "dc1/kv/app/a/delete", &format!("index={}", put(&site, "app/a", "1").await)).await;
    // This later request changes no key.
    site.link_token("bob").await;
    let cookie = format!("spine-{}=bob", site.local.status().cluster_id);
    let page = text(send(&site, "dc1/kv/app/a/view", &[("cookie", &cookie)], None).await).await;
    assert!(page.contains(r#"token ada</span> <span class="text">deleted the key"#), "{page}");
}
