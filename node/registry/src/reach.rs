//! The instances that a proxy's calls reach. xDS configures proxies with this, and [`outages`] finds the services for
//! which it is empty.
//!
//! ```text
//!  splitter ──► division ──► resolver ──► selection: healthy instances, those of the failover, held ones
//! ```
//!
//! The rule for a split is [`spine_proto::split::receivers`], which lookups and the Rust client follow too.

pub mod calls;
pub mod outages;
mod unrouted;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use spine_core::{
    Endpoint, Status,
    stored::{ChainNode, ChainResolver, ChainSplit, ChainTarget, DiscoveryChain},
};
use spine_model::filter::SubsetFilter;
use spine_proto::split::{self, Caller, Receivers, SharedVersions, SplitState};

/// Instances of the services in a chain: their proxies for Envoy, and themselves for gRPC clients.
pub type Instances = BTreeMap<Arc<str>, Vec<Endpoint>>;

/// Addresses of instances, with their weights.
pub type Group = BTreeMap<SocketAddr, u16>;

/// Calls to one port of a service.
#[derive(Clone, Copy)]
pub struct Calls<'a> {
    /// Discovery chain of the service.
    pub chain: &'a DiscoveryChain,
    /// Instances of its targets.
    pub instances: &'a Instances,
    /// Name of this cluster.
    pub datacenter: &'a str,
    /// Named port. Empty for the default one.
    pub port: &'a str,
}

/// Instances that a resolver chooses.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Groups that aren't empty. The first one gets the calls, and the others are its failover.
    pub groups: Vec<Group>,
    /// True if an instance belongs to the resolver's own subset, whatever its health.
    pub has_registered: bool,
    /// Reasons for which healthy instances or whole targets are left out.
    pub problems: Vec<String>,
}

/// Receivers of the calls that reach a splitter.
#[derive(Clone, Copy, Debug)]
pub enum Division {
    /// The shares that have a healthy instance divide all calls.
    Shares,
    /// No version with a share is registered, so the split's [successors](Calls::successors) get the calls.
    Successors,
    /// The calls fail.
    Nobody,
}

impl Division {
    /// Decides who gets the calls of a splitter. `selection_of` gives the [selection](Calls::select) of a share.
    pub fn of<'s>(
        splits: &[ChainSplit],
        selection_of: impl Fn(&ChainSplit) -> &'s Selection,
        successors: Option<&Group>,
    ) -> Self {
        let shares = || splits.iter().filter(|split| split.weight > 0).map(&selection_of);
        let shared = SharedVersions::of(
            shares().any(|share| !share.groups.is_empty()),
            shares().any(|share| share.has_registered),
        );
        let has_successor = successors.is_some_and(|group| !group.is_empty());
        match split::receivers(Caller::Proxy, SplitState { shared, has_successor }) {
            Receivers::Shares => Self::Shares,
            Receivers::Unnamed => Self::Successors,
            Receivers::All | Receivers::Nobody => Self::Nobody,
        }
    }
}

impl<'a> Calls<'a> {
    /// Target of a resolver, and then those of its failover.
    pub fn targets(self, resolver: &'a ChainResolver) -> impl Iterator<Item = &'a ChainTarget> {
        [&resolver.target].into_iter().chain(&resolver.failover).map(|id| &self.chain.targets[id])
    }

    /// Other data centre or peer of a target. Empty if it is in this cluster.
    pub fn remote_place(self, ChainTarget { target, .. }: &'a ChainTarget) -> &'a str {
        if *target.datacenter == *self.datacenter { &target.peer } else { &target.datacenter }
    }

    /// Chooses the healthy instances of a resolver. A critical one is left out, and not marked: a proxy then forgets
    /// that it had ejected it, and uses it as soon as it passes.
    pub fn select(self, resolver: &'a ChainResolver) -> Selection {
        let mut selection = Selection::default();
        let mut only_held = Vec::new();
        for (position, target) in self.targets(resolver).enumerate() {
            let members = self.members(target, &mut selection.problems);
            selection.has_registered |= position == 0 && !members.is_empty();
            let is_healthy = |row: &&Endpoint| {
                row.weight() > 0 && (!target.subset.only_passing || row.status() == Status::Passing)
            };
            let healthy: Vec<_> = members.into_iter().filter(is_healthy).collect();
            // The life of a held instance is only presumed, so a failover that is known to be healthy comes first.
            let groups =
                if healthy.iter().all(|row| row.held) { &mut only_held } else { &mut selection.groups };
            groups.push(self.group(healthy, &mut selection.problems));
        }
        for mut group in std::mem::take(&mut selection.groups).into_iter().chain(only_held) {
            group.retain(|address, _| !selection.groups.iter().any(|earlier| earlier.contains_key(address)));
            selection.groups.extend((!group.is_empty()).then_some(group));
        }
        selection
    }

    /// Healthy instances of a service that belong to none of the subsets in its split. `None` if the split names none.
    pub fn successors(self, service: &str, splits: &'a [ChainSplit]) -> Option<Group> {
        let targets = splits.iter().filter_map(|split| self.targets(self.resolver_of(split)?).next());
        let own: Vec<_> =
            targets.filter(|target| target.target.to.service.eq_ignore_ascii_case(service)).collect();
        own.iter().any(|target| !target.target.to.subset.is_empty()).then(|| self.unnamed(service, &own))
    }

    /// Resolver to which a share leads.
    pub(crate) fn resolver_of(self, split: &ChainSplit) -> Option<&'a ChainResolver> {
        match self.chain.nodes.get(&split.next)? {
            ChainNode::Resolver(resolver) => Some(resolver),
            ChainNode::Router { .. } | ChainNode::Splitter { .. } => None,
        }
    }

    fn unnamed(self, service: &str, named: &[&ChainTarget]) -> Group {
        let Ok(named) =
            named.iter().map(|it| SubsetFilter::compile(&it.subset.filter)).collect::<Result<Vec<_>, _>>()
        else {
            return Group::new();
        };
        let lists = self.instances.iter().filter(|(name, _)| name.eq_ignore_ascii_case(service));
        let healthy = lists.flat_map(|(_, rows)| rows).filter(|row| row.weight() > 0);
        let unnamed = healthy.filter(|row| !named.iter().any(|filter| filter.matches(row, self.datacenter)));
        self.group(unnamed, &mut Vec::new())
    }

    /// Instances that the subset of a target selects.
    fn members(self, target: &'a ChainTarget, problems: &mut Vec<String>) -> Vec<&'a Endpoint> {
        let service = &target.target.to.service;
        let place = self.remote_place(target);
        let problem = match SubsetFilter::compile(&target.subset.filter) {
            Ok(filter) if place.is_empty() => {
                let rows = self.instances.get(service).into_iter().flatten();
                return rows.filter(|row| filter.matches(row, self.datacenter)).collect();
            }
            Ok(_) => format!("calls to the data centre or peer {place} are not supported"),
            Err(problem) => problem,
        };
        problems.push(format!("{service}: {problem}"));
        Vec::new()
    }

    fn group(self, rows: impl IntoIterator<Item = &'a Endpoint>, problems: &mut Vec<String>) -> Group {
        let mut group = Group::new();
        for row in rows {
            match socket_address(row, self.port) {
                Ok(address) => _ = group.insert(address, row.weight()),
                Err(problem) => {
                    problems.push(format!("{} gets no traffic: {problem}", row.instance.service.id));
                }
            }
        }
        group
    }
}

/// IP address of a registered host. `None` for a name, which Envoy doesn't resolve in endpoints.
pub fn ip_of(host: &str) -> Option<IpAddr> {
    if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() }
}

/// Address for calls to a named port of an instance. A proxy takes those for all ports at its own one.
fn socket_address(endpoint: &Endpoint, port_name: &str) -> Result<SocketAddr, &'static str> {
    let own = endpoint.instance.service.port;
    let details = &endpoint.instance.details;
    let (unnamed, ports) =
        details.proxy.as_ref().map_or((own, &details.ports), |proxy| (proxy.local_port, &proxy.local_ports));
    let port = match port_name {
        "" if unnamed != 0 => Some(unnamed),
        "" => ports.iter().find(|port| port.is_default).map(|port| port.port),
        name => ports.iter().find(|port| port.name.eq_ignore_ascii_case(name)).map(|port| port.port),
    };
    let port = port.ok_or("it doesn't have the port")?;
    let ip = ip_of(endpoint.address()).ok_or("host names are not supported; register an IP address")?;
    Ok((ip, if details.proxy.is_some() { own } else { port }).into())
}

/// True if an instance listens on the loopback interface of another machine than that of the host at `caller`.
pub fn is_out_of_reach(endpoint: &Endpoint, caller: &str) -> bool {
    spine_proto::loopback::is_out_of_reach(endpoint.address(), &endpoint.node.definition.address, caller)
}
