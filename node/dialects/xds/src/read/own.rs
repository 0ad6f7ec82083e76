//! Part of a configuration that belongs to one client: its listeners, their routes and its secrets.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use spine_core::{
    ChainOf, DefaultIntention, Endpoint, Index, IntentionsFor, Interest, MeshCa, OneConfigEntry, Query,
    ServiceName, Topic, WallTime,
    access::{Access, Need, Resource},
    mesh::{ANY_SERVICE, Proxy},
    stored::{ChainOptions, ConfigEntry, ConfigKey, ConfigKind},
};
use spine_model::config_entry::{Editable, mesh::Mesh};
use spine_registry::{
    Error, View,
    gateway::{Gateway, GatewayRoute, JwtProvider},
    mesh::{
        ca, permissions,
        settings::{PassiveHealthCheck, ProxyDefaults, ServiceDefaults, UpstreamLimits, UpstreamSettings},
    },
};

use super::{
    Configuration, Source,
    callers::{self, UnnamedCallers},
    upstreams::{BuiltUpstream, SharedUpstream},
};
use crate::{
    build::{
        cluster,
        common::is_http,
        gateway::GatewayConfig,
        intentions::Intentions,
        listener::Caller,
        proxyless,
        sidecar::{self, Inbound},
        tls::{self, TrustDomain},
        upstream::{Upstream, UpstreamKey},
    },
    resource::{Name, Snapshot},
    stream::ClientKind,
};

/// Number of config entries above which a stream waits for any entry. Each wait adds all of its topics to the
/// hub.
const WATCHED_ENTRIES: usize = 512;

/// Resources of one client, and the upstreams that they were built for.
pub(super) struct OwnPart {
    snapshot: Snapshot,
    upstreams: Vec<(Arc<SharedUpstream>, Arc<BuiltUpstream>)>,
    /// Topics on which the resources and the client's rights depend.
    interest: Interest,
    /// Newest index for which they are known to be right.
    index: Option<Index>,
    renew_at: Option<WallTime>,
}

impl OwnPart {
    pub(super) fn invalidate(&mut self) {
        self.index = None;
    }

    /// Brings the upstreams up to a view. Returns false if the part itself has to be built again.
    pub(super) fn refresh(&mut self, source: &Source, view: &View, now: WallTime) -> Result<bool, Error> {
        let is_quiet = self.index.is_some_and(|index| view.is_quiet(&self.interest, index));
        if !is_quiet || self.renew_at.is_some_and(|time| time <= now) {
            return Ok(false);
        }
        for (shared, built) in &mut self.upstreams {
            match shared.read(source, view)? {
                Ok(new) if new.services == built.services && new.upstream.is_routed_like(&built.upstream) => {
                    *built = new;
                }
                Ok(_) | Err(_) => return Ok(false),
            }
        }
        self.index = Some(view.index());
        Ok(true)
    }

    pub(super) fn configuration(&self, now: WallTime) -> Configuration {
        let mut snapshot = self.snapshot.clone();
        let mut topics = BTreeSet::from_iter(&self.interest);
        for (_, built) in &self.upstreams {
            snapshot.extend(&built.upstream.clusters);
            topics.extend(built.interest.iter().chain(&built.config.interest));
        }
        let is_entry = |topic: &Topic| matches!(topic, Topic::ConfigEntry(_));
        let mut interest: Interest = topics.into_iter().cloned().collect();
        if interest.iter().filter(|topic| is_entry(topic)).count() > WATCHED_ENTRIES {
            interest.retain(|topic| !is_entry(topic));
            interest.push(Topic::ConfigEntries);
        }
        Configuration {
            snapshot,
            interest,
            valid_for: self.renew_at.map(|time| Duration::from_millis(time.0.saturating_sub(now.0))),
        }
    }
}

/// Reads what the builders need for an [`OwnPart`], and checks the client's rights to it.
pub(super) struct OwnReader<'a> {
    source: &'a Source,
    /// View with the client's rights.
    client: &'a View,
    /// View without restrictions, which is at least as new.
    full: &'a View,
    part: OwnPart,
}

impl<'a> OwnReader<'a> {
    pub(super) fn new(source: &'a Source, client: &'a View, full: &'a View) -> Self {
        let part = OwnPart {
            snapshot: Snapshot::default(),
            upstreams: Vec::new(),
            interest: vec![Topic::CaRoots, Topic::Governance],
            index: Some(client.index()),
            renew_at: None,
        };
        Self { source, client, full, part }
    }

    pub(super) fn finish(self) -> OwnPart {
        self.part
    }

    pub(super) fn warn(&mut self, text: &str) {
        self.part.snapshot.warn(text);
    }

    pub(super) fn sidecar(
        &mut self,
        sidecar: &Endpoint,
        proxy: &Proxy,
        unnamed: &mut UnnamedCallers,
        is_drained: bool,
    ) -> Result<(), Error> {
        let service = &proxy.destination;
        let domain = self.add_secrets(service)?;
        self.part.interest.extend([
            Topic::Service(sidecar.instance.service.name.clone()),
            Topic::Node(sidecar.node.name.clone()),
        ]);
        let defaults = self.defaults(service)?;
        let options = ChainOptions {
            service: service.clone(),
            datacenter: domain.datacenter.clone(),
            ..ChainOptions::default()
        };
        let protocol = self.watch(&ChainOf(options))?.chain.unwrap_or_default().protocol;
        let intentions = self.intentions(service)?;
        let mut callers = BTreeSet::new();
        if !is_http(&protocol) {
            let OwnPart { interest, snapshot, .. } = &mut self.part;
            if intentions.callers.others {
                callers = callers::find(self.full, service, interest)?;
            }
            let now = ca::now(&*self.source.registry, self.full);
            callers = unnamed.update(&intentions.callers, callers, now, snapshot);
        }
        let caller = self.caller(service, &proxy.config)?;
        let mesh = self.entry(ConfigKind::Mesh, "mesh", Mesh::of)?.unwrap_or_default();
        let inbound = Inbound {
            sidecar,
            proxy,
            protocol: &protocol,
            defaults: &defaults,
            mesh: &mesh,
            idle_timeout_ms: caller.idle_timeout_ms,
            is_drained,
            intentions: &intentions,
            callers: &callers,
            domain: &domain,
        };
        inbound.add_to(&mut self.part.snapshot);
        for registered in &proxy.upstreams {
            let name = &registered.service;
            let settings = UpstreamSettings::of(registered).or(defaults.upstream(name));
            if !registered.datacenter.is_empty() && registered.datacenter != domain.datacenter {
                self.warn(&format!("{name} is left out: calls to other data centres are not supported"));
            } else if let Some(upstream) =
                self.upstream(name, &registered.port_name, ClientKind::Envoy, settings)?
            {
                sidecar::add_outbound(&mut self.part.snapshot, caller, registered, &upstream);
            }
        }
        Ok(())
    }

    pub(super) fn gateway(&mut self, name: &str, address: IpAddr) -> Result<(), Error> {
        self.client.require(Need::named(Access::Write, Resource::Service, name))?;
        let Some(Some(entry)) = self.entry(ConfigKind::IngressGateway, name, Gateway::of)? else {
            self.warn("it has no valid ingress-gateway config entry, so its ports are closed");
            return Ok(());
        };
        let mut config = GatewayConfig {
            entry: &entry,
            caller: self.caller(name, "")?,
            address,
            upstreams: BTreeMap::new(),
            providers: BTreeMap::new(),
        };
        let mut called = BTreeSet::new();
        let mut providers = BTreeSet::new();
        for route in entry.listeners.iter().flat_map(|listener| &listener.services) {
            called.insert((route.name.as_str(), route.port_name.as_str()));
            called.extend(route.ext_authz.iter().map(|authorizer| (authorizer.service.as_str(), "")));
            providers.extend(
                route.jwt.iter().flat_map(|jwt| &jwt.providers).map(|provider| provider.name.as_str()),
            );
        }
        let defaults = self.defaults(name)?;
        for (service, port) in called {
            let settings = gateway_settings(&entry, service).or(defaults.upstream(service));
            let settings = cluster::with_gateway_defaults(settings);
            if let Some(upstream) = self.upstream(service, port, ClientKind::Envoy, settings)? {
                config.upstreams.insert((service, port), upstream);
            }
        }
        for name in providers {
            let provider =
                self.entry(ConfigKind::JwtProvider, name, |entry| JwtProvider::parse(&entry.text))?;
            if let Some(provider) = provider.flatten() {
                config.providers.insert(name, provider);
            }
        }
        if !config.upstreams.is_empty() {
            self.add_secrets(name)?;
        }
        self.add_gateway_certificate(name, &entry)?;
        config.add_to(&mut self.part.snapshot);
        Ok(())
    }

    /// Reads the listeners of a gRPC client, whose names are `SERVICE` or `SERVICE:PORTNAME`.
    pub(super) fn proxyless(&mut self, listeners: &BTreeSet<Name>) -> Result<(), Error> {
        for name in listeners {
            let (service, port) = name.split_once(':').unwrap_or((name, ""));
            // The client asked for this service itself, so it is told why it doesn't get it.
            self.client.require_for_lookup(Need::named(Access::Read, Resource::Service, service))?;
            if let Some(upstream) =
                self.upstream(service, port, ClientKind::Grpc, UpstreamSettings::default())?
            {
                proxyless::add_listener(&mut self.part.snapshot, name, &upstream);
            }
        }
        Ok(())
    }

    /// Adds the certificate of a service, which needs the right to write the service, and the roots.
    fn add_secrets(&mut self, service: &str) -> Result<TrustDomain, Error> {
        let leaf = self.source.leaves.get(&*self.source.registry, self.client, service)?;
        let ca = self.client.ask(&MeshCa)?.value;
        let ordinary = ca::LeafTerm::at(&ca, service, ca::now(&*self.source.registry, self.client));
        for secret in tls::secrets(&leaf, ordinary, &ca.trusted_pem()) {
            self.part.snapshot.add(secret);
        }
        self.part.renew_at = Some(leaf.term.renew_at);
        Ok(TrustDomain { name: ca.trust_domain().into(), datacenter: self.source.datacenter.clone() })
    }

    /// Adds the certificate for the callers of a gateway, if one of its ports wants one from the mesh's CA.
    fn add_gateway_certificate(&mut self, name: &str, entry: &Gateway) -> Result<(), Error> {
        let is_served = |listener: &&_| {
            entry.tls_of(listener).has_mesh_certificate() && entry.check_served(listener).is_ok()
        };
        let listeners: Vec<_> = entry.listeners.iter().filter(is_served).collect();
        if listeners.is_empty() {
            return Ok(());
        }
        let named = listeners.iter().flat_map(|listener| &listener.services).flat_map(GatewayRoute::hosts);
        // Those of Consul stand for the routes without hosts.
        let defaults =
            ["*.ingress.consul".to_owned(), format!("*.ingress.{}.consul", self.source.datacenter)];
        let hosts: BTreeSet<_> =
            named.chain(defaults).filter(|host| !host.ends_with('*') && host.is_ascii()).collect();
        let (hosts, registry) = (Vec::from_iter(hosts), &*self.source.registry);
        let leaf = self.source.leaves.get_with_hosts(registry, self.client, name, &hosts)?;
        let ordinary =
            ca::LeafTerm::at(&self.client.ask(&MeshCa)?.value, name, ca::now(registry, self.client));
        self.part.snapshot.add(tls::signed(tls::GATEWAY_LEAF, &leaf, ordinary, &hosts));
        self.part.renew_at = self.part.renew_at.or(Some(leaf.term.renew_at));
        Ok(())
    }

    /// Adds an upstream. If it can't be called, adds a warning and returns `None`.
    fn upstream(
        &mut self,
        service: &str,
        port: &str,
        client: ClientKind,
        settings: UpstreamSettings,
    ) -> Result<Option<Arc<Upstream>>, Error> {
        let shared = self.source.upstreams.get(UpstreamKey {
            service: service.into(),
            port: port.into(),
            client,
            settings,
        });
        let built = match ServiceName::parse(service) {
            Ok(_) if service == ANY_SERVICE => Err("wildcards are not supported".into()),
            Ok(_) => shared.read(self.source, self.full)?.inspect_err(|_| {
                // A chain that doesn't compile is rare, and isn't cached with its topics.
                self.part.interest.push(Topic::ConfigEntries);
            }),
            Err(error) => Err(error.to_string()),
        };
        let readable = built.and_then(|built| {
            // Public discovery shows no header or query parameter that a route matches or sets.
            let is_confidential = built.config.entries.values().any(|row| {
                matches!(row.content.kind, ConfigKind::ServiceRouter | ConfigKind::ServiceSplitter)
                    && [r#"Header":"#, r#"Headers":"#, r#"QueryParam":"#]
                        .iter()
                        .any(|field| row.content.text.contains(field))
            });
            let require = if is_confidential { View::require } else { View::require_for_lookup };
            for service in built.services.iter().map(AsRef::as_ref).chain([service]) {
                let need = Need::named(Access::Read, Resource::Service, service);
                if let Err(error) = require(self.client, need) {
                    // Another chain may lead to services that the client may read.
                    self.part.interest.extend_from_slice(&built.config.interest);
                    return Err(error.to_string());
                }
            }
            Ok(built)
        });
        match readable {
            Ok(built) => {
                self.part.upstreams.push((shared, built.clone()));
                Ok(Some(built.upstream.clone()))
            }
            Err(problem) => {
                self.warn(&format!("{service} is left out: {problem}"));
                Ok(None)
            }
        }
    }

    /// `config` is that of the proxy's registration.
    fn caller<'s>(&mut self, service: &'s str, config: &str) -> Result<Caller<'s>, Error> {
        let parse = |entry: &ConfigEntry| ProxyDefaults::parse(&entry.text);
        let global = self.entry(ConfigKind::ProxyDefaults, "global", parse)?.unwrap_or_default();
        Ok(Caller {
            service,
            idle_timeout_ms: sidecar::idle_timeout_ms(config, &global.config, &mut self.part.snapshot),
        })
    }

    fn intentions(&mut self, service: &Arc<str>) -> Result<Intentions, Error> {
        let permissions = self.entry(ConfigKind::ServiceIntentions, service, permissions::by_source)?;
        Ok(Intentions {
            callers: self.watch(&IntentionsFor(service.clone()))?,
            permissions: permissions.unwrap_or_default(),
            default: self.watch(&DefaultIntention)?,
        })
    }

    fn defaults(&mut self, service: &str) -> Result<ServiceDefaults, Error> {
        Ok(self.entry(ConfigKind::ServiceDefaults, service, ServiceDefaults::of)?.unwrap_or_default())
    }

    fn entry<T>(
        &mut self,
        kind: ConfigKind,
        name: &str,
        parse: fn(&ConfigEntry) -> T,
    ) -> Result<Option<T>, Error> {
        let row = self.watch(&OneConfigEntry(ConfigKey::new(kind, name)))?;
        Ok(row.map(|row| parse(&row.content)))
    }

    /// Asks a query, and makes the part depend on its topics. Every read of config entries must pass here.
    fn watch<Q: Query>(&mut self, query: &Q) -> Result<Q::Value, Error> {
        let answer = self.full.ask(query)?;
        self.part.interest.extend(answer.interest);
        Ok(answer.value)
    }
}

/// Settings in a gateway's entry for the calls to a service: those of its routes, and then the defaults.
fn gateway_settings(entry: &Gateway, service: &str) -> UpstreamSettings {
    let routes = entry.listeners.iter().flat_map(|listener| &listener.services);
    let routes = routes.filter(|route| route.name.eq_ignore_ascii_case(service));
    let with = |limits: &UpstreamLimits, check: &PassiveHealthCheck| UpstreamSettings {
        limits: limits.clone(),
        passive_health_check: check.clone(),
        ..UpstreamSettings::default()
    };
    let own = routes.map(|route| with(&route.limits, &route.passive_health_check));
    let defaults = with(&entry.defaults.limits, &entry.defaults.passive_health_check);
    own.chain([defaults]).fold(UpstreamSettings::default(), UpstreamSettings::or)
}
