//! Names and types of the fields of config entries.
//!
//! An entry is stored as JSON, and proxies and Go's client read that strictly. So each field is brought into
//! the one form that they expect: `num_retries = "3"` is stored as `"NumRetries": 3`.

use std::{collections::HashMap, sync::LazyLock};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use spine_core::ConfigKind;

use super::Error;
use crate::{
    Reader,
    duration::GoDuration,
    names::folded,
    says_nothing,
    syntax::{self, Node, Object},
};

/// Type of a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Text,
    Flag,
    Whole,
    Number,
    /// Duration that Consul returns as text.
    TextDuration,
    /// Duration that Consul returns as nanoseconds.
    NumberDuration,
    Texts,
    Wholes,
    Object,
    Objects,
    /// Map from names of subsets to objects.
    Keyed,
    /// Map of texts, whose keys belong to the author.
    TextMap,
    /// Map whose whole content belongs to the author.
    Opaque,
    /// The value is stored with the type that it has.
    Any,
}

/// Fields of Consul's client library, and Spine's own for gateways and circuit breakers. A name has one type
/// wherever it stands, except as [`field`] says. A few names are objects in one place and plain values in
/// another.
#[rustfmt::skip]
const FIELDS: [(Form, &str); 14] = [
    (Form::Text, "Action BalanceInboundConnections BalanceOutboundConnections CAFile CertFile CertResource \
        Certificate CertificateName ClusterName ConsulVersion Contains Datacenter DefaultSubset Description \
        DiscoveryType EnvironmentVariable EnvoyClusterJSON EnvoyListenerJSON EnvoyVersion Exact ExternalSNI \
        Field FieldValue Filename Filter Hash HeaderName HeadersWithUnderscoresAction Hostname InlineBytes \
        InlineString InstanceName Issuer JSONFormat JWKS KeyFile Kind LastTransitionTime LegacyCreateTime \
        LegacyID LegacyUpdateTime MaxVersion Message Method MinVersion Mode MutualTLSMode Name Namespace \
        Partition Path PathExact PathPrefix PathRegex PathWithEscapedSlashesAction Peer Policy PortName \
        Prefix PrefixRewrite PrivateKey Protocol Reason Regex SNI SamenessGroup SectionName Service \
        ServiceSubset Status Suffix TLSMaxVersion TLSMinVersion TextFormat Type URI Value ValuePrefix"),
    (Form::Flag, "AllowEnablingPermissiveMutualTLS CaseInsensitive Checks DefaultForFailover DialedDirectly \
        DisableAutoHostRewrite DisableListenerLogs Enabled FetchAsynchronously Forward IgnoreCase \
        IncludeLocal InsecureDisablePathNormalization Invert MergeSlashes MeshDestinationsOnly OnlyPassing \
        PadForwardPayloadHeader ParsedFromCheck PassPreflights PeerThroughMeshGateways Present Priority Required \
        RetryOnConnectFailure SanitizeXForwardedClientCert Session SourceIP Terminal UseSNI \
        ValidateClusters"),
    (Form::Whole, "ChoiceCount ClockSkewSeconds ConnectTimeoutMs Consecutive5xx ConsecutiveGatewayFailure \
        CreateIndex EnforcingConsecutive5xx EnforcingConsecutiveGatewayFailure ListenerPort \
        LocalConnectTimeoutMs LocalPathPort LocalRequestTimeoutMs MaxConcurrentRequests MaxConnections \
        MaxEjectionPercent MaxFailures MaxInboundConnections MaxPendingRequests MaxRequestHeadersKB \
        MaximumRingSize MinimumRingSize ModifyIndex NumRetries OutboundListenerPort Port Precedence \
        RequestTimeoutMs RequestsMaxBurst RequestsPerSecond Size TrustedHops"),
    (Form::Number, "ReadRate Weight WriteRate"),
    (Form::TextDuration, "ConnectTimeout IdleTimeout RequestTimeout"),
    (Form::NumberDuration, "BaseEjectionTime Interval"),
    (Form::Texts, "Addresses Audiences CipherSuites Datacenters ExcludeEndpoints Hostnames Hosts Methods \
        Regions Remove RetryOn"),
    (Form::Wholes, "RetryOnStatusCodes"),
    (Form::Object, "ACL AccessLogs AutoConfig CaCertificateProviderInstance CacheConfig Catalog ConfigEntry \
        ConnectCA Cookie CookieConfig Coordinate DNS DataPlane Default Defaults Destination DiscoveryChain \
        Expose ExtAuthz FailoverPolicy FederationState Filters Forwarding HTTP Health Incoming InstanceLevel \
        Intention Internal JSONWebKeySet JWKSCluster JWT KV LeastRequestConfig Limits LoadBalancer Local \
        Match MeshGateway Outgoing Override PassiveHealthCheck PeerStream Peering PreparedQuery \
        PrioritizeByLocality RateLimit RateLimits Redirect Remote RequestHeaders RequestNormalization \
        Resource ResponseFilters ResponseHeaders RetryFilter RetryPolicy RetryPolicyBackOff RingHashConfig \
        SDS ServerDiscovery Subscribe TLS TLSCertificates Tenancy TimeoutFilter TransparentProxy TrustedCA \
        Txn URLRewrite UpstreamConfig"),
    (Form::Objects, "Certificates Conditions Consumers EnvoyExtensions HashPolicies Header Headers Listeners \
        Locations Matches Members Overrides Parents Paths Permissions Providers Query QueryParam Routes \
        Rules Services Sources Splits Targets VerifyClaims"),
    (Form::Keyed, "Failover Subsets"),
    (Form::TextMap, "Add LegacyMeta Meta Set"),
    (Form::Opaque, "Arguments Config"),
    (Form::Any, "BaseInterval BodyMode CacheDuration ExtProc HeadersMode MaxBodyBytes MaxInterval Processing Request \
        Response StatPrefix TTL TrailersMode"),
];

/// Fields of an entry, and of the objects in it, into which a field of another level easily slips. There it would
/// have no effect: a route with `PathPrefix` directly in `Match` would take every request.
#[rustfmt::skip]
const PLACES: [(ConfigKind, &str, &str); 18] = [
    (ConfigKind::ServiceDefaults, "", "BalanceInboundConnections Destination EnvoyExtensions Expose ExternalSNI \
        LocalConnectTimeoutMs LocalRequestTimeoutMs MaxInboundConnections MaxRequestHeadersKB MeshGateway Meta Mode \
        MutualTLSMode Protocol RateLimits TransparentProxy UpstreamConfig"),
    (ConfigKind::ServiceDefaults, "UpstreamConfig", "Defaults Overrides"),
    (ConfigKind::ServiceDefaults, "Defaults", UPSTREAM),
    (ConfigKind::ServiceDefaults, "Overrides", UPSTREAM),
    (ConfigKind::ProxyDefaults, "", "AccessLogs Config EnvoyExtensions Expose FailoverPolicy MeshGateway Meta Mode \
        MutualTLSMode PrioritizeByLocality TransparentProxy"),
    (ConfigKind::ServiceRouter, "", "Meta Routes"),
    (ConfigKind::ServiceRouter, "Routes", "Destination Match"),
    (ConfigKind::ServiceRouter, "Match", "HTTP"),
    (ConfigKind::ServiceRouter, "HTTP", "CaseInsensitive Header Methods PathExact PathPrefix PathRegex QueryParam"),
    (ConfigKind::ServiceRouter, "Destination", "IdleTimeout NumRetries PrefixRewrite RequestHeaders RequestTimeout \
        ResponseHeaders RetryOn RetryOnConnectFailure RetryOnStatusCodes Service ServiceSubset"),
    (ConfigKind::ServiceSplitter, "", "Meta Splits"),
    (ConfigKind::ServiceSplitter, "Splits", "RequestHeaders ResponseHeaders Service ServiceSubset Weight"),
    (ConfigKind::ServiceResolver, "", "ConnectTimeout DefaultSubset Failover LoadBalancer Meta PrioritizeByLocality \
        Redirect RequestTimeout Subsets"),
    (ConfigKind::ServiceResolver, "Subsets", "Filter OnlyPassing"),
    (ConfigKind::ServiceResolver, "Failover", "Datacenters Policy SamenessGroup Service ServiceSubset Targets"),
    (ConfigKind::ServiceResolver, "LoadBalancer", "HashPolicies LeastRequestConfig Policy RingHashConfig"),
    (ConfigKind::ServiceIntentions, "", "JWT Meta Sources"),
    (ConfigKind::ServiceIntentions, "Sources", "Action Description LegacyCreateTime LegacyID LegacyMeta \
        LegacyUpdateTime Name Peer Permissions Precedence SamenessGroup Type"),
];

const UPSTREAM: &str = "BalanceOutboundConnections ConnectTimeoutMs EnvoyClusterJSON EnvoyListenerJSON Limits \
    MeshGateway Name PassiveHealthCheck Peer Protocol";

/// Fields by their names in lower case.
static BY_NAME: LazyLock<HashMap<String, (&str, Form)>> = LazyLock::new(|| {
    let fields = FIELDS.iter().flat_map(|(form, names)| names.split(' ').map(|name| (name, *form)));
    fields.map(|field| (folded(field.0), field)).collect()
});

/// Consul's spelling and the type of a field of the object `parent`. `None` if the name is unknown.
fn field(parent: &str, name: &str) -> Option<(&'static str, Form)> {
    let (name, form) = *BY_NAME.get(&folded(name))?;
    Some(match (parent, name) {
        ("Locations", "Header" | "QueryParam") => (name, Form::Object),
        ("VerifyClaims", "Path") => (name, Form::Texts),
        _ => (name, form),
    })
}

/// True if the keys in a field belong to the author, and its values have no field names.
pub fn is_opaque(name: &str) -> bool {
    matches!(field("", name), Some((_, Form::TextMap | Form::Opaque)))
}

/// Gives the fields of the object `parent` Consul's spelling and types. Unknown names stay as they are, and a
/// `null` counts as a missing field.
pub(super) fn normalize(parent: &str, fields: Map<String, Value>) -> Result<Map<String, Value>, Error> {
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| {
        let (name, form) = field(parent, &name).unwrap_or((&name, Form::Any));
        Ok((name.to_owned(), convert(name, form, value)?))
    });
    fields.collect()
}

/// Converts a value as Consul's weak decoding does. One that doesn't fit stays, and the reader of the field
/// reports it. Nothing becomes a text, because the spelling of `1.10` or `007` is lost by now.
fn convert(name: &str, form: Form, value: Value) -> Result<Value, Error> {
    let duration = |value| GoDuration::deserialize(value).map_err(|error| Error::malformed(name, error));
    Ok(match (form, value) {
        (Form::TextDuration, value) => duration(value)?.to_string().into(),
        (Form::NumberDuration, value) => duration(value)?.0.into(),
        (Form::Keyed | Form::TextMap | Form::Opaque, Value::Array(maps))
            if maps.iter().all(Value::is_object) =>
        {
            let merged = maps.into_iter().flat_map(|map| Map::deserialize(map).unwrap_or_default());
            convert(name, form, merged.collect())?
        }
        (Form::Keyed, Value::Object(map)) => {
            let entries = map.into_iter().map(|(key, value)| Ok((key, convert(name, Form::Object, value)?)));
            entries.collect::<Result<_, Error>>()?
        }
        (Form::TextMap | Form::Opaque, value) => value,
        (Form::Objects, Value::Object(fields)) if fields.is_empty() => Value::Array(Vec::new()),
        (Form::Objects, object @ Value::Object(_)) => vec![convert(name, Form::Object, object)?].into(),
        (_, Value::Object(fields)) => normalize(name, fields)?.into(),
        (Form::Object, Value::Array(list)) if list.is_empty() => Map::new().into(),
        // JSON that was converted from HCL has each block in a list.
        (Form::Object | Form::Text | Form::Flag, Value::Array(mut list))
            if matches!(list[..], [Value::Object(_)]) =>
        {
            convert(name, Form::Object, list.remove(0))?
        }
        (_, Value::Array(list)) => list
            .into_iter()
            .map(|element| convert(name, form.of_elements(), element))
            .collect::<Result<_, _>>()?,
        (Form::Texts | Form::Wholes, value) if value != "" => vec![scalar(form.of_elements(), value)].into(),
        (_, value) => scalar(form, value),
    })
}

impl Form {
    const fn of_elements(self) -> Self {
        match self {
            Self::Texts => Self::Text,
            Self::Wholes => Self::Whole,
            _ => Self::Any,
        }
    }
}

fn scalar(form: Form, value: Value) -> Value {
    fn weak<T: DeserializeOwned + Into<Value>>(value: &Value) -> Option<Value> {
        Reader::LENIENT.weak().read::<T>(&value.clone().into()).ok().map(|(value, _)| value.into())
    }
    let converted = match form {
        Form::Flag => weak::<bool>(&value),
        Form::Whole => weak::<u64>(&value),
        Form::Number if !value.is_number() => weak::<f64>(&value).map(|number| scalar(Form::Whole, number)),
        _ => None,
    };
    converted.unwrap_or(value)
}

/// Converts the block of a file to the fields of an entry. Repeated blocks are the elements of a list, or else
/// the parts of one object.
pub fn fields_of_block(block: &Object) -> Map<String, Value> {
    block_fields("", block)
}

fn block_fields(parent: &str, block: &Object) -> Map<String, Value> {
    let has_names = !matches!(field("", parent), Some((_, Form::Keyed)));
    let mut fields = Map::new();
    for member in &block.members {
        let known = field(parent, &member.key).filter(|_| has_names);
        let (name, form) = known.unwrap_or((&member.key, Form::Any));
        let inner = if has_names { name } else { "" };
        let value = match (form, &member.value, member.value.objects()) {
            (Form::TextMap | Form::Opaque, value, _) | (_, value @ Node::Scalar(_), _) | (_, value, None) => {
                value.to_value()
            }
            (_, Node::Object(block), _) if form != Form::Objects => block_fields(inner, block).into(),
            (_, _, Some(blocks)) => {
                blocks.into_iter().map(|block| Value::from(block_fields(inner, block))).collect()
            }
        };
        syntax::add(&mut fields, name, value);
    }
    fields
}

/// Finds a field that is unknown in its place, in the normalized object `parent` of an entry. Empty fields don't
/// count, because newer clients send them unasked.
pub(super) fn unknown<'a>(kind: ConfigKind, parent: &str, fields: &'a Map<String, Value>) -> Option<&'a str> {
    let place = PLACES.iter().find(|place| (place.0, place.1) == (kind, parent));
    let is_misplaced = |name: &str| {
        place.is_some_and(|place| !place.2.split(' ').chain(["Namespace", "Partition"]).any(|it| it == name))
    };
    let mut set = fields.iter().filter(|(_, value)| !says_nothing(value));
    set.find_map(|(name, value)| {
        let below = |value: &'a Value| unknown(kind, name, value.as_object()?);
        match (field("", name).filter(|_| !is_misplaced(name)), value) {
            (None, _) => Some(name.as_str()),
            (Some((_, Form::TextMap | Form::Opaque)), _) => None,
            (Some((_, Form::Keyed)), Value::Object(entries)) => entries.values().find_map(below),
            (_, Value::Array(elements)) => elements.iter().find_map(below),
            _ => below(value),
        }
    })
}
