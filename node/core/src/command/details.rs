//! Details of a registration: fields that came with feature level 3, beside those of [`Register`].

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CheckDefinition, Command, Register};
use crate::{
    codec,
    feature::Feature,
    id::{CheckId, InstanceId, NodeName},
    mesh::Proxy,
    tagged::tagged_fields,
};

tagged_fields! {
    /// Details of a node.
    pub NodeDetails encoded as NodeField {
        /// Locality of the node.
        locality: Locality => Locality,
    }
}

tagged_fields! {
    /// Details of an instance.
    pub ServiceDetails encoded as ServiceField {
        /// Named ports, if the instance has several ports.
        ports: Vec<ServicePort> => Ports,
        /// Locality of the instance, if it differs from that of its node.
        locality: Locality => Locality,
        /// Settings of the proxy, if the instance is one. Since level 6.
        proxy: Option<Arc<Proxy>> => Proxy,
        /// True if the instance speaks the mesh's mutual TLS itself. Since level 6.
        is_mesh_native: bool => MeshNative,
        /// True if a definition file of a server has registered the instance. It stays until the instance is
        /// removed, because the file outlasts the registrations of clients. No API shows it. Since level 9.
        is_from_server_file: bool => FromServerFile,
        /// True if the client has asked for the [heartbeat](Register::heartbeat) of its registration. No API shows it.
        /// Since level 11.
        has_stated_heartbeat: bool => StatedHeartbeat,
    }
}

tagged_fields! {
    /// Details of a check.
    pub CheckDetails encoded as CheckField {
        /// True if an HTTP probe follows redirects.
        follow_redirects: bool => FollowRedirects,
        /// True if a TCP or gRPC probe accepts any certificate.
        tls_skip_verify: bool => TlsSkipVerify,
        /// Server name for SNI and certificate verification of a TCP or gRPC probe. Empty means the host of
        /// its address.
        tls_server_name: Arc<str> => TlsServerName,
        /// Definition of a probe that an external monitor runs: a JSON object with Consul's field names. It
        /// is stored and returned, and no server acts on it.
        monitor: Arc<str> => Monitor,
        /// Type of the check, as the external monitor calls it.
        monitor_kind: Arc<str> => MonitorKind,
        /// True if the agent on the check's node runs the probe, and no server does. Since level 5.
        on_host: bool => OnHost,
        /// True if the check is the lease of a host agent. If it is critical for longer than its definition
        /// allows, its node is removed. Since level 5.
        host_lease: bool => HostLease,
        /// Instance whose health the check copies. Since level 5.
        alias_service: Option<InstanceId> => AliasService,
        /// Node whose health the check copies, or the node of that instance if it isn't the check's own.
        /// Since level 5.
        alias_node: Option<NodeName> => AliasNode,
        /// True for the lease of an agent that reports when a short TTL check of its host misses a report. Since level
        /// 10.
        agent_reports_misses: bool => AgentReportsMisses,
        /// True if a client on another machine than a server's has registered the probe, while rights were enforced.
        /// It doesn't connect to a loopback address then. No API shows it. Since level 11.
        is_remote: bool => Remote,
    }
}

impl NodeDetails {
    /// All fields. Unlike a pattern in another crate, this stops compiling when a field is added.
    pub fn fields(&self) -> (&Locality,) {
        let Self { locality } = self;
        (locality,)
    }
}

impl ServiceDetails {
    /// All fields. Unlike a pattern in another crate, this stops compiling when a field is added.
    pub fn fields(&self) -> (&[ServicePort], &Locality, Option<&Proxy>, bool) {
        let Self { ports, locality, proxy, is_mesh_native, is_from_server_file: _, has_stated_heartbeat: _ } =
            self;
        (ports, locality, proxy.as_deref(), *is_mesh_native)
    }

    /// True if the instance takes connections of the service mesh.
    pub fn is_in_mesh(&self) -> bool {
        self.proxy.is_some() || self.is_mesh_native
    }
}

impl CheckDetails {
    /// True if the check copies the health of an instance or a node.
    pub fn is_alias(&self) -> bool {
        self.alias_service.is_some() || self.alias_node.is_some()
    }
}

/// Location in a cloud or data centre.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locality {
    /// Region.
    pub region: Arc<str>,
    /// Zone within the region.
    pub zone: Arc<str>,
}

/// Named port of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// Name of the port.
    pub name: Arc<str>,
    /// Port number.
    pub port: u16,
    /// True if clients use this port when they name none.
    pub is_default: bool,
}

/// Registration with details.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    /// Part of the registration that all feature levels support.
    pub register: Register,
    /// Details of the node. They are stored together with [`Register::node_update`].
    pub node: NodeDetails,
    /// Details of the instance.
    pub service: ServiceDetails,
    /// Details of the checks by id. A check without details has no entry.
    pub checks: BTreeMap<CheckId, CheckDetails>,
}

impl From<Register> for Registration {
    fn from(register: Register) -> Self {
        Self {
            register,
            node: NodeDetails::default(),
            service: ServiceDetails::default(),
            checks: BTreeMap::new(),
        }
    }
}

impl Registration {
    /// Adds checks to the registration.
    #[must_use]
    pub fn with_checks(mut self, checks: impl IntoIterator<Item = (CheckDefinition, CheckDetails)>) -> Self {
        for (check, details) in checks {
            if !details.is_empty() {
                self.checks.insert(check.id.clone(), details);
            }
            self.register.checks.push(check);
        }
        self
    }

    /// Command for this registration, without the details that the feature level lacks.
    pub fn into_command(mut self, level: u32) -> Command {
        self.service.has_stated_heartbeat &= level >= Feature::InferredHeartbeats.level();
        for details in self.checks.values_mut() {
            details.is_remote &= level >= Feature::RemoteChecksAvoidLoopback.level();
        }
        if self.has_details() {
            Command::Registration(self.into())
        } else {
            Command::Register(self.register.into())
        }
    }

    /// Feature that a detail of the registration needs.
    pub(super) fn feature(&self) -> Option<Feature> {
        let remote = self
            .checks
            .values()
            .any(|details| details.is_remote)
            .then_some(Feature::RemoteChecksAvoidLoopback);
        remote.or(self.service.has_stated_heartbeat.then_some(Feature::InferredHeartbeats))
    }

    /// Hash that recognizes a repeated registration. It doesn't depend on the command that carries the
    /// registration.
    pub(crate) fn content(&self) -> u64 {
        if self.has_details() { codec::content_hash(self) } else { codec::content_hash(&self.register) }
    }

    /// Details of one check of the registration.
    pub(crate) fn check_details(&self, id: &CheckId) -> CheckDetails {
        self.checks.get(id).cloned().unwrap_or_default()
    }

    fn has_details(&self) -> bool {
        !self.node.is_empty()
            || !self.service.is_empty()
            || self.checks.values().any(|details| !details.is_empty())
    }
}
