//! Reads the configuration of a client from a view, and builds again only what has changed.
//!
//! A configuration has two parts. The client's [`own`] part has its listeners and secrets. The [`upstreams`]
//! have the clusters and endpoints of the services that it calls, and are shared with other clients.
//!
//! Rights: a sidecar or gateway needs the right to write its service, because it gets that service's
//! certificate. Each client needs the right to read the services that it calls. A service without that right
//! is left out, so that the rest, and above all the intentions, stay current.

mod callers;
mod own;
mod upstreams;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use spine_core::{Dialect, Endpoint, FindInstance, InstanceHealth, InstanceKey, Interest};
use spine_registry::{
    Context, Error, Read, Registry, View,
    mesh::ca::{self, Leaves},
};

use self::{
    callers::UnnamedCallers,
    own::{OwnPart, OwnReader},
    upstreams::UpstreamCache,
};
use crate::{
    Identity, Observer, limits,
    resource::{Name, Snapshot},
    stream::ClientKind,
};

/// Registry, and what all streams share.
pub(crate) struct Source {
    pub registry: Arc<dyn Registry>,
    pub observer: Arc<dyn Observer>,
    datacenter: Arc<str>,
    upstreams: UpstreamCache,
    leaves: Leaves,
}

/// Configuration of a client in one view.
pub(crate) struct Configuration {
    pub snapshot: Snapshot,
    /// Topics of which a change may change it.
    pub interest: Interest,
    /// Time until its certificate must be renewed.
    pub valid_for: Option<Duration>,
}

/// Reason why a client has no configuration. It keeps the one that it has, and connects again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Registry(#[from] Error),
    #[error("no proxy {} is registered on node {}; register it with `spine connect envoy --sidecar-for`", .0.id, .0.node)]
    NoSidecar(InstanceKey),
    #[error("a gRPC client may call {} services", limits::PROXYLESS_SERVICES_MAX)]
    TooManyServices,
}

/// Reader for one client.
pub(crate) struct ClientReader {
    identity: Identity,
    /// True for a sidecar whose command drains it.
    is_drained: bool,
    /// Targets that a gRPC client calls.
    listeners: BTreeSet<Name>,
    /// Newest registration of a sidecar.
    registration: Option<Endpoint>,
    callers: UnnamedCallers,
    own: Option<OwnPart>,
}

impl Source {
    pub(crate) fn new(registry: Arc<dyn Registry>, observer: Arc<dyn Observer>) -> Self {
        Self {
            datacenter: registry.status().datacenter,
            registry,
            observer,
            upstreams: UpstreamCache::default(),
            leaves: Leaves::default(),
        }
    }

    /// Newest view without restrictions, for what clients share. A client gets nothing of it before its
    /// rights are checked.
    fn full_view(&self) -> View {
        self.registry.newest_view(&Context::new(Dialect::Internal))
    }
}

impl ClientReader {
    pub(crate) fn new(identity: Identity, is_drained: bool) -> Self {
        Self {
            identity,
            is_drained,
            listeners: BTreeSet::new(),
            registration: None,
            callers: UnnamedCallers::default(),
            own: None,
        }
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn client_kind(&self) -> ClientKind {
        match self.identity {
            Identity::Sidecar(_) | Identity::Gateway { .. } => ClientKind::Envoy,
            Identity::Proxyless(_) => ClientKind::Grpc,
        }
    }

    /// Sets the listeners that the client asks for. Returns true if that changes its configuration.
    pub(crate) fn set_listeners(&mut self, names: &BTreeSet<Name>) -> Result<bool, ReadError> {
        if self.client_kind() == ClientKind::Envoy || *names == self.listeners {
            return Ok(false);
        }
        if names.len() > limits::PROXYLESS_SERVICES_MAX {
            return Err(ReadError::TooManyServices);
        }
        self.listeners.clone_from(names);
        self.invalidate();
        Ok(true)
    }

    /// Makes the next read check the client's rights, and build its own part again.
    pub(crate) fn invalidate(&mut self) {
        if let Some(own) = &mut self.own {
            own.invalidate();
        }
    }

    /// Reads the configuration. `view` has the client's rights.
    pub(crate) fn read(&mut self, source: &Source, view: &View) -> Result<Configuration, ReadError> {
        let (full, now) = (source.full_view(), ca::now(&*source.registry, view));
        if let Some(own) = &mut self.own
            && own.refresh(source, &full, now)?
        {
            return Ok(own.configuration(now));
        }
        // The old part lives until the new one is there, so that its upstreams stay in the cache.
        let mut reader = OwnReader::new(source, view, &full);
        match &self.identity {
            Identity::Sidecar(key) => {
                match find_proxy(&full, key)? {
                    Some(found) => self.registration = Some(found),
                    // Its instance may still call others while it shuts down.
                    None => reader.warn("it is no longer registered, so it gets no calls"),
                }
                let registered =
                    self.registration.as_ref().and_then(|it| Some((it, it.instance.details.proxy.as_ref()?)));
                let (sidecar, proxy) = registered.ok_or_else(|| ReadError::NoSidecar(key.clone()))?;
                reader.sidecar(sidecar, proxy, &mut self.callers, self.is_drained)?;
            }
            Identity::Gateway { name, address } => reader.gateway(name.as_str(), *address)?,
            Identity::Proxyless(_) => reader.proxyless(&self.listeners)?,
        }
        Ok(self.own.insert(reader.finish()).configuration(now))
    }
}

/// Registration of a proxy. It may have moved to the node of another server.
fn find_proxy(view: &View, key: &InstanceKey) -> Result<Option<Endpoint>, Error> {
    let Some(key) = view.ask(&FindInstance(key.clone()))?.value? else {
        return Ok(None);
    };
    let found = view.ask(&InstanceHealth(key))?.value;
    Ok(found.filter(|found| found.instance.details.proxy.is_some()))
}
