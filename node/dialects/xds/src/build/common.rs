//! Names, addresses, matchers and other small parts of resources.

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub(super) use spine_registry::reach::ip_of;

use crate::envoy::{
    Address, AggregatedConfigSource, ApiVersion, ConfigSource, DataSource, HeaderAppendAction, HeaderMatcher,
    HeaderValue, HeaderValueOption, RegexMatcher, SocketAddress, StringMatcher,
};

/// Characters that are escaped in names. Among them is the dot, at which Envoy splits the names of its
/// metrics.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Name of a cluster or of routes: `SERVICE[~SUBSET][@PORT]`. Names that begin with `@` are left for a
/// proxy's own resources.
pub(super) fn resource_name(service: &str, subset: &str, port: &str) -> String {
    let service = escaped(&service.to_ascii_lowercase());
    with_part(&with_part(&service, '~', subset), '@', port)
}

/// Appends a part to a name, unless it is empty.
pub(super) fn with_part(name: &str, separator: char, part: &str) -> String {
    if part.is_empty() { name.to_owned() } else { format!("{name}{separator}{}", escaped(part)) }
}

pub(super) fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// True if a protocol has requests, which can be routed. Any other one is TCP.
pub(crate) fn is_http(protocol: &str) -> bool {
    protocol == "http" || is_http2(protocol)
}

pub(super) fn is_http2(protocol: &str) -> bool {
    matches!(protocol, "http2" | "grpc")
}

pub(super) fn address(host: &impl ToString, port: u16) -> Address {
    Address {
        socket_address: Some(SocketAddress { address: host.to_string(), port_value: Some(port.into()) }),
    }
}

/// Source of resources that come on the same stream.
pub(super) fn same_stream() -> ConfigSource {
    ConfigSource { ads: Some(AggregatedConfigSource {}), resource_api_version: ApiVersion::V3.into() }
}

/// Converts a duration. Envoy rejects very long ones, so it is 68 years at most.
pub(super) fn duration(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i32::try_from(duration.as_secs()).unwrap_or(i32::MAX).into(),
        nanos: duration.subsec_nanos().cast_signed(),
    }
}

pub(super) fn millis(count: impl Into<u64>) -> prost_types::Duration {
    duration(Duration::from_millis(count.into()))
}

pub(super) fn inline(text: &str) -> DataSource {
    DataSource { inline_string: Some(text.into()), filename: None }
}

pub(super) fn file(path: &str) -> DataSource {
    DataSource { inline_string: None, filename: Some(path.into()) }
}

pub(super) fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

pub(super) fn exact(text: impl Into<String>) -> StringMatcher {
    StringMatcher { exact: Some(text.into()), ..Default::default() }
}

pub(super) fn header_present(name: &str) -> HeaderMatcher {
    HeaderMatcher { name: name.into(), present_match: Some(true), ..Default::default() }
}

/// Condition that a regular expression matches the whole value of a header.
pub(super) fn header_matching(name: &str, regex: String) -> HeaderMatcher {
    let matcher = StringMatcher { safe_regex: Some(RegexMatcher { regex }), ..Default::default() };
    HeaderMatcher { name: name.into(), string_match: Some(matcher), ..Default::default() }
}

/// Header that a proxy adds. The value is literal: in Envoy's `%…%` the author of a route could read the
/// environment of each caller's proxy, and so its credential.
pub(super) fn added_header(name: &str, value: &str, action: HeaderAppendAction) -> HeaderValueOption {
    HeaderValueOption {
        header: Some(HeaderValue { key: name.into(), value: value.replace('%', "%%") }),
        append_action: action.into(),
    }
}
