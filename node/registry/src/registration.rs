//! Registration of an agent's service with its sidecar, for Consul's API and for a server's definition files.

use spine_core::{
    Command, ExistingChecks, Feature, InstanceId, InstanceKey, NodeName, PartialRegistration, PlanSidecar,
    Registration, Rejection, Scope, SidecarSource, Ttl, UnstatedFields,
};
use spine_model::catalog::{AgentService, InvalidDefinition, Sidecar};

use crate::{
    mesh,
    read::Read,
    registry::{Context, Error, Registry},
};

/// Agent as which a server registers services.
#[derive(Clone, Debug)]
pub struct Agent<'a> {
    /// Datacenter of the cluster.
    pub datacenter: &'a str,
    /// Node of the agent.
    pub node: NodeName,
    /// Nodes on which the instance of a sidecar is looked up.
    pub scope: Scope,
    /// Treatment of the checks that a service already has.
    pub existing: ExistingChecks,
    /// Time to live of a service without checks.
    pub heartbeat: Option<Ttl>,
}

/// Time to live of the heartbeats that a server infers from repeated registrations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HeartbeatTtl {
    /// [`HeartbeatTtl::DEFAULT`].
    #[default]
    Default,
    /// An operator's choice.
    Given(Ttl),
    /// Repeats are no heartbeat.
    Off,
}

impl HeartbeatTtl {
    /// Time to live by default.
    pub const DEFAULT: Ttl = Ttl::seconds(30);

    /// Time to live in a cluster at this feature level. The default waits for the level that tries an instance's port
    /// before it removes the instance.
    pub fn at(self, level: u32) -> Option<Ttl> {
        match self {
            Self::Default => (level >= Feature::InferredHeartbeats.level()).then_some(Self::DEFAULT),
            Self::Given(ttl) => Some(ttl),
            Self::Off => None,
        }
    }
}

/// Result of an accepted registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registered {
    /// Everything was registered.
    Whole,
    /// An empty sidecar was refused, and the service stays without it.
    WithoutSidecar,
}

impl Agent<'_> {
    /// Gives a service without an id one of its own, if two machines keep replacing each other under its name.
    pub fn tell_apart(&self, registry: &dyn Registry, service: &mut AgentService) {
        if self.heartbeat.is_some()
            && self.scope == Scope::Servers
            && service.checks.is_empty()
            && let Some(id) = registry.hub().newest().own_id(&self.node, &service.service)
        {
            service.service.id = id;
        }
    }

    /// Registers a service, and then its sidecar.
    pub async fn register(
        &self,
        registry: &dyn Registry,
        cx: &Context,
        service: AgentService,
        sidecar: Option<Sidecar>,
    ) -> Result<Registered, Error> {
        let instance = InstanceKey { node: self.node.clone(), id: service.service.id.clone() };
        let registration = self.registration(service)?;
        // A host's agent keeps the maintenance of its services itself.
        let command = if self.existing == ExistingChecks::Replace && self.scope == Scope::Servers {
            let mut unstated = UnstatedFields::default();
            unstated.maintenance = true;
            Command::PartialRegistration(PartialRegistration::new(registration, unstated).into())
        } else {
            registration.into_command(registry.rules())
        };
        let Some(Sidecar { service, is_empty }) = sidecar else {
            registry.propose(cx, command).await?.result?;
            return Ok(Registered::Whole);
        };
        let plan = service.map_err(refusal).and_then(|sidecar| {
            let source = SidecarSource::Instance(self.registration(sidecar)?.into());
            Ok(PlanSidecar { instance: instance.clone(), scope: self.scope, source })
        });
        if !is_empty && let Err(error) = plan {
            return Err(error);
        }
        registry.propose(cx, command).await?.result?;
        // Boxed, so that other registrations needn't have room for its large state.
        match Box::pin(async { mesh::register_sidecar(registry, cx, &plan?).await }).await {
            Ok(_) => Ok(Registered::Whole),
            Err(Error::Refused(reason)) if is_empty && !matches!(reason, Rejection::Forbidden(_)) => {
                tracing::warn!(id = %instance.id, %reason, "a service was registered without its sidecar");
                Ok(Registered::WithoutSidecar)
            }
            // A refusal stays one: the same request would fail again.
            Err(error @ (Error::Refused(_) | Error::Unsupported(_))) => Err(error),
            Err(error) => Err(error.after_write("the service was registered, maybe without its sidecar")),
        }
    }

    fn registration(&self, converted: AgentService) -> Result<Registration, Error> {
        let AgentService { service, details, .. } = &converted;
        let mut upstreams = details.proxy.iter().flat_map(|proxy| &proxy.upstreams);
        if upstreams
            .any(|upstream| !upstream.datacenter.is_empty() && *upstream.datacenter != *self.datacenter)
        {
            return Err(Error::Unsupported("upstreams in other data centres".into()));
        }
        if has_port(&service.address) {
            tracing::warn!(
                id = %service.id,
                address = %service.address,
                "the address of a service contains a port, to which clients add `Port`; register the host alone"
            );
        }
        Ok(converted.on(self.node.clone(), self.existing, self.heartbeat))
    }
}

/// Id that [`Agent::tell_apart`] has given the instance of a client, which names `id` from the address `peer`.
pub fn own_id_at(registry: &dyn Registry, peer: &str, id: &InstanceId) -> Option<InstanceId> {
    registry.hub().newest().id_meant_by(peer.parse::<std::net::SocketAddr>().ok()?.ip(), id)
}

fn refusal(invalid: InvalidDefinition) -> Error {
    match invalid {
        InvalidDefinition::Unsupported(feature) => Error::Unsupported(feature.into()),
        InvalidDefinition::Name(error) => Error::Refused(error.into()),
        InvalidDefinition::Inconsistent(_)
        | InvalidDefinition::Status(_)
        | InvalidDefinition::OtherNode { .. }
        | InvalidDefinition::UpstreamConfig { .. } => {
            Error::Refused(Rejection::Invalid(invalid.to_string().into()))
        }
    }
}

/// Returns true if an address includes a port, such as `10.0.0.1:80`.
fn has_port(address: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    match address.rsplit_once(':') {
        Some((host, port)) => (!host.contains(':') || host.ends_with(']')) && is_port(port),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::has_port;

    #[test]
    fn addresses_with_a_port_are_recognized() {
        for address in ["10.0.0.1:80", "web.example:80", "[fd00::1]:80"] {
            assert!(has_port(address), "{address}");
        }
        for host in ["", "10.0.0.1", "web.example", "fd00::1", "[fd00::1]", "::80"] {
            assert!(!has_port(host), "{host}");
        }
    }
}
