//! Settings with which Envoy passes HTTP on as it comes. Its defaults refuse or change much that servers accept.
//! `docs/reference/mesh.md` lists the differences that remain.

use super::common::{is_http, is_http2};
use crate::envoy::{
    CommonHttpProtocolOptions, ExplicitHttpConfig, Http1ProtocolOptions, Http2ProtocolOptions,
    HttpConnectionManager, HttpProtocolOptions, RegexMatcher, ServerHeaderTransformation, StringMatcher,
};

/// Size of all headers of a message between sidecars, in KiB. It is the limit of Go's server, the highest usual one.
const HEADERS_KIB: u32 = 1_024;
/// Number of the headers of a message.
const HEADERS: u32 = 1_000;
/// `Host` of a request of HTTP/1.0 that has none. Envoy needs one.
const DEFAULT_HOST: &str = "localhost";
/// Offers of upgrades that are taken out of a request, because Envoy would answer them with 403: all but
/// `websocket`. The exact expression is too large for an Envoy with another bootstrap than Spine's.
const OTHER_UPGRADES: &str = "[^wW].*|.[^eE].*|..[^bB].*|...[^sS].*";

/// Settings towards callers.
pub(super) fn downstream(manager: HttpConnectionManager) -> HttpConnectionManager {
    let others = RegexMatcher { regex: OTHER_UPGRADES.into() };
    HttpConnectionManager {
        http_protocol_options: Some(Http1ProtocolOptions {
            accept_http_10: true,
            default_host_for_http_10: DEFAULT_HOST.into(),
            enable_trailers: true,
            allow_custom_methods: true,
            ignore_http_11_upgrade: vec![StringMatcher { safe_regex: Some(others), ..Default::default() }],
        }),
        common_http_protocol_options: Some(CommonHttpProtocolOptions {
            max_headers_count: Some(HEADERS),
            ..Default::default()
        }),
        max_request_headers_kb: Some(HEADERS_KIB),
        // The service decides whether it wants the body.
        proxy_100_continue: true,
        server_header_transformation: ServerHeaderTransformation::PassThrough.into(),
        ..manager
    }
}

/// Settings towards a service or its sidecar. `None` for TCP.
pub(super) fn upstream(protocol: &str) -> Option<HttpProtocolOptions> {
    let http1 = Http1ProtocolOptions { enable_trailers: true, ..Default::default() };
    is_http(protocol).then(|| HttpProtocolOptions {
        common_http_protocol_options: Some(CommonHttpProtocolOptions {
            max_headers_count: Some(HEADERS),
            max_response_headers_kb: Some(HEADERS_KIB),
            ..Default::default()
        }),
        explicit_http_config: Some(ExplicitHttpConfig {
            http_protocol_options: (!is_http2(protocol)).then_some(http1),
            http2_protocol_options: is_http2(protocol).then(Http2ProtocolOptions::default),
        }),
        outlier_detection: None,
    })
}
