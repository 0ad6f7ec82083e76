//! Cache of the resources of called services. After a change, the first stream that needs a service builds
//! it, and the others send the same bytes. A service is kept as long as a stream calls it.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use spine_core::{
    Answer, ChainOf, Index, Interest, MeshEndpoints, OneConfigEntry, ServiceHealth, ServiceName, Ttl,
    stored::{ChainNode, ChainOptions, ConfigKey, ConfigKind},
};
use spine_model::config_entry::mesh::Mesh;
use spine_registry::{Error, View};

use super::Source;
use crate::{
    build::{
        tls::TrustDomain,
        upstream::{Instances, Upstream, UpstreamConfig, UpstreamKey},
    },
    stream::ClientKind,
};

#[derive(Clone, Default)]
pub(super) struct UpstreamCache(Arc<Mutex<HashMap<UpstreamKey, Weak<SharedUpstream>>>>);

/// Entry of the cache. It is removed when it is dropped.
pub(super) struct SharedUpstream {
    key: UpstreamKey,
    cache: UpstreamCache,
    /// Resources, and the newest index for which they are known to be right.
    newest: Mutex<Option<(Arc<BuiltUpstream>, Index)>>,
}

/// Resources with what they were built from.
pub(super) struct BuiltUpstream {
    pub upstream: Arc<Upstream>,
    /// Services whose instances they show.
    pub services: BTreeSet<Arc<str>>,
    /// Topics of these instances.
    pub interest: Interest,
    pub config: Arc<UpstreamConfig>,
}

impl UpstreamCache {
    pub(super) fn get(&self, key: UpstreamKey) -> Arc<SharedUpstream> {
        let mut entries = self.0.lock();
        if let Some(shared) = entries.get(&key).and_then(Weak::upgrade) {
            return shared;
        }
        let shared =
            Arc::new(SharedUpstream { key: key.clone(), cache: self.clone(), newest: Mutex::default() });
        entries.insert(key, Arc::downgrade(&shared));
        shared
    }
}

impl Drop for SharedUpstream {
    fn drop(&mut self) {
        let mut entries = self.cache.0.lock();
        // Another stream may have put a new entry in its place already.
        if entries.get(&self.key).is_some_and(|entry| entry.strong_count() == 0) {
            entries.remove(&self.key);
        }
    }
}

impl SharedUpstream {
    /// Resources that are at least as new as the view, or the reason why the service's discovery chain
    /// doesn't compile.
    pub(super) fn read(
        &self,
        source: &Source,
        view: &View,
    ) -> Result<Result<Arc<BuiltUpstream>, String>, Error> {
        let mut newest = self.newest.lock();
        let config = match &*newest {
            Some((built, index)) if *index >= view.index() => return Ok(Ok(built.clone())),
            Some((built, index)) if view.is_quiet(&built.config.interest, *index) => built.config.clone(),
            Some(_) | None => match self.config(view, &source.datacenter)? {
                Ok(config) => config.into(),
                Err(problem) => return Ok(Err(problem)),
            },
        };
        let built = match newest.take() {
            Some((built, index))
                if built.config == config && !self.instances_changed(view, &built, index)? =>
            {
                built
            }
            Some(_) | None => {
                source.observer.built();
                self.build(view, config)?.into()
            }
        };
        *newest = Some((built.clone(), view.index()));
        Ok(Ok(built))
    }

    fn config(&self, view: &View, datacenter: &Arc<str>) -> Result<Result<UpstreamConfig, String>, Error> {
        let UpstreamKey { service, settings, .. } = &self.key;
        let options = ChainOptions {
            service: service.clone(),
            datacenter: datacenter.clone(),
            protocol: (!settings.protocol.is_empty()).then(|| settings.protocol.as_str().into()),
            connect_timeout: settings.connect_timeout_ms.map(|millis| Ttl(millis.into())),
        };
        let Answer { value: mut found, mut interest, .. } = view.ask(&ChainOf(options))?;
        for node in found.chain.iter().flat_map(|chain| chain.nodes.values()) {
            if let ChainNode::Splitter { service, .. } = node {
                let key = ConfigKey::new(ConfigKind::ServiceSplitter, service);
                found.entries.extend(view.ask(&OneConfigEntry(key))?.value);
            }
        }
        let entries: BTreeMap<_, _> = found.entries.into_iter().map(|row| (row.content.key(), row)).collect();
        let domain = TrustDomain { name: found.trust_domain, datacenter: datacenter.clone() };
        let mesh = view.ask(&OneConfigEntry(ConfigKey::new(ConfigKind::Mesh, "mesh")))?;
        interest.extend(mesh.interest);
        let tls = mesh.value.map_or_default(|row| Mesh::of(&row.content).tls);
        Ok(found.chain.map(|chain| UpstreamConfig { chain, entries, domain, tls, interest }))
    }

    fn instances_changed(&self, view: &View, built: &BuiltUpstream, since: Index) -> Result<bool, Error> {
        if view.is_quiet(&built.interest, since) {
            return Ok(false);
        }
        for name in built.services.iter().filter_map(|name| ServiceName::parse(name).ok()) {
            let head = match self.key.client {
                ClientKind::Envoy => view.head(&MeshEndpoints(name))?,
                ClientKind::Grpc => view.head(&ServiceHealth(name))?,
            };
            if head.index > since {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn build(&self, view: &View, config: Arc<UpstreamConfig>) -> Result<BuiltUpstream, Error> {
        let targets = config.chain.targets.values();
        let services: BTreeSet<_> = targets.map(|target| target.target.to.service.clone()).collect();
        let mut instances = Instances::new();
        let mut interest = Interest::new();
        for service in &services {
            // No instance can have an invalid name.
            let Ok(name) = ServiceName::parse(service) else {
                continue;
            };
            let answer = match self.key.client {
                ClientKind::Envoy => view.ask(&MeshEndpoints(name))?,
                ClientKind::Grpc => view.ask(&ServiceHealth(name))?,
            };
            instances.insert(service.clone(), answer.value);
            interest.extend(answer.interest);
        }
        let upstream = Upstream::build(&self.key, &config, &instances).into();
        Ok(BuiltUpstream { upstream, services, interest, config })
    }
}
