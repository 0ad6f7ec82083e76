//! Network under the control of the harness: hosts are network namespaces, and every packet between two of
//! them passes through this process.
//!
//! ```text
//!  n1: 10.77.0.1        n2: 10.77.0.2        clients: 10.77.0.100
//!    [tun] ---+           [tun] ---+           [tun] ---+
//!             +---------- switch: may x send to y? -----+
//! ```
//!
//! [`Network`] creates the hosts. [`switch`] is the thread that moves packets between their TUN devices, by
//! the rules in [`matrix`]. [`partition`] lists the directions that a partition of each kind cuts. A dropped
//! packet disappears without a reply, as on a real network: no route is removed, and no port is closed.
//!
//! The harness itself is the host `clients`, in the namespace in which it runs
//! ([`spine_testbed::namespace`]). Its sockets reach the servers by their addresses, and the rules apply to
//! its packets too.

mod host;
pub mod matrix;
pub mod partition;
mod switch;

use std::{fmt, io, net::Ipv4Addr};

use host::Namespace;
pub use matrix::{Counts, Direction, Link, Matrix};
pub use partition::Partition;
use switch::Switch;

/// Number of a server under test: 1 is `n1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node(pub u8);

impl Node {
    /// Returns the first `count` servers.
    pub fn first(count: u8) -> impl Iterator<Item = Self> {
        (1..=count).map(Self)
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// Host with its own address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Host {
    /// A server under test.
    Node(Node),
    /// The harness: its clients, and the instances that the servers probe.
    Clients,
}

impl Host {
    /// Returns its address.
    pub const fn address(self) -> Ipv4Addr {
        let last = match self {
            Self::Node(Node(number)) => number,
            Self::Clients => CLIENTS,
        };
        Ipv4Addr::new(10, 77, 0, last)
    }

    /// Returns the address that it has after [`Network::change_address`].
    const fn second_address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.address().to_bits() + CLIENTS as u32)
    }

    /// Returns the host that has this address. A server with this number need not exist.
    pub const fn at(address: Ipv4Addr) -> Option<Self> {
        match address.octets() {
            [10, 77, 0, CLIENTS] => Some(Self::Clients),
            [10, 77, 0, number] if number > 0 && number < CLIENTS => Some(Self::Node(Node(number))),
            _ => None,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Clients => f.write_str("clients"),
        }
    }
}

/// Last byte of the clients' address, greater than that of every server.
const CLIENTS: u8 = 100;

/// Hosts, and the switch between them. Dropping it removes all of them.
#[derive(Debug)]
pub struct Network {
    hosts: Vec<(Host, Namespace)>,
    matrix: Matrix,
    _switch: Switch,
}

impl Network {
    /// Creates hosts for `nodes` servers and for the clients. `seed` decides which packets a lossy link
    /// drops.
    ///
    /// The calling thread's own network namespace becomes the host `clients`. It must not be that of the
    /// machine.
    ///
    /// # Errors
    /// The user isn't root, or `/dev/net/tun` or the program `ip` is missing.
    pub fn start(nodes: u8, seed: u64) -> io::Result<Self> {
        let mut hosts = vec![(Host::Clients, Namespace::own()?)];
        for host in Node::first(nodes).map(Host::Node) {
            hosts.push((host, Namespace::fresh()?));
        }
        let mut ports = Vec::new();
        for (host, namespace) in &hosts {
            ports.push((*host, namespace.attach(host.address())?));
        }
        let matrix = Matrix::default();
        let switch = Switch::start(ports, matrix.clone(), seed)?;
        Ok(Self { hosts, matrix, _switch: switch })
    }

    /// Returns the rules that the switch follows, with its counts.
    pub fn matrix(&self) -> &Matrix {
        &self.matrix
    }

    /// Runs `work` on a thread in the network of a host. Sockets that it opens and processes that it starts
    /// belong to that host for as long as they live.
    ///
    /// # Errors
    /// The host doesn't exist.
    pub fn inside<T: Send>(&self, host: Host, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        self.namespace(host)?.inside(work)
    }

    /// Gives a running host the other of its two addresses, as DHCP may. Packets to the old one are dropped.
    ///
    /// # Errors
    /// The host doesn't exist, or the program `ip` fails.
    pub fn change_address(&self, host: Host) -> io::Result<()> {
        let old = self.matrix.address(host);
        self.matrix.change_address(host);
        self.namespace(host)?.replace_address(old, self.matrix.address(host))
    }

    fn namespace(&self, host: Host) -> io::Result<&Namespace> {
        let found = self.hosts.iter().find(|(known, _)| *known == host).map(|(_, namespace)| namespace);
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no host {host}")))
    }
}

#[cfg(test)]
mod tests {
    use super::{Host, Node};

    #[test]
    fn an_address_tells_whose_it_is() {
        for host in Node::first(5).map(Host::Node).chain([Host::Clients]) {
            assert_eq!(Host::at(host.address()), Some(host));
        }
        assert_eq!(Host::at("10.77.0.0".parse().unwrap()), None);
        assert_eq!(Host::at("10.77.1.1".parse().unwrap()), None);
    }
}
