//! Config entries: settings of services and of the service mesh. Most of their content is only stored and
//! returned. What the registry itself needs, to compile [discovery chains](super::discovery_chain), is also
//! stored in typed form.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::StoredRow;
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    codec,
    command::Guard,
    id::{Index, check_name},
    limits,
    mesh::{ANY_SERVICE, Intention},
    outcome::Rejection,
    table::Table,
    tagged::tagged_fields,
    time::Ttl,
    tree::Tree,
    work::LOOKUP,
};

/// Declares the kinds of config entries with their names.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// Kind of a config entry.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum ConfigKind {
            $($(#[$doc])* $kind,)*
        }

        impl ConfigKind {
            /// Name of the kind.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// Parses the name of a kind.
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$kind),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// Settings of one service.
    #[default]
    ServiceDefaults = "service-defaults",
    /// Settings of all services and proxies. Its only name is `global`.
    ProxyDefaults = "proxy-defaults",
    /// Routes of a service's requests, by path, header and more.
    ServiceRouter = "service-router",
    /// Shares of a service's requests.
    ServiceSplitter = "service-splitter",
    /// Instances that stand for a service.
    ServiceResolver = "service-resolver",
    /// Settings of the whole service mesh. Its only name is `mesh`.
    Mesh = "mesh",
    /// Connections that a service accepts.
    ServiceIntentions = "service-intentions",
    /// Gateway for requests into the mesh.
    IngressGateway = "ingress-gateway",
    /// Gateway for requests out of the mesh.
    TerminatingGateway = "terminating-gateway",
    /// Gateway with routes of their own.
    ApiGateway = "api-gateway",
    /// Route of a gateway for HTTP.
    HttpRoute = "http-route",
    /// Route of a gateway for TCP.
    TcpRoute = "tcp-route",
    /// Certificate of a gateway.
    InlineCertificate = "inline-certificate",
    /// Certificate of a gateway in a file.
    FileSystemCertificate = "file-system-certificate",
    /// Services for other clusters.
    ExportedServices = "exported-services",
    /// Issuer of JWTs.
    JwtProvider = "jwt-provider",
    /// Limit of requests to servers.
    RateLimit = "rate-limit",
    /// Limit of requests to servers, by client.
    RateLimitByAddress = "control-plane-request-limit",
    /// Clusters with the same services.
    SamenessGroup = "sameness-group",
}

impl ConfigKind {
    /// Name of entries of a kind of which there is only one.
    pub const fn only_name(self) -> Option<&'static str> {
        match self {
            Self::ProxyDefaults => Some("global"),
            Self::Mesh => Some("mesh"),
            _ => None,
        }
    }

    /// True if entries of this kind can hold a private key or a shared secret.
    pub const fn may_have_secrets(self) -> bool {
        matches!(self, Self::InlineCertificate | Self::JwtProvider)
    }

    /// True if public discovery shows entries of this kind. Clients need them to choose among versions.
    pub const fn is_public(self) -> bool {
        matches!(self, Self::ServiceSplitter | Self::ServiceResolver)
    }

    /// True if public discovery shows entries of this kind, and must hide the headers that they set.
    pub const fn has_headers_in_public(self) -> bool {
        matches!(self, Self::ServiceSplitter)
    }

    pub(crate) const fn secrecy(self) -> Secrecy {
        if self.is_public() { Secrecy::Discovery } else { Secrecy::Governed }
    }

    /// True if entries of this kind are part of discovery chains.
    pub const fn is_in_chains(self) -> bool {
        matches!(
            self,
            Self::ServiceDefaults
                | Self::ProxyDefaults
                | Self::ServiceRouter
                | Self::ServiceSplitter
                | Self::ServiceResolver
        )
    }
}

/// Identity of a config entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConfigKey {
    /// Kind.
    pub kind: ConfigKind,
    /// Name in lower case, often that of a service.
    pub name: Arc<str>,
}

impl ConfigKey {
    /// Key of the entry with a name, which may be in any case.
    pub fn new(kind: ConfigKind, name: &str) -> Self {
        Self { kind, name: name.to_ascii_lowercase().into() }
    }

    /// Need for writing the entry. Entries that concern the whole mesh need the right to that, as in Consul.
    pub fn write_need(&self) -> Need {
        match self.kind {
            ConfigKind::ServiceDefaults
            | ConfigKind::ServiceRouter
            | ConfigKind::ServiceSplitter
            | ConfigKind::ServiceResolver => Need::named(Access::Write, Resource::Service, &self.name),
            ConfigKind::ServiceIntentions if *self.name == *ANY_SERVICE => {
                Need::all(Access::Write, Resource::Intention)
            }
            ConfigKind::ServiceIntentions => Need::named(Access::Write, Resource::Intention, &self.name),
            ConfigKind::RateLimit | ConfigKind::RateLimitByAddress => {
                Need::unnamed(Access::Write, Resource::Operator)
            }
            _ => Need::unnamed(Access::Write, Resource::Mesh),
        }
    }

    /// Need for reading the entry. `None` if every client may read it, because every proxy needs it.
    pub fn read_need(&self) -> Option<Need> {
        Some(match self.kind {
            ConfigKind::ProxyDefaults | ConfigKind::Mesh => return None,
            ConfigKind::ServiceDefaults
            | ConfigKind::ServiceRouter
            | ConfigKind::ServiceSplitter
            | ConfigKind::ServiceResolver
            | ConfigKind::IngressGateway
            | ConfigKind::TerminatingGateway => Need::named(Access::Read, Resource::Service, &self.name),
            ConfigKind::ServiceIntentions => Need::named(Access::Read, Resource::Intention, &self.name),
            ConfigKind::RateLimit | ConfigKind::RateLimitByAddress => {
                Need::unnamed(Access::Read, Resource::Operator)
            }
            _ => Need::unnamed(Access::Read, Resource::Mesh),
        })
    }

    /// True if a reader may see the entry.
    pub(crate) fn is_readable(&self, reader: &Reader<'_>) -> bool {
        self.check_readable(reader).is_ok()
    }

    /// Checks that a reader may see the entry.
    pub(crate) fn check_readable(&self, reader: &Reader<'_>) -> Result<(), Need> {
        match self.read_need() {
            Some(need) if self.kind.is_public() => reader.require(need),
            Some(need) => reader.require_right(need),
            None => reader.require_any_right(),
        }
    }
}

tagged_fields! {
    /// Config entry.
    pub ConfigEntry encoded as ConfigEntryField {
        /// Kind.
        kind: ConfigKind => Kind,
        /// Name, as its author wrote it.
        name: Arc<str> => Name,
        /// Fields of the entry in JSON, as Consul's API returns them, without kind, name and indexes.
        text: Arc<str> => Text,
        /// Part of the text that discovery chains are compiled from.
        part: ChainPart => Part,
        /// Sources in the text of `service-intentions`, in their order. Since level 6.
        intentions: Vec<Intention> => Intentions,
    }
}

/// Part of a config entry that discovery chains are compiled from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChainPart {
    /// The entry has none.
    #[default]
    None,
    /// Protocol of `service-defaults` or `proxy-defaults`, in lower case. Empty if it isn't set.
    Protocol(Arc<str>),
    /// Content of a `service-resolver`.
    Resolver(ServiceResolver),
    /// Shares of a `service-splitter`.
    Splitter(Vec<ServiceSplit>),
    /// Destinations of a `service-router`, one for each route in the text.
    Router(Vec<ServiceSubset>),
}

/// Service or a subset of its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceSubset {
    /// Name of the service. Empty for the service that the entry is about.
    pub service: Arc<str>,
    /// Name of the subset. Empty for the default one.
    pub subset: Arc<str>,
}

/// Share of a service's requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSplit {
    /// Share in hundredths of a percent.
    pub weight: u32,
    /// Destination.
    pub to: ServiceSubset,
}

tagged_fields! {
    /// Instances that stand for a service.
    pub ServiceResolver encoded as ServiceResolverField {
        /// Subset for requests that name none.
        default_subset: Arc<str> => DefaultSubset,
        /// Subsets by name.
        subsets: BTreeMap<Arc<str>, SubsetDefinition> => Subsets,
        /// Destination that replaces the service.
        redirect: Option<ServiceTarget> => Redirect,
        /// Destinations if a subset has no healthy instance, in their order. The subset `*` stands for those
        /// that aren't named.
        failover: BTreeMap<Arc<str>, Vec<ServiceTarget>> => Failover,
        /// Time limit for new connections.
        connect_timeout: Option<Ttl> => ConnectTimeout,
        /// Time limit for requests.
        request_timeout: Option<Ttl> => RequestTimeout,
    }
}

/// Definition of a subset of a service's instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubsetDefinition {
    /// Filter expression for the instances. Empty if there is none.
    pub filter: Arc<str>,
    /// True if instances in status warning are left out.
    pub only_passing: bool,
}

/// Service in a data centre or at a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceTarget {
    /// Service and subset.
    pub to: ServiceSubset,
    /// Name of the data centre. Empty for this one.
    pub datacenter: Arc<str>,
    /// Name of the peer. Empty if it is this cluster.
    pub peer: Arc<str>,
}

/// Store or remove a config entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigUpdate {
    /// Change to make.
    pub change: ConfigChange,
    /// Condition on the entry.
    pub guard: Guard,
}

/// Change of a config entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigChange {
    /// Create or replace an entry.
    Set(ConfigEntry),
    /// Remove an entry.
    Remove(ConfigKey),
    /// Create or replace an entry from a snapshot. The limits on work and targets don't hold for it, because
    /// an earlier release may have stored it. Its chains aren't checked, because they may need entries that
    /// follow. It needs the right to restore snapshots. Since level 8.
    Restore(ConfigEntry),
    /// Remove an entry that a snapshot doesn't have, on the same terms. Since level 8.
    Discard(ConfigKey),
}

impl ConfigChange {
    /// Key of the entry.
    pub fn key(&self) -> ConfigKey {
        match self {
            Self::Set(entry) | Self::Restore(entry) => entry.key(),
            Self::Remove(key) | Self::Discard(key) => key.clone(),
        }
    }

    /// Entry after the change. `None` for a removal.
    pub(crate) fn entry(&self) -> Option<&ConfigEntry> {
        match self {
            Self::Set(entry) | Self::Restore(entry) => Some(entry),
            Self::Remove(_) | Self::Discard(_) => None,
        }
    }

    /// True for the changes of a restore.
    pub(crate) fn is_restoring(&self) -> bool {
        matches!(self, Self::Restore(_) | Self::Discard(_))
    }

    /// True if the change makes the state grow. Then it is rejected when the quota is used up.
    pub(crate) fn grows(&self) -> bool {
        self.entry().is_some()
    }
}

impl ConfigUpdate {
    /// Validates the update, regardless of the state.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if matches!(self.guard, Guard::ModRevision(_)) {
            return Err(Rejection::invalid("config entries have no revision"));
        }
        let ConfigKey { kind, name } = self.change.key();
        check_name("config entry name", &name)?;
        let Some(entry) = self.change.entry() else {
            return Ok(());
        };
        if let Some(only) = kind.only_name()
            && *name != *only
        {
            return Err(Rejection::invalid(format!("invalid name ({name:?}), only {only:?} is supported")));
        }
        let size = codec::encoded_len(entry);
        if size > limits::CONFIG_ENTRY_BYTES_MAX as u64 {
            return Err(Rejection::TooLarge {
                what: "config entry".into(),
                size,
                limit: limits::CONFIG_ENTRY_BYTES_MAX as u64,
            });
        }
        entry.check_intentions()?;
        entry.check_part().map_err(Rejection::invalid)
    }
}

/// Whole of all shares, in hundredths of a percent.
pub(super) const WHOLE: u32 = 10_000;

impl ConfigEntry {
    /// Key of the entry.
    pub fn key(&self) -> ConfigKey {
        ConfigKey::new(self.kind, &self.name)
    }

    /// True if a service is the one that the entry is about.
    fn is_own(&self, service: &str) -> bool {
        service.is_empty() || service.eq_ignore_ascii_case(&self.name)
    }

    fn check_part(&self) -> Result<(), String> {
        let kind = self.kind;
        let fits = match &self.part {
            ChainPart::None => !kind.is_in_chains(),
            ChainPart::Protocol(_) => matches!(kind, ConfigKind::ServiceDefaults | ConfigKind::ProxyDefaults),
            ChainPart::Resolver(_) => kind == ConfigKind::ServiceResolver,
            ChainPart::Splitter(_) => kind == ConfigKind::ServiceSplitter,
            ChainPart::Router(_) => kind == ConfigKind::ServiceRouter,
        };
        if !fits {
            return Err(format!("the content doesn't belong to kind {:?}", kind.as_str()));
        }
        match &self.part {
            ChainPart::Resolver(resolver) => self.check_resolver(resolver),
            ChainPart::Splitter(splits) => self.check_splits(splits),
            ChainPart::None | ChainPart::Protocol(_) | ChainPart::Router(_) => Ok(()),
        }
    }

    fn check_resolver(&self, resolver: &ServiceResolver) -> Result<(), String> {
        let is_known = |subset: &Arc<str>| subset.is_empty() || resolver.subsets.contains_key(subset);
        if resolver.subsets.contains_key("") {
            return Err("subset defined with empty name".into());
        }
        if !is_known(&resolver.default_subset) {
            return Err(format!("DefaultSubset {:?} is not a valid subset", resolver.default_subset));
        }
        if let Some(ServiceTarget { to, datacenter, peer }) = &resolver.redirect {
            if !(resolver.subsets.is_empty() && resolver.failover.is_empty()) {
                return Err("Redirect can't be combined with Subsets or Failover".into());
            }
            if to.service.is_empty() && (!to.subset.is_empty() || datacenter.is_empty() && peer.is_empty()) {
                return Err("Redirect is empty, or has a ServiceSubset without a Service".into());
            }
        }
        for (subset, targets) in &resolver.failover {
            if **subset != *"*" && !resolver.subsets.contains_key(subset) {
                return Err(format!("Bad Failover[{subset:?}]: not a valid subset"));
            }
            if targets.is_empty() {
                return Err(format!(
                    "Bad Failover[{subset:?}]: it names no service, subset, datacenter or target"
                ));
            }
            let is_wrong =
                |target: &&ServiceTarget| self.is_own(&target.to.service) && !is_known(&target.to.subset);
            if let Some(wrong) = targets.iter().find(is_wrong) {
                let unknown = &wrong.to.subset;
                return Err(format!(
                    "Bad Failover[{subset:?}].ServiceSubset {unknown:?}: not a valid subset"
                ));
            }
        }
        Ok(())
    }

    fn check_splits(&self, splits: &[ServiceSplit]) -> Result<(), String> {
        if splits.is_empty() {
            return Err("no splits configured".into());
        }
        let mut seen = BTreeSet::new();
        for ServiceSplit { to, .. } in splits {
            let service = if to.service.is_empty() { &self.name } else { &to.service };
            if !seen.insert((service.to_ascii_lowercase(), &to.subset)) {
                return Err(format!(
                    "split destination occurs more than once: service={service:?}, subset={:?}",
                    to.subset
                ));
            }
        }
        let sum: u64 = splits.iter().map(|split| u64::from(split.weight)).sum();
        if sum != WHOLE.into() {
            return Err("the sum of all split weights must be 100".into());
        }
        Ok(())
    }

    /// Services that the entry sends requests to, besides its own.
    pub fn destinations(&self) -> impl Iterator<Item = &Arc<str>> {
        let (subsets, splits, targets): (&[ServiceSubset], &[ServiceSplit], Vec<&ServiceTarget>) =
            match &self.part {
                ChainPart::None | ChainPart::Protocol(_) => (&[], &[], Vec::new()),
                ChainPart::Router(routes) => (routes, &[], Vec::new()),
                ChainPart::Splitter(splits) => (&[], splits, Vec::new()),
                ChainPart::Resolver(resolver) => {
                    let failover = resolver.failover.values().flatten();
                    (&[], &[], resolver.redirect.iter().chain(failover).collect())
                }
            };
        let targets = targets.into_iter().map(|target| &target.to);
        let destinations = subsets.iter().chain(splits.iter().map(|split| &split.to)).chain(targets);
        let services = destinations.map(|to| &to.service);
        services.filter(|service| !self.is_own(service))
    }

    /// Services that the entry refers to: its destinations, or the sources of its intentions.
    fn references(&self) -> impl Iterator<Item = &Arc<str>> {
        let sources = self.intentions.iter().map(|intention| &intention.source);
        self.destinations().chain(sources)
    }
}

/// Table of config entries.
#[derive(Clone, Debug, Default)]
pub struct ConfigEntries {
    pub(crate) rows: Table<ConfigKey, Arc<StoredRow<ConfigEntry>>>,
    /// Names of services in lower case, each with an entry that refers to it. Derived from the rows.
    by_reference: Tree<(Arc<str>, ConfigKey), ()>,
}

impl ConfigEntries {
    /// Entry with this key.
    pub fn get(&self, key: &ConfigKey) -> Option<&Arc<StoredRow<ConfigEntry>>> {
        self.rows.get(key)
    }

    /// Entries of a kind, by name.
    pub fn of_kind(&self, kind: ConfigKind) -> impl Iterator<Item = &Arc<StoredRow<ConfigEntry>>> {
        let rows = self.rows.range(ConfigKey::new(kind, "")..);
        rows.take_while(move |(key, _)| key.kind == kind).map(|(_, row)| row)
    }

    /// Entries of a kind that refer to a service, by name.
    pub(crate) fn referring_to(
        &self,
        service: &str,
        kind: ConfigKind,
    ) -> impl Iterator<Item = &ConfigKey> + use<'_> {
        let service = Arc::<str>::from(service.to_ascii_lowercase());
        let rows = self.by_reference.range((service.clone(), ConfigKey::new(kind, ""))..);
        rows.take_while(move |((to, key), ())| *to == service && key.kind == kind).map(|((_, key), ())| key)
    }

    /// Steps to update the derived table for a change.
    pub(crate) fn index_steps(&self, change: &ConfigChange) -> u64 {
        let before = self.get(&change.key()).map(|row| &row.content);
        let after = change.entry();
        let references = before.into_iter().chain(after).flat_map(ConfigEntry::references);
        LOOKUP * references.count() as u64
    }

    /// Part of an entry for discovery chains.
    pub(super) fn part(&self, kind: ConfigKind, name: &str) -> Option<&ChainPart> {
        let row = self.get(&ConfigKey::new(kind, name))?;
        Some(&row.content.part)
    }

    /// Stores an entry.
    pub(crate) fn put(&mut self, entry: &ConfigEntry, index: Index) {
        let key = entry.key();
        let before = self.remove(&key);
        let row = StoredRow {
            content: entry.clone(),
            create_index: before.map_or(index, |before| before.create_index),
            modify_index: index,
        };
        self.load(key, row.into());
    }

    pub(crate) fn load(&mut self, key: ConfigKey, row: Arc<StoredRow<ConfigEntry>>) {
        for service in row.content.references() {
            self.by_reference.insert((service.to_ascii_lowercase().into(), key.clone()), ());
        }
        self.rows.put(key, row);
    }

    pub(crate) fn remove(&mut self, key: &ConfigKey) -> Option<Arc<StoredRow<ConfigEntry>>> {
        let row = self.rows.remove(key)?;
        for service in row.content.references() {
            self.by_reference.remove(&(service.to_ascii_lowercase().into(), key.clone()));
        }
        Some(row)
    }
}
