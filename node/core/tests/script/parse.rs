//! Syntax of commands in scripts.

use std::{collections::BTreeMap, error::Error, sync::Arc};

use goldenscript::{ArgumentConsumer, Context, Runner};
use serde::de::DeserializeOwned;
use spine_core::{
    Autopilot, AutopilotUpdate, CaRoot, CheckDefinition, CheckDetails, CheckKey, CheckKind, CheckUpdate,
    Command, Delete, Deregister, Dialect, ExistingChecks, GrpcProbe, Guard, HttpProbe, Index, InstanceKey,
    KeyRange, KeysRestore, LeaseEnd, LeaseGrant, LeaseId, LeaseOpen, LeaseTerms, Locality, Member,
    MemberAddresses, MemberName, MemberReport, MemberStatus, NodeDefinition, NodeDetails, NodeName, Pace,
    Put, Register, Registration, Renewal, RenewalRequest, Repeat, Request, RequestId, RestoredKey, Revision,
    Scope, Service, ServiceDetails, ServiceName, ServicePort, SessionId, Status, Target, TcpProbe,
    Thresholds, Ttl, UpdateSource, WallTime, Weights,
    access::{Authorization, RequestAuthor},
    codec,
};

/// Collects the commands of one entry without applying them.
#[derive(Default)]
pub(crate) struct ParsedRequests {
    /// Requests with the collected commands.
    pub(crate) requests: Vec<Request>,
}

impl Runner for ParsedRequests {
    type Command = goldenscript::Command;

    fn run(&mut self, parsed: &goldenscript::Command, _context: &Context) -> super::CommandOutput {
        let mut args = parsed.consume_args();
        let request = request(&parsed.name, &mut args)?;
        args.reject_next()?;
        self.requests.push(request);
        Ok(String::new())
    }
}

/// Parses a command and its sender: the server itself, or a client with `dialect=native`.
pub(crate) fn request(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Request, Box<dyn Error>> {
    let id = request_id(args)?;
    let dialect = match args.take_key("dialect") {
        None => Dialect::Internal,
        Some("native") => Dialect::Native,
        Some(other) => return Err(format!("the dialect {other}").into()),
    };
    Ok(Request {
        authorization: RequestAuthor::new(dialect, args.take_key("sender").map(Into::into)).into(),
        id,
        ..Request::internal(command(name, args)?)
    })
}

fn request_id(args: &mut ArgumentConsumer<'_>) -> Result<Option<RequestId>, Box<dyn Error>> {
    let Some(session) = args.take_key("session") else {
        return Ok(None);
    };
    let number = |text: Option<&str>| text.unwrap_or("0").parse();
    Ok(Some(RequestId {
        session: SessionId(session.parse()?),
        sequence: number(args.take_key("seq"))?,
        answered_up_to: number(args.take_key("answered"))?,
    }))
}

pub(crate) fn command(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Command, Box<dyn Error>> {
    Ok(match name {
        "put" => Command::Put(Put {
            key: pos(args)?.to_owned().into(),
            value: value(args)?.into(),
            flags: args.take_key("flags").unwrap_or("0").parse()?,
            lease: args.take_key("lease").map(str::parse).transpose()?.map(LeaseId),
            guard: guard(args)?,
            repeat: if args.take_key("repeat") == Some("write") { Repeat::Write } else { Repeat::Skip },
        }),
        "delete" => Command::Delete(Delete { guard: guard(args)?, range: range(args) }),
        "compact" => Command::Compact(Revision(pos(args)?.parse()?)),
        "register" => Command::Register(Box::new(register(args)?)),
        "registration" => Command::Registration(Box::new(registration(args)?)),
        "partial_registration" => Command::PartialRegistration(Box::new(super::amend::partial(args)?)),
        "instance_update" => Command::InstanceUpdate(Box::new(super::amend::update(args)?)),
        "host_timing" => Command::HostTiming(Box::new(super::host_timing::command(args)?)),
        "hold_limit_set" => Command::HoldLimitSet(ttl(pos(args)?)?),
        "hold_release" => Command::HoldRelease,
        "member_addresses" => Command::MemberAddresses(MemberAddresses {
            member: member_name(args)?,
            addresses: args
                .take_key("https")
                .map(|address| ("https".into(), address.into()))
                .into_iter()
                .collect(),
        }),
        "deregister" => {
            let scope = scope(args)?;
            let target = match (args.take_key("instance"), args.take_key("check")) {
                (Some(id), None) => Target::Instance(unparsed(id)),
                (None, Some(id)) => Target::Check(unparsed(id)),
                _ => args.take_key("lapsed").map_or(Target::Node, |id| Target::LapsedInstance(unparsed(id))),
            };
            Command::Deregister(Deregister { node: node(args)?, target, scope })
        }
        "check_update" => report(args)?,
        "lease_grant" => {
            Command::LeaseGrant(LeaseGrant { id: LeaseId(pos(args)?.parse()?), ttl: ttl(pos(args)?)? })
        }
        "lease_open" => match (lease_open(args)?, args.take_key("spelled")) {
            (open, Some(text)) => {
                let ttl_text = expand(text).into();
                Command::SpelledLeaseOpen(Box::new(spine_core::SpelledLeaseOpen { open, ttl_text }))
            }
            (open, None) => Command::LeaseOpen(Box::new(open)),
        },
        "txn" => Command::Txn(super::txn::txn(args)?),
        "catalog_txn" => Command::CatalogTxn(super::catalog_txn::txn(args)?),
        "lease_revoke" => Command::LeaseRevoke(LeaseId(pos(args)?.parse()?)),
        "renew" => {
            let mut renewals = Vec::new();
            let kind =
                if args.take_key("times") == Some("2") { Renewal::DoubledLease } else { Renewal::Lease };
            while let Some(id) = args.next_pos() {
                let renewal = kind(LeaseId(id.parse()?));
                renewals.push(RenewalRequest { authorization: Authorization::internal(), renewal });
            }
            Command::Renew(renewals)
        }
        "pulse" => Command::Pulse,
        "open_session" => Command::OpenSession,
        "member_up" => member(args)?,
        "ca_root_set" => Command::CaRootSet(root(args)?),
        "ca_root_initial" => Command::CaRootInitial(root(args)?),
        "member_status" => Command::MemberStatus(MemberReport {
            name: node(args)?,
            id: args.take_key("id").unwrap_or("1").parse()?,
            status: match pos(args)? {
                "alive" => MemberStatus::Alive,
                "failed" => MemberStatus::Failed,
                other => return Err(format!("a member is not {other:?}").into()),
            },
        }),
        "member_remove" => Command::MemberRemove(member_name(args)?),
        "rules_raise" => Command::RulesRaise(pos(args)?.parse()?),
        "governance" => Command::Governance(Box::new(super::governance::update(args)?)),
        "audit_keep" => Command::AuditKeep(super::audit::retention(args)?),
        "audit" => Command::Audit(Box::new(super::audit::update(args)?)),
        "operation" => Command::Operation(super::audit::operation(args)?),
        "secret" => Command::Secret(Box::new(super::secret::update(args)?)),
        "config_entry" => Command::ConfigEntry(Box::new(super::config_entry::update(args)?)),
        "event_fire" => Command::EventFire(Box::new(super::stored::event(args)?)),
        "prepared_query" => Command::PreparedQuery(Box::new(super::stored::query_update(args)?)),
        "ca" => Command::Ca(super::mesh::ca_update(args)?),
        "mirror" => Command::Mirror(Box::new(super::mirror::update(args)?)),
        "link" => Command::Link(Box::new(super::link::change(args)?)),
        "nested_txn" => Command::NestedTxn(super::etcd::nested_txn(args)?),
        "etcd" => Command::Etcd(super::etcd::update(args)?),
        "identity" => Command::Identity(Box::new(super::identity::change(args)?)),
        "quota_set" => Command::QuotaSet(pos(args)?.parse()?),
        "keys_restore" => Command::KeysRestore(keys_restore(args)?),
        "restore_step" => {
            let name = pos(args)?.to_owned();
            match command(&name, args)?.into_restore_step() {
                step @ Command::RestoreStep(_) => step,
                _ => return Err(format!("{name} can't be a step of a restore").into()),
            }
        }
        "autopilot_set" => Command::AutopilotSet(autopilot(args)?),
        other => return Err(format!("no command {other:?}").into()),
    })
}

fn member_name(args: &mut ArgumentConsumer<'_>) -> Result<MemberName, Box<dyn Error>> {
    Ok(MemberName { name: node(args)?, id: args.take_key("id").unwrap_or("1").parse()? })
}

/// Parses `KEY=VALUE…` as the keys of an interval. Each lock was acquired `locked` times.
fn keys_restore(args: &mut ArgumentConsumer<'_>) -> Result<KeysRestore, Box<dyn Error>> {
    let lock_index = args.take_key("locked").unwrap_or("0").parse()?;
    let range = range(args);
    let mut keys = Vec::new();
    while let Some(pair) = args.next_pos() {
        let (key, value) = pair.split_once(':').ok_or("a key and its value are KEY:VALUE")?;
        keys.push(RestoredKey {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            flags: 0,
            lock_index,
        });
    }
    Ok(KeysRestore { range, keys })
}

fn autopilot(args: &mut ArgumentConsumer<'_>) -> Result<AutopilotUpdate, Box<dyn Error>> {
    let mut settings = Autopilot::default();
    settings.replaces_lost = args.take_key("replaces-lost") == Some("yes");
    if let Some(silence) = args.take_key("silence") {
        settings.silence_max = ttl(silence)?;
    }
    if let Some(stable) = args.take_key("stable") {
        settings.stable_before_vote = ttl(stable)?;
    }
    let guard = args.take_key("if").map(str::parse).transpose()?.map(Index);
    Ok(AutopilotUpdate { settings, guard })
}

pub(super) fn root(args: &mut ArgumentConsumer<'_>) -> Result<CaRoot, Box<dyn Error>> {
    Ok(CaRoot {
        id: pos(args)?.into(),
        trust_domain: "test".into(),
        certificate_pem: value(args)?.into(),
        serial: "1".into(),
        key_id: "k".into(),
        key_type: "ec".into(),
        key_bits: 256,
        not_before: WallTime(0),
        not_after: WallTime(1),
        sealed_key: args.take_key("sealed").map(|sealed| sealed.to_owned().into()),
    })
}

/// `ID [ttl=D] [name=N] [node=N] [check=C] [service-check=C] [end=delete] [delay=D]`
fn lease_open(args: &mut ArgumentConsumer<'_>) -> Result<LeaseOpen, Box<dyn Error>> {
    let ids = |text: Option<&str>| {
        let words = text.into_iter().flat_map(|text| text.split(','));
        words.map(unparsed).collect()
    };
    Ok(LeaseOpen {
        id: LeaseId(pos(args)?.parse()?),
        ttl: args.take_key("ttl").map(ttl).transpose()?,
        terms: LeaseTerms {
            name: expand(args.take_key("name").unwrap_or_default()).into(),
            node: args.take_key("node").map(unparsed),
            node_checks: ids(args.take_key("check")),
            service_checks: ids(args.take_key("service-check")),
            end: if args.take_key("end") == Some("delete") { LeaseEnd::Delete } else { LeaseEnd::Release },
            lock_delay: args.take_key("delay").map(ttl).transpose()?.unwrap_or_default(),
        },
    })
}

pub(crate) fn member(args: &mut ArgumentConsumer<'_>) -> Result<Command, Box<dyn Error>> {
    let name = node(args)?;
    Ok(Command::MemberUp(Member {
        id: args.take_key("id").unwrap_or("1").parse()?,
        node_uuid: args.take_key("uuid").map_or_else(|| format!("uuid-of-{name}").into(), Into::into),
        host: expand(args.take_key("host").unwrap_or("10.0.0.1")).into(),
        peer_address: args.take_key("peer").unwrap_or("10.0.0.1:8300").into(),
        http_address: "10.0.0.1:8500".into(),
        grpc_address: "".into(),
        version: args.take_key("version").unwrap_or("0.1.0").into(),
        rules: args.take_key("rules").unwrap_or("1").parse()?,
        name,
    }))
}

pub(crate) fn register(args: &mut ArgumentConsumer<'_>) -> Result<Register, Box<dyn Error>> {
    let node = node(args)?;
    let address = args.take_key("node-address");
    let node_id = args.take_key("node-id");
    let node_update = (address.is_some() || node_id.is_some()).then(|| NodeDefinition {
        id: node_id.unwrap_or_default().into(),
        address: address.unwrap_or_default().into(),
        ..NodeDefinition::default()
    });
    let existing = match args.take_key("existing") {
        None | Some("keep") => ExistingChecks::Keep,
        Some("replace") => ExistingChecks::Replace,
        Some("overwrite") => ExistingChecks::Overwrite,
        Some(other) => return Err(format!("existing={other}").into()),
    };
    let heartbeat = args.take_key("heartbeat").map(ttl).transpose()?;
    let service = args.take_key("service").map(|name| service_definition(name, args)).transpose()?;
    let mut checks = Vec::new();
    while let Some(text) = args.next_pos() {
        checks.push(check_definition(text)?);
    }
    Ok(Register { node, node_update, service, checks, existing, heartbeat })
}

/// `register` syntax with details: `region=R` and `port-admin=N` of the instance, `node-region=R` of the
/// node, and `follow=yes`, `monitor=JSON`, `on-host=yes`, `host-lease=yes` and `reports-misses=yes` of all its
/// checks. With `agent=new` they have the notes of the lease of an agent that sends its credential.
pub(crate) fn registration(args: &mut ArgumentConsumer<'_>) -> Result<Registration, Box<dyn Error>> {
    let region = |args: &mut ArgumentConsumer<'_>, key| {
        let region = args.take_key(key).unwrap_or_default().into();
        Locality { region, ..Locality::default() }
    };
    // These structures are non-exhaustive. Other crates can't create them by literals, and the integration
    // tests, which include this file, are another crate.
    let (mut node, mut service, mut check) =
        (NodeDetails::default(), ServiceDetails::default(), CheckDetails::default());
    node.locality = region(args, "node-region");
    service.locality = region(args, "region");
    if let Some(port) = args.take_key("port-admin") {
        service.ports.push(ServicePort { name: "admin".into(), port: port.parse()?, is_default: false });
    }
    check.follow_redirects = args.take_key("follow") == Some("yes");
    check.monitor = args.take_key("monitor").unwrap_or_default().into();
    check.alias_service = args.take_key("alias").map(unparsed);
    check.alias_node = args.take_key("alias-node").map(unparsed);
    check.on_host = args.take_key("on-host") == Some("yes");
    check.is_remote = args.take_key("remote") == Some("yes");
    check.host_lease = args.take_key("host-lease") == Some("yes");
    check.agent_reports_misses = args.take_key("reports-misses") == Some("yes");
    service.proxy = super::mesh::proxy(args)?;
    service.is_mesh_native = args.take_key("native") == Some("yes");
    service.is_from_server_file = args.take_key("file") == Some("yes");
    service.has_stated_heartbeat = args.take_key("stated") == Some("yes");
    let has_notes = args.take_key("agent") == Some("new");
    let mut register = register(args)?;
    if has_notes {
        register.checks.iter_mut().for_each(|check| check.notes = spine_core::HOST_LEASE_NOTES.into());
    }
    let details = |definition: &CheckDefinition| (definition.id.clone(), check.clone());
    Ok(Registration { node, service, checks: register.checks.iter().map(details).collect(), register })
}

pub(crate) fn service_definition(
    name: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Service, Box<dyn Error>> {
    let weights = args.take_key("weights").map(|text| {
        let (passing, warning) = text.split_once('/').ok_or("weights=PASSING/WARNING")?;
        Ok::<_, Box<dyn Error>>(Weights { passing: passing.parse()?, warning: warning.parse()? })
    });
    let words =
        |text: Option<&str>| text.into_iter().flat_map(|text| text.split(',')).map(Arc::from).collect();
    let meta: Vec<Arc<str>> = words(args.take_key("meta"));
    Ok(Service {
        id: unparsed(args.take_key("id").unwrap_or(name)),
        name: unparsed(name),
        kind: args.take_key("kind").unwrap_or_default().into(),
        tags: words(args.take_key("tags")),
        address: expand(args.take_key("address").unwrap_or_default()).into(),
        tagged_addresses: BTreeMap::new(),
        port: args.take_key("port").unwrap_or("0").parse()?,
        socket_path: "".into(),
        meta: meta
            .iter()
            .filter_map(|pair| pair.split_once(':'))
            .map(|(k, v)| (k.into(), v.into()))
            .collect(),
        weights: weights.transpose()?.unwrap_or_default(),
        enable_tag_override: false,
    })
}

/// `ID@SERVICE:KIND[:LENGTH][,status=S][,deregister=D]`. Without `@SERVICE` the check monitors the node.
pub(crate) fn check_definition(text: &str) -> Result<CheckDefinition, Box<dyn Error>> {
    let mut parts = text.split(',');
    let place = parts.next().unwrap_or_default();
    // If there is a service, the id may contain colons.
    let (id, mut words) = match place.split_once('@') {
        Some((id, rest)) => (id, rest.split(':')),
        None => (place.split(':').next().unwrap_or_default(), place.split(':')),
    };
    let first = words.next().unwrap_or_default();
    let service = place.contains('@').then_some(first);
    let kind = words.next().unwrap_or("external");
    let length = words.next().map(ttl).transpose()?.unwrap_or(Ttl::seconds(10));
    let speed = Pace { interval: length, timeout: Ttl::seconds(1) };
    let kind = match kind {
        "external" => CheckKind::External,
        "ttl" => CheckKind::Ttl(length),
        "http" => CheckKind::Http(HttpProbe {
            url: "http://127.0.0.1/health".into(),
            method: "".into(),
            header: BTreeMap::new(),
            body: "".into(),
            tls_skip_verify: false,
            tls_server_name: "".into(),
            disable_redirects: false,
            pace: speed,
        }),
        "remote" => CheckKind::Tcp(TcpProbe { address: "10.0.0.1:1".into(), tls: false, pace: speed }),
        "tcp" => CheckKind::Tcp(TcpProbe { address: "127.0.0.1:1".into(), tls: false, pace: speed }),
        "grpc" => CheckKind::Grpc(GrpcProbe {
            address: "127.0.0.1:1".into(),
            service: "".into(),
            tls: false,
            pace: speed,
        }),
        other => return Err(format!("no kind of check {other:?}").into()),
    };
    let mut definition = CheckDefinition {
        id: unparsed(id),
        name: id.into(),
        notes: "".into(),
        service: service.map(unparsed),
        status: None,
        output: "".into(),
        kind,
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    for part in parts {
        match part.split_once('=') {
            Some(("status", word)) => definition.status = Some(Status::parse(word).ok_or("no such status")?),
            Some(("deregister", after)) => definition.deregister_after = Some(ttl(after)?),
            Some(("output", text)) => definition.output = text.into(),
            Some(("notes", text)) => definition.notes = text.into(),
            _ => return Err(format!("no part of a check {part:?}").into()),
        }
    }
    Ok(definition)
}

pub(crate) fn report(args: &mut ArgumentConsumer<'_>) -> Result<Command, Box<dyn Error>> {
    let source = match (args.take_key("implicit"), args.take_key("by"), args.take_key("since")) {
        (Some(length), ..) => UpdateSource::ServiceOrImplicit(ttl(length)?),
        (None, Some(member), since) => UpdateSource::Probe(spine_core::Assignment {
            member: unparsed(member),
            since: Index(since.unwrap_or("0").parse()?),
        }),
        (None, None, _) => UpdateSource::Service,
    };
    let scope = scope(args)?;
    let output = expand(args.take_key("output").unwrap_or_default()).into();
    let key = check_key(args)?;
    let status = Status::parse(pos(args)?).ok_or("no such status")?;
    Ok(Command::CheckUpdate(CheckUpdate { node: key.node, check: key.id, status, output, source, scope }))
}

pub(crate) fn guard(args: &mut ArgumentConsumer<'_>) -> Result<Guard, Box<dyn Error>> {
    Ok(match args.take_key("if") {
        None => Guard::Always,
        Some("absent") => Guard::Absent,
        Some(text) => match text.split_once(':') {
            Some(("index", index)) => Guard::ModifyIndex(Index(index.parse()?)),
            Some(("revision", revision)) => Guard::ModRevision(Revision(revision.parse()?)),
            _ => return Err(format!("no guard {text:?}").into()),
        },
    })
}

/// `KEY`, `prefix=P`, or `from=A to=B`. Without any of them all keys are meant.
pub(crate) fn range(args: &mut ArgumentConsumer<'_>) -> KeyRange {
    if let Some(prefix) = args.take_key("prefix") {
        return KeyRange::prefix(prefix.to_owned().into());
    }
    if let Some(start) = args.take_key("from") {
        let end = args.take_key("to").map(|end| end.to_owned().into());
        return KeyRange { start: start.to_owned().into(), end };
    }
    args.next_pos().map_or_else(KeyRange::all, |key| KeyRange::one(expand(key).into()))
}

pub(crate) fn interest(args: &mut ArgumentConsumer<'_>) -> Vec<spine_core::Topic> {
    use spine_core::Topic;
    if let Some(service) = args.take_key("service") {
        return vec![Topic::Service(unparsed(service))];
    }
    if let Some(prefix) = args.take_key("prefix") {
        return vec![Topic::Keys(KeyRange::prefix(prefix.to_owned().into()))];
    }
    vec![Topic::All]
}

pub(crate) fn scope(args: &mut ArgumentConsumer<'_>) -> Result<Scope, Box<dyn Error>> {
    match args.take_key("scope") {
        None | Some("node") => Ok(Scope::Node),
        Some("servers") => Ok(Scope::Servers),
        Some("host") => Ok(Scope::Host),
        Some("agent") => Ok(Scope::HostAgent),
        Some(other) => Err(format!("scope={other}").into()),
    }
}

/// `value=TEXT`, or `bytes=N` for a value of N letters.
pub(crate) fn value(args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
    match args.take_key("bytes") {
        Some(count) => Ok("x".repeat(count.parse()?)),
        None => Ok(args.take_key("value").unwrap_or_default().to_owned()),
    }
}

/// Expands `x*N` to N letters. Returns any other text as it is.
pub(crate) fn expand(text: &str) -> String {
    let times = |(letter, count): (&str, &str)| Some(letter.repeat(count.parse().ok()?));
    text.split_once('*').and_then(times).unwrap_or_else(|| text.to_owned())
}

/// Creates a name without validation, like one from the log.
fn unparsed<N: DeserializeOwned>(text: &str) -> N {
    codec::decode_row(&codec::encode_row(&expand(text))).expect("a name is a string in the log")
}

pub(crate) fn instance(args: &mut ArgumentConsumer<'_>) -> Result<InstanceKey, Box<dyn Error>> {
    let (node, id) = pos(args)?.split_once('/').ok_or("NODE/ID")?;
    Ok(InstanceKey { node: unparsed(node), id: unparsed(id) })
}

pub(crate) fn check_key(args: &mut ArgumentConsumer<'_>) -> Result<CheckKey, Box<dyn Error>> {
    let (node, id) = pos(args)?.split_once('/').ok_or("NODE/ID")?;
    Ok(CheckKey { node: unparsed(node), id: unparsed(id) })
}

pub(crate) fn service(args: &mut ArgumentConsumer<'_>) -> Result<ServiceName, Box<dyn Error>> {
    Ok(unparsed(pos(args)?))
}

pub(crate) fn node(args: &mut ArgumentConsumer<'_>) -> Result<NodeName, Box<dyn Error>> {
    Ok(unparsed(pos(args)?))
}

pub(crate) fn pos<'a>(args: &mut ArgumentConsumer<'a>) -> Result<&'a str, Box<dyn Error>> {
    args.next_pos().ok_or_else(|| "an argument is missing".into())
}

/// `5s` or `500ms`.
pub(crate) fn ttl(text: &str) -> Result<Ttl, Box<dyn Error>> {
    if let Some(ms) = text.strip_suffix("ms") {
        return Ok(Ttl(ms.parse()?));
    }
    Ok(Ttl::seconds(text.strip_suffix('s').ok_or("a length of time ends in s or ms")?.parse()?))
}
