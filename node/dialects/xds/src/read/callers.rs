//! Callers for which a sidecar for TCP has filter chains of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use spine_core::{
    ConfigEntriesOfKind, Interest, RegisteredCallers, ServiceName, WallTime, mesh::Callers,
    stored::ConfigKind,
};
use spine_registry::{Error, View, gateway::Gateway};

use crate::{
    limits::{CALLER_CHAINS_MAX, DEPARTED_CALLER_TIME_MAX},
    resource::Snapshot,
};

/// Callers that no intention names, with the time at which each was last found. A new one never displaces
/// another, whose connections that would close.
#[derive(Default)]
pub(super) struct UnnamedCallers(BTreeMap<Arc<str>, WallTime>);

impl UnnamedCallers {
    /// Takes the callers that are found now. Returns all that get a chain, also the named ones.
    pub(super) fn update(
        &mut self,
        intentions: &Callers,
        found: BTreeSet<Arc<str>>,
        now: WallTime,
        snapshot: &mut Snapshot,
    ) -> BTreeSet<Arc<str>> {
        self.0.retain(|name, seen| {
            let is_recent = Duration::from_millis(now.0.saturating_sub(seen.0)) < DEPARTED_CALLER_TIME_MAX;
            intentions.allows(name) && (is_recent || found.contains(name))
        });
        let mut named = intentions.named.iter().filter(|(_, allows)| **allows).map(|(name, _)| name.clone());
        let mut all: BTreeSet<_> = named.by_ref().take(CALLER_CHAINS_MAX).collect();
        let mut is_full = named.next().is_some();
        for name in found.into_iter().filter(|name| intentions.allows(name)) {
            if self.0.len() < CALLER_CHAINS_MAX || self.0.contains_key(&name) {
                self.0.insert(name, now);
            } else {
                is_full |= !all.contains(&name);
            }
        }
        if is_full {
            snapshot.warn(format!(
                "it has more than {CALLER_CHAINS_MAX} callers, so any change of its intentions closes the connections of some"
            ));
        }
        all.extend(self.0.keys().cloned());
        all
    }
}

/// Services and gateways that are configured to call a service, in lower case. Adds the topics on which that
/// depends.
pub(super) fn find(view: &View, service: &str, interest: &mut Interest) -> Result<BTreeSet<Arc<str>>, Error> {
    let query = RegisteredCallers { service: ServiceName::parse(service)?, limit: CALLER_CHAINS_MAX + 1 };
    let registered = view.ask(&query)?;
    let gateways = view.ask(&ConfigEntriesOfKind(ConfigKind::IngressGateway))?;
    interest.extend(registered.interest.into_iter().chain(gateways.interest));
    let upstreams = registered.value.upstreams;
    let leads_here =
        |name: &str| ServiceName::parse(name).is_ok_and(|name| upstreams.contains(&name.folded()));
    let gateways = gateways.value.iter().map(|row| &row.content).filter(|entry| {
        let Gateway { listeners, .. } = Gateway::of(entry).unwrap_or_default();
        let routes = listeners.iter().filter(|listener| listener.is_tcp());
        routes.flat_map(|listener| &listener.services).any(|route| leads_here(&route.name))
    });
    let services = registered.value.callers.iter().map(|name| name.as_str().into());
    Ok(services.chain(gateways.map(|entry| entry.key().name)).collect())
}
