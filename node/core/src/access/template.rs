//! Templated policies of Consul's ACL: fixed rules for a common purpose, some of them for one name.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, NamePattern, NodeIdentity, Resource, Rule, ServiceIdentity, consul::for_all};

/// Template of a policy. Tokens store only the template, so its rules never change after a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PolicyTemplate {
    /// Rules of a service identity.
    Service,
    /// Rules of a node identity.
    Node,
    /// Rules for answering DNS questions.
    Dns,
    /// Rules for a server of Nomad. They include the governance tables.
    NomadServer,
    /// Rules for a client of Nomad.
    NomadClient,
    /// Rules for a gateway with a name.
    ApiGateway,
}

/// Template with its variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplatedPolicy {
    /// Template.
    pub template: PolicyTemplate,
    /// Name of the service, node or gateway. Empty if the template needs none.
    pub name: Arc<str>,
    /// Data centres in which the policy is valid. Empty means all.
    pub datacenters: Vec<Arc<str>>,
}

impl PolicyTemplate {
    /// All templates.
    pub const ALL: [Self; 6] =
        [Self::ApiGateway, Self::Dns, Self::Node, Self::NomadClient, Self::NomadServer, Self::Service];

    /// Name of the template, as in Consul.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Service => "builtin/service",
            Self::Node => "builtin/node",
            Self::Dns => "builtin/dns",
            Self::NomadServer => "builtin/nomad-server",
            Self::NomadClient => "builtin/nomad-client",
            Self::ApiGateway => "builtin/api-gateway",
        }
    }

    /// Parses the name of a template.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|template| template.as_str() == name)
    }

    /// Description for display.
    pub const fn purpose(self) -> &'static str {
        match self {
            Self::Service => "Register a service and its sidecar, and discover all services and nodes.",
            Self::Node => "Register a node, and discover all services.",
            Self::Dns => "Read all services, nodes and prepared queries, as DNS does.",
            Self::NomadServer => {
                "Register all services, and manage tokens and the mesh, as a Nomad server does."
            }
            Self::NomadClient => "Register all services, and read all keys, as a Nomad client does.",
            Self::ApiGateway => "Register a gateway, read the mesh's settings, and discover all services.",
        }
    }

    /// True if the rules are for one service, node or gateway.
    pub const fn needs_name(self) -> bool {
        match self {
            Self::Service | Self::Node | Self::ApiGateway => true,
            Self::Dns | Self::NomadServer | Self::NomadClient => false,
        }
    }

    /// Rules for a name. They are those of Consul, where reading a service includes its intentions.
    pub fn rules(self, name: &Arc<str>) -> Vec<Rule> {
        use Access::{Read, Write};
        use Resource::{Agent, Governance, Intention, Key, Mesh, Node, Query, Service};

        let all = |rights: &[(Resource, Access)]| -> Vec<Rule> {
            let rights = rights.iter().chain(&[(Intention, Read), (Node, Read)]);
            rights.map(|(resource, access)| for_all(*resource, *access)).collect()
        };
        match self {
            Self::Service => ServiceIdentity { service: name.clone(), datacenters: Vec::new() }.rules(),
            Self::Node => NodeIdentity { node: name.clone(), datacenter: "".into() }.rules(),
            Self::Dns => all(&[(Query, Read), (Service, Read)]),
            Self::NomadServer => all(&[(Governance, Write), (Mesh, Write), (Agent, Read), (Service, Write)]),
            Self::NomadClient => all(&[(Agent, Read), (Key, Read), (Service, Write)]),
            Self::ApiGateway => {
                let names = NamePattern::Exact(name.as_bytes().to_vec().into());
                let own = Rule { resource: Service, names, access: Write };
                [all(&[(Mesh, Read), (Service, Read)]), vec![own]].concat()
            }
        }
    }
}
