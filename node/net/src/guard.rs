//! Restrictions on the targets of probes. Anyone who may register a check can make this server connect to an
//! address of their choice. Therefore the addresses that are worth an attack are denied: link-local ones, the
//! metadata services of clouds, which give out credentials, and Spine's own ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use ipnet::IpNet;

/// Metadata services that are not link-local: AWS over IPv6, Alibaba, Azure's wire server, Oracle's old one.
const METADATA: [IpAddr; 4] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0x0ec2, 0, 0, 0, 0, 0, 0x0254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
];

/// Decides which addresses probes may reach.
#[derive(Clone, Debug)]
pub struct Guard {
    allow: Option<Vec<IpNet>>,
    own_ports: BTreeSet<u16>,
    denies_loopback: bool,
    is_local: fn(IpAddr) -> bool,
}

/// Reason why probes may not reach an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The address is link-local.
    #[error("{0} is link-local, which probes may not reach")]
    LinkLocal(IpAddr),
    /// The address belongs to a cloud's metadata service.
    #[error("{0} is a cloud's metadata service, which probes may not reach")]
    Metadata(IpAddr),
    /// The address is a multicast or broadcast address.
    #[error("{0} is not the address of one machine")]
    NotUnicast(IpAddr),
    /// The address is one of this server's own ports.
    #[error("{0} is Spine's own port, which probes may not reach")]
    Own(SocketAddr),
    /// The address is this machine's loopback interface, and the check comes from another machine.
    #[error("{0} is the server's loopback interface, which a check from another machine may not reach")]
    Loopback(IpAddr),
    /// The address is in none of the allowed networks.
    #[error("{0} is not in a network that --probe-allow names")]
    NotAllowed(IpAddr),
}

impl Guard {
    /// Allows the networks of `allow`, or all networks if it is `None`. Some addresses are always denied,
    /// among them `own_ports` on this machine.
    pub fn new(allow: Option<Vec<IpNet>>, own_ports: impl IntoIterator<Item = u16>) -> Self {
        Self { allow, own_ports: own_ports.into_iter().collect(), denies_loopback: false, is_local }
    }

    /// Returns a guard that also denies the loopback interface.
    #[must_use]
    pub fn without_loopback(self) -> Self {
        Self { denies_loopback: true, ..self }
    }

    /// Checks whether a probe may connect to `address`.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check(&self, address: SocketAddr) -> Result<(), Denied> {
        // An IPv4-mapped IPv6 address counts as the IPv4 address.
        let ip = address.ip().to_canonical();
        let (link_local, other) = match ip {
            IpAddr::V4(ip) => (ip.is_link_local(), ip.is_multicast() || ip.is_broadcast()),
            IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.is_multicast()),
        };
        if link_local {
            return Err(Denied::LinkLocal(ip));
        }
        if METADATA.contains(&ip) {
            return Err(Denied::Metadata(ip));
        }
        if other {
            return Err(Denied::NotUnicast(ip));
        }
        if self.own_ports.contains(&address.port()) && (ip.is_unspecified() || (self.is_local)(ip)) {
            return Err(Denied::Own(address));
        }
        // A connection to the unspecified address arrives there too.
        if self.denies_loopback && (ip.is_loopback() || ip.is_unspecified()) {
            return Err(Denied::Loopback(ip));
        }
        match &self.allow {
            Some(allow) if !allow.iter().any(|network| network.contains(&ip)) => Err(Denied::NotAllowed(ip)),
            _ => Ok(()),
        }
    }
}

/// Returns true if the address belongs to this machine: a socket can only be bound to such an address.
#[expect(
    clippy::disallowed_methods,
    reason = "asks the machine about its addresses; nothing is sent or received"
)]
fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || std::net::UdpSocket::bind((ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(allow: Option<&[&str]>) -> Guard {
        let allow = allow.map(|allow| allow.iter().map(|network| network.parse().unwrap()).collect());
        Guard {
            is_local: |ip| ip.is_loopback() || ip == "10.0.0.5".parse::<IpAddr>().unwrap(),
            ..Guard::new(allow, [8500])
        }
    }

    fn check(guard: &Guard, address: &str) -> Result<(), Denied> {
        guard.check(address.parse().unwrap())
    }

    #[test]
    fn dangerous_addresses_are_denied_in_every_notation() {
        let guard = guard(None);
        for address in ["169.254.169.254:80", "[fe80::1]:80", "[::ffff:169.254.169.254]:80"] {
            assert!(matches!(check(&guard, address), Err(Denied::LinkLocal(_))), "{address}");
        }
        for address in ["[fd00:ec2::254]:80", "100.100.100.200:80", "168.63.129.16:32526"] {
            assert!(matches!(check(&guard, address), Err(Denied::Metadata(_))), "{address}");
        }
        for address in ["224.0.0.1:80", "255.255.255.255:80", "[ff02::1]:80"] {
            assert!(matches!(check(&guard, address), Err(Denied::NotUnicast(_))), "{address}");
        }
    }

    #[test]
    fn spines_own_ports_are_denied_on_this_machine_only() {
        let guard = guard(None);
        for address in
            ["127.0.0.1:8500", "127.9.9.9:8500", "[::1]:8500", "0.0.0.0:8500", "[::]:8500", "10.0.0.5:8500"]
        {
            assert!(matches!(check(&guard, address), Err(Denied::Own(_))), "{address}");
        }
        assert_eq!(check(&guard, "10.0.0.6:8500"), Ok(()));
        assert_eq!(check(&guard, "127.0.0.1:8501"), Ok(()));
    }

    #[test]
    fn the_loopback_interface_can_be_denied_in_every_notation() {
        let guard = guard(None).without_loopback();
        for address in
            ["127.0.0.1:80", "127.9.9.9:80", "[::1]:80", "[::ffff:127.0.0.1]:80", "0.0.0.0:80", "[::]:80"]
        {
            assert!(matches!(check(&guard, address), Err(Denied::Loopback(_))), "{address}");
        }
        assert_eq!(check(&guard, "10.0.0.5:80"), Ok(()));
    }

    #[test]
    fn an_allow_list_restricts_but_never_permits_denied_addresses() {
        let guard = guard(Some(&["10.0.0.0/8", "169.254.0.0/16"]));
        assert_eq!(check(&guard, "10.1.2.3:80"), Ok(()));
        assert!(matches!(check(&guard, "192.168.0.1:80"), Err(Denied::NotAllowed(_))));
        assert!(matches!(check(&guard, "169.254.169.254:80"), Err(Denied::LinkLocal(_))));
    }
}
