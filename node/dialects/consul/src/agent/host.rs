//! `/v1/spine/host`: calls of a host agent. It registers its node, keeps the lease of that node, learns what
//! the catalog has on it and which servers there are, and reports the results of checks.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use futures::future::try_join_all;
use http::StatusCode;
use spine_core::{
    AGENT_STOPPED, Assignment, Check, CheckDefinition, CheckDetails, CheckId, CheckKey, CheckKind,
    CheckUpdate, Command, Deregister, Dialect, ExistingChecks, HOST_LEASE_NOTES, HostRows, HostView, Index,
    Instance, NodeDefinition, NodeName, NodeServices, OneCheck, Register, Registration, Scope, Status,
    Target, Thresholds, Ttl, UpdateSource,
    access::{Access, Mode, Need, Resource},
    catalog::HostRowId,
    health::HOST_CONTACT,
    host_lease_output,
};
use spine_registry::{Context, read::Read};

use super::{host_timing, sender::agents_need, server_list};
use crate::{
    body,
    call::{Call, HandlerResult},
    error::Failure,
    host::{AddressChecks, HostRegistration, HostState, LeaseRenewal, ProbeReport, Removed, path},
    reply::Reply,
    routes::{Route, route_table},
};

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    (path::REGISTER) PUT register as HOST_WRITE;
    (path::LEASE) PUT renew as HOST_RENEWAL;
    (path::SHUTDOWN) PUT shut_down as HOST_WRITE;
    (path::STATE) GET state as HOST_QUERY;
    (path::SERVERS) GET server_list::answer as HOST_READ;
    (path::CHECKS) GET checks as HOST_QUERY;
    (path::REPORT) PUT report as HOST_WRITE;
    (path::CONTROL) PUT control as WRITE;
};

/// Check that is the lease of a host, as Consul calls it.
const LEASE: &str = "serfHealth";
/// Critical check of a host that shuts down. The lease can't say that, because sessions would end with it.
const SHUTDOWN: &str = "_host_shutdown";
/// Time for which the node of a host stays registered after its lease has ended.
pub(crate) const KEPT: Ttl = Ttl::seconds(72 * 60 * 60);

/// Node whose agent sends the request. Each call here authorizes the request's own credential for that node,
/// so the header needs no other proof.
fn agents_node(call: &Call) -> Result<NodeName, Failure> {
    let missing = || Failure::bad_request("Missing header X-Spine-Host: only host agents use this call");
    call.named_host()?.ok_or_else(missing)
}

/// The same for a call that only a registered agent makes. Its connection shows whether the host's machine is alive.
/// That of another agent doesn't: it may be a clone, or have another address than the node.
fn connected_node(call: &Call) -> Result<NodeName, Failure> {
    let node = agents_node(call)?;
    // A blocking query is authorized only with its answer, and a stranger must not speak for the host meanwhile.
    if let Some(connected) = call.connected_host.as_ref().filter(|_| call.host().is_ok()) {
        connected.get_or_init(|| node.clone());
    }
    Ok(node)
}

/// Registers a host, and begins or renews its lease.
pub(crate) async fn register(call: Call) -> HandlerResult {
    let node = agents_node(&call)?;
    let body: HostRegistration = body::decode_leniently(&call)?;
    let lease = body.lease.ttl();
    let lease =
        lease.ok_or_else(|| Failure::bad_request("Missing Lease: the time to live of the host's lease"))?;
    if body.address.is_empty() {
        return Err(Failure::bad_request("Missing Address of the host"));
    }
    if let Some(refusal) = refuse_rename(&call, &node, &body.id)? {
        return Ok(refusal);
    }
    let check = lease_check(lease, &body.problems)?;
    let has_rebooted = body.rebooted;
    // An unchanged registration keeps the old deadline, but a restarted agent counts on a whole lease.
    let needs_renewal = !has_rebooted && lease_of(&call, &node).is_some();
    let renewal = lease_report(&node, &body.problems)?;
    let mut details = CheckDetails::default();
    details.host_lease = true;
    details.agent_reports_misses = body.reports_misses;
    let before = call.unrestricted_view().ask(&HostRows(node.clone()))?.value;
    let claim = before.as_ref().map_or(Claim::Plain, |host| Claim::of(host, &body));
    let address_checks = before.filter(|_| claim != Claim::Foreign).map_or_default(|host| {
        AddressChecks::of(&host.instances, &host.checks, &body.address, &body.lost_addresses)
    });
    let register = Register { node_update: Some(definition(body)), ..with_checks(&node, Vec::new()) };
    // First, so that no dead address returns with the lease.
    let missing = address_checks.missing.into_iter().map(|check| with_checks(&node, vec![check]));
    propose_for_host(&call, &node, missing.map(|register| Command::Register(register.into()))).await?;
    if claim == Claim::NewAddress {
        // With the lease in the same command, the core would take it for a clone's.
        call.register(register.clone().into()).await?;
    }
    let registration = Registration::from(register).with_checks([(check, details)]);
    if has_rebooted {
        call.register(with_ended_lease(registration.clone())).await?;
    }
    call.register(registration).await?;
    if needs_renewal {
        call.propose(Command::CheckUpdate(renewal)).await?;
    }
    let removal = |id| Deregister { node: node.clone(), target: Target::Check(id), scope: Scope::Host };
    propose_for_host(&call, &node, address_checks.needless.into_iter().map(removal).map(Command::Deregister))
        .await?;
    remove_if_present(&call, &node, SHUTDOWN).await?;
    remove_if_present(&call, &node, HOST_CONTACT).await?;
    connected_node(&call)?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Claim of a registration to the node of its name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claim {
    /// The node is this host's at this address, or has no living agent.
    Plain,
    /// The agent that holds the lease has another address now.
    NewAddress,
    /// Another agent holds the lease, so the core refuses the registration.
    Foreign,
}

impl Claim {
    fn of(host: &HostView, body: &HostRegistration) -> Self {
        let NodeDefinition { id, address, .. } = &host.node.definition;
        let is_held = |check: &Arc<Check>| {
            check.details.host_lease && check.status != Status::Critical && !check.is_restored_lease()
        };
        if !host.checks.iter().any(is_held) || (id, address) == (&body.id, &body.address) {
            Self::Plain
        } else if (id, address) == (&body.id, &body.previous_address) {
            Self::NewAddress
        } else {
            Self::Foreign
        }
    }
}

/// Proposes changes of the checks of a host's instances. Its agent has no right to their services, but could remove
/// them all. A rejection means that the instance has just gone.
async fn propose_for_host(
    call: &Call,
    node: &NodeName,
    commands: impl ExactSizeIterator<Item = Command>,
) -> Result<(), Failure> {
    if commands.len() > 0 {
        call.require(agents_need(node))?;
        let cx = Context::new(Dialect::Internal);
        try_join_all(commands.map(|command| call.registry().propose(&cx, command))).await?;
    }
    Ok(())
}

fn with_checks(node: &NodeName, checks: Vec<CheckDefinition>) -> Register {
    let existing = ExistingChecks::Overwrite;
    Register { node: node.clone(), node_update: None, service: None, checks, existing, heartbeat: None }
}

/// Removes a check that keeps a host out of lookups while it is away.
async fn remove_if_present(call: &Call, node: &NodeName, check: &str) -> Result<(), Failure> {
    let key = CheckKey { node: node.clone(), id: CheckId::parse(check)? };
    if call.unrestricted_view().ask(&OneCheck(key.clone()))?.value.is_some() {
        let removal = Deregister { node: key.node, target: Target::Check(key.id), scope: Scope::Host };
        call.propose(Command::Deregister(removal)).await?;
    }
    Ok(())
}

/// Takes the instances of a host out of lookups until it registers again. They weren't healthy when its lease ends, so
/// they count for no hold.
pub(crate) async fn shut_down(call: Call) -> HandlerResult {
    let node = agents_node(&call)?;
    call.require(agents_need(&node))?;
    // Only a registration of the host removes the check, so another node would keep it for ever.
    lease_of(&call, &node).ok_or_else(|| Failure::UnknownCheckId(LEASE.to_owned()))?;
    let check = CheckDefinition {
        id: CheckId::parse(SHUTDOWN)?,
        name: "Host Shutdown".into(),
        notes: "".into(),
        service: None,
        status: Some(Status::Critical),
        output: "The machine has shut down".into(),
        kind: CheckKind::External,
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    call.propose(Command::Register(with_checks(&node, vec![check]).into())).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Registration that ends the sessions of a host's lease. Unlike a report, it is refused if it comes from a clone
/// of a living host.
fn with_ended_lease(mut registration: Registration) -> Registration {
    for lease in &mut registration.register.checks {
        lease.status = Some(Status::Critical);
        lease.output = "The machine has rebooted".into();
    }
    registration
}

/// Explains why an agent needs the right to a name that it doesn't use any more. The core would only name the
/// missing right.
fn refuse_rename(call: &Call, node: &NodeName, id: &str) -> Result<Option<Reply>, Failure> {
    let view = call.unrestricted_view();
    let owner = view.ask(&NodeServices { node: id.into() })?.value.map(|found| found.node);
    let is_former = |name: &NodeName| name.folded() != node.folded() && lease_of(call, name).is_some();
    let Some(former) = owner.filter(|owner| *owner.definition.id == *id && is_former(&owner.name)) else {
        return Ok(None);
    };
    call.require(agents_need(node))?;
    if call.require(agents_need(&former.name)).is_ok() {
        return Ok(None);
    }
    let text = format!(
        "Permission denied: this node ID belongs to the node {}, and renaming it to {node} needs node:write on both \
         names; grant that, or delete the agent's data directory to register a new node",
        former.name
    );
    Ok(Some(Reply::text(StatusCode::FORBIDDEN, text)))
}

/// Lease of a host, as this server knows it.
fn lease_of(call: &Call, node: &NodeName) -> Option<Arc<Check>> {
    let key = CheckKey { node: node.clone(), id: CheckId::parse(LEASE).ok()? };
    let found = call.unrestricted_view().ask(&OneCheck(key)).ok()?.value?;
    found.check.details.host_lease.then_some(found.check)
}

fn definition(body: HostRegistration) -> NodeDefinition {
    let address = body.address;
    let wan = if body.wan_address.is_empty() { address.clone() } else { body.wan_address };
    let mut tagged_addresses = BTreeMap::new();
    for (network, address) in [("lan", &address), ("wan", &wan)] {
        let version = address.parse().map(|ip: IpAddr| if ip.is_ipv4() { "ipv4" } else { "ipv6" });
        let tags =
            version.map(|version| format!("{network}_{version}")).into_iter().chain([network.to_owned()]);
        tagged_addresses.extend(tags.map(|tag| (tag.into(), address.clone())));
    }
    for other in body.family_addresses {
        let tag = if other.is_ipv4() { "lan_ipv4" } else { "lan_ipv6" };
        tagged_addresses.insert(tag.into(), other.to_string().into());
    }
    NodeDefinition { id: body.id, tagged_addresses, address, meta: body.node_meta }
}

fn lease_check(lease: Ttl, problems: &[String]) -> Result<CheckDefinition, Failure> {
    Ok(CheckDefinition {
        id: CheckId::parse(LEASE)?,
        name: "Serf Health Status".into(),
        notes: HOST_LEASE_NOTES.into(),
        service: None,
        status: Some(Status::Passing),
        output: host_lease_output(problems).into(),
        kind: CheckKind::Ttl(lease),
        deregister_after: Some(KEPT),
        thresholds: Thresholds::default(),
    })
}

fn lease_report(node: &NodeName, problems: &[String]) -> Result<CheckUpdate, Failure> {
    Ok(CheckUpdate {
        node: node.clone(),
        check: CheckId::parse(LEASE)?,
        status: Status::Passing,
        output: host_lease_output(problems).into(),
        source: UpdateSource::Service,
        scope: Scope::Node,
    })
}

/// Renews the lease of a host. If the host isn't registered any more, the error is that of an unknown check.
/// Agents of every release register their host again at once after that error. So it also serves to store
/// a detail of a new feature level, and to replace a restored node with the present one.
pub(crate) async fn renew(call: Call) -> HandlerResult {
    let node = connected_node(&call)?;
    let body: LeaseRenewal =
        if call.body.is_empty() { LeaseRenewal::default() } else { body::decode_leniently(&call)? };
    let mut update = lease_report(&node, &body.problems)?;
    if body.stopping {
        update.output = AGENT_STOPPED.into();
    }
    let reply = if let Some(timing) = body.timing {
        call.json(&host_timing::renew(&call, update, &timing).await?)
    } else {
        call.propose(Command::CheckUpdate(update)).await?;
        Reply::empty(StatusCode::OK)
    };
    remove_if_present(&call, &node, HOST_CONTACT).await?;
    let is_outdated = lease_of(&call, &node).is_none_or(|lease| {
        lease.is_restored_lease() || body.reports_misses && !lease.details.agent_reports_misses
    });
    if is_outdated {
        return Err(Failure::UnknownCheckId(LEASE.to_owned()));
    }
    Ok(reply)
}

/// Reads the node of a host with everything on it, or `null`. A blocking query with `?changes` gets only the
/// rows that are newer than its index.
pub(crate) async fn state(call: Call) -> HandlerResult {
    let is_blocking = call.params.wait()?.is_some();
    let node = if is_blocking { connected_node(&call)? } else { agents_node(&call)? };
    let found = call.query(&HostRows(node)).await?;
    let mut state = found.value.map(|host| host_state(host, &call));
    if call.params.has("changes")
        && let (Some(state), Some((seen, _))) = (&mut state, call.params.wait()?)
    {
        state.keep_changes_after(seen);
    }
    Ok(call.json(&state).with_all(found.headers))
}

fn host_state(host: HostView, call: &Call) -> HostState<Arc<Instance>, Arc<Check>> {
    let mut removed = Removed::default();
    for id in host.tombstones {
        match id {
            HostRowId::Instance(id) => removed.instances.insert(id),
            HostRowId::Check(id) => removed.checks.insert(id),
        };
    }
    let stranger = call.registry().newest_view(&Context::new(Dialect::Consul));
    let settings = stranger.access_settings();
    let is_public = |resource| stranger.is_public(&Need::all(Access::Read, resource));
    HostState {
        node_id: host.node.definition.id.clone(),
        address: host.node.definition.address.clone(),
        node_created: host.node.create_index,
        instances: host.instances,
        checks: host.checks.iter().map(Check::for_agents).collect(),
        removed,
        mode: if settings.dry_run { Mode::Open } else { settings.mode },
        public_discovery: is_public(Resource::Service) && is_public(Resource::Node),
        datacenter: call.datacenter().into(),
        digest: None,
    }
}

/// Lists the checks that an agent has to run, as rows of the core. Their form is that of the stored state, which
/// never changes.
pub(crate) async fn checks(call: Call) -> HandlerResult {
    let found = call.query(&HostRows(agents_node(&call)?)).await?;
    let checks = found.value.iter().flat_map(|host| &host.checks);
    let rows: Vec<_> = checks.filter(|check| check.details.on_host).collect();
    Ok(call.json(&rows).with_all(found.headers))
}

/// Stores the result of a probe that a host agent has run.
pub(crate) async fn report(call: Call) -> HandlerResult {
    let node = connected_node(&call)?;
    let body: ProbeReport = body::decode_leniently(&call)?;
    let status = Status::parse(&body.status).ok_or(Failure::InvalidStatus(body.status))?;
    let update = CheckUpdate {
        node: node.clone(),
        check: CheckId::parse(&body.check)?,
        status,
        output: body.output.into(),
        source: UpdateSource::Probe(Assignment { member: node, since: Index(body.since) }),
        scope: Scope::Node,
    };
    call.propose(Command::CheckUpdate(update)).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Succeeds if the sender may control the agent of a host. The agent asks this before it takes a token from a
/// client, or reloads its files. It needs no valid token of its own for that, so that an operator can give it
/// one.
pub(crate) async fn control(call: Call) -> HandlerResult {
    call.require(Need::named(Access::Write, Resource::Agent, agents_node(&call)?.as_str()))?;
    Ok(Reply::empty(StatusCode::OK))
}
