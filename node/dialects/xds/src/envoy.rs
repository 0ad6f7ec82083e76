//! Messages of Envoy's API, as far as Spine uses them.
//!
//! The definitions in `proto/` have Envoy's field names, numbers and types, so their encoding is Envoy's.
//! They are all in one package, and the members of a `oneof` are optional fields. The comment of each message
//! is its name in Envoy, under which Envoy documents it. `cargo x compat` compares each field with the
//! original.

pub use self::generated::*;

mod generated {
    #![allow(clippy::all, clippy::pedantic, missing_docs, unused_qualifications, unreachable_pub)]
    tonic::include_proto!("envoy.service.discovery.v3");
}

/// Encoded definitions, for programs that print or compare the messages.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/envoy.bin"));

/// Message that is sent inside an [`Any`].
pub trait Packed: prost::Message + Sized {
    /// Name of the message in Envoy.
    const NAME: &str;
    /// Type URL of the message.
    const TYPE_URL: &str;

    /// Encodes the message with its type.
    fn pack(&self) -> Any {
        Any { type_url: Self::TYPE_URL.into(), value: self.encode_to_vec().into() }
    }
}

macro_rules! packed {
    ($($message:ident = $name:literal,)*) => {
        $(impl Packed for $message {
            const NAME: &str = $name;
            const TYPE_URL: &str = concat!("type.googleapis.com/", $name);
        })*
    };
}

packed! {
    Cluster = "envoy.config.cluster.v3.Cluster",
    ClusterLoadAssignment = "envoy.config.endpoint.v3.ClusterLoadAssignment",
    ConnectionLimit = "envoy.extensions.filters.network.connection_limit.v3.ConnectionLimit",
    DownstreamTlsContext = "envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
    ExtAuthz = "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz",
    FilterConfig = "envoy.config.route.v3.FilterConfig",
    GrpcStats = "envoy.extensions.filters.http.grpc_stats.v3.FilterConfig",
    HttpConnectionManager = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
    HttpProtocolOptions = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
    HttpRbac = "envoy.extensions.filters.http.rbac.v3.RBAC",
    JwtAuthentication = "envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
    Listener = "envoy.config.listener.v3.Listener",
    LocalRateLimit = "envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit",
    Lua = "envoy.extensions.filters.http.lua.v3.Lua",
    LuaPerRoute = "envoy.extensions.filters.http.lua.v3.LuaPerRoute",
    NetworkRbac = "envoy.extensions.filters.network.rbac.v3.RBAC",
    PreviousHostsPredicate = "envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate",
    PreviousPrioritiesConfig = "envoy.extensions.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig",
    RbacPerRoute = "envoy.extensions.filters.http.rbac.v3.RBACPerRoute",
    RouteConfiguration = "envoy.config.route.v3.RouteConfiguration",
    Router = "envoy.extensions.filters.http.router.v3.Router",
    Secret = "envoy.extensions.transport_sockets.tls.v3.Secret",
    SetFilterState = "envoy.extensions.filters.network.set_filter_state.v3.Config",
    TcpProxy = "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
    TlsInspector = "envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector",
    UpstreamTlsContext = "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
}
