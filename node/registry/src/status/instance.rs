//! Instances with their sidecars. The mesh reaches an instance only if both are healthy.

use std::{cmp::Reverse, collections::BTreeMap};

use spine_core::{Check, Endpoint, Status};

use super::{Condition, Maintenances};

/// Instance with the sidecar through which the mesh reaches it.
#[derive(Clone, Copy, Debug)]
pub struct InstanceWithSidecar<'a> {
    /// Instance.
    pub endpoint: &'a Endpoint,
    /// Proxy that names it, whatever the name of the proxy's own service is.
    pub sidecar: Option<&'a Endpoint>,
}

impl<'a> InstanceWithSidecar<'a> {
    /// Joins each instance with the proxy that names it.
    pub fn all(endpoints: &'a [Endpoint], proxies: &'a [Endpoint]) -> Vec<Self> {
        // A proxy may name any id, also one of another service.
        let by_instance = |sidecar: &'a Endpoint| {
            let id = &*sidecar.instance.details.proxy.as_ref()?.destination_id;
            Some(((&sidecar.node.name, id, sidecar.instance.proxied_service()?), sidecar))
        };
        let sidecars: BTreeMap<_, _> = proxies.iter().filter_map(by_instance).collect();
        let joined = |endpoint: &'a Endpoint| {
            let service = &endpoint.instance.service;
            let key = (&endpoint.node.name, service.id.as_str(), service.name.folded());
            Self { endpoint, sidecar: sidecars.get(&key).copied() }
        };
        endpoints.iter().map(joined).collect()
    }

    /// Like [`all`](Self::all), but a service without instances has its proxies: a proxy need not name an instance.
    pub fn or_proxies(endpoints: &'a [Endpoint], proxies: &'a [Endpoint]) -> Vec<Self> {
        Self::all(if endpoints.is_empty() { proxies } else { endpoints }, proxies)
    }

    /// True if both pass a test.
    pub fn are_both(&self, test: impl Fn(&Endpoint) -> bool) -> bool {
        test(self.endpoint) && self.sidecar.is_none_or(test)
    }

    /// Worst status of both, as a lookup has it.
    pub fn status(&self) -> Status {
        self.endpoint.status().max(self.sidecar.map_or(Status::Passing, Endpoint::status))
    }

    /// Condition of the instance, or of its sidecar if that is worse.
    pub fn condition(&self, maintenances: &Maintenances) -> Condition {
        match maintenances.condition(self.endpoint) {
            Condition::Maintenance => Condition::Maintenance,
            own => {
                own.max(self.sidecar.map_or(Condition::Passing, |sidecar| maintenances.condition(sidecar)))
            }
        }
    }

    /// Checks of both, the worst first.
    pub fn checks(&self) -> Vec<&'a Check> {
        // Both have the checks of their node.
        let of_sidecar = self.sidecar.into_iter().flat_map(|sidecar| &sidecar.checks);
        let of_sidecar = of_sidecar.filter(|check| check.definition.service.is_some());
        let mut checks: Vec<&Check> =
            self.endpoint.checks.iter().chain(of_sidecar).map(|check| &**check).collect();
        checks.sort_by_key(|check| Reverse((check.status, check.definition.id.is_maintenance())));
        checks
    }
}
