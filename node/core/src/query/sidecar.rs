//! Registration of a sidecar, completed from its instance.
//!
//! This is a query and no command, so that the result is an ordinary registration: rights, limits and
//! renewals hold for it as for any other. If two sidecars get the same port at the same time, the second
//! registration is rejected, and is planned again.

use core::net::IpAddr;
use std::{collections::BTreeMap, sync::Arc};

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource},
    catalog::Instance,
    command::{
        CheckDefinition, CheckDetails, CheckKind, ExistingChecks, Pace, Register, Registration, Scope,
        Service, TcpProbe, Thresholds, Weights,
    },
    event::Topic,
    id::{CheckId, InstanceId, InstanceKey, ServiceName},
    limits,
    mesh::{PROXY_KIND, Proxy, SIDECAR_SUFFIX, Upstream},
    outcome::Rejection,
    state::State,
    time::Ttl,
};

/// First port that is assigned to sidecars. Default of Consul.
const FIRST_PORT: u16 = 21_000;
/// Name of the check whether a sidecar listens, as in Consul.
const LISTENING: &str = "Connect Sidecar Listening";
/// Pace of that check. A new sidecar gets no traffic before it has passed.
const LISTENING_PACE: Pace = Pace { interval: Ttl::seconds(3), timeout: Ttl::seconds(3) };
/// Time after which a sidecar that doesn't listen is removed, unless it ends with its instance.
const ABANDONED_AFTER: Ttl = Ttl::seconds(3600);

/// Complete registration for the sidecar of an instance.
#[derive(Clone, Debug)]
pub struct PlanSidecar {
    /// Instance that gets the sidecar.
    pub instance: InstanceKey,
    /// Nodes on which the instance is looked up.
    pub scope: Scope,
    /// Settings of the sidecar.
    pub source: SidecarSource,
}

/// Settings of a sidecar, by their author.
#[derive(Clone, Debug)]
pub enum SidecarSource {
    /// The instance defines its sidecar, which ends with it. Empty fields get their defaults.
    Instance(Box<Registration>),
    /// The sidecar registers itself. It stays while its instance is restarted.
    Itself(SidecarChanges),
}

/// Settings that a sidecar brings itself. An empty field keeps its registered value, or gets the default.
#[derive(Clone, Debug, Default)]
pub struct SidecarChanges {
    /// Port for other proxies.
    pub port: u16,
    /// Port of the metrics.
    pub metrics_port: u16,
    /// Services that the instance calls.
    pub upstreams: Vec<Upstream>,
}

impl Query for PlanSidecar {
    type Value = Result<Registration, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let interest = vec![Topic::Instances, Topic::Checks, Topic::Nodes, Topic::Members];
        Answer::new(state, interest, self.plan(state))
    }

    fn restrict(&self, plan: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        if let Some(proxy) = plan.as_ref().ok().and_then(|plan| plan.service.proxy.as_ref()) {
            reader.require(Need::named(Access::Write, Resource::Service, &proxy.destination))?;
        }
        Ok(plan)
    }
}

impl PlanSidecar {
    fn plan(&self, state: &State) -> Result<Registration, Rejection> {
        let InstanceKey { node, id } = &self.instance;
        let node = state.catalog().node_called(node).map_or(node, |row| &row.name);
        let key = state.locate_instance(node, id, self.scope)?;
        let instance = key.and_then(|key| state.catalog().instance(&key));
        let instance = instance.ok_or_else(|| Rejection::UnknownInstance(id.clone()))?;
        if instance.details.proxy.is_some() {
            return Err(Rejection::invalid(format!(
                "{id:?} is a proxy, and can't have a sidecar: name the instance behind it"
            )));
        }
        let mut draft = match &self.source {
            SidecarSource::Instance(defined) => Draft::defined(defined)?,
            SidecarSource::Itself(changes) => Draft::changed(state, instance, changes)?,
        };
        draft.complete(state, instance)?;
        let on_host = self.is_probed_on_host(state, instance, &draft.service);
        let checks = match draft.checks.take() {
            Some(checks) => checks,
            None => draft.default_checks(state, instance, on_host)?.into(),
        };
        let mut registration = Registration::from(Register {
            node: instance.node.clone(),
            node_update: None,
            service: Some(draft.service),
            checks: Vec::new(),
            existing: draft.existing,
            heartbeat: None,
        });
        registration.service.locality = instance.details.locality.clone();
        registration.service.proxy = Some(draft.proxy.into());
        Ok(registration.with_checks(checks))
    }

    /// True if the agent of the instance's host runs the default probe of the sidecar.
    ///
    /// A sidecar that registers itself doesn't speak through the agent, and may be anywhere. It must not make
    /// the agent connect to the host's loopback interface, for which any name may stand.
    fn is_probed_on_host(&self, state: &State, instance: &Instance, sidecar: &Service) -> bool {
        if state.host_lease(&instance.node).is_none() {
            return false;
        }
        if let SidecarSource::Instance(_) = self.source {
            return true;
        }
        let address = &*sidecar.address;
        let node = state.catalog().node(&instance.node);
        let is_hosts = address.is_empty() || node.is_some_and(|node| *node.definition.address == *address);
        let ip = address.parse::<IpAddr>().map(|ip| ip.to_canonical());
        is_hosts || ip.is_ok_and(|ip| !ip.is_loopback() && !ip.is_unspecified())
    }
}

/// Sidecar while it is completed.
struct Draft {
    service: Service,
    proxy: Proxy,
    /// Checks to register. `None` for the default ones.
    checks: Option<Vec<(CheckDefinition, CheckDetails)>>,
    existing: ExistingChecks,
}

impl Draft {
    fn defined(defined: &Registration) -> Result<Self, Rejection> {
        let Register { service, checks, existing, .. } = &defined.register;
        let service = service.clone().ok_or_else(|| Rejection::invalid("a sidecar must be a service"))?;
        let mut proxy = defined.service.proxy.as_deref().cloned().unwrap_or_default();
        proxy.ends_with_instance = true;
        proxy.follows_instance = service.tags.is_empty()
            && service.meta.is_empty()
            && service.weights == Weights::default()
            && proxy.local_port == 0;
        let detailed = |check: &CheckDefinition| (check.clone(), defined.check_details(&check.id));
        let checks = (!checks.is_empty()).then(|| checks.iter().map(detailed).collect());
        Ok(Self { service, proxy, checks, existing: *existing })
    }

    fn changed(state: &State, instance: &Instance, changes: &SidecarChanges) -> Result<Self, Rejection> {
        let mut draft = match state.catalog().sidecars_of(instance).next() {
            Some(present) => Self::registered(state, present),
            None => Self::empty(&instance.service)?,
        };
        if changes.port != 0 {
            draft.service.port = changes.port;
            draft.proxy.has_assigned_port = false;
        }
        if changes.metrics_port != 0 {
            draft.proxy.metrics_port = changes.metrics_port;
        }
        if !changes.upstreams.is_empty() {
            draft.proxy.upstreams.clone_from(&changes.upstreams);
        }
        Ok(draft)
    }

    fn registered(state: &State, present: &Instance) -> Self {
        let mut service = present.service.clone();
        let proxy = present.details.proxy.as_deref().cloned().unwrap_or_default();
        if proxy.follows_instance && !proxy.ends_with_instance {
            // The instance may have moved to another machine, where the sidecar starts now.
            service.address = Arc::default();
        }
        let mut checks = state.health().of(&present.node, Some(&present.service.id));
        let has_default_checks = checks.any(|check| *check.definition.name == *LISTENING);
        Self { service, proxy, checks: (!has_default_checks).then(Vec::new), existing: ExistingChecks::Keep }
    }

    fn empty(of: &Service) -> Result<Self, Rejection> {
        Ok(Self {
            service: Service {
                id: InstanceId::parse(&format!("{}{SIDECAR_SUFFIX}", of.id))?,
                name: ServiceName::parse(&format!("{}{SIDECAR_SUFFIX}", of.name))?,
                tagged_addresses: BTreeMap::new(),
                port: 0,
                socket_path: Arc::default(),
                ..of.clone()
            },
            proxy: Proxy { follows_instance: true, ..Proxy::default() },
            checks: None,
            existing: ExistingChecks::Keep,
        })
    }

    fn complete(&mut self, state: &State, instance: &Instance) -> Result<(), Rejection> {
        let Self { service, proxy, .. } = self;
        service.kind = PROXY_KIND.into();
        if service.address.is_empty() {
            service.address = instance.service.address.clone();
        }
        proxy.destination = instance.service.name.as_str().into();
        proxy.destination_id = instance.service.id.as_str().into();
        proxy.inherit(service, instance);
        if service.port == 0 {
            proxy.has_assigned_port = true;
            service.port = assigned_port(state, instance, service)?;
        }
        Ok(())
    }

    /// Checks that Consul gives a sidecar: it listens, and its instance is healthy.
    fn default_checks(
        &self,
        state: &State,
        instance: &Instance,
        on_host: bool,
    ) -> Result<[(CheckDefinition, CheckDetails); 2], Rejection> {
        let Service { id, port, .. } = &self.service;
        let host = state.effective_address(&instance.node, &self.service).unwrap_or_default();
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let listening = CheckDefinition {
            id: CheckId::parse(&format!("service:{id}:1"))?,
            name: LISTENING.into(),
            notes: Arc::default(),
            service: Some(id.clone()),
            status: None,
            output: Arc::default(),
            kind: CheckKind::Tcp(TcpProbe { address: address.into(), tls: false, pace: LISTENING_PACE }),
            deregister_after: (!self.proxy.ends_with_instance).then_some(ABANDONED_AFTER),
            thresholds: Thresholds::default(),
        };
        let aliasing = CheckDefinition {
            id: CheckId::parse(&format!("service:{id}:2"))?,
            name: format!("Connect Sidecar Aliasing {}", instance.service.id).into(),
            kind: CheckKind::External,
            deregister_after: None,
            ..listening.clone()
        };
        let probe = CheckDetails { on_host, ..CheckDetails::default() };
        let alias = CheckDetails {
            alias_service: Some(instance.service.id.clone()),
            monitor_kind: "alias".into(),
            ..CheckDetails::default()
        };
        Ok([(listening, probe), (aliasing, alias)])
    }
}

/// Port that a sidecar has already, or else the lowest free one at its address.
fn assigned_port(state: &State, instance: &Instance, sidecar: &Service) -> Result<u16, Rejection> {
    let mut present = state.catalog().sidecars_of(instance).map(|row| &row.service);
    if let Some(present) = present.find(|present| present.id == sidecar.id) {
        return Ok(present.port);
    }
    let taken = state.ports_beside(&instance.node, sidecar);
    let count = limits::SIDECAR_PORTS_MAX;
    let free = (FIRST_PORT..).take(count).find(|port| !taken.contains(port));
    free.ok_or_else(|| {
        Rejection::invalid(format!(
            "the {count} ports from {FIRST_PORT} are taken at this address: give the sidecar a port"
        ))
    })
}
