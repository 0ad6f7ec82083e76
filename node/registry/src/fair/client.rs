//! Names under which the work of clients is counted.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use spine_core::{State, access::CredentialId};

use crate::{
    access::{AccessControl, Sender},
    registry::{Context, Registry},
};

/// Length of the prefix that a provider gives to one customer with IPv6, in bits.
const IPV6_PREFIX_BITS: u32 = 64;

/// Client whose requests are counted together. Neither an invented token nor a further connection makes
/// another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Client {
    /// The servers themselves, with the results of their probes.
    Cluster,
    /// Holder of a valid credential, if the cluster asks for one.
    Credential(CredentialId),
    /// Clients at a network address, without a valid credential.
    Address(IpAddr),
    /// Clients of the Unix socket or in the server's process, without a valid credential.
    Local,
    /// All clients that are beyond the size of a table.
    Others,
}

impl Client {
    /// Client of the request with this context. Never waits.
    pub fn of(registry: &dyn Registry, cx: &Context) -> Self {
        Self::of_sender(registry.access(), &registry.hub().newest(), cx.into())
    }

    /// Client under which a sender counts in `state`.
    pub fn of_sender(access: &AccessControl, state: &State, sender: Sender<'_>) -> Self {
        if sender.dialect.is_cluster() {
            return Self::Cluster;
        }
        if let Some(id) = access.credential_id(state, sender) {
            return Self::Credential(id);
        }
        let address = sender.peer.and_then(|peer| peer.parse::<SocketAddr>().ok());
        address.map_or(Self::Local, |address| Self::Address(counted_address(address.ip())))
    }
}

/// The name for operators. A credential has the id that the audit trail shows, which is no secret.
impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("servers"),
            Self::Credential(id) => f.write_str(&id.readable()),
            Self::Address(IpAddr::V4(address)) => address.fmt(f),
            Self::Address(IpAddr::V6(network)) => write!(f, "{network}/{IPV6_PREFIX_BITS}"),
            Self::Local => f.write_str("local"),
            Self::Others => f.write_str("others"),
        }
    }
}

/// Address by which a client is counted. A client with IPv6 has 2⁶⁴ addresses, so they count as one.
pub fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => {
            let prefix = address.to_bits() & (u128::MAX << (128 - IPV6_PREFIX_BITS));
            Ipv6Addr::from_bits(prefix).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_ipv6_counts_as_one_client() {
        let counted = |address: &str| counted_address(address.parse().unwrap()).to_string();
        assert_eq!(counted("10.0.0.7"), "10.0.0.7");
        assert_eq!(counted("::ffff:10.0.0.7"), "10.0.0.7");
        assert_eq!(counted("2001:db8:1:2:3::4"), "2001:db8:1:2::");
    }
}
