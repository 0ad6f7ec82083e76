//! Fields of each kind of item, and their conversion from blocks to the JSON of Consul's API.

use serde_json::{Map, Value};
use spine_server::definitions::{
    keys::{
        Body, Keys,
        Shape::{Block, Blocks, Labelled, Open, Plain, Tenancy, Text},
        folded,
    },
    syntax::{Member, Node, Object},
};

use super::item::Kind;

/// Fields that the cluster assigns. An export has them, and they are ignored.
const ASSIGNED: &str = "Hash CreateIndex ModifyIndex";

static POLICY: Keys = Keys(&[
    ("ID Name Description Rules RulesFile", Text),
    ("Datacenters", Plain),
    (ASSIGNED, Plain),
    ("Namespace Partition", Tenancy),
]);

static ROLE: Keys = Keys(&[
    ("ID Name Description", Text),
    ("Policies", Blocks(&Keys(&[("ID Name", Text)]))),
    ("ServiceIdentities", Blocks(&Keys(&[("ServiceName", Text), ("Datacenters", Plain)]))),
    ("NodeIdentities", Blocks(&Keys(&[("NodeName Datacenter", Text)]))),
    (
        "TemplatedPolicies",
        Blocks(&Keys(&[
            ("TemplateName TemplateID", Text),
            ("TemplateVariables", Block(&TEMPLATE_VARIABLES)),
            ("Datacenters", Plain),
        ])),
    ),
    (ASSIGNED, Plain),
    ("Namespace Partition", Tenancy),
]);

static TEMPLATE_VARIABLES: Keys = Keys(&[("Name", Text)]);

static AUTH_METHOD: Keys = Keys(&[
    ("Name Type DisplayName Description TokenLocality", Text),
    ("MaxTokenTTL", Plain),
    ("Config", Block(&AUTH_METHOD_CONFIG)),
    (ASSIGNED, Plain),
    ("Namespace Partition", Tenancy),
]);

static AUTH_METHOD_CONFIG: Keys = Keys(&[
    (
        "BoundIssuer OIDCDiscoveryURL OIDCDiscoveryCACert JWKSURL JWKSCACert Host CACert ServiceAccountJWT",
        Text,
    ),
    ("JWTSupportedAlgs BoundAudiences JWTValidationPubKeys", Plain),
    ("ExpirationLeeway NotBeforeLeeway ClockSkewLeeway", Plain),
    ("ClaimMappings ListClaimMappings", Open),
]);

static BINDING_RULE: Keys = Keys(&[
    ("ID Name Description AuthMethod Selector BindType BindName", Text),
    ("BindVars", Block(&TEMPLATE_VARIABLES)),
    (ASSIGNED, Plain),
    ("Namespace Partition", Tenancy),
]);

static PREPARED_QUERY: Keys = Keys(&[
    ("ID Name Session Token", Text),
    ("Template", Block(&Keys(&[("Type Regexp", Text), ("RemoveEmptyTags", Plain)]))),
    ("Service", Block(&QUERY_SERVICE)),
    ("DNS", Block(&Keys(&[("TTL", Text)]))),
    (ASSIGNED, Plain),
]);

static QUERY_SERVICE: Keys = Keys(&[
    ("Service Near Peer SamenessGroup", Text),
    ("OnlyPassing IgnoreCheckIDs Tags Connect", Plain),
    ("NodeMeta ServiceMeta", Open),
    (
        "Failover",
        Block(&Keys(&[
            ("NearestN Datacenters", Plain),
            ("Targets", Blocks(&Keys(&[("Peer Datacenter", Text)]))),
        ])),
    ),
    ("Namespace Partition", Tenancy),
]);

static KEY: Keys = Keys(&[("Name Value ValueFile", Text), ("Flags", Plain)]);

static EXTERNAL_SERVICE: Keys = Keys(&[
    ("Name Node Address ID Datacenter", Text),
    ("NodeMeta TaggedAddresses", Open),
    ("Locality", Block(&LOCALITY)),
    ("Service", Block(&SERVICE)),
    ("Check Checks", Blocks(&CHECK)),
    ("Partition", Tenancy),
]);

static SERVICE: Keys = Keys(&[
    ("ID Service Address SocketPath", Text),
    ("Port Tags", Plain),
    ("Meta", Open),
    ("TaggedAddresses", Labelled(&Keys(&[("Address Port", Plain)]))),
    ("Ports", Blocks(&Keys(&[("Name Port Default", Plain)]))),
    ("Weights", Block(&Keys(&[("Passing Warning", Plain)]))),
    ("Locality", Block(&LOCALITY)),
    ("Namespace Partition", Tenancy),
]);

static LOCALITY: Keys = Keys(&[("Region Zone", Text)]);

static CHECK: Keys = Keys(&[
    ("CheckID Name Notes Status Node ServiceID", Text),
    ("Definition", Block(&Keys(&[(PROBE, Plain), ("Header", Open)]))),
    (PROBE, Plain),
    ("Header", Open),
]);

const PROBE: &str = "HTTP Method Body DisableRedirects TLSServerName TLSSkipVerify TCP TCPUseTLS GRPC GRPCUseTLS \
    TTL Interval Timeout DeregisterCriticalServiceAfter SuccessBeforePassing FailuresBeforeWarning \
    FailuresBeforeCritical";

/// Reads the fields of an item. Each wrong one adds an error with its line.
pub(super) fn read(kind: Kind, mut object: Object, errors: &mut Vec<String>) -> Map<String, Value> {
    let keys = match kind {
        Kind::Config(_) => return spine_model::config_entry::fields_of_block(&object),
        Kind::Token => return Map::new(),
        Kind::Policy => &POLICY,
        Kind::Role => {
            object.members.iter_mut().filter(|member| folded(&member.key) == "policies").for_each(to_links);
            &ROLE
        }
        Kind::AuthMethod => &AUTH_METHOD,
        Kind::BindingRule => &BINDING_RULE,
        Kind::Node | Kind::ExternalService => &EXTERNAL_SERVICE,
        Kind::PreparedQuery => &PREPARED_QUERY,
        Kind::Key => &KEY,
    };
    let mut fields = Body::read(keys, object.line, &object.members, errors).fields;
    fields.retain(|name, _| !is_listed(ASSIGNED, name));
    fields
}

/// Turns `["web"]` into `[{ Name = "web" }]`.
fn to_links(member: &mut Member) {
    let Node::List(links) = &mut member.value else {
        return;
    };
    for link in links.iter_mut().filter(|link| matches!(link, Node::Scalar(_))) {
        let name = Member { key: "Name".to_owned(), line: member.line, value: Node::Scalar(link.to_value()) };
        *link = Node::Object(Object { line: member.line, members: vec![name] });
    }
}

fn is_listed(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}
