//! Search for the native API of servers that were named by the default port of another API.

use spine_client::Error;
use spine_server::config::defaults::{ETCD_PORT, GRPC_PORT, HTTP_PORT, PEER_PORT};

use super::Connection;
use crate::exit::is_not_serving;

/// Usual port of HTTPS.
const HTTPS_PORT: u16 = 8501;

/// Returns the same hosts with the default port of the native API, if that is served there and not at the
/// given ports. TLS is used for both or for neither, and no credential is sent.
pub(super) async fn find_native(connection: &Connection) -> Option<String> {
    let guess = with_native_ports(&connection.addr)?;
    if is_native(connection, &connection.addr).await {
        return None;
    }
    is_native(connection, &guess).await.then_some(guess)
}

/// Returns true if the native API is at one of the addresses, even if it refuses.
async fn is_native(connection: &Connection, addresses: &str) -> bool {
    let Ok(client) = connection.anonymous_builder_for(addresses).and_then(spine_client::Builder::build)
    else {
        return false;
    };
    match client.stale().members.list().await {
        Err(Error::Config(_)) => false,
        // A port without a word may be filtered, but a server that starts says so.
        Err(Error::Unreachable(reason)) => {
            reason.status().is_some() && is_not_serving(&Error::Unreachable(reason))
        }
        _ => true,
    }
}

/// Replaces the default ports of other APIs. `None` if there are none.
fn with_native_ports(addresses: &str) -> Option<String> {
    let replace = |address: &str| {
        let (host, port) = address.trim().trim_end_matches('/').rsplit_once(':')?;
        let is_bare_ipv6 = host.rsplit('/').next()?.contains(':') && !host.ends_with(']');
        let is_other = [HTTP_PORT, HTTPS_PORT, PEER_PORT, ETCD_PORT].contains(&port.parse().ok()?);
        (is_other && !is_bare_ipv6).then(|| format!("{host}:{GRPC_PORT}"))
    };
    let each = addresses.split(',').map(|address| replace(address).unwrap_or_else(|| address.to_owned()));
    Some(each.collect::<Vec<_>>().join(",")).filter(|replaced| replaced != addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_ports_of_other_apis_are_replaced() {
        let replaced = with_native_ports("https://a:8501/,b:8300,c:9000,[::1]:2379");
        assert_eq!(replaced.unwrap(), "https://a:8502,b:8502,c:9000,[::1]:8502");
        assert_eq!(with_native_ports("a,b:8502,fd00::8500"), None);
    }
}
