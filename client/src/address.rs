//! Addresses of servers as people write them: `HOST`, `HOST:PORT`, or either behind a scheme.

use std::net::{IpAddr, Ipv6Addr};

use crate::tls;

/// Default port of the native API.
pub(crate) const PORT: u16 = 8502;

/// Scheme of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    Plain,
    Secure,
}

impl Scheme {
    /// First scheme in a list of addresses. It holds for all of them.
    pub(crate) fn of(addresses: &str) -> Option<Self> {
        addresses.split(',').find_map(|address| {
            let has = |schemes: &[&str]| schemes.iter().any(|scheme| address.trim().starts_with(scheme));
            has(tls::SECURE).then_some(Self::Secure).or(has(tls::PLAIN).then_some(Self::Plain))
        })
    }

    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Plain => "http://",
            Self::Secure => "https://",
        }
    }
}

/// Host of an address, in lower case.
pub(crate) fn host(written: &str) -> Option<String> {
    Some(host_and_port(written.trim())?.rsplit_once(':')?.0.to_ascii_lowercase())
}

/// Returns true if connections to an address stay on this machine. No name is looked up, because its answer may change.
pub(crate) fn is_local(written: &str) -> bool {
    host(written).is_some_and(|host| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        Err(_) => host == "localhost",
    })
}

/// Normalizes an address, with or without a scheme and a port, to `HOST:PORT`.
pub(crate) fn host_and_port(written: &str) -> Option<String> {
    let mut schemes = tls::PLAIN.iter().chain(tls::SECURE);
    let address = schemes.find_map(|scheme| written.strip_prefix(scheme));
    let address = address.unwrap_or(written);
    let address = address.strip_suffix('/').unwrap_or(address);
    if address.is_empty() || address.contains('/') {
        return None;
    }
    if address.parse::<Ipv6Addr>().is_ok() {
        return Some(format!("[{address}]:{PORT}"));
    }
    match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => {
            let is_address = !host.is_empty() && port.parse::<u16>().is_ok();
            is_address.then(|| address.to_owned())
        }
        _ => Some(format!("{address}:{PORT}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        for (written, address) in [
            ("a:1", Some("a:1")),
            ("http://a:1", Some("a:1")),
            ("http://a:1/", Some("a:1")),
            ("grpc://a", Some("a:8502")),
            ("https://a:1", Some("a:1")),
            ("a", Some("a:8502")),
            ("::1", Some("[::1]:8502")),
            ("[::1]", Some("[::1]:8502")),
            ("[::1]:1", Some("[::1]:1")),
            ("a:port", None),
            (":8502", None),
            ("a:1/v1", None),
            ("", None),
        ] {
            assert_eq!(host_and_port(written).as_deref(), address, "{written:?}");
        }
    }
}
