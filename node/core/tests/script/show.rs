//! Output of outcomes, events and answers in scripts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use spine_core::{
    Answer, Applied, Change, Check, CheckView, Delta, Endpoint, Event, GovernanceDone, Instance, Key, KvRow,
    LeaseEnd, LeaseUsageView, LeaseView, Liveness, MemberView, Node, NodeName, NodeWithInstances, Outcome,
    Page, Renewed, ServiceName, Topic,
};

pub(crate) fn applied(applied: &Applied) -> String {
    match &applied.result {
        Ok(done) => format!("{}: ok {}", applied.index, outcome(done)),
        Err(rejection) => format!("{}: refused {} — {rejection}", applied.index, rejection.row().code),
    }
}

pub(crate) fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Txn { held, done, revision } => super::txn::executed(*held, done, *revision),
        Outcome::TxnUnmet { held, unmet, revision } => super::txn::unmet_conditions(*held, unmet, *revision),
        Outcome::CatalogTxn { done, revision } => super::catalog_txn::executed(done, *revision),
        Outcome::CatalogTxnUnmet { unmet } => super::catalog_txn::unmet(unmet),
        Outcome::Put { revision, written } => format!("put revision={revision}{}", unless_changed(*written)),
        Outcome::GuardFailed { revision } => format!("guard failed revision={revision}"),
        Outcome::Deleted { count, revision } => format!("deleted {count} revision={revision}"),
        Outcome::Compacted => "compacted".into(),
        Outcome::Registered { changed } => format!("registered{}", unless_changed(*changed)),
        Outcome::Deregistered { found: true } => "deregistered".into(),
        Outcome::Deregistered { found: false } => "deregistered nothing".into(),
        Outcome::CheckUpdated { created: true } => "check created".into(),
        Outcome::CheckUpdated { created: false } => "check updated".into(),
        Outcome::LeaseGranted { id, ttl } => format!("lease {id} granted for {ttl}"),
        Outcome::LeaseRevoked { keys } => format!("lease revoked with {keys} keys"),
        Outcome::Renewed(all) => format!("renewed [{}]", list(all, renewed)),
        Outcome::Pulsed { ended, more } => {
            format!("pulse ended {ended}{}", if *more { ", more are due" } else { "" })
        }
        Outcome::SessionOpened(id) => format!("session {id} opened"),
        Outcome::MemberUp => "member stored".into(),
        Outcome::CaRootSet => "CA root set".into(),
        Outcome::CaRootExists => "CA root exists".into(),
        Outcome::RulesRaised(rules) => format!("rules raised to {rules}"),
        Outcome::AlreadyApplied => "applied before".into(),
        Outcome::MemberStatus { changed: true } => "member status changed".into(),
        Outcome::MemberStatus { changed: false } => "member status unchanged".into(),
        Outcome::MemberRemoved { found: true } => "member removed".into(),
        Outcome::MemberRemoved { found: false } => "no member removed".into(),
        Outcome::QuotaSet(bytes) => format!("quota {bytes} bytes"),
        Outcome::HoldLimitSet(limit) => format!("hold limit {limit}"),
        Outcome::HoldReleased { suspects } => format!("hold released with {suspects} suspects"),
        Outcome::Governance(done) => governance(*done),
        Outcome::OperationRecorded => "operation recorded".into(),
        Outcome::IdentityChanged => "in force".into(),
        Outcome::AuditKept => "audit records kept".into(),
        Outcome::Secret(done) => super::secret::done(*done),
        Outcome::Stored(done) => super::stored::done(done),
        Outcome::AutopilotSet { written: true } => "autopilot set".into(),
        Outcome::NestedTxn(result) => super::etcd::show_result(result),
        Outcome::EtcdUpdated => "updated".into(),
        Outcome::MirrorUpdated => "mirror updated".into(),
        Outcome::KeysRestored { written, removed } => format!("{written} keys restored, {removed} removed"),
        Outcome::LinkChanged => "link changed".into(),
        Outcome::AutopilotSet { written: false } => "autopilot unchanged: the guard failed".into(),
    }
}

fn governance(done: GovernanceDone) -> String {
    match done {
        GovernanceDone::Stored => "stored".into(),
        GovernanceDone::Removed { found: true } => "removed".into(),
        GovernanceDone::Removed { found: false } => "removed nothing".into(),
        GovernanceDone::GuardFailed { modify_index } => {
            format!("guard failed at {}", modify_index.map_or("-".into(), |index| index.to_string()))
        }
        GovernanceDone::Forgotten { more: true } => "forgotten, more are due".into(),
        GovernanceDone::Forgotten { more: false } => "forgotten".into(),
    }
}

fn unless_changed(changed: bool) -> &'static str {
    if changed { "" } else { " unchanged" }
}

fn renewed(renewed: &Renewed) -> String {
    match renewed {
        Renewed::Until(Some(left)) => left.to_string(),
        Renewed::Until(None) => "no deadline".into(),
        Renewed::NotARenewal => "not a renewal".into(),
        Renewed::StaleAuthorization(stale) => format!("stale: {stale}"),
    }
}

pub(crate) fn event(event: &Event) -> String {
    let change = match &event.change {
        Change::Key(key, delta) => {
            format!(
                "key {} {}",
                text(key),
                change(delta, |row| format!("{}@{}", value(row), row.mod_revision))
            )
        }
        Change::Node(name, delta) => {
            format!("node {name} {}", change(delta, |node| node.definition.address.to_string()))
        }
        Change::Instance(key, delta) => {
            format!("instance {}/{} {}", key.node, key.id, change(delta, instance))
        }
        Change::Check(key, service, delta) => {
            let of = service.as_ref().map_or_default(|name| format!(" of {name}"));
            format!("check {}/{}{of} {}", key.node, key.id, change(delta, check))
        }
        Change::Lease(id, begun) => format!("lease {id} {}", if *begun { "begun" } else { "ended" }),
        Change::Member(name, delta) => {
            format!("member {name} {}", change(delta, |member| member.id.to_string()))
        }
        Change::CaRoots(root) => format!("roots {}", root.id),
        Change::Hold(service, begins) => {
            format!("hold of {service} {}", if *begins { "begins" } else { "ends" })
        }
        Change::Governance(row) => format!("{} {}", row.table(), String::from_utf8_lossy(row.id())),
        Change::Link(name, is_there) => {
            format!("link {name} {}", if *is_there { "stored" } else { "removed" })
        }
        Change::Copy(link, service) => format!("copy of {service} in {link}"),
        Change::Secret(name) => format!("secret {name}"),
        Change::Stored(item, is_there) => {
            let change = if *is_there { "stored" } else { "removed" };
            format!("{} {} {change}", item.kind().as_str(), item.name())
        }
        Change::KeysDeleted(keys) => format!("{} keys deleted", keys.len()),
        Change::MemberStatus(member, delta) => {
            let side = |row: &Option<Liveness>| row.as_ref().map_or("-".into(), liveness);
            format!("member {} {} -> {}", member.name, side(&delta.before), side(&delta.after))
        }
    };
    format!("   {}| {change}", event.index)
}

fn change<T>(delta: &Delta<Arc<T>>, show: impl Fn(&T) -> String) -> String {
    let side = |row: &Option<Arc<T>>| row.as_deref().map_or("-".into(), &show);
    format!("{} -> {}", side(&delta.before), side(&delta.after))
}

pub(crate) fn member(view: &MemberView) -> String {
    let addresses = view.addresses.iter().map(|(name, address)| format!(" {name}={address}"));
    format!(
        "{} {} {}{}",
        view.member.name,
        view.member.id,
        liveness(&view.liveness),
        addresses.collect::<String>()
    )
}

fn liveness(row: &Liveness) -> String {
    format!("{} since {}@{}", row.status.as_str(), row.since.0, row.index)
}

pub(crate) fn answer<T>(answer: &Answer<T>, show: impl Fn(&T) -> String) -> String {
    let topics = answer.interest.iter().map(topic).collect::<Vec<_>>().join(" ");
    let value = show(&answer.value);
    format!("index {} of {topics}\n{value}", answer.index)
}

fn topic(topic: &Topic) -> String {
    match topic {
        Topic::Keys(range) => {
            format!("keys[{}, {})", text(&range.start), range.end.as_ref().map_or("∞".into(), text))
        }
        Topic::Nodes => "nodes".into(),
        Topic::Node(node) => format!("node[{node}]"),
        Topic::NodeServices(node) => format!("node-services[{node}]"),
        Topic::Services => "services".into(),
        Topic::Service(service) => format!("service[{service}]"),
        Topic::Endpoints(service) => format!("endpoints[{service}]"),
        Topic::Checks => "checks".into(),
        Topic::Instances => "instances".into(),
        Topic::Leases => "leases".into(),
        Topic::Members => "members".into(),
        Topic::CaRoots => "roots".into(),
        Topic::Governance => "governance".into(),
        Topic::Rights(accessor) => format!("rights[{accessor}]"),
        Topic::Audit => "audit".into(),
        Topic::Secrets => "secrets".into(),
        Topic::Secret(name) => format!("secret {name}"),
        Topic::PreparedQueries => "prepared-queries".into(),
        Topic::ConfigEntries => "config-entries".into(),
        Topic::ConfigEntry(key) => format!("config-entry[{}/{}]", key.kind.as_str(), key.name),
        Topic::ConfigKind(kind) => format!("config-entries[{}]", kind.as_str()),
        Topic::UserEvents => "user-events".into(),
        Topic::Callers(service) => format!("callers[{service}]"),
        Topic::Proxies(service) => format!("proxies[{service}]"),
        Topic::Links => "links".into(),
        Topic::Copy(link, None) => format!("copy[{link}]"),
        Topic::Copy(link, Some(service)) => format!("copy[{link}/{service}]"),
        Topic::All => "all".into(),
    }
}

#[expect(clippy::ref_option, reason = "as answers hold it")]
pub(crate) fn row(row: &Option<Arc<KvRow>>) -> String {
    row.as_deref().map_or("none".into(), kv)
}

pub(crate) fn kv(row: &KvRow) -> String {
    let lease = row.lease.map_or_default(|lease| format!(" lease={lease}"));
    let flags = if row.flags == 0 { String::new() } else { format!(" flags={}", row.flags) };
    let lock = match (row.lock, row.lock_index) {
        (None, 0) => String::new(),
        (None, times) => format!(" unlocked#{times}"),
        (Some(lease), times) => format!(" locked={lease}#{times}"),
    };
    format!(
        "{} created={}@{} modified={}@{} version={}{flags}{lease}{lock}",
        value(row),
        row.create_index,
        row.create_revision,
        row.modify_index,
        row.mod_revision,
        row.version
    )
}

pub(crate) fn lease(lease: &LeaseView) -> String {
    let ttl = lease.ttl.map_or("no TTL".into(), |ttl| ttl.to_string());
    let terms = lease.terms.as_ref().map_or(String::new(), |terms| {
        format!(
            " name={:?} node={} node-checks=[{}] service-checks=[{}] keys={} delay={}",
            terms.name,
            terms.node.as_ref().map_or("none", NodeName::as_str),
            list(&terms.node_checks, ToString::to_string),
            list(&terms.service_checks, ToString::to_string),
            match terms.end {
                LeaseEnd::Release => "released",
                LeaseEnd::Delete => "deleted",
            },
            terms.lock_delay
        )
    });
    format!("{} {ttl}{terms} created={}", lease.id, lease.create_index)
}

pub(crate) fn usage(usage: &LeaseUsageView) -> String {
    format!(
        "remaining {:?}\n{} keys: {}\n{} locks: {}",
        usage.remaining.map(|remaining| remaining.0),
        usage.keys_count,
        keys(&usage.keys),
        usage.locks_count,
        keys(&usage.locks)
    )
}

pub(crate) fn page(page: &Page) -> String {
    let mut out = vec![format!("count={} more={}", page.count, page.more)];
    out.extend(page.rows.iter().map(|(key, row)| format!("{} = {}", text(key), kv(row))));
    out.join("\n")
}

pub(crate) fn keys(keys: &[Key]) -> String {
    keys.iter().map(text).collect::<Vec<_>>().join(" ")
}

pub(crate) fn node(node: &Node) -> String {
    let id =
        if node.definition.id.is_empty() { String::new() } else { format!(" id={}", node.definition.id) };
    format!("{} {}{id} modified={}", node.name, node.definition.address, node.modify_index)
}

#[expect(clippy::ref_option, reason = "as answers hold it")]
pub(crate) fn node_services(found: &Option<NodeWithInstances>) -> String {
    let Some(found) = found else { return "none".into() };
    format!("{}\n{}", node(&found.node), lines(&found.instances, |row| instance(row)))
}

pub(crate) fn instance(row: &Instance) -> String {
    let service = &row.service;
    let tags = if service.tags.is_empty() {
        String::new()
    } else {
        format!(" [{}]", list(&service.tags, ToString::to_string))
    };
    format!(
        "{}:{}{tags} {}:{} modified={}",
        service.name, service.id, service.address, service.port, row.modify_index
    )
}

pub(crate) fn services(services: &BTreeMap<ServiceName, BTreeSet<Arc<str>>>) -> String {
    services
        .iter()
        .map(|(name, tags)| format!("{name} [{}]", list(tags, ToString::to_string)))
        .collect::<Vec<_>>()
        .join("\n")
}

pub(crate) fn endpoint(endpoint: &Endpoint) -> String {
    let checks = endpoint.checks.iter().map(|row| format!("{}={}", row.definition.id, row.status.as_str()));
    format!(
        "{}/{} {} weight={} at {}:{} [{}]",
        endpoint.node.name,
        endpoint.instance.service.id,
        endpoint.status().as_str(),
        endpoint.weight(),
        endpoint.address(),
        endpoint.instance.service.port,
        checks.collect::<Vec<_>>().join(" ")
    )
}

pub(crate) fn check_view(view: &CheckView) -> String {
    let of = view.instance.as_ref().map_or_default(|row| format!(" of {}", row.service.name));
    format!(
        "{}/{}{of} {} modified={}",
        view.check.node,
        view.check.definition.id,
        check(&view.check),
        view.check.modify_index
    )
}

pub(crate) fn check(check: &Check) -> String {
    let kind = check.definition.kind.as_str();
    let kind = if kind.is_empty() { "external" } else { kind };
    let implicit = if check.implicit { " implicit" } else { "" };
    let mut output = check.output.to_string();
    if output.len() > 100 {
        output = format!("{} bytes", output.len());
    }
    format!("{kind} {}{implicit} {output:?}", check.status.as_str())
}

pub(crate) fn lines<T>(rows: &[T], show: impl Fn(&T) -> String) -> String {
    rows.iter().map(show).collect::<Vec<_>>().join("\n")
}

fn list<'a, T: 'a>(items: impl IntoIterator<Item = &'a T>, show: impl Fn(&T) -> String) -> String {
    items.into_iter().map(show).collect::<Vec<_>>().join(", ")
}

pub(crate) fn text(key: &Key) -> String {
    String::from_utf8_lossy(key).escape_debug().to_string()
}

fn value(row: &KvRow) -> String {
    if row.value.len() > 40 {
        format!("{} bytes", row.value.len())
    } else {
        format!("{:?}", String::from_utf8_lossy(&row.value))
    }
}

pub(crate) fn host(host: &spine_core::HostView) -> String {
    let instances: Vec<_> = host.instances.iter().map(|row| row.service.id.as_str()).collect();
    let checks = host.checks.iter().map(|check| {
        let restored = if check.is_restored_lease() { "(restored)" } else { "" };
        let on_host = if check.details.on_host { "(on host)" } else { "" };
        format!("{}={}{restored}{on_host}", check.definition.id, check.status.as_str())
    });
    let tombstones = host.tombstones.iter().map(|id| match id {
        spine_core::catalog::HostRowId::Instance(id) => format!("instance:{id}"),
        spine_core::catalog::HostRowId::Check(id) => format!("check:{id}"),
    });
    format!(
        "{} id={} at {} instances [{}] checks [{}] tombstones [{}]",
        host.node.name,
        host.node.definition.id,
        host.node.definition.address,
        instances.join(" "),
        checks.collect::<Vec<_>>().join(" "),
        tombstones.collect::<Vec<_>>().join(" ")
    )
}
