//! Names of the fields of config entries.

use crate::field_names::FieldNames;

/// Names of Consul's client library, which are those of its replies. The last three are Spine's, for
/// gateways.
pub(super) const NAMES: FieldNames = FieldNames {
    names: "ACL AccessLogs Action Add Addresses AllowEnablingPermissiveMutualTLS Arguments Audiences AutoConfig \
        BalanceInboundConnections BalanceOutboundConnections BaseEjectionTime BaseInterval CAFile \
        CaCertificateProviderInstance CacheConfig CacheDuration CaseInsensitive Catalog CertFile CertResource Certificate \
        CertificateName Certificates Checks ChoiceCount CipherSuites ClockSkewSeconds ClusterName Conditions Config ConfigEntry \
        ConnectCA ConnectTimeout ConnectTimeoutMs ConsulVersion Consumers Contains Cookie CookieConfig Coordinate CreateIndex DNS \
        DataPlane Datacenter Datacenters Default DefaultForFailover DefaultSubset Defaults Description Destination DialedDirectly \
        DisableAutoHostRewrite DisableListenerLogs DiscoveryChain DiscoveryType Enabled EnforcingConsecutive5xx \
        EnvironmentVariable EnvoyClusterJSON EnvoyExtensions EnvoyListenerJSON EnvoyVersion Exact ExcludeEndpoints Expose \
        ExternalSNI Failover FailoverPolicy FederationState FetchAsynchronously Field FieldValue Filename Filter Filters Forward \
        Forwarding HTTP Hash HashPolicies Header HeaderName Headers HeadersWithUnderscoresAction Health Hostname Hostnames Hosts \
        IdleTimeout IgnoreCase IncludeLocal Incoming InlineBytes InlineString InsecureDisablePathNormalization InstanceLevel \
        InstanceName Intention Internal Interval Invert Issuer JSONFormat JSONWebKeySet JWKS JWKSCluster JWT KV KeyFile Kind \
        LastTransitionTime LeastRequestConfig LegacyCreateTime LegacyID LegacyMeta LegacyUpdateTime Limits ListenerPort Listeners \
        LoadBalancer Local LocalConnectTimeoutMs LocalPathPort LocalRequestTimeoutMs Locations Match Matches \
        MaxConcurrentRequests MaxConnections MaxEjectionPercent MaxFailures MaxInboundConnections MaxInterval MaxPendingRequests \
        MaxRequestHeadersKB MaxVersion MaximumRingSize Members MergeSlashes MeshDestinationsOnly MeshGateway Message Meta Method \
        Methods MinVersion MinimumRingSize Mode ModifyIndex MutualTLSMode Name Namespace NumRetries OnlyPassing \
        OutboundListenerPort Outgoing Override Overrides PadForwardPayloadHeader Parents ParsedFromCheck Partition \
        PassiveHealthCheck Path PathExact PathPrefix PathRegex PathWithEscapedSlashesAction Paths Peer PeerStream \
        PeerThroughMeshGateways Peering Permissions Policy Port Precedence Prefix PrefixRewrite PreparedQuery Present \
        PrioritizeByLocality Priority PrivateKey Protocol Providers Query QueryParam RateLimits ReadRate Reason Redirect Regex \
        Regions Remote Remove RequestHeaders RequestNormalization RequestTimeout RequestTimeoutMs RequestsMaxBurst \
        RequestsPerSecond Required Resource ResponseFilters ResponseHeaders RetryFilter RetryOn RetryOnConnectFailure \
        RetryOnStatusCodes RetryPolicy RetryPolicyBackOff RingHashConfig Routes Rules SDS SNI SamenessGroup \
        SanitizeXForwardedClientCert SectionName ServerDiscovery Service ServiceSubset Services Session Set Size SourceIP Sources \
        Splits Status Subscribe Subsets Suffix TLS TLSCertificates TLSMaxVersion TLSMinVersion TTL Targets Tenancy Terminal \
        TextFormat TimeoutFilter TransparentProxy TrustedCA Txn Type URI URLRewrite UpstreamConfig UseSNI ValidateClusters Value \
        ValuePrefix VerifyClaims Weight WriteRate Consecutive5xx ConsecutiveGatewayFailure EnforcingConsecutiveGatewayFailure \
        ExtAuthz PortName RateLimit",
    opaque: &["Meta", "LegacyMeta", "Config", "Arguments", "Add", "Set"],
    keyed: &["Subsets", "Failover"],
};

/// Durations that Consul returns as text.
pub(super) const TEXT_DURATIONS: [&str; 3] = ["ConnectTimeout", "RequestTimeout", "IdleTimeout"];

/// Durations that Consul returns as nanoseconds.
pub(super) const NUMBER_DURATIONS: [&str; 2] = ["Interval", "BaseEjectionTime"];
