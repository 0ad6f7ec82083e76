//! HTTP clients for other systems, such as S3 and collectors of traces.
//!
//! Left to itself, reqwest takes the default crypto provider of the process, and panics without one. That
//! default belongs to the program that embeds a server, so each client gets its TLS from here.

use spine_net::ClientTls;

/// Creates the builder of a client with this TLS.
pub(crate) fn client_with(tls: ClientTls) -> reqwest::ClientBuilder {
    reqwest::Client::builder().tls_backend_preconfigured(tls.offering(&[]))
}
