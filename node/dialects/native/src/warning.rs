//! Warnings about writes that succeed: those on the node of a host, which its agent may undo, and those after which
//! callers reach no instance. Only the agent knows which instances it owns, so a server can't refuse them.

use spine_core::{
    Deregister, Dialect, HostRows, NodeName, Registration, ReplacedBy, Service, ServiceName, Target,
    stored::ConfigEntry,
};
use spine_registry::{Context, Read, reach::outages};
use tonic::Response;

use crate::Api;

/// Metadata key with a warning for people.
const WARNING: &str = "spine-warning";

/// Response with a warning in its metadata.
pub(crate) fn response<T>(message: T, warning: Option<String>) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(value) = warning.and_then(|text| text.parse().ok()) {
        response.metadata_mut().insert(WARNING, value);
    }
    response
}

impl Api {
    /// Warning after a write, if the config entries of a service now lead to no instance.
    pub(crate) fn outage_warning(&self, cx: &Context, service: &ServiceName) -> Option<String> {
        outages::warning_after_write(
            &self.registry.newest_view(cx),
            &self.registry.status().datacenter,
            service,
        )
    }

    /// The same after the write of a config entry.
    pub(crate) fn entry_warning(&self, cx: &Context, entry: &ConfigEntry) -> Option<String> {
        let service = ServiceName::parse(&entry.name).ok().filter(|_| entry.kind.is_in_chains())?;
        self.outage_warning(cx, &service)
    }

    /// Warning that holds if a registration, which is about to be proposed, changes anything.
    pub(crate) fn registration_warning(&self, cx: &Context, registration: &Registration) -> Option<String> {
        let register = &registration.register;
        // Heartbeats on the server's own node cost no read.
        let new = register.service.as_ref().filter(|_| register.node != self.name)?;
        let stored = self.registry.newest_view(cx).ask(&ReplacedBy(registration)).ok()?.value;
        let old = &stored.instance.as_ref().filter(|_| stored.is_on_host)?.service;
        let is_adopted = old.enable_tag_override
            && new.tags != old.tags
            && *old == Service { tags: old.tags.clone(), enable_tag_override: true, ..new.clone() };
        (!is_adopted).then(|| {
            format!(
                "the agent of the host {} undoes this change if the instance was registered through it; send the registration to that agent",
                ascii(&register.node)
            )
        })
    }

    /// Warning that holds if a deregistration, which is about to be proposed, finds its target.
    pub(crate) fn deregistration_warning(
        &self,
        Deregister { node, target, .. }: &Deregister,
    ) -> Option<String> {
        let own = self.registry.newest_view(&Context::new(Dialect::Internal));
        own.ask(&HostRows(node.clone())).ok()?.value?;
        let node = ascii(node);
        match target {
            Target::Node => Some(format!(
                "if the agent of the host {node} is running, it registers the node again; send PUT /v1/agent/leave to that agent"
            )),
            // The agent accepts the removal of any other instance.
            Target::Instance(_) => Some(format!(
                "the agent of the host {node} registers the instance again if a definition file there has it; delete it from that file and reload the agent"
            )),
            Target::Check(_) | Target::LapsedInstance(_) => None,
        }
    }
}

/// Name as metadata can carry it.
fn ascii(node: &NodeName) -> String {
    node.as_str().escape_default().to_string()
}
