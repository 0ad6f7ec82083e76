//! Schema for filters: the fields of each kind of element, with their types.

/// Fields of a structure.
pub type Fields = [(&'static str, Field)];

/// Type of a field.
#[derive(Clone, Copy, Debug)]
pub enum Field {
    /// Text.
    Text,
    /// Integer.
    Number,
    /// Boolean.
    Bool,
    /// List of texts.
    TextList,
    /// Map with texts as values and keys that the client chooses.
    TextMap,
    /// Map with structures as values and keys that the client chooses.
    StructMap(&'static Fields),
    /// Structure.
    Struct(&'static Fields),
    /// List of structures. A comparison is true if it is true for one of them.
    StructList(&'static Fields),
    /// Map with lists of texts as values and keys that the client chooses.
    TextListMap,
}

const ADDRESS: Fields2 = [("Address", Field::Text), ("Port", Field::Number)];
const WEIGHTS: Fields2 = [("Passing", Field::Number), ("Warning", Field::Number)];
const UPSTREAM: Fields2 = [("DestinationName", Field::Text), ("LocalBindPort", Field::Number)];
const CONNECT: [(&str, Field); 1] = [("Native", Field::Bool)];
const PROXY: [(&str, Field); 4] = [
    ("DestinationServiceName", Field::Text),
    ("DestinationServiceID", Field::Text),
    ("LocalServicePort", Field::Number),
    ("Upstreams", Field::StructList(&UPSTREAM)),
];
type Fields2 = [(&'static str, Field); 2];

/// Element of `catalog/nodes`.
pub static NODE: [(&str, Field); 6] = [
    ("ID", Field::Text),
    ("Node", Field::Text),
    ("Address", Field::Text),
    ("Datacenter", Field::Text),
    ("TaggedAddresses", Field::TextMap),
    ("Meta", Field::TextMap),
];

/// Service without its node: `catalog/node`, `agent/services`.
pub static SERVICE: [(&str, Field); 14] = [
    ("Kind", Field::Text),
    ("ID", Field::Text),
    ("Service", Field::Text),
    ("Tags", Field::TextList),
    ("Address", Field::Text),
    ("TaggedAddresses", Field::StructMap(&ADDRESS)),
    ("Meta", Field::TextMap),
    ("Port", Field::Number),
    ("SocketPath", Field::Text),
    ("Weights", Field::Struct(&WEIGHTS)),
    ("EnableTagOverride", Field::Bool),
    ("Proxy", Field::Struct(&PROXY)),
    ("Connect", Field::Struct(&CONNECT)),
    ("Datacenter", Field::Text),
];

/// Service with the fields of its node: `catalog/service`, `catalog/services`.
pub static CATALOG_SERVICE: [(&str, Field); 19] = [
    ("ID", Field::Text),
    ("Node", Field::Text),
    ("Address", Field::Text),
    ("Datacenter", Field::Text),
    ("TaggedAddresses", Field::TextMap),
    ("NodeMeta", Field::TextMap),
    ("ServiceKind", Field::Text),
    ("ServiceID", Field::Text),
    ("ServiceName", Field::Text),
    ("ServiceTags", Field::TextList),
    ("ServiceAddress", Field::Text),
    ("ServiceTaggedAddresses", Field::StructMap(&ADDRESS)),
    ("ServiceWeights", Field::Struct(&WEIGHTS)),
    ("ServiceMeta", Field::TextMap),
    ("ServicePort", Field::Number),
    ("ServiceSocketPath", Field::Text),
    ("ServiceEnableTagOverride", Field::Bool),
    ("ServiceProxy", Field::Struct(&PROXY)),
    ("ServiceConnect", Field::Struct(&CONNECT)),
];

/// Check.
pub static CHECK: [(&str, Field); 10] = [
    ("Node", Field::Text),
    ("CheckID", Field::Text),
    ("Name", Field::Text),
    ("Status", Field::Text),
    ("Notes", Field::Text),
    ("Output", Field::Text),
    ("ServiceID", Field::Text),
    ("ServiceName", Field::Text),
    ("ServiceTags", Field::TextList),
    ("Type", Field::Text),
];

/// Element of `health/service`.
pub static ENDPOINT: [(&str, Field); 3] = [
    ("Node", Field::Struct(&NODE)),
    ("Service", Field::Struct(&SERVICE)),
    ("Checks", Field::StructList(&CHECK)),
];

/// Holder of a JWT, for the selectors of binding rules. The names are those of the auth method's claim
/// mappings.
pub static JWT_IDENTITY: [(&str, Field); 2] = [("value", Field::TextMap), ("list", Field::TextListMap)];

/// Service account of Kubernetes, for the selectors of binding rules.
pub static KUBERNETES_IDENTITY: [(&str, Field); 1] = [("serviceaccount", Field::Struct(&SERVICE_ACCOUNT))];

static SERVICE_ACCOUNT: [(&str, Field); 3] =
    [("namespace", Field::Text), ("name", Field::Text), ("uid", Field::Text)];

/// Type of the field at a path; `None` if there is no such field.
pub(super) fn resolve(fields: &'static Fields, path: &[String]) -> Option<Field> {
    let (name, mut rest) = path.split_first()?;
    let mut field = find(fields, name)?;
    while let Some((name, after)) = rest.split_first() {
        field = match field {
            Field::Struct(fields) | Field::StructList(fields) => find(fields, name)?,
            Field::StructMap(fields) => Field::Struct(fields),
            Field::TextMap => Field::Text,
            Field::TextListMap => Field::TextList,
            Field::Text | Field::Number | Field::Bool | Field::TextList => return None,
        };
        rest = after;
    }
    Some(field)
}

fn find(fields: &'static Fields, name: &str) -> Option<Field> {
    fields.iter().find(|(field, _)| *field == name).map(|(_, field)| *field)
}
