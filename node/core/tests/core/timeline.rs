//! Timeline: its rows, its bounds, the counts of instances, and what a restart keeps.

use spine_core::{
    AuthorOf, CountsUntil, Entry, FailingSince, Failures, Index, InstanceCounts, Query, RecentChanges,
    RecentKeys, ServiceAuditRecords, ServiceName, State, Status, Time, TimeOf, TimelinePage, WallTime,
    access::{Access, CredentialId, Mode, NamePattern, Reader, Resource, Rule, RuleSet},
    limits,
    snapshot::{self, Header, Restore},
    timeline::TimelineChange,
};

use crate::script::requests_of;

/// Wall time at the cluster's bootstrap, in seconds. It is a whole minute.
const EPOCH: u64 = 1_800_000_000;

fn wall(second: u64) -> WallTime {
    WallTime((EPOCH + second) * 1_000)
}

/// Applies a line of a script, this many seconds after the bootstrap.
fn apply(state: &mut State, second: u64, line: &str) {
    let entry = Entry {
        time: Time(second * 1_000),
        wall: wall(second),
        requests: requests_of(line).expect("commands"),
    };
    let batch = state.apply(&entry);
    assert!(batch.applied.iter().all(|applied| applied.result.is_ok()), "{line}: {:?}", batch.applied);
}

/// State with passing instances of `web` and `api` on `n1`. Each has a check of its name.
fn two_services() -> State {
    let mut state = State::new().with_newest_rules();
    for name in ["web", "api"] {
        apply(
            &mut state,
            0,
            &format!("register n1 node-address=h service={name} '{name}@{name}:ttl,status=passing'"),
        );
    }
    state
}

fn page(state: &State, service: Option<&str>) -> TimelinePage {
    let service = service.map(|name| ServiceName::parse(name).expect("a name"));
    RecentChanges { service, instance: None, limit: usize::MAX }.ask(state).value
}

/// Changes of a service in short, the newest first.
fn changes(state: &State, service: &str) -> Vec<String> {
    let short = |change: &TimelineChange| match change {
        TimelineChange::Status(it) => {
            format!("{} {}", it.check.id, it.after.map_or("removed", Status::as_str))
        }
        TimelineChange::Instance { key, change, .. } => format!("{} {change:?}", key.id),
        TimelineChange::Config { key, intentions, more, .. } => {
            format!("{} {}+{more}", key.kind.as_str(), intentions.len())
        }
        TimelineChange::Hold(_, begins) => format!("hold {begins}"),
    };
    page(state, Some(service)).rows.iter().map(|row| short(&row.change)).collect()
}

/// Outputs in the rows of a service, the newest first.
fn outputs(state: &State, service: &str) -> Vec<String> {
    let rows = page(state, Some(service)).rows;
    let outputs = rows.iter().filter_map(|row| match &row.change {
        TimelineChange::Status(change) => Some(change.output.to_string()),
        _ => None,
    });
    outputs.collect()
}

/// Outputs in the list of failures.
fn causes(state: &State) -> Vec<String> {
    Failures.ask(state).value.failures.iter().map(|failure| failure.output.to_string()).collect()
}

fn restarted(state: &State) -> State {
    let mut restore = Restore::new(Header::of(state)).expect("a header");
    for chunk in snapshot::chunks(state) {
        restore.push(&chunk).expect("rows");
    }
    restore.finish().expect("the same digest")
}

#[test]
fn a_service_has_its_own_changes_and_those_of_its_nodes() {
    let mut state = two_services();
    for line in [
        "config_entry set service-intentions web allow='a,b,c,d,e,f'",
        "check_update n1/web critical output=first",
        "check_update n1/web critical output=second",
        "put key value=value",
        "register n1 'disk:ttl,status=warning,output=full'",
        "register n2 node-address=h 'other:ttl,status=warning,output=full'",
        "deregister n1 check=disk",
    ] {
        apply(&mut state, 1, line);
    }
    let intentions = format!("service-intentions {}+2", limits::TIMELINE_DETAILS_MAX);
    assert_eq!(
        changes(&state, "WEB"),
        ["disk removed", "disk warning", "web critical", &intentions, "web Registered"]
    );
    assert_eq!(changes(&state, "api"), ["disk removed", "disk warning", "api Registered"]);
    apply(&mut state, 2, "deregister n1 instance=web");
    assert_eq!(changes(&state, "web")[..2], ["web Removed", "web critical"]);
}

#[test]
fn a_maintenance_begins_with_a_row_that_has_its_reason() {
    let mut state = two_services();
    apply(&mut state, 1, "register n1 'maint@web:external,status=critical,notes=upgrade'");
    assert_eq!(changes(&state, "web"), ["maint critical", "web Registered"]);
    assert_eq!([outputs(&state, "web"), causes(&state)], [["upgrade"]; 2]);
}

#[test]
fn services_that_are_down_come_first_and_a_maintenance_last() {
    let mut state = two_services();
    for (second, line) in (1..).zip([
        "register n1 service=OrderAPI id=order 'order@order:ttl,status=critical'",
        "register n1 service=web id=second",
        "check_update n1/web critical",
        "check_update n1/api critical",
        "register n1 '_service_maintenance:api@api:external,status=critical'",
    ]) {
        apply(&mut state, second, line);
    }
    let short = |it: &spine_core::Failure| {
        format!("{} {:?} {}/{}", it.service.as_ref().unwrap(), it.severity, it.unhealthy, it.registered)
    };
    let failures: Vec<_> = Failures.ask(&state).value.failures.iter().map(short).collect();
    assert_eq!(failures, ["OrderAPI Down 1/1", "web Degraded 1/2", "api Maintenance 1/1"]);
}

#[test]
fn a_caller_has_the_changes_of_its_own_intention() {
    let mut state = two_services();
    for sources in ["api", "api,other", "other"] {
        apply(&mut state, 1, &format!("config_entry set service-intentions web allow='{sources}'"));
    }
    assert_eq!(
        changes(&state, "api"),
        ["service-intentions 1+0", "service-intentions 1+0", "api Registered"]
    );
}

#[test]
fn an_instance_that_never_passes_has_one_row_with_its_first_failure() {
    let mut state = two_services();
    apply(&mut state, 1, "register n1 service=new 'new@new:ttl'");
    assert_eq!(changes(&state, "new"), ["new Registered"]);
    for output in ["output=refused", "output=reset", "", "output=again"] {
        apply(&mut state, 5, format!("check_update n1/new critical {output}").trim_end());
    }
    assert_eq!(outputs(&state, "new"), ["refused"]);
    assert_eq!(Failures.ask(&state).value.failures[0].since, Some(wall(1)));
}

#[test]
fn a_ttl_check_without_heartbeats_names_that_as_its_cause() {
    let mut state = State::new().with_newest_rules();
    apply(&mut state, 0, "register n1 node-address=h service=web 'web@web:ttl'");
    assert_eq!(causes(&state), ["no passing heartbeat since the registration"]);
    apply(&mut state, 10, "pulse");
    assert_eq!(causes(&state), ["TTL expired before the first passing heartbeat"]);
    apply(&mut state, 11, "check_update n1/web passing");
    apply(&mut state, 30, "pulse");
    assert_eq!(causes(&state), ["TTL expired"]);
    assert_eq!(outputs(&state, "web"), ["TTL expired", ""]);
}

#[test]
fn the_right_to_a_service_shows_the_changes_of_its_sidecar() {
    let mut state = two_services();
    for line in [
        "registration n1 service=envoy kind=connect-proxy port=1 proxy=web 'envoy@envoy:ttl,status=passing'",
        "check_update n1/envoy warning",
    ] {
        apply(&mut state, 1, line);
    }
    let check = state.health().checks().find(|check| check.status == Status::Warning).unwrap().key();
    for (service, rows, since) in [("web", 3, Some(wall(1))), ("api", 1, None)] {
        let rules = [(Resource::Service, service), (Resource::Node, "n1")].map(|(resource, name)| Rule {
            resource,
            names: NamePattern::Exact(name.into()),
            access: Access::Read,
        });
        let rules = RuleSet::new(rules.to_vec()).unwrap();
        let reader = Reader::new(Mode::All, Some(&rules));
        let page =
            RecentChanges { service: None, instance: None, limit: 10 }.ask_as(&state, &reader).unwrap().value;
        assert_eq!(page.rows.len(), rows, "{service}");
        assert_eq!(FailingSince(check.clone()).ask_as(&state, &reader).unwrap().value.since, since);
    }
}

#[test]
fn an_unknown_service_does_not_get_the_changes_of_the_mesh() {
    let mut state = two_services();
    apply(&mut state, 1, "config_entry set service-intentions '*' allow=a");
    assert_eq!(changes(&state, "web"), ["service-intentions 1+0", "web Registered"]);
    assert!(changes(&state, "wep").is_empty());
}

#[test]
fn audit_records_of_a_service_are_those_of_its_instances_and_config_entries() {
    let mut state = two_services();
    for line in [
        "governance settings mode=writes",
        "register n1 service=web id=second",
        "register n1 service=api id=third",
        "config_entry set service-intentions web allow=a",
        "put web value=value",
        "deregister n1",
    ] {
        apply(&mut state, 1, line);
    }
    let indexes = |service: Option<&str>, limit| -> Vec<u64> {
        let service = service.map(|name| ServiceName::parse(name).unwrap());
        let records = ServiceAuditRecords { service, before: None, limit }.ask(&state).value;
        records.iter().map(|record| record.index.0).collect()
    };
    assert_eq!(indexes(Some("WEB"), 10), [8, 6, 4]);
    assert_eq!(indexes(None, 3), [8, 6, 5]);
}

#[test]
fn the_author_of_a_grant_begins_with_its_signer() {
    let mut state = State::new().with_newest_rules();
    for line in ["identity invite a operator", "identity enroll a operator ada authority=k1"] {
        apply(&mut state, 0, line);
    }
    let long = "x".repeat(limits::TIMELINE_OUTPUT_BYTES_MAX);
    for (authority, subject, expected) in [
        ("ada-6b310000", "operator bob", "operator ada (grant operator bob)"),
        ("ada-6b310000", &long, "operator ada (grant xxx"),
        ("team", "Spine", "authority team (grant Spine)"),
    ] {
        let mut requests =
            requests_of(&format!("register n1 node-address=h service=web id=web-{}", state.index()))
                .expect("a command");
        let author = &mut requests[0].authorization.author;
        author.credentials = vec![CredentialId::Grant("block".into())];
        (author.authority, author.principal) = (Some(authority.into()), subject.into());
        state.apply(&Entry { time: Time(0), wall: wall(0), requests });
        let name = AuthorOf(state.index()).ask(&state).value.expect("the timeline has the change");
        assert!(name.starts_with(expected), "{name}");
    }
}

#[test]
fn a_login_is_named_by_its_method_and_subject() {
    let mut state = State::new().with_newest_rules();
    for line in [
        "governance policy p 'write key app/*'",
        "governance auth_method idp",
        "governance binding_rule b method=idp",
        "governance login t secret=s1 method=idp since=2 at=3 subject=ci policies=p expires=100",
    ] {
        apply(&mut state, 0, line);
    }
    let name = |id: &str| state.governance().display_name(&CredentialId::Token(id.into()), &id.into());
    assert_eq!((&*name("t"), &*name("0123456789")), ("idp/ci", "token 01234567"));
}

#[test]
fn a_flapping_check_pushes_out_only_its_own_changes_of_status() {
    let mut state = two_services();
    apply(&mut state, 1, "check_update n1/api warning");
    for round in 0..limits::TIMELINE_SUBJECT_ROWS_MAX as u64 {
        apply(&mut state, 10 + round, "check_update n1/web critical");
        apply(&mut state, 10 + round, "check_update n1/web passing");
    }
    let web = changes(&state, "web");
    assert_eq!(web.len(), limits::TIMELINE_SUBJECT_ROWS_MAX + 1);
    assert_eq!(web.last().unwrap(), "web Registered");
    let first_kept = 10 + limits::TIMELINE_SUBJECT_ROWS_MAX as u64 / 2;
    assert_eq!(page(&state, Some("web")).start.unwrap().wall, wall(first_kept));
    assert_eq!(changes(&state, "api"), ["api warning", "api Registered"]);
    assert_eq!(page(&state, Some("api")).start.unwrap().wall, wall(0));
}

#[test]
fn rows_of_many_services_are_bounded() {
    let mut state = two_services();
    for number in 0..limits::TIMELINE_ROWS_MAX {
        apply(&mut state, 5, &format!("register m{} node-address=h service=s{number}", number % 100));
    }
    assert!(changes(&state, "web").is_empty());
    assert_eq!(changes(&state, "s0"), ["s0 Registered"]);
    assert_eq!(page(&state, Some("web")).start.unwrap().index, Index(3));
    let all = page(&state, None);
    assert_eq!((all.rows.len(), all.start.unwrap().wall), (limits::TIMELINE_PAGE_ROWS_MAX, wall(5)));
}

#[test]
fn a_restart_keeps_the_time_of_a_critical_check_and_no_rows() {
    let mut state = two_services();
    apply(&mut state, 30, "check_update n1/web critical output='x*1000'");
    apply(&mut state, 40, "check_update n1/api warning");
    let times =
        |state: &State| Failures.ask(state).value.failures.iter().map(|it| it.since).collect::<Vec<_>>();
    assert_eq!(times(&state), [Some(wall(30)), Some(wall(40))]);
    let output = Failures.ask(&state).value.failures[0].output.clone();
    assert_eq!(*output, "x".repeat(limits::TIMELINE_OUTPUT_BYTES_MAX) + "…");

    let mut state = restarted(&state);
    assert_eq!(times(&state), [None, None]);
    assert_eq!(page(&state, None).start, None);
    apply(&mut state, 500, "put key value=value");
    assert_eq!(times(&state), [Some(wall(30)), None]);
    assert!(changes(&state, "web").is_empty());
    assert_eq!(page(&state, None).start.unwrap().wall, wall(500));
}

#[test]
fn the_newest_changes_of_keys_have_a_time() {
    let mut state = State::new().with_newest_rules();
    for second in 0..=limits::TIMELINE_MARKS_MAX as u64 {
        apply(&mut state, second, &format!("put key value=v{second}"));
    }
    let times = [Index(1), Index(2), state.index().next()].map(|index| TimeOf(index).ask(&state).value);
    assert_eq!(times, [None, Some(wall(1)), None]);
}

#[test]
fn counts_show_the_worst_of_each_step_and_nothing_before_the_start() {
    let counts = |passing, warning, critical| Some(InstanceCounts { passing, warning, critical });
    let mut state = two_services();
    apply(&mut state, 70, "check_update n1/web critical");
    apply(&mut state, 75, "check_update n1/web passing");
    apply(&mut state, 190, "register n1 'disk:ttl,status=warning'");
    apply(&mut state, 191, "check_update n1/api critical");
    let (present, series) = CountsUntil(wall(250)).ask(&state).value;
    assert_eq!(Some(present), counts(0, 1, 1));
    let known = [counts(2, 0, 0), counts(1, 0, 1), counts(2, 0, 0), counts(0, 1, 1), counts(0, 1, 1)];
    assert_eq!(series.counts[55..], known);
    assert_eq!(series.counts[54], None);

    let minutes = limits::TIMELINE_MINUTES_MAX as u64 + 10;
    for minute in 5..minutes {
        let status = if minute % 2 == 0 { "warning" } else { "passing" };
        apply(&mut state, minute * 60, &format!("check_update n1/api {status}"));
    }
    let (_, series) = CountsUntil(wall(minutes * 60)).ask(&state).value;
    assert_eq!(series.step.0 * series.counts.len() as u64, 6 * 3_600_000);
    assert_eq!(series.counts, [counts(0, 2, 0); 60]);
}

/// Latest changes of keys in short.
fn key_edits(state: &State, service: Option<&str>, limit: usize) -> Vec<String> {
    let service = service.map(|name| ServiceName::parse(name).expect("a name"));
    let edits = RecentKeys { service, since: Index(0), limit }.ask(state).value;
    edits.iter().map(|edit| format!("{} {:?}", edit.key.escape_ascii(), edit.kind)).collect()
}

#[test]
fn a_service_has_the_changes_of_the_keys_with_its_name_as_a_segment() {
    let mut state = two_services();
    for key in
        ["config/Web/size", "web.json", "config/webshop/size", "config/my-web", "spine/apply/s/key/web"]
    {
        apply(&mut state, 1, &format!("put '{key}' value=1"));
    }
    apply(&mut state, 2, "put 'config/Web/size' value=2");
    apply(&mut state, 3, "delete 'web.json'");
    let expected =
        ["web.json Removed", "config/Web/size Changed", "web.json Created", "config/Web/size Created"];
    assert_eq!(key_edits(&state, Some("web"), 9), expected);

    let rule = Rule {
        resource: Resource::Key,
        names: NamePattern::Exact("config/my-web".into()),
        access: Access::Read,
    };
    let rules = RuleSet::new(vec![rule]).unwrap();
    let query = RecentKeys { service: None, since: Index(0), limit: 1 };
    assert_eq!(
        query.ask_as(&state, &Reader::new(Mode::All, Some(&rules))).unwrap().value[0].key,
        "config/my-web"
    );
}

#[test]
fn busy_keys_and_a_flood_of_new_ones_hide_no_other_change() {
    let mut state = two_services();
    apply(&mut state, 1, "put 'yesterday/size' value=1");
    apply(&mut state, 90_000, "put 'config/web/size' value=1");
    for number in 0..=limits::RECENT_KEYS_VISITED_MAX {
        apply(&mut state, 90_001, &format!("put 'jobs/{number}/state' value=1"));
    }
    for number in 0..30 {
        apply(&mut state, 90_002, &format!("put 'config/web/beat{}' value={number}", number % 3));
    }
    assert_eq!(key_edits(&state, None, 2), ["jobs/2048/state Created", "config/web/size Created"]);
    assert_eq!(key_edits(&state, Some("web"), 2), ["config/web/beat2 Changed", "config/web/size Created"]);
}
