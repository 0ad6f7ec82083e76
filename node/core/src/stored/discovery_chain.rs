//! Discovery chains: the way of a service's requests, compiled from config entries.
//!
//! ```text
//!  router ──► splitter ──► resolver ──► targets
//!  by path    by share     subsets, redirects, failover
//! ```
//!
//! Each part but the resolver may be missing. Consul's API returns these chains, and the service mesh
//! configures its proxies by them. Invariant: the chains of all stored config entries compile, because a
//! change after which one doesn't is refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    chain_check::{ChainCheck, FailoverUse},
    config_entry::{
        ChainPart, ConfigEntries, ConfigKind, ServiceResolver, ServiceSplit, ServiceSubset, ServiceTarget,
        SubsetDefinition, WHOLE,
    },
};
use crate::{
    limits,
    time::Ttl,
    work::{LOOKUP, ROW_READ},
};

/// Time limit for new connections if no config entry sets one.
const CONNECT_TIMEOUT_DEFAULT: Ttl = Ttl::seconds(5);
/// Protocol of a service if no config entry sets one.
const PROTOCOL_DEFAULT: &str = "tcp";

/// Service whose chain is compiled, and what replaces values of config entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainOptions {
    /// Name of the service.
    pub service: Arc<str>,
    /// Data centre from which the requests come.
    pub datacenter: Arc<str>,
    /// Protocol instead of that of the service. Routes and shares are left out if only one of the two allows
    /// them.
    pub protocol: Option<Arc<str>>,
    /// Time limit for new connections instead of that of the resolvers.
    pub connect_timeout: Option<Ttl>,
}

/// Way of a service's requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryChain {
    /// Protocol of all services in the chain.
    pub protocol: Arc<str>,
    /// Id of the first node.
    pub start: Arc<str>,
    /// Nodes by id.
    pub nodes: BTreeMap<Arc<str>, ChainNode>,
    /// Sets of instances by id.
    pub targets: BTreeMap<Arc<str>, ChainTarget>,
}

/// Node of a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainNode {
    /// Chooses by the content of a request.
    Router {
        /// Service whose `service-router` it is.
        service: Arc<str>,
        /// Routes, of which the first that matches counts.
        routes: Vec<ChainRoute>,
    },
    /// Distributes requests by shares.
    Splitter {
        /// Service whose `service-splitter` it is.
        service: Arc<str>,
        /// Shares.
        splits: Vec<ChainSplit>,
    },
    /// Chooses instances.
    Resolver(ChainResolver),
}

/// Route of a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainRoute {
    /// Position of the route in the `service-router`. `None` for the last route, which matches everything.
    pub definition: Option<usize>,
    /// Id of the next node.
    pub next: Arc<str>,
}

/// Share of a splitter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainSplit {
    /// Share in hundredths of a percent.
    pub weight: u32,
    /// Id of the next node, which is a resolver.
    pub next: Arc<str>,
}

/// Choice of instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainResolver {
    /// Id of the target.
    pub target: Arc<str>,
    /// True if the service has no `service-resolver`.
    pub is_default: bool,
    /// Time limit for new connections.
    pub connect_timeout: Ttl,
    /// Time limit for requests.
    pub request_timeout: Option<Ttl>,
    /// Ids of the targets that replace the first one if it has no healthy instance, in their order.
    pub failover: Vec<Arc<str>>,
}

/// Set of instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainTarget {
    /// Service, subset and place.
    pub target: ServiceTarget,
    /// Definition of the subset. Empty for all instances.
    pub subset: SubsetDefinition,
    /// Time limit for new connections.
    pub connect_timeout: Ttl,
}

impl ServiceTarget {
    /// Id of the target in a chain, as in Consul: `SUBSET.SERVICE.default.default.DATACENTER`.
    fn id(&self) -> Arc<str> {
        let ServiceTarget { to: ServiceSubset { service, subset }, datacenter, peer } = self;
        let dot = if subset.is_empty() { "" } else { "." };
        let place = if peer.is_empty() { datacenter.to_string() } else { format!("external.{peer}") };
        format!("{subset}{dot}{service}.default.default.{place}").into()
    }
}

impl ChainNode {
    /// Service of the node, or id of its target.
    pub fn name(&self) -> String {
        match self {
            Self::Router { service, .. } | Self::Splitter { service, .. } => {
                format!("{service}.default.default")
            }
            Self::Resolver(resolver) => resolver.target.to_string(),
        }
    }

    fn id(&self) -> Arc<str> {
        let kind = match self {
            Self::Router { .. } => "router",
            Self::Splitter { .. } => "splitter",
            Self::Resolver(_) => "resolver",
        };
        format!("{kind}:{}", self.name()).into()
    }
}

impl DiscoveryChain {
    /// True if the chain is that of a service without config entries for it.
    pub fn is_default(&self) -> bool {
        matches!(self.nodes.get(&self.start), Some(ChainNode::Resolver(resolver)) if resolver.is_default)
    }
}

/// True if requests of the protocol can be routed and split.
fn has_requests(protocol: &str) -> bool {
    matches!(protocol, "http" | "http2" | "grpc")
}

impl ConfigEntries {
    /// Compiles the chain of a service.
    ///
    /// # Errors
    /// Text that says why the config entries don't fit together.
    pub fn compile(&self, options: &ChainOptions) -> Result<DiscoveryChain, String> {
        self.compile_with_sources(options).0
    }

    /// Compiles the chain of a service. Also returns the services whose entries were read for it, or looked
    /// for.
    pub(crate) fn compile_with_sources(
        &self,
        options: &ChainOptions,
    ) -> (Result<DiscoveryChain, String>, BTreeSet<Arc<str>>) {
        let mut compiler = Compiler::new(self, options, None);
        let protocol = compiler.protocol;
        let is_redefined = |to: &Arc<str>| has_requests(to) != has_requests(protocol);
        let start = if options.protocol.as_ref().is_some_and(is_redefined) {
            compiler.resolver(compiler.target(&options.service, ""))
        } else {
            compiler.start()
        };
        let chain = start.map(|start| DiscoveryChain {
            start,
            protocol: options.protocol.clone().unwrap_or_else(|| protocol.into()),
            ..compiler.chain
        });
        (chain, compiler.sources)
    }

    /// Checks that the chain of a service compiles, without making its targets.
    pub(super) fn check_chain(&self, service: Arc<str>, check: &mut ChainCheck) -> Result<(), String> {
        check.add(2 * LOOKUP)?;
        let options = ChainOptions { service, ..ChainOptions::default() };
        Compiler::new(self, &options, Some(check)).start().map(drop)
    }

    /// Protocol of a service.
    fn protocol(&self, service: &str) -> &str {
        let protocol = |kind, name| match self.part(kind, name) {
            Some(ChainPart::Protocol(protocol)) if !protocol.is_empty() => Some(&**protocol),
            _ => None,
        };
        let own = protocol(ConfigKind::ServiceDefaults, service);
        own.or_else(|| protocol(ConfigKind::ProxyDefaults, "global")).unwrap_or(PROTOCOL_DEFAULT)
    }
}

/// Chain while it is compiled. Each destination, splitter and resolver is compiled once, however many ways
/// lead to it.
struct Compiler<'a> {
    entries: &'a ConfigEntries,
    options: &'a ChainOptions,
    protocol: &'a str,
    /// Set if the chain is only checked. It gets no targets then.
    check: Option<&'a mut ChainCheck>,
    chain: DiscoveryChain,
    /// Services whose entries were looked for. Empty if the chain is only checked.
    sources: BTreeSet<Arc<str>>,
    /// Splitters whose shares are being compiled, from the outermost on.
    open: Vec<Arc<str>>,
    /// Greatest length of `open` since the innermost of them was opened.
    deepest: usize,
    /// Shares of each compiled splitter, with the number of splitters that follow one another from it on.
    splitters: BTreeMap<Arc<str>, (Vec<ChainSplit>, usize)>,
    /// Ids of the compiled resolvers, by their targets.
    resolvers: BTreeMap<ServiceTarget, Arc<str>>,
    /// Number of targets of these resolvers, failover included.
    targets: usize,
}

impl<'a> Compiler<'a> {
    fn new(entries: &'a ConfigEntries, options: &'a ChainOptions, check: Option<&'a mut ChainCheck>) -> Self {
        Self {
            entries,
            options,
            protocol: entries.protocol(&options.service),
            check,
            chain: DiscoveryChain::default(),
            sources: BTreeSet::new(),
            open: Vec::new(),
            deepest: 0,
            splitters: BTreeMap::new(),
            resolvers: BTreeMap::new(),
            targets: 0,
        }
    }

    /// Counts steps before they are done.
    fn count(&mut self, steps: u64) -> Result<(), String> {
        self.check.as_mut().map_or(Ok(()), |check| check.add(steps))
    }

    /// Part of a service's entry.
    fn part(&mut self, kind: ConfigKind, service: &Arc<str>) -> Result<Option<&'a ChainPart>, String> {
        self.count(LOOKUP)?;
        if self.check.is_none() {
            self.sources.insert(service.clone());
        }
        Ok(self.entries.part(kind, service))
    }

    /// Adds all nodes, and returns the id of the first one.
    fn start(&mut self) -> Result<Arc<str>, String> {
        let service = &self.options.service;
        let Some(ChainPart::Router(destinations)) = self.part(ConfigKind::ServiceRouter, service)? else {
            return self.splitter_or_resolver(service);
        };
        self.check_splittable()?;
        self.count(ROW_READ * destinations.len() as u64)?;
        let mut routes = Vec::new();
        let mut compiled = BTreeMap::new();
        for (position, ServiceSubset { service: to, subset }) in destinations.iter().enumerate() {
            let to = if to.is_empty() { service } else { to };
            let next = match compiled.get(&(to, subset)) {
                Some(id) => self.reuse(id)?,
                None if subset.is_empty() => self.splitter_or_resolver(to)?,
                None => self.resolver(self.target(to, subset))?,
            };
            compiled.insert((to, subset), next.clone());
            let definition = Some(position);
            routes.push(ChainRoute { definition, next });
        }
        let next = self.splitter_or_resolver(service)?;
        routes.push(ChainRoute { definition: None, next });
        let service = service.clone();
        self.add(ChainNode::Router { service, routes })
    }

    fn add(&mut self, node: ChainNode) -> Result<Arc<str>, String> {
        self.count(LOOKUP)?;
        self.check_room()?;
        let id = node.id();
        self.chain.nodes.insert(id.clone(), node);
        Ok(id)
    }

    /// Refers to a node once more. That needs room for a node as well, and the results of entries depend on
    /// it.
    fn reuse(&self, id: &Arc<str>) -> Result<Arc<str>, String> {
        self.check_room().map(|()| id.clone())
    }

    fn check_room(&self) -> Result<(), String> {
        if self.chain.nodes.len() >= limits::CHAIN_NODES_MAX {
            return Err(self.too_large());
        }
        Ok(())
    }

    fn too_large(&self) -> String {
        let service = &self.options.service;
        let limit = limits::CHAIN_NODES_MAX;
        format!("discovery chain {service:?} has more than {limit} nodes or shares")
    }

    fn too_deep(&self) -> String {
        let service = &self.options.service;
        let limit = limits::CHAIN_DEPTH_MAX;
        format!(
            "discovery chain {service:?} has more than {limit} splitters or redirects that follow one another"
        )
    }

    fn check_splittable(&self) -> Result<(), String> {
        let service = &self.options.service;
        let protocol = self.protocol;
        if has_requests(protocol) {
            return Ok(());
        }
        Err(format!(
            "discovery chain {service:?} uses a protocol {protocol:?} that does not permit advanced routing or splitting behavior"
        ))
    }

    /// Target in this data centre.
    fn target(&self, service: &Arc<str>, subset: &str) -> ServiceTarget {
        ServiceTarget {
            to: ServiceSubset { service: service.clone(), subset: subset.into() },
            datacenter: self.options.datacenter.clone(),
            peer: "".into(),
        }
    }

    fn splitter_or_resolver(&mut self, service: &Arc<str>) -> Result<Arc<str>, String> {
        let splits = self.splits(service)?;
        if splits.is_empty() {
            return self.resolver(self.target(service, ""));
        }
        let service = service.clone();
        self.add(ChainNode::Splitter { service, splits })
    }

    /// Shares of a service's splitter. Those of further splitters that it leads to are multiplied with its
    /// own. Empty if there is no splitter.
    fn splits(&mut self, service: &Arc<str>) -> Result<Vec<ChainSplit>, String> {
        let Some(ChainPart::Splitter(splits)) = self.part(ConfigKind::ServiceSplitter, service)? else {
            return Ok(Vec::new());
        };
        // A splitter that has compiled is in no circle. Where it would be too deep, compiling it again finds
        // the error.
        if let Some((found, depth)) = self.splitters.get(service)
            && self.open.len() + depth <= limits::CHAIN_DEPTH_MAX
        {
            let found = found.clone();
            self.deepest = self.deepest.max(self.open.len() + depth);
            self.count(found.len() as u64)?;
            return self.check_room().map(|()| found);
        }
        self.check_splittable()?;
        self.check_protocol(service)?;
        if self.open.iter().any(|open| open.eq_ignore_ascii_case(service)) {
            return Err(format!("detected circular reference: [{} -> {service}]", self.open.join(" -> ")));
        }
        if self.open.len() >= limits::CHAIN_DEPTH_MAX {
            return Err(self.too_deep());
        }
        self.open.push(service.clone());
        let deepest_outside = std::mem::replace(&mut self.deepest, self.open.len());
        let mut found = Vec::new();
        for ServiceSplit { weight, to } in splits {
            let is_other = !to.service.is_empty() && !to.service.eq_ignore_ascii_case(service);
            let nested =
                if is_other && to.subset.is_empty() { self.splits(&to.service)? } else { Vec::new() };
            if nested.is_empty() {
                let to_service = if to.service.is_empty() { service } else { &to.service };
                let next = self.resolver(self.target(to_service, &to.subset))?;
                found.push(ChainSplit { weight: *weight, next });
            }
            found.extend(
                nested
                    .into_iter()
                    .map(|split| ChainSplit { weight: (split.weight * weight + WHOLE / 2) / WHOLE, ..split }),
            );
            if found.len() > limits::CHAIN_NODES_MAX {
                return Err(self.too_large());
            }
        }
        self.open.pop();
        self.count(found.len() as u64)?;
        let depth = self.deepest - self.open.len();
        self.splitters.insert(service.clone(), (found.clone(), depth));
        self.deepest = self.deepest.max(deepest_outside);
        Ok(found)
    }

    /// All services of a chain must have one protocol.
    fn check_protocol(&self, service: &str) -> Result<(), String> {
        let protocol = self.entries.protocol(service);
        let expected = self.protocol;
        if protocol == expected {
            return Ok(());
        }
        let chain = &self.options.service;
        Err(format!(
            "discovery chain {chain:?} uses inconsistent protocols; service {service:?} has {protocol:?} which is not {expected:?}"
        ))
    }

    /// Adds a resolver and its targets.
    fn resolver(&mut self, asked: ServiceTarget) -> Result<Arc<str>, String> {
        let (target, resolver) = self.add_target(asked)?;
        if let Some(id) = self.resolvers.get(&target) {
            return self.reuse(id);
        }
        let node = ChainResolver {
            target: target.id(),
            is_default: resolver.is_none(),
            connect_timeout: self.connect_timeout(resolver),
            request_timeout: resolver.and_then(|resolver| resolver.request_timeout),
            failover: self.failover(&target, resolver)?,
        };
        let id = self.add(ChainNode::Resolver(node))?;
        self.resolvers.insert(target, id.clone());
        Ok(id)
    }

    /// Adds the targets that replace another one, and returns their ids. A check returns none.
    fn failover(
        &mut self,
        target: &ServiceTarget,
        resolver: Option<&ServiceResolver>,
    ) -> Result<Vec<Arc<str>>, String> {
        let by_subset = resolver.map(|resolver| &resolver.failover);
        let list =
            by_subset.and_then(|all| all.get_key_value(&target.to.subset).or_else(|| all.get_key_value("*")));
        self.targets += 1 + list.map_or(0, |(_, replacements)| replacements.len());
        if let Some(check) = &mut self.check {
            check.check_targets(&self.options.service, self.targets)?;
        }
        let Some((name, replacements)) = list else {
            return Ok(Vec::new());
        };
        if let Some(check) = &mut self.check {
            let mut used = FailoverUse {
                list: target.clone(),
                peer_subset: (!target.peer.is_empty()).then(|| target.to.subset.clone()),
                protocol: self.protocol.into(),
            };
            used.list.to.service = target.to.service.to_ascii_lowercase().into();
            used.list.to.subset = name.clone();
            // If the list doesn't compile, the whole check ends.
            if !check.valid_failovers.insert(used) {
                return Ok(Vec::new());
            }
        }
        let mut ids = Vec::new();
        let mut seen = BTreeSet::from([target.id()]);
        for replacement in replacements {
            let (replacement, _) = self.add_target(redirected(target, replacement))?;
            let id = self.check.is_none().then(|| replacement.id());
            ids.extend(id.filter(|id| seen.insert(id.clone())));
        }
        Ok(ids)
    }

    fn connect_timeout(&self, resolver: Option<&ServiceResolver>) -> Ttl {
        let own = resolver.and_then(|resolver| resolver.connect_timeout);
        self.options.connect_timeout.or(own).unwrap_or(CONNECT_TIMEOUT_DEFAULT)
    }

    /// Follows the redirects of a target and adds the last one. Returns it with the resolver of its service.
    fn add_target(
        &mut self,
        asked: ServiceTarget,
    ) -> Result<(ServiceTarget, Option<&'a ServiceResolver>), String> {
        let known_end = self.check.as_ref().and_then(|check| check.redirects.get(&asked));
        let mut target = known_end.cloned().unwrap_or(asked);
        let mut seen = Vec::new();
        let resolver = loop {
            let Some(ChainPart::Resolver(resolver)) =
                self.part(ConfigKind::ServiceResolver, &target.to.service)?
            else {
                break None;
            };
            let Some(redirect) = resolver.redirect.as_ref().filter(|_| target.peer.is_empty()) else {
                break Some(resolver);
            };
            let next = redirected(&target, redirect);
            if next == target {
                break Some(resolver);
            }
            seen.push(std::mem::replace(&mut target, next));
            if seen.len() > limits::CHAIN_DEPTH_MAX {
                return Err(self.too_deep());
            }
            if seen.contains(&target) {
                let names: Vec<_> = seen.iter().chain([&target]).map(ServiceTarget::id).collect();
                return Err(format!("detected circular resolver redirect: [{}]", names.join(" -> ")));
            }
        };
        if let (Some(check), Some(asked)) = (&mut self.check, seen.first()) {
            check.redirects.insert(asked.clone(), target.clone());
        }
        let mut subset = SubsetDefinition::default();
        if target.peer.is_empty() {
            self.check_protocol(&target.to.service)?;
            if let Some(resolver) = resolver
                && target.to.subset.is_empty()
            {
                target.to.subset = resolver.default_subset.clone();
            }
            let defined = resolver.and_then(|resolver| resolver.subsets.get(&target.to.subset));
            if let Some(defined) = defined {
                subset = defined.clone();
            } else if !target.to.subset.is_empty() {
                let ServiceSubset { service, subset } = &target.to;
                return Err(format!("service {service:?} does not have a subset named {subset:?}"));
            }
        }
        if self.check.is_none() {
            let row = ChainTarget {
                target: target.clone(),
                subset,
                connect_timeout: self.connect_timeout(resolver),
            };
            self.chain.targets.insert(target.id(), row);
        }
        Ok((target, resolver))
    }
}

/// Target that replaces another one. What the replacement doesn't name stays the same.
fn redirected(from: &ServiceTarget, to: &ServiceTarget) -> ServiceTarget {
    let is_same_service = to.to.service.is_empty() || to.to.service.eq_ignore_ascii_case(&from.to.service);
    let service = if is_same_service { &from.to.service } else { &to.to.service };
    let subset = if is_same_service && to.to.subset.is_empty() { &from.to.subset } else { &to.to.subset };
    let datacenter = if to.datacenter.is_empty() { &from.datacenter } else { &to.datacenter };
    ServiceTarget {
        to: ServiceSubset { service: service.clone(), subset: subset.clone() },
        datacenter: datacenter.clone(),
        peer: to.peer.clone(),
    }
}
