//! Addresses of servers, and the order in which a host prefers them. Nothing here blocks.

use std::{cmp::Reverse, fmt, net::IpAddr, str::FromStr};

use sha2::{Digest, Sha256};
use spine_consul::host::ServerEntry;
use spine_core::NodeName;
use spine_server::config::{HostPort, defaults};

use crate::limits::AGENT_SERVERS_MAX;

/// HTTP address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerAddress {
    /// True if the connection uses TLS.
    pub(crate) tls: bool,
    pub(crate) at: HostPort,
}

impl FromStr for ServerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().trim_end_matches('/');
        let (tls, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            Some((scheme, _)) => return Err(format!("servers speak http and https, not {scheme}")),
            None => (false, text),
        };
        Ok(Self { tls, at: with_port(rest, defaults::HTTP_PORT)? })
    }
}

/// Parses `HOST` or `HOST:PORT`.
pub(crate) fn with_port(text: &str, port: u16) -> Result<HostPort, String> {
    let has_port = text.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    let full = match text {
        _ if has_port => text.to_owned(),
        _ if text.contains(':') && !text.starts_with('[') => format!("[{text}]:{port}"),
        _ => format!("{text}:{port}"),
    };
    full.parse().map_err(|_| format!("{text:?} is not HOST or HOST:PORT"))
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https://" } else { "" };
        write!(f, "{scheme}{}", self.at)
    }
}

/// Servers in the order in which a host tries them: the members, and then the rest of `--join`.
///
/// Each host ranks them by a hash with its own name. So hosts spread evenly, and when a server comes or goes,
/// only its share of them moves.
pub(super) fn ranked(
    host: &NodeName,
    joined: &[ServerAddress],
    members: &[ServerEntry],
) -> Vec<ServerAddress> {
    let rank = |server: &ServerAddress| Reverse(Sha256::digest(format!("{host} {server}")));
    let mut ranked: Vec<_> = members.iter().filter_map(|member| of_member(joined, member)).collect();
    ranked.truncate(AGENT_SERVERS_MAX);
    ranked.sort_by_cached_key(rank);
    let mut others: Vec<_> = joined.iter().filter(|server| !ranked.contains(server)).cloned().collect();
    others.sort_by_cached_key(rank);
    ranked.extend(others);
    ranked.dedup();
    ranked
}

/// Address of a member's HTTP API. An agent that joins with TLS sends no token without it.
pub(super) fn of_member(joined: &[ServerAddress], member: &ServerEntry) -> Option<ServerAddress> {
    let tls = joined.iter().any(|server| server.tls);
    usable(joined, if tls { &member.https } else { &member.http })
}

/// A server's loopback address leads to that server only on its own machine.
pub(super) fn usable(joined: &[ServerAddress], advertised: &str) -> Option<ServerAddress> {
    let at: HostPort = advertised.parse().ok()?;
    let is_near = joined.iter().any(|server| server.at.is_loopback());
    (is_near || !at.is_loopback()).then(|| ServerAddress { tls: joined.iter().any(|server| server.tls), at })
}

/// True if a loopback address may lead to a listener of this machine. Others of `127.0.0.0/8` are other listeners.
pub(super) fn leads_to(address: &HostPort, listener: &HostPort) -> bool {
    let ip = |at: &HostPort| at.host.parse::<IpAddr>().ok();
    let is_other =
        ip(address).zip(ip(listener)).is_some_and(|(to, bound)| to != bound && !bound.is_unspecified());
    address.is_loopback() && address.port == listener.port && !is_other
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::limits::AGENT_SERVERS_MAX;

    fn server(text: &str) -> Option<String> {
        text.parse::<ServerAddress>().ok().map(|server| server.to_string())
    }

    #[test]
    fn a_server_is_a_host_with_or_without_scheme_and_port() {
        let cases = [
            ("s1", "s1:8500"),
            ("10.0.0.1:80", "10.0.0.1:80"),
            ("http://s1", "s1:8500"),
            ("https://s1:8501/", "https://s1:8501"),
            ("fd00::1", "[fd00::1]:8500"),
            ("[fd00::1]", "[fd00::1]:8500"),
            ("[fd00::1]:80", "[fd00::1]:80"),
        ];
        for (given, shown) in cases {
            assert_eq!(server(given).as_deref(), Some(shown), "{given}");
        }
        for wrong in ["", "s1:http", "ftp://s1", "s1/v1", "https://"] {
            assert_eq!(server(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_server_at_another_loopback_address_is_not_the_agent_itself() {
        for (address, listener, is_own) in [
            ("127.0.0.1:8500", "127.0.0.1:8500", true),
            ("127.0.0.1:8500", "localhost:8500", true),
            ("127.0.0.12:8500", "0.0.0.0:8500", true),
            ("127.0.0.12:8500", "127.0.0.29:8500", false),
            ("127.0.0.1:8501", "127.0.0.1:8500", false),
        ] {
            assert_eq!(
                leads_to(&address.parse().unwrap(), &listener.parse().unwrap()),
                is_own,
                "{address} {listener}"
            );
        }
    }

    fn member(http: &str, https: &str) -> ServerEntry {
        ServerEntry { name: http.into(), http: http.into(), https: https.into(), grpc: "".into() }
    }

    fn order(host: &str, joined: &str, members: &[ServerEntry]) -> Vec<String> {
        let ranked = ranked(&NodeName::parse(host).unwrap(), &[joined.parse().unwrap()], members);
        ranked.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn hosts_spread_evenly_and_only_those_of_a_removed_server_move() {
        let members = ["a:1", "b:1", "c:1"].map(|http| member(http, ""));
        let mut hosts = BTreeMap::<_, usize>::new();
        for host in (0..900).map(|number| format!("web{number}")) {
            let (before, after) = (order(&host, "lb", &members), order(&host, "lb", &members[1..]));
            assert_eq!(before[3], "lb:8500");
            assert!(before[0] == "a:1" || before[0] == after[0]);
            *hosts.entry(before[0].clone()).or_default() += 1;
        }
        assert!(hosts.values().all(|count| (250..350).contains(count)), "{hosts:?}");
    }

    #[test]
    fn learned_addresses_keep_tls_and_lead_to_their_server() {
        let members = [member("127.0.0.1:8500", "10.0.0.1:8501"), member("", "")];
        assert_eq!(order("h", "https://s:8501", &members), ["https://10.0.0.1:8501", "https://s:8501"]);
        assert_eq!(order("h", "s", &members), ["s:8500"]);
        assert_eq!(order("h", "localhost", &members), ["127.0.0.1:8500", "localhost:8500"]);
        let many: Vec<_> =
            (0..2 * AGENT_SERVERS_MAX).map(|number| member(&format!("s{number}:1"), "")).collect();
        assert_eq!(order("h", "s", &many).len(), AGENT_SERVERS_MAX + 1);
    }
}
