//! Instances that a client has registered through an agent, and that belong to a server's node: they have a
//! lease, or another machine's address. Any server takes their writes, so these go on while the agent is down.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use spine_proto::v1;

/// Instances that a client remembers. The writes for further ones go to the agent alone.
const CAPACITY: usize = 1_024;

/// Instances by their ids, from their registration to their removal by this client.
#[derive(Debug, Default)]
pub(crate) struct ServerInstances(Mutex<BTreeMap<String, RegisteredInstance>>);

/// Part of a registration without a node that decides where its instance belongs.
#[derive(Clone, Debug)]
pub(crate) struct RegisteredInstance {
    id: String,
    address: String,
    has_lease: bool,
    /// Ids of its checks.
    checks: Vec<String>,
}

impl RegisteredInstance {
    /// `None` if the request names a node, or has no instance.
    pub(crate) fn of(request: &v1::RegisterRequest) -> Option<Self> {
        let service = request.service.as_ref().filter(|_| request.node.is_empty())?;
        let id = if service.id.is_empty() { &service.name } else { &service.id };
        let check_id = |(at, check): (usize, &v1::CheckDefinition)| match request.checks.len() {
            _ if !check.id.is_empty() => check.id.clone(),
            1 => format!("service:{id}"),
            _ => format!("service:{id}:{}", at + 1),
        };
        Some(Self {
            id: id.clone(),
            address: service.address.clone(),
            has_lease: request.heartbeat_ms.is_some_and(|ttl| ttl > 0),
            checks: request.checks.iter().enumerate().map(check_id).collect(),
        })
    }
}

impl ServerInstances {
    /// Records where an instance was registered. One with its server's address may still move to the host.
    pub(crate) fn record(&self, instance: RegisteredInstance, is_on_server: bool) {
        let mut known = self.lock();
        known.remove(&instance.id);
        if is_on_server && (instance.has_lease || !instance.address.is_empty()) && known.len() < CAPACITY {
            known.insert(instance.id.clone(), instance);
        }
    }

    pub(crate) fn forget(&self, id: &str) {
        self.lock().remove(id);
    }

    /// True if an agent would pass this registration to a server.
    pub(crate) fn includes(&self, instance: &RegisteredInstance) -> bool {
        instance.has_lease
            || self
                .lock()
                .get(&instance.id)
                .is_some_and(|known| !known.has_lease && known.address == instance.address)
    }

    pub(crate) fn has_instance(&self, id: &str) -> bool {
        self.lock().contains_key(id)
    }

    pub(crate) fn has_check(&self, id: &str) -> bool {
        self.lock().values().any(|known| known.checks.iter().any(|check| check == id))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, RegisteredInstance>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
