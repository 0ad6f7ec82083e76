//! Tokens, policies and roles of Consul's ACL.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, LoginSecret, NamePattern, Resource, Rule, RuleSet, TemplatedPolicy, TokenOrigin};
use crate::{kv::KeyRange, tagged::tagged_fields, time::WallTime};

/// Id of the built-in policy `global-management`, which allows everything. It has no row.
pub const GLOBAL_MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";
/// Id of the built-in policy `builtin/global-read-only`, which allows reading everything but secrets. It has
/// no row.
pub const GLOBAL_READ_ONLY: &str = "00000000-0000-0000-0000-000000000002";
/// Ids and names of the built-in policies.
pub const BUILTIN_POLICIES: [(&str, &str); 2] =
    [(GLOBAL_MANAGEMENT, "global-management"), (GLOBAL_READ_ONLY, "builtin/global-read-only")];
/// Accessor id of the anonymous token, which stands for requests without a credential. It has a row only if
/// policies were linked to it.
pub const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";

/// Hash of a token's secret. The secret itself is stored nowhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SecretHash(pub [u8; 32]);

tagged_fields! {
    /// Policy: a named set of rules.
    pub Policy encoded as PolicyField {
        /// Id.
        id: Arc<str> => Id,
        /// Unique name.
        name: Arc<str> => Name,
        /// Description for display.
        description: Arc<str> => Description,
        /// Rules as the client wrote them, in HCL or JSON.
        text: Arc<str> => Text,
        /// Rules, parsed from the text. Where the text says nothing about intentions, whoever may read a
        /// service may also read its intentions.
        rules: RuleSet => Rules,
        /// Data centres in which the policy is valid. Empty means all.
        datacenters: Vec<Arc<str>> => Datacenters,
    }
}

tagged_fields! {
    /// Policies and identities of a token or a role.
    pub PolicyLinks encoded as LinkField {
        /// Ids of policies.
        policies: Vec<Arc<str>> => Policies,
        /// Services as which the holder may register.
        services: Vec<ServiceIdentity> => Services,
        /// Nodes as which the holder may register.
        nodes: Vec<NodeIdentity> => Nodes,
        /// Templated policies. Since level 8.
        templates: Vec<TemplatedPolicy> => Templates,
    }
}

tagged_fields! {
    /// Role: a named set of policies.
    pub Role encoded as RoleField {
        /// Id.
        id: Arc<str> => Id,
        /// Unique name.
        name: Arc<str> => Name,
        /// Description for display.
        description: Arc<str> => Description,
        /// Policies and identities.
        links: PolicyLinks => Links,
    }
}

tagged_fields! {
    /// Token.
    pub Token encoded as TokenField {
        /// Accessor id, by which the token is administered.
        accessor: Arc<str> => Accessor,
        /// Hash of the secret, by which the token is presented. Unset for a token of logins.
        secret: SecretHash => Secret,
        /// Description for display.
        description: Arc<str> => Description,
        /// Policies and identities.
        links: PolicyLinks => Links,
        /// Ids of roles.
        roles: Vec<Arc<str>> => Roles,
        /// Time of its creation.
        created: WallTime => Created,
        /// Time at which it expires.
        expires: Option<WallTime> => Expires,
        /// True if the token is valid in this data centre only. It is stored and returned, and has no effect.
        local: bool => Local,
        /// Origin, if the token was created by a login.
        origin: Option<TokenOrigin> => Origin,
        /// Secrets of the logins that share the token.
        logins: Vec<LoginSecret> => Logins,
        /// Accessor id as its author wrote it, if that has capital letters. For display. Since level 8.
        spelled_accessor: Option<Arc<str>> => SpelledAccessor,
        /// Creator. The core sets it. Since level 9.
        creator: Option<super::Creator> => Creator,
        /// Id of the team to which it belongs. Since level 11, like the following.
        team: Option<Arc<str>> => Team,
        /// Rules of a team's token as the client wrote them.
        text: Arc<str> => Text,
        /// Rules of a team's token, which count as far as the team has them. `None`: all that the team has.
        rules: Option<RuleSet> => Rules,
    }
}

/// Service as which the holder may register: it may write the service and its sidecar proxy, and discover all
/// others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceIdentity {
    /// Name of the service.
    pub service: Arc<str>,
    /// Data centres in which the identity is valid. Empty means all.
    pub datacenters: Vec<Arc<str>>,
}

/// Node as which the holder may register: it may write the node, and discover all services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// Name of the node.
    pub node: Arc<str>,
    /// Data centre in which the identity is valid.
    pub datacenter: Arc<str>,
}

impl ServiceIdentity {
    /// Rules of the identity. They are those of Consul, where reading a service includes its intentions.
    pub fn rules(&self) -> Vec<Rule> {
        let write = |name: &str| Rule {
            resource: Resource::Service,
            names: NamePattern::Exact(name.as_bytes().to_vec().into()),
            access: Access::Write,
        };
        vec![
            write(&self.service),
            write(&format!("{}-sidecar-proxy", self.service)),
            for_all(Resource::Service, Access::Read),
            for_all(Resource::Intention, Access::Read),
            for_all(Resource::Node, Access::Read),
        ]
    }
}

impl NodeIdentity {
    /// Rules of the identity. They are those of Consul, where reading a service includes its intentions.
    pub fn rules(&self) -> Vec<Rule> {
        let own = Rule {
            resource: Resource::Node,
            names: NamePattern::Exact(self.node.as_bytes().to_vec().into()),
            access: Access::Write,
        };
        vec![own, for_all(Resource::Service, Access::Read), for_all(Resource::Intention, Access::Read)]
    }
}

/// True for the policies that every cluster has. They have no rows, and can't be changed.
pub(super) fn is_builtin_policy(id: &str) -> bool {
    matches!(id, GLOBAL_MANAGEMENT | GLOBAL_READ_ONLY)
}

/// The [`BUILTIN_POLICIES`] with their rules, for display.
pub fn builtin_policies() -> [Policy; 2] {
    let policy = |(id, name): (&str, &str), description: &str, rules: Vec<Rule>| Policy {
        id: id.into(),
        name: name.into(),
        description: description.into(),
        rules: RuleSet::new(rules).expect("one rule for each resource is within the limits"),
        ..Policy::default()
    };
    let [management, read_only] = BUILTIN_POLICIES;
    [
        policy(management, "Built in: allows everything", management_rules().collect()),
        policy(read_only, "Built in: allows reading everything but secrets", read_only_rules().collect()),
    ]
}

/// Rules that allow reading everything but secrets.
pub fn read_only_rules() -> impl Iterator<Item = Rule> {
    let resources = Resource::ALL.into_iter();
    resources.filter(|resource| *resource != Resource::Secret).map(|resource| for_all(resource, Access::Read))
}

/// Rules that allow everything.
pub(super) fn management_rules() -> impl Iterator<Item = Rule> {
    Resource::ALL.into_iter().map(|resource| for_all(resource, Access::Write))
}

/// Rules for names without a rule, if tokens allow by default. They are intervals, so every other rule takes
/// precedence. As in Consul they don't include the governance tables.
pub(super) fn default_rules() -> impl Iterator<Item = Rule> {
    let resources = Resource::ALL.into_iter();
    resources.filter(|resource| *resource != Resource::Governance).map(|resource| Rule {
        resource,
        names: NamePattern::Range(KeyRange::all()),
        access: Access::Write,
    })
}

/// Rules for the mesh and for peerings where a token has none: Consul then uses those for the operator.
pub(super) fn derived_rules(rules: &[Rule]) -> Vec<Rule> {
    let lacks = |resource| !rules.iter().any(|rule| rule.resource == resource);
    let operator = rules.iter().filter(|rule| rule.resource == Resource::Operator);
    let derived = [Resource::Mesh, Resource::Peering].into_iter().filter(|resource| lacks(*resource));
    derived.flat_map(|resource| operator.clone().map(move |rule| Rule { resource, ..rule.clone() })).collect()
}

pub(super) fn for_all(resource: Resource, access: Access) -> Rule {
    Rule { resource, names: NamePattern::ALL, access }
}
