//! `/v1/agent/service/`: services registered through this server.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use spine_core::{
    Answer, Command, Deregister, Endpoint, ExistingChecks, Instance, InstanceHealth, InstanceId, InstanceKey,
    Interest, NodeServices, Outcome, Scope, Service, ServiceName, Status, Target,
};
use spine_model::{Reader, catalog::ServiceBody};
use spine_registry::{
    reach::outages,
    read::Read,
    registration::{Agent, Registered, own_id_at},
    registry::{Consistency, Error},
    view::View,
};
use tokio::time::Instant;

use super::{is_clusters_service, maintenance, run_on_host};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    filter::SERVICE,
    list::Shape,
    reply::Reply,
    wire::AgentServiceWire,
};

/// Registers a service with its checks and its sidecar, or renews an existing registration.
pub(crate) async fn register(call: Call) -> HandlerResult {
    let (body, mut ignored) = Reader::REQUEST.read_json::<ServiceBody>(&call.body)?;
    let has_id = !body.id.is_empty();
    let (mut service, mut sidecar) = body.for_agent(&mut ignored)?;
    let host = call.host()?;
    if host.is_some() {
        let of_sidecar = sidecar.iter_mut().flat_map(|it| &mut it.service).flat_map(|it| &mut it.checks);
        service.checks.iter_mut().chain(of_sidecar).for_each(run_on_host);
    }
    if let Some(reason) = call.params.text(maintenance::PARAMETER) {
        let check = maintenance::check(Some(service.service.id.clone()), Some(reason))?;
        service.checks.push((check, spine_core::CheckDetails::default()));
    }
    let replace = call.params.switch("replace-existing-checks")?.unwrap_or(false);
    let agent = Agent {
        datacenter: call.datacenter(),
        node: host.unwrap_or_else(|| call.settings().node.clone()),
        scope: call.scope(),
        existing: if replace { ExistingChecks::Replace } else { ExistingChecks::Keep },
        heartbeat: call
            .settings()
            .default_service_ttl
            .at(call.registry().rules())
            .filter(|_| !call.params.has(NO_HEARTBEATS)),
    };
    if !has_id && sidecar.is_none() {
        agent.tell_apart(call.registry(), &mut service);
    }
    let mut reply = Reply::empty(StatusCode::OK).with_ignored(&ignored);
    let present = call.present_instance(&service.service);
    if let Some(address) = present.as_ref().and_then(|row| healthy_elsewhere(row, &service.service)) {
        reply = reply.with(REPLACED, address);
    }
    let cx = call.context(Consistency::Linearizable);
    // A heartbeat changes nothing for callers, and must not cost a read of the whole service.
    let is_repeat = present.is_some_and(|row| row.instance.service == service.service);
    let changed = (!is_repeat).then(|| service.service.name.clone());
    let registered = agent.register(call.registry(), &cx, service, sidecar).await?;
    let reply = reply.with_all(call.outage_warning(changed.as_ref()));
    Ok(match registered {
        Registered::Whole => reply,
        Registered::WithoutSidecar => {
            reply.with(LEFT_OUT, HeaderValue::from_static("Connect.SidecarService"))
        }
    })
}

/// Parameter of a registration: repeating it gives the service no lease. A host agent sends it with its repairs,
/// and for a native call that says so.
pub(crate) const NO_HEARTBEATS: &str = "no-heartbeats";

/// Response header: part of a registration that was left out.
const LEFT_OUT: HeaderName = HeaderName::from_static("x-spine-not-supported");

/// Response header: address of a healthy instance that was replaced by a registration with the same ID.
const REPLACED: HeaderName = HeaderName::from_static("x-spine-replaced");

/// Response header: effect of a write that its sender may not expect.
const WARNING: HeaderName = HeaderName::from_static("x-spine-warning");

impl Call {
    /// Header after a write, if the config entries of a service now lead to no instance.
    pub(crate) fn outage_warning(&self, service: Option<&ServiceName>) -> HeaderMap {
        let warning = service.and_then(|service| {
            let view = self.registry().newest_view(&self.context(Consistency::Stale));
            outages::warning_after_write(&view, self.datacenter(), service)?.parse().ok()
        });
        warning.map(|text| (WARNING, text)).into_iter().collect()
    }

    /// ID of the instance that the path names. A program that has got an ID of its own still names its service.
    pub(super) fn meant_instance(&self) -> Result<InstanceId, Failure> {
        let id = InstanceId::parse(&self.name_or(Failure::MissingServiceId)?)?;
        let sender = self.peer.as_deref().filter(|_| self.scope() == Scope::Servers);
        Ok(sender.and_then(|sender| own_id_at(self.registry(), sender, &id)).unwrap_or(id))
    }

    /// Instance that a registration is about to replace.
    fn present_instance(&self, service: &Service) -> Option<Endpoint> {
        let key = InstanceKey { node: self.node().ok()?, id: service.id.clone() };
        let state = self.registry().newest_view(&self.context(Consistency::Stale));
        state.ask(&InstanceHealth(key)).ok()?.value
    }
}

/// Returns the address of the present instance, if it is healthy and the registration has another address. Most likely
/// two machines register the same default ID through one server, and keep replacing each other.
fn healthy_elsewhere(present: &Endpoint, service: &Service) -> Option<HeaderValue> {
    let before = &present.instance.service;
    let has_moved = before.address != service.address || before.port != service.port;
    if !has_moved || present.checks.is_empty() || present.status() != Status::Passing {
        return None;
    }
    let address = format!("{}:{}", present.address(), before.port);
    tracing::warn!(
        id = %service.id,
        before = address,
        now = format!("{}:{}", service.address, service.port),
        "a registration replaces a healthy instance with the same ID; give each instance an ID of its own"
    );
    HeaderValue::from_str(&address).ok()
}

/// Removes a service with its checks.
pub(crate) async fn deregister(call: Call) -> HandlerResult {
    let id = call.meant_instance()?;
    let node = call.node()?;
    let deregister = Deregister { node, target: Target::Instance(id.clone()), scope: call.scope() };
    if is_clusters_service(&id) {
        return Err(Failure::UnknownServiceId(id.to_string()));
    }
    match call.propose(Command::Deregister(deregister)).await? {
        Outcome::Deregistered { found: false } => Err(Failure::UnknownServiceId(id.to_string())),
        _ => Ok(Reply::empty(StatusCode::OK)),
    }
}

/// Lists the services of this server by ID.
pub(crate) async fn all(call: Call) -> HandlerResult {
    let keep = call.filter(&SERVICE)?;
    let query = NodeServices { node: call.node()?.as_str().into() };
    let found = call.query_agent(&query).await?;
    let mut instances: Vec<Arc<Instance>> = found.value.map_or_default(|node| node.instances);
    instances.extend(call.registered_here().await?.into_iter().map(|endpoint| endpoint.instance));
    instances.sort_by(|a, b| a.service.id.cmp(&b.service.id));
    instances.retain(|instance| {
        !is_clusters_service(&instance.service.id)
            && keep.holds_for(|| AgentServiceWire::with_empty_fields(instance, call.datacenter()))
    });
    let reply = call.json_rows(Shape::Map, instances, |instance, datacenter, piece| {
        let service = AgentServiceWire::with_empty_fields(instance, datacenter).shortened();
        piece.push_entry(instance.service.id.as_str(), &service);
    });
    Ok(reply.with_all(found.headers))
}

const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

/// Reads one service. With `?hash`, waits until its content differs from what the client has.
pub(crate) async fn one(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::MissingServiceId)?;
    let query = InstanceHealth(call.instance_called(InstanceId::parse(&id)?).await?);
    let known = call.params.text("hash");
    let until = Instant::now() + call.spread(call.params.wait_asked()?);
    let is_known = |view: &View| -> Result<Option<Interest>, Error> {
        let Answer { value, interest, .. } = view.ask(&query)?;
        let hash = value.map(|found| content_hash(&AgentServiceWire::of(&found.instance, call.datacenter())));
        Ok((hash.is_some() && hash.as_deref() == known).then_some(interest))
    };
    let registry = call.registry();
    let cx = call.context(Consistency::Stale);
    let first = registry.consistent_view(&cx).await?;
    let view = match registry.view_when(first, until, &is_known).await {
        Ok(Some(view)) => view,
        // The request gets the current content after the wait, or if the server stops.
        Ok(None) | Err(Error::ShuttingDown) => registry.newest_view(&cx),
        Err(error) => return Err(error.into()),
    };
    let found = view.ask(&query)?.value.ok_or(Failure::NoService(id))?;
    let mut wire = AgentServiceWire::of(&found.instance, call.datacenter());
    let hash = content_hash(&wire);
    let header = HeaderValue::from_str(&hash).expect("hexadecimal digits");
    wire.content_hash = Some(hash);
    Ok(call.json(&wire).with(CONTENT_HASH, header))
}

/// Hash of the content that the client sees. It is the same on every server.
fn content_hash(service: &AgentServiceWire<'_>) -> String {
    let shown = serde_json::to_vec(service).expect("the wire types have string keys and write to memory");
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&shown))
}
