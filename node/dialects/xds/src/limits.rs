//! Bounds of the xDS server. They concern one server and may change with any release.

use std::time::Duration;

/// Open xDS streams.
pub const XDS_STREAMS_MAX: usize = 10_000;
/// Bytes of one request.
pub const XDS_REQUEST_BYTES_MAX: usize = 1 << 20;
/// Resources of one type that a stream subscribes to, or claims to have.
pub const SUBSCRIPTIONS_MAX: usize = 4_096;
/// Services that one gRPC client calls. The client chooses them, and the server builds resources for each.
pub const PROXYLESS_SERVICES_MAX: usize = 256;
/// Bytes of the name of a resource or of a client.
pub const XDS_NAME_BYTES_MAX: usize = 1_024;
/// Bytes that are kept of the text of a rejection.
pub const REJECTION_BYTES_MAX: usize = 2_048;
/// Warnings that are kept for one proxy.
pub const PROXY_WARNINGS_MAX: usize = 8;
/// Resources of one type that are kept only because a client's old routes may use them. Beyond this the
/// stream ends.
pub const RETIRED_RESOURCES_MAX: usize = 4_096;
/// Time in which a client must send its first request, and acknowledge or reject a response.
pub const XDS_SILENCE_MAX: Duration = Duration::from_mins(1);
/// Time after which a stream notices that its credential has expired, or that its server has lost the
/// cluster.
pub const XDS_RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Proxies in one page of their list.
pub const PROXIES_PAGE_MAX: usize = 200;
/// Callers that get a filter chain of their own at a sidecar for TCP: so many that intentions name, and so
/// many others. The rest share one chain.
pub const CALLER_CHAINS_MAX: usize = 256;
/// Time for which a caller keeps its filter chain after its last proxy has left the catalog. It may still
/// call while it shuts down.
pub const DEPARTED_CALLER_TIME_MAX: Duration = Duration::from_hours(1);
/// Streams with a refused credential whose requests are awaited at the same time. Of further ones, only the
/// requests that have arrived are read.
pub const REFUSED_STREAMS_MAX: usize = 256;
/// Time for which the requests of such a stream are read.
pub const REFUSED_STREAM_TIME_MAX: Duration = Duration::from_secs(1);
