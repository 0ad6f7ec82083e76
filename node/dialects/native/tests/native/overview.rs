//! Tests of the overview, and of the history of a service.

use spine_core::{
    Command, ConfigEntry, ConfigKind, Dialect, GovernanceChange, GovernanceUpdate, Guard, NewestAuditRecords,
    NewestEvents, ServiceSummaries, Ttl, WallTime,
    access::{Access, AccessSettings, Mode, NamePattern, Policy, Resource, Rule, RuleSet, Token},
    stored::{ChainPart, ConfigChange, ConfigUpdate, ServiceSplit, ServiceSubset},
};
use spine_proto::v1::{self, deregister_request::Target, overview_client::OverviewClient};
use spine_registry::{
    Context, Read, Registry, View,
    access::hash_secret,
    history,
    overview::{self, Backups, Certificate, Upkeep},
    registry::{Credential, ServerReport, ServersReport},
    shares,
};
use tonic::{Code, Request, Status};

use super::served::{TestServer, photo, put, ttl_check};

pub(super) async fn apply(served: &TestServer, command: Command) {
    served.registry.local.propose(&Context::new(Dialect::Internal), command).await.unwrap().result.unwrap();
}

pub(super) async fn govern(served: &TestServer, change: GovernanceChange) {
    apply(served, Command::Governance(Box::new(GovernanceUpdate::always(change)))).await;
}

/// View of the holder of the token `admin`.
fn view(served: &TestServer) -> View {
    let cx =
        Context { credential: Some(Credential::Secret("admin".into())), ..Context::new(Dialect::Native) };
    served.registry.local.newest_view(&cx)
}

pub(super) fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", token.parse().unwrap());
    request
}

/// Server in a mode, with the tokens `admin`, described as "deploy-bot", and `reader`, for `photo` and nodes.
pub(super) async fn governed(mode: Mode) -> TestServer {
    let served = TestServer::start().await;
    let rule = |access, resource, prefix: &'static str| Rule {
        resource,
        names: NamePattern::Prefix(prefix.into()),
        access,
    };
    let all = [Resource::Service, Resource::Node, Resource::Key, Resource::Operator, Resource::Governance];
    let admin = all.map(|resource| rule(Access::Write, resource, "")).to_vec();
    let reader = vec![rule(Access::Read, Resource::Service, "photo"), rule(Access::Read, Resource::Node, "")];
    for (name, rules) in [("admin", admin), ("reader", reader)] {
        let mut policy = Policy::default();
        (policy.id, policy.name, policy.rules) = (name.into(), name.into(), RuleSet::new(rules).unwrap());
        govern(&served, GovernanceChange::SetPolicy(policy)).await;
        let mut token = Token::default();
        (token.accessor, token.secret, token.description) =
            (name.into(), hash_secret(name), "deploy-bot".into());
        token.links.policies = vec![name.into()];
        govern(&served, GovernanceChange::SetToken(token)).await;
    }
    let mut settings = AccessSettings::default();
    settings.mode = mode;
    govern(&served, GovernanceChange::SetSettings(settings)).await;
    served
}

/// Registers `SERVICE-1`, and lets its check fail a second later.
async fn register_and_fail(served: &TestServer, service: &str) {
    let mut request = photo(&format!("{service}-1"), "v1", 1);
    request.service.as_mut().unwrap().name = service.into();
    request.checks = vec![v1::CheckDefinition { name: "alive".into(), ..ttl_check() }];
    served.catalog().register(with_token(request, "admin")).await.unwrap();
    for (status, output) in [(v1::Status::Passing, "fine"), (v1::Status::Critical, "disk full")] {
        let (check, status, output) = (format!("service:{service}-1"), status.into(), output.into());
        let report = v1::UpdateCheckRequest { node: String::new(), check, status, output };
        served.health().update_check(with_token(report, "admin")).await.unwrap();
        served.registry.local.advance(Ttl::seconds(1));
    }
}

async fn split_photo(served: &TestServer) {
    let to = |service: &str| ServiceSubset { service: service.into(), subset: "".into() };
    let splits =
        vec![ServiceSplit { weight: 9_950, to: to("") }, ServiceSplit { weight: 50, to: to("next") }];
    for (kind, name, part) in [
        (ConfigKind::ProxyDefaults, "global", ChainPart::Protocol("http".into())),
        (ConfigKind::ServiceSplitter, "photo", ChainPart::Splitter(splits)),
    ] {
        let mut entry = ConfigEntry::default();
        (entry.kind, entry.name, entry.part) = (kind, name.into(), part);
        let update = ConfigUpdate { change: ConfigChange::Set(entry), guard: Guard::Always };
        apply(served, Command::ConfigEntry(Box::new(update))).await;
    }
}

async fn history_of(served: &TestServer, service: &str, token: &str) -> Result<Vec<String>, Status> {
    let request = with_token(v1::GetServiceHistoryRequest { service: service.into(), limit: 0 }, token);
    let answer = OverviewClient::new(served.channel.clone()).get_service_history(request).await?;
    Ok(answer.into_inner().history.unwrap().changes.into_iter().map(|change| change.text).collect())
}

async fn overview_for(served: &TestServer, token: &str) -> Result<v1::GetOverviewResponse, Status> {
    let request = with_token(v1::GetOverviewRequest::default(), token);
    Ok(OverviewClient::new(served.channel.clone()).get_overview(request).await?.into_inner())
}

#[tokio::test]
async fn a_history_names_authors_only_to_those_who_may_read_the_audit_trail() {
    for mode in [Mode::Writes, Mode::All] {
        let served = governed(mode).await;
        register_and_fail(&served, "photo").await;
        split_photo(&served).await;
        assert_eq!(
            history_of(&served, "photo", "admin").await.unwrap(),
            [
                "Spine set the split of photo to photo 99.5%, next 0.5%",
                "Spine set the default config of all proxies",
                "photo-1 on n1 became critical in the check \"alive\"",
                "photo-1 on n1 became passing in the check \"alive\"",
                "deploy-bot registered photo-1 on n1 with version v1",
            ]
        );
        let restricted = history_of(&served, "photo", "reader").await.unwrap();
        assert_eq!(restricted[4], "photo-1 was registered on n1 with version v1");
    }
}

#[tokio::test]
async fn an_overview_has_only_what_its_reader_may_see() {
    let served = governed(Mode::All).await;
    register_and_fail(&served, "photo").await;
    register_and_fail(&served, "payroll").await;
    let failing = |overview: &v1::GetOverviewResponse| -> Vec<_> {
        overview.failures.iter().map(|it| format!("{} {:?} {}", it.service, it.since_ms, it.output)).collect()
    };
    let whole = overview_for(&served, "admin").await.unwrap();
    assert_eq!(failing(&whole), ["payroll Some(3000) disk full", "photo Some(1000) disk full"]);
    assert_eq!(whole.instances.unwrap().critical, 2);
    assert_eq!(whole.findings[0].text, "1 server, no fault tolerance");

    let part = overview_for(&served, "reader").await.unwrap();
    assert_eq!((failing(&part), part.instances), (vec!["photo Some(1000) disk full".to_owned()], None));
    assert!(part.findings.iter().all(|finding| finding.status() == v1::Status::Unspecified), "{part:?}");
    assert!(!format!("{part:?}").contains("payroll") && !format!("{part:?}").contains("deploy-bot"));
    assert_eq!(history_of(&served, "payroll", "reader").await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(overview_for(&served, "wrong").await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(history_of(&served, "", "admin").await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_dry_run_asks_for_nothing_that_the_enforced_mode_would_leave_out() {
    let served = governed(Mode::Open).await;
    let mut settings = AccessSettings::default();
    (settings.mode, settings.dry_run) = (Mode::All, true);
    govern(&served, GovernanceChange::SetSettings(settings)).await;
    register_and_fail(&served, "photo").await;
    let part = overview_for(&served, "reader").await.unwrap();
    assert!(part.instances.is_none() && !format!("{part:?}").contains("deploy-bot"), "{part:?}");
    assert!(overview_for(&served, "admin").await.unwrap().instances.is_some());
}

#[tokio::test]
async fn a_change_keeps_its_author_after_the_token_is_deleted() {
    let served = governed(Mode::Writes).await;
    served.catalog().register(with_token(photo("photo-1", "v1", 1), "admin")).await.unwrap();
    let index = view(&served).index();
    govern(&served, GovernanceChange::RemoveToken("admin".into())).await;
    let author = spine_core::Query::ask(&spine_core::AuthorOf(index), &served.registry.hub().newest()).value;
    assert_eq!(author.unwrap(), "deploy-bot");
}

#[tokio::test]
async fn answers_are_short_however_many_checks_fail_with_long_texts() {
    let served = TestServer::start().await;
    let long = "x".repeat(4_000);
    for number in 0..120 {
        let mut request = photo(&format!("i{number}"), "v1", 1);
        if number % 2 == 0 {
            request.service.as_mut().unwrap().name = format!("s{number}");
        }
        let (name, output, status) = (long.clone(), long.clone(), v1::Status::Critical.into());
        request.checks = vec![v1::CheckDefinition { name, output, status, ..ttl_check() }];
        served.catalog().register(request).await.unwrap();
    }
    let overview = overview_for(&served, "admin").await.unwrap();
    let changes = overview.history.as_ref().unwrap().changes.len();
    assert_eq!((overview.failures.len(), overview.more_failures, changes), (50, 11, 15));
    let history = history_of(&served, "photo", "admin").await.unwrap();
    assert_eq!(history.len(), 50);
    let text = format!("{overview:?} {history:?}");
    assert!(text.contains(&long[..300]) && !text.contains(&long[..301]));
}

#[tokio::test]
async fn a_record_gives_no_instance_to_another_service() {
    let served = governed(Mode::Writes).await;
    let register = async |service: &str, id: &str| {
        let mut request = photo(id, "v1", 1);
        request.service.as_mut().unwrap().name = service.into();
        request.checks = vec![ttl_check()];
        (request.node, request.node_definition) =
            ("h1".into(), Some(v1::NodeDefinition { address: "10.0.0.9".into(), ..Default::default() }));
        served.catalog().register(with_token(request, "admin")).await.unwrap();
    };
    let remove_node = async || {
        let request =
            v1::DeregisterRequest { node: "h1".into(), target: Some(Target::WholeNode(v1::WholeNode {})) };
        served.catalog().deregister(with_token(request, "admin")).await.unwrap();
        let view = view(&served);
        let records = view.ask(&NewestAuditRecords { before: None }).unwrap().value.rows;
        history::of_record(&view, &records[0]).sentence.to_string()
    };
    register("api", "a1").await;
    register("web", "w1").await;
    assert_eq!(remove_node().await, "deploy-bot removed the node h1");
    register("api", "z1").await;
    register("api-sidecar-proxy", "a1-sidecar-proxy").await;
    assert_eq!(remove_node().await, "deploy-bot deregistered z1 of api on h1 (and 1 more)");
}

#[tokio::test]
async fn a_first_result_and_a_list_of_intentions_read_as_sentences() {
    let served = governed(Mode::Open).await;
    let mut request = photo("photo-1", "v1", 1);
    request.checks = vec![v1::CheckDefinition { name: "alive".into(), ..ttl_check() }];
    served.catalog().register(request).await.unwrap();
    let (check, status, output) = ("service:photo-1".into(), v1::Status::Critical.into(), "refused".into());
    served
        .health()
        .update_check(v1::UpdateCheckRequest { node: String::new(), check, status, output })
        .await
        .unwrap();
    for sources in [&["web", "reports"][..], &["web"], &["web", "a", "b", "c", "d", "e"]] {
        let mut entry = ConfigEntry::default();
        (entry.kind, entry.name) = (ConfigKind::ServiceIntentions, "photo".into());
        for source in sources {
            let mut intention = spine_core::mesh::Intention::default();
            (intention.source, intention.allows) = ((*source).into(), *source == "web");
            entry.intentions.push(intention);
        }
        let update = ConfigUpdate { change: ConfigChange::Set(entry), guard: Guard::Always };
        apply(&served, Command::ConfigEntry(Box::new(update))).await;
    }
    assert_eq!(
        history_of(&served, "photo", "admin").await.unwrap()[..4],
        [
            "Spine set the list of intentions for photo (now denied or restricted: a, b, c, d; 1 more)",
            "Spine set the list of intentions for photo (no longer listed: reports)",
            "Spine set the list of intentions for photo (now allowed: web; now denied or restricted: reports)",
            "photo-1 on n1 started as critical in the check \"alive\"",
        ]
    );
}

#[tokio::test]
async fn an_overview_needs_no_leader() {
    let served = governed(Mode::Open).await;
    assert!(!overview_for(&served, "admin").await.unwrap().stale);
    served.registry.local.set_leaderless(true);
    let request = v1::GetServiceHistoryRequest { service: "photo".into(), limit: 0 };
    let history = OverviewClient::new(served.channel.clone()).get_service_history(request).await.unwrap();
    let v1::GetOverviewResponse { findings, stale, .. } = overview_for(&served, "admin").await.unwrap();
    assert!(stale && history.into_inner().stale);
    assert_eq!([findings[0].status(), findings[1].status()], [v1::Status::Critical; 2], "{findings:?}");
}

#[tokio::test]
async fn records_and_events_read_as_sentences() {
    let served = governed(Mode::Writes).await;
    served.catalog().register(with_token(photo("a1", "v1", 1), "admin")).await.unwrap();
    served.kv().put(with_token(put("app/size", "1"), "admin")).await.unwrap();
    let view = view(&served);
    let expected = [
        "deploy-bot registered a1 of photo on n1",
        "Spine set the config of access control (adds mode writes) (removes mode open)",
    ];
    let records = view.ask(&NewestAuditRecords { before: None }).unwrap().value.rows;
    let told: Vec<_> =
        records.iter().map(|record| history::of_record(&view, record).sentence.to_string()).collect();
    assert_eq!((&*told[0], &told[1..]), ("deploy-bot set the key app/size", &expected.map(String::from)[..]));
    let events = view.ask(&NewestEvents { before: None }).unwrap().value.rows;
    let told = history::of_event(&view, &events[0]).sentence.to_string();
    assert_eq!(told, "deploy-bot created the key app/size");
}

#[tokio::test]
async fn a_split_decides_the_shares_before_the_weights() {
    let served = governed(Mode::Open).await;
    for request in [photo("a", "v1", 7), photo("b", "v2", 3)] {
        served.catalog().register(request).await.unwrap();
    }
    let shown = || {
        let view = view(&served);
        let services = view.ask(&ServiceSummaries).unwrap().value.services;
        let found = shares::of(&view, "dc1", services.iter().find(|it| it.name.as_str() == "photo").unwrap())
            .unwrap();
        format!("{}: {}, {}", found.source.as_str(), found.shares[0], found.shares[1])
    };
    assert_eq!(shown(), "weights: v1 70%, v2 30%");
    split_photo(&served).await;
    assert_eq!(shown(), "split: photo 99.5%, next 0.5%");
}

#[tokio::test]
async fn the_reserve_of_a_cluster_counts_healthy_voters() {
    let served = TestServer::start().await;
    // A healthy voter is `+`, another voter `-`, and a healthy learner `l`.
    for (servers, cluster, restart) in [
        ("+++", "3 servers, survives the loss of 1", "any one server can be restarted now"),
        ("++-", "3 servers, n3 down or behind, survives no further loss", "don't restart n1 or n2 now"),
        ("++++-", "5 servers, n5 down or behind, survives the loss of 1", "any one server"),
        ("++l", "3 servers, 1 without a vote, no fault tolerance", "a restart of n1 or n2 stops"),
        ("+--", "3 servers, n2 and n3 down or behind, no healthy majority", "don't restart n1 now"),
    ] {
        let server = |(kind, number)| ServerReport {
            name: format!("n{number}").into(),
            votes: kind != 'l',
            healthy: kind != '-',
            ..ServerReport::default()
        };
        let report = ServersReport {
            servers: servers.chars().zip(1..).map(server).collect(),
            ..ServersReport::default()
        };
        let found = overview::cluster(&view(&served), &served.registry.status(), Some(&report));
        assert_eq!(found[0].text, cluster);
        assert!(found[1].text.starts_with(restart), "{found:?}");
    }
}

/// Certificate that expires in some days, and is renewed some days before.
fn expires_in(days: u64, margin_days: Option<u64>) -> Certificate {
    let renewal_margin = margin_days.map(|days| std::time::Duration::from_hours(24 * days));
    Certificate { expires: WallTime(days * 86_400_000), renewal_margin }
}

#[tokio::test]
async fn a_short_lived_certificate_is_fine_until_its_renewal_is_overdue() {
    let served = TestServer::start().await;
    let finding = |days| {
        let upkeep = Upkeep { certificates: vec![("peer", expires_in(days, Some(6)))], ..Upkeep::default() };
        let found = overview::of(&view(&served), &*served.registry, None, Some(&upkeep), 0).unwrap();
        format!("{}: {}", found.upkeep[1].status.unwrap().as_str(), found.upkeep[1].text)
    };
    assert_eq!(
        finding(3),
        "passing: this server's peer certificate expires first, in 3 days, and renews itself"
    );
    assert_eq!(
        finding(2),
        "warning: this server's peer certificate wasn't renewed in time, and expires in 2 days"
    );
}

#[tokio::test]
async fn late_backups_and_certificates_near_their_end_are_warnings() {
    let served = TestServer::start().await;
    let hours = std::time::Duration::from_hours;
    let upkeep = Upkeep {
        certificates: vec![("grpc", expires_in(3, None)), ("peer", expires_in(2, Some(3)))],
        backups: Some(Backups { every: hours(2), age: Some(hours(5)), is_failing: false }),
        ..Upkeep::default()
    };
    let found = overview::of(&view(&served), &*served.registry, None, Some(&upkeep), 0).unwrap().upkeep;
    assert_eq!(found[1].text, "this server's grpc certificate expires in 3 days");
    assert_eq!(found[2].text, "the newest is 5 h old, but one is due every 2 h");
    assert!(found[1..].iter().all(|finding| finding.status == Some(spine_core::Status::Warning)));
}

#[tokio::test]
async fn a_leader_that_does_not_answer_is_a_warning() {
    let served = governed(Mode::All).await;
    let [cluster, restart] = overview::cluster(&view(&served), &served.registry.local.status(), None);
    assert_eq!((cluster.status, restart.status), (Some(spine_core::Status::Warning), None));
}

#[tokio::test]
async fn an_update_names_what_it_has_changed() {
    let served = governed(Mode::All).await;
    for port in [8002, 8009] {
        let mut request = photo("photo-1", "v1", 1);
        request.service.as_mut().unwrap().port = port;
        served.catalog().register(with_token(request, "admin")).await.unwrap();
    }
    let newest = history_of(&served, "photo", "admin").await.unwrap().remove(0);
    assert_eq!(newest, "deploy-bot updated photo-1 on n1 with version v1 (changed: port 8002 → 8009)");
}

#[tokio::test]
async fn the_busiest_clients_are_named_only_to_those_who_may_read_the_audit_trail() {
    for mode in [Mode::Writes, Mode::All] {
        let served = governed(mode).await;
        let workload = served.registry.hub().workload();
        workload.add_time(&view(&served).client(), std::time::Duration::from_hours(3));
        workload.add_time(
            &spine_registry::fair::Client::Address([10, 0, 0, 7].into()),
            std::time::Duration::from_hours(1),
        );
        let busiest = async |token| overview_for(&served, token).await.unwrap().findings.pop().unwrap().text;
        assert_eq!(
            busiest("admin").await,
            "at n1 in the last minute: token:admin (75 %, 0 requests), 10.0.0.7 (25 %, 0 requests)"
        );
        assert_eq!(busiest("reader").await, "unknown without the right to read governance");
    }
}

#[tokio::test]
async fn the_problems_beyond_the_bound_are_counted_and_one_service_has_its_own() {
    let served = governed(Mode::Open).await;
    for number in 0..=spine_native::limits::FAILURES_LISTED_MAX {
        register_and_fail(&served, &format!("s{number}")).await;
    }
    let ask = async |service: &str| {
        let request = v1::GetOverviewRequest { service: service.into() };
        OverviewClient::new(served.channel.clone()).get_overview(request).await.unwrap().into_inner()
    };
    let all = ask("").await;
    assert_eq!((all.failures.len(), all.more_failures), (spine_native::limits::FAILURES_LISTED_MAX, 1));

    let oldest = ask("s0").await;
    let findings: Vec<_> = oldest.findings.iter().map(|it| format!("{}: {}", it.subject, it.text)).collect();
    assert_eq!(findings, ["service: down", "instances: 1 critical"]);
    assert_eq!(oldest.failures.iter().map(|it| &it.output).collect::<Vec<_>>(), ["disk full"]);
    assert!(ask("misspelt").await.findings.is_empty());
}
