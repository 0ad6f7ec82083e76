//! Answers of the registry to questions.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use hickory_proto::rr::{Name, RData, Record, RecordType, rdata::CNAME};
use spine_core::{
    AddressHolder, AddressHolders, Endpoint, ExecutePreparedQuery, ExecutionPage, HasOnlyIpv4, Members, Node,
    NodeName, NodeServices, Service, ServiceName, ShuffledInstances, ShuffledPage, Ttl, member::MemberStatus,
};
use spine_registry::{
    reach::is_out_of_reach,
    registry::Error,
    shares::{self, VersionShares},
    view::View,
};

use super::{
    choice::Choice,
    question::{Question, Subject},
    records,
    settings::Settings,
};
use crate::limits::DNS_SERVERS_MAX;

/// Question to the registry.
pub(super) struct Lookup<'a, S = View> {
    pub(super) view: &'a S,
    pub(super) settings: &'a Settings,
    /// Datacenter whose rows the view has, in which the names of the answer are.
    pub(super) datacenter: &'a str,
    /// Node of the asking host, or else of this server.
    pub(super) agent: &'a NodeName,
    /// Address of the asking host. Empty if no agent asks.
    pub(super) caller: &'a str,
    /// Domain of the question, in which the names of the answer are.
    pub(super) domain: Name,
    /// Name in the question.
    pub(super) name: Name,
    /// Type of the wanted records.
    pub(super) wanted: RecordType,
    /// Greatest number of items in the answer.
    pub(super) items_max: usize,
    /// Number from which the order of the instances follows.
    pub(super) order: u64,
    /// True if this thread may compile the template of a prepared query.
    pub(super) may_compile: bool,
}

/// Source of the instances of a service: the state of a server, or the copy of an agent.
pub(super) trait Instances {
    fn page(&self, query: &ShuffledInstances) -> Result<ShuffledPage, Error>;

    /// See [`HasOnlyIpv4`].
    fn has_only_ipv4(&self, service: ServiceName) -> Result<bool, Error>;

    fn shares(&self, service: &ServiceName) -> VersionShares;

    /// Serial number of the zone.
    fn serial(&self) -> u64;
}

impl Instances for View {
    fn page(&self, query: &ShuffledInstances) -> Result<ShuffledPage, Error> {
        Ok(self.ask(query)?.value)
    }

    fn has_only_ipv4(&self, service: ServiceName) -> Result<bool, Error> {
        Ok(self.ask(&HasOnlyIpv4(service))?.value)
    }

    fn shares(&self, service: &ServiceName) -> VersionShares {
        shares::of_versions(self, service)
    }

    fn serial(&self) -> u64 {
        self.index().0
    }
}

/// Answer of the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of an answer")]
pub(super) struct Found {
    /// True if the name exists.
    pub(super) exists: bool,
    pub(super) items: Vec<Item>,
    /// Records about the domain.
    pub(super) authorities: Vec<Record>,
    /// True if there are more items.
    pub(super) is_cut: bool,
    /// True if others may know the name.
    pub(super) is_foreign: bool,
    /// True if there is no answer before a template is compiled.
    pub(super) needs_compiling: bool,
}

/// Record of an answer, and those that a client needs to use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) answer: Record,
    pub(super) additional: Vec<Record>,
}

impl Item {
    /// Host of an SRV record.
    pub(super) fn target(&self) -> Option<&Name> {
        match &self.answer.data {
            RData::SRV(place) => Some(&place.target),
            _ => None,
        }
    }
}

impl From<Record> for Item {
    fn from(answer: Record) -> Self {
        Self { answer, additional: Vec::new() }
    }
}

/// Location of a node or an instance.
enum Location {
    Address(IpAddr),
    /// Name that another DNS server resolves.
    Name(Name),
}

impl Lookup<'_> {
    pub(super) fn run(&self, subject: &Subject) -> Result<Found, Error> {
        let mut found = match subject {
            Subject::Service { name, tag } => self.service(name, tag.as_deref(), tag.is_some())?,
            Subject::PreparedQuery(name) => self.prepared_query(name)?,
            Subject::Node(name) => self.node(name)?,
            Subject::Address(address) => {
                let is_wanted = records::is_wanted(self.wanted, *address) && self.wanted != RecordType::SRV;
                let record =
                    is_wanted.then(|| records::address(&self.name, self.settings.node_ttl, *address));
                Found::existing(record)
            }
            Subject::Reverse(address) => self.reverse(*address)?,
            Subject::Domain => self.domain()?,
            Subject::Parent => Found::existing(None),
            Subject::Nothing => Found::default(),
        };
        if found.items.is_empty() && !found.is_foreign {
            found.authorities.extend(self.authority());
        }
        Ok(found)
    }

    /// Instances that a prepared query finds. Resolvers mix the case of a name, so a template sees it in
    /// lower case, as in Consul. One that expects capitals gets the name as it was written.
    fn prepared_query(&self, name: &str) -> Result<Found, Error> {
        let lower = name.to_ascii_lowercase();
        let found = self.execute(&lower)?;
        if found.exists || found.needs_compiling || lower == name { Ok(found) } else { self.execute(name) }
    }

    /// Instances of a prepared query, in its order. The query decides which ones are healthy enough.
    fn execute(&self, name: &str) -> Result<Found, Error> {
        let query = ExecutePreparedQuery {
            name: name.into(),
            near: "".into(),
            only_passing: false,
            agent: self.agent.clone(),
            // The question may come from the client's DNS server.
            client: "".into(),
            seed: self.order,
            datacenter: self.settings.datacenter.clone(),
            wall: self.view.wall(),
        };
        if self.view.is_large(&query) {
            // Checks the credential, and compiles nothing.
            self.view.head(&query)?;
            if !self.may_compile {
                return Ok(Found { needs_compiling: true, ..Found::default() });
            }
        }
        let mut choice = Choice::new(self.items_max);
        loop {
            let page = ExecutionPage { of: query.clone(), positions: choice.next_page() };
            let (Some(execution), has_more) = self.view.ask(&page)?.value else {
                return Ok(Found::default());
            };
            let service = &execution.query.target.service;
            let ttl = execution.query.dns_ttl;
            let ttl = ttl
                .map_or_else(|| self.settings.service_ttls.of(service), |Ttl(ms)| Duration::from_millis(ms));
            // After a failover, the targets of SRV records must be names of the other datacenter.
            let view = self.view.clone().in_link(execution.link.as_ref().map(|link| link.name.clone()));
            let datacenter = view.link().map_or(self.datacenter, |link| link);
            let there = Lookup {
                view: &view,
                datacenter,
                domain: self.domain.clone(),
                name: self.name.clone(),
                ..*self
            };
            let is_by_tag = execution.query.target.tags.iter().any(|tag| !tag.starts_with('!'));
            let shares = ServiceName::parse(service).map_or_default(|service| view.shares(&service));
            there.offer(&mut choice, execution.endpoints.iter(), (!is_by_tag).then_some(&shares), ttl);
            if !has_more || there.is_complete(&choice, service)? {
                return Ok(choice.found());
            }
        }
    }

    fn node(&self, name: &str) -> Result<Found, Error> {
        let query = NodeServices { node: name.into() };
        let Some(found) = self.view.ask(&query)?.value else {
            return Ok(Found::default());
        };
        let node = found.node;
        let ttl = self.settings.node_ttl;
        let address = self.node_location(&node, ttl);
        let is_alias = address.as_ref().is_some_and(|record| record.record_type() == RecordType::CNAME);
        let describes = matches!(self.wanted, RecordType::TXT | RecordType::ANY) && !is_alias;
        let meta = node.definition.meta.iter().filter(|_| describes);
        let meta = meta.filter_map(|(key, value)| records::text(&self.name, ttl, &attribute(key, value)));
        Ok(Found::existing(address.into_iter().chain(meta)))
    }

    fn reverse(&self, address: IpAddr) -> Result<Found, Error> {
        let mut holders = self.view.ask(&AddressHolders { address, limit: 1 })?;
        if holders.is_restricted {
            // The reader may see another one.
            holders = self.view.ask(&AddressHolders { address, limit: usize::MAX })?;
        }
        let name = match holders.value.first() {
            Some(AddressHolder { node, service: None }) => self.node_name(node.as_str()),
            // The datacenter isn't part of this name, as in Consul.
            Some(AddressHolder { service: Some(service), .. }) => {
                let labels = [service.as_str().as_bytes(), b"service"];
                let name = Name::from_labels(labels).ok();
                name.and_then(|name| name.append_domain(&self.domain).ok())
            }
            None => None,
        };
        let pointer = name.map(|target| records::pointer(&self.name, self.settings.node_ttl, target));
        Ok(Found {
            exists: pointer.is_some(),
            is_foreign: pointer.is_none(),
            items: pointer.into_iter().map(Item::from).collect(),
            ..Found::default()
        })
    }

    fn domain(&self) -> Result<Found, Error> {
        let mut items = Vec::new();
        if matches!(self.wanted, RecordType::SOA | RecordType::ANY) {
            items.extend(self.authority().map(Item::from));
        }
        if matches!(self.wanted, RecordType::NS | RecordType::ANY) {
            let members = self.view.ask(&Members)?.value;
            let alive = members.iter().filter(|view| view.liveness.status == MemberStatus::Alive);
            let servers = alive.filter_map(|view| {
                let name = self.node_name(view.member.name.as_str())?;
                let address = view.member.host.parse().ok();
                Some(Item {
                    additional: Vec::from_iter(
                        address.map(|address| records::address(&name, self.settings.node_ttl, address)),
                    ),
                    answer: records::server(&self.domain, self.settings.node_ttl, name),
                })
            });
            items.extend(servers.take(DNS_SERVERS_MAX));
        }
        Ok(Found { exists: true, items, ..Found::default() })
    }
}

impl<S: Instances> Lookup<'_, S> {
    pub(super) fn authority(&self) -> Option<Record> {
        records::authority(&self.domain, self.view.serial())
    }

    /// `is_by_tag` is also true if the source has selected the instances by the question's tag.
    pub(super) fn service(&self, name: &str, tag: Option<&str>, is_by_tag: bool) -> Result<Found, Error> {
        let Ok(service) = ServiceName::parse(name) else {
            return Ok(Found::default());
        };
        let ttl = self.settings.service_ttls.of(name);
        let shares = (!is_by_tag).then(|| self.view.shares(&service));
        let (tag, mut choice) = (tag.map(Arc::from), Choice::new(self.items_max));
        loop {
            let positions = choice.next_page();
            let query =
                ShuffledInstances { service: service.clone(), tag: tag.clone(), seed: self.order, positions };
            let page = self.view.page(&query)?;
            let served = page
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.status().is_served(self.settings.only_passing));
            self.offer(&mut choice, served, shares.as_ref(), ttl);
            if !page.has_more || self.is_complete(&choice, name)? {
                return Ok(choice.found());
            }
        }
    }

    /// Adds served instances to a choice. With `shares`, those with the weight 0 or the share 0 are only its reserve.
    fn offer<'e>(
        &self,
        choice: &mut Choice,
        endpoints: impl Iterator<Item = &'e Endpoint>,
        shares: Option<&VersionShares>,
        ttl: Duration,
    ) {
        for endpoint in endpoints.filter(|endpoint| !is_out_of_reach(endpoint, self.caller)) {
            let is_reserve = shares.is_some_and(|shares| {
                endpoint.weight() == 0 || shares.is_zero_for(shares::labels(&endpoint.instance.service))
            });
            if is_reserve {
                choice.add_reserve(|| self.item(endpoint, 0, ttl));
            } else {
                choice.add(|| self.item(endpoint, endpoint.weight(), ttl));
            }
        }
    }

    /// True if further instances of a service can't change the answer.
    fn is_complete(&self, choice: &Choice, service: &str) -> Result<bool, Error> {
        if !choice.lacks_records() {
            return Ok(choice.is_full());
        }
        Ok(match (self.wanted, ServiceName::parse(service)) {
            (RecordType::A | RecordType::SRV | RecordType::ANY, _) => false,
            (RecordType::AAAA | RecordType::CNAME, Ok(service)) => self.view.has_only_ipv4(service)?,
            // Instances have no other records.
            _ => true,
        })
    }

    /// Record of the wanted type for an instance.
    fn item(&self, endpoint: &Endpoint, weight: u16, ttl: Duration) -> Option<Item> {
        match self.wanted {
            RecordType::SRV => self.place(endpoint, weight, ttl),
            _ => self.location(endpoint, ttl).map(Item::from),
        }
    }

    /// Address record of an instance.
    fn location(&self, endpoint: &Endpoint, ttl: Duration) -> Option<Record> {
        let service = &endpoint.instance.service;
        let tagged = |key: &str| service.tagged_addresses.get(key).map(|tagged| &*tagged.address);
        match self.own_address(service) {
            Some(address) => self.record(address, tagged, ttl),
            None => self.node_location(&endpoint.node, ttl),
        }
    }

    /// Address of an instance. `None` if that of its node counts: it has none, or only a name that leads back to it.
    fn own_address<'s>(&self, service: &'s Service) -> Option<&'s str> {
        let leads_back = |target: &Name| match Question::of(target, RecordType::A, self.settings) {
            Some(Question { subject: Subject::Service { name, tag }, link, .. }) => {
                name.eq_ignore_ascii_case(service.name.as_str())
                    && link.is_none_or(|link| *link == *self.datacenter)
                    && tag.is_none_or(|tag| service.has_dns_tag(&tag))
            }
            _ => false,
        };
        let is_loop =
            matches!(Location::of(&service.address), Some(Location::Name(target)) if leads_back(&target));
        (!service.address.is_empty() && !is_loop).then_some(&*service.address)
    }

    fn node_location(&self, node: &Node, ttl: Duration) -> Option<Record> {
        let tagged = |key: &str| node.definition.tagged_addresses.get(key).map(|address| &**address);
        self.record(&node.definition.address, tagged, ttl)
    }

    /// Record with an address of the wanted family. A host with two addresses gives the other one in
    /// `lan_ipv4` or `lan_ipv6`.
    fn record<'a>(
        &self,
        address: &str,
        tagged: impl Fn(&str) -> Option<&'a str>,
        ttl: Duration,
    ) -> Option<Record> {
        let of_family = match self.wanted {
            RecordType::A => tagged("lan_ipv4"),
            RecordType::AAAA => tagged("lan_ipv6"),
            _ => None,
        };
        let of_family = of_family.and_then(ip);
        let location = of_family.map(Location::Address).or_else(|| Location::of(address))?;
        match location {
            Location::Address(address) if self.wanted != RecordType::SRV => {
                records::is_wanted(self.wanted, address).then(|| records::address(&self.name, ttl, address))
            }
            Location::Address(_) => None,
            Location::Name(target) => {
                let follows = matches!(
                    self.wanted,
                    RecordType::A | RecordType::AAAA | RecordType::CNAME | RecordType::ANY
                );
                (follows && target != self.name).then(|| records::alias(&self.name, ttl, target))
            }
        }
    }

    /// SRV record of an instance.
    fn place(&self, endpoint: &Endpoint, weight: u16, ttl: Duration) -> Option<Item> {
        let service = &endpoint.instance.service;
        let node = &endpoint.node;
        let address = self.own_address(service).unwrap_or(&node.definition.address);
        let has_own = address != &*node.definition.address;
        let (target, address) = match Location::of(address)? {
            Location::Name(target) => (target, None),
            Location::Address(address) => {
                let node = (!has_own).then(|| self.node_name(node.name.as_str())).flatten();
                (node.or_else(|| self.address_name(address))?, Some(address))
            }
        };
        let additional = Vec::from_iter(address.map(|address| records::address(&target, ttl, address)));
        Some(Item { answer: records::place(&self.name, ttl, weight, service.port, target), additional })
    }

    /// Name `NODE.node.DC.DOMAIN`. `None` if host names can't hold the node's name.
    fn node_name(&self, node: &str) -> Option<Name> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if !node.bytes().all(plain) || node.split('.').any(str::is_empty) {
            return None;
        }
        self.below(node.split('.').chain(["node"]))
    }

    /// Name `HEX.addr.DC.DOMAIN`, which holds the address.
    fn address_name(&self, address: IpAddr) -> Option<Name> {
        let digits = match address {
            IpAddr::V4(address) => hex::encode(address.octets()),
            IpAddr::V6(address) => hex::encode(address.octets()),
        };
        self.below([&*digits, "addr"].into_iter())
    }

    fn below<'a>(&'a self, labels: impl Iterator<Item = &'a str>) -> Option<Name> {
        let labels = labels.chain([self.datacenter]).map(str::as_bytes);
        let name = Name::from_labels(labels).ok()?;
        name.append_domain(&self.domain).ok()
    }
}

impl Found {
    /// Name whose address the client needs: the last record is an alias, and an address is wanted.
    pub(super) fn alias(&self, wanted: RecordType) -> Option<&Name> {
        match &self.items.last()?.answer.data {
            RData::CNAME(CNAME(target)) if matches!(wanted, RecordType::A | RecordType::AAAA) => Some(target),
            _ => None,
        }
    }

    /// Targets of SRV records for which the answer has no address, each once.
    pub(super) fn bare_targets(&self) -> Vec<Name> {
        let mut seen = BTreeSet::new();
        let first = self.items.iter().filter(|item| item.target().is_some_and(|target| seen.insert(target)));
        first.filter(|item| item.additional.is_empty()).filter_map(Item::target).cloned().collect()
    }

    /// Adds the addresses of a target to its first SRV record, which is the last to be cut.
    pub(super) fn add_to_target(&mut self, target: &Name, addresses: impl Iterator<Item = Record>) {
        if let Some(item) = self.items.iter_mut().find(|item| item.target() == Some(target)) {
            item.additional.extend(addresses);
        }
    }

    /// Answer about a name that exists, with these records.
    fn existing(records: impl IntoIterator<Item = Record>) -> Self {
        Self { exists: true, items: records.into_iter().map(Item::from).collect(), ..Self::default() }
    }
}

impl Location {
    /// Reads a registered address. `None` if it is empty, or no host has such a name.
    fn of(address: &str) -> Option<Self> {
        if let Some(address) = ip(address) {
            return Some(Self::Address(address));
        }
        let labels = address.trim_end_matches('.').split('.');
        if labels.clone().any(str::is_empty) {
            return None;
        }
        Name::from_labels(labels.map(str::as_bytes)).ok().map(Self::Name)
    }
}

/// Reads an IP address. `::ffff:10.0.0.1`, as a JVM may register it, is `10.0.0.1`.
fn ip(address: &str) -> Option<IpAddr> {
    address.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Text of an attribute as in RFC 1464. That of a key that begins with `rfc1035-` is the value alone.
fn attribute(key: &str, value: &str) -> String {
    let is_raw = key.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("rfc1035-"));
    if is_raw {
        return value.to_owned();
    }
    // Keys of metadata hold nothing that needs a quote.
    format!("{key}={}", value.replace('`', "``"))
}
