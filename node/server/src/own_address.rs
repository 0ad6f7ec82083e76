//! Address of this machine, as other machines reach it.

#![expect(clippy::disallowed_methods, reason = "asks the machine about its addresses")]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Source address of packets to `other`, but no temporary one of IPv6. No packet is sent: connecting a UDP socket is
/// enough to select it.
pub fn towards(other: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    spine_net::prefer_stable_address(&socket);
    socket.connect((other, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Source address of packets that take the default route, in the family of `like`.
pub(crate) fn by_default_route(like: IpAddr) -> Option<IpAddr> {
    // Addresses reserved for documentation. They are routed like any other.
    towards(match like {
        IpAddr::V4(_) => Ipv4Addr::new(192, 0, 2, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    })
}

/// Address under which other machines probably reach this one. `other` is one of them.
pub fn find(other: Option<IpAddr>) -> Option<IpAddr> {
    let found = other.and_then(towards).or_else(|| by_default_route(Ipv4Addr::UNSPECIFIED.into()));
    found.or_else(only_one).or_else(|| by_default_route(Ipv6Addr::UNSPECIFIED.into()))
}

/// True if the system says that an address isn't one of this machine.
pub fn is_missing(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// IPv4 address of a machine that has exactly one besides those of the loopback interface.
pub(crate) fn only_one() -> Option<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().ok()?;
    let mut addresses =
        interfaces.iter().map(if_addrs::Interface::ip).filter(|ip| ip.is_ipv4() && !ip.is_loopback());
    addresses.next().filter(|_| addresses.next().is_none())
}
