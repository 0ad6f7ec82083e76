//! Ports and names that one command of a machine has at a time.

use std::{io, net::SocketAddr, os::unix::net::UnixListener};

use tokio::net::TcpSocket;

/// Mark that a command uses something. The system removes it when its process ends.
pub(crate) struct Claim {
    _socket: Option<UnixListener>,
}

impl Claim {
    /// Placeholder where there is nothing to claim.
    pub(crate) const NONE: Self = Self { _socket: None };

    /// Claims a name of up to 100 bytes. `None` while another process has it. Only Linux has claims.
    pub(crate) fn take(name: &str) -> Option<Self> {
        #[cfg(target_os = "linux")]
        {
            use std::os::{linux::net::SocketAddrExt, unix::net::SocketAddr};
            // Like a port, an abstract socket belongs to a network namespace.
            let name = SocketAddr::from_abstract_name(format!("spine {name}"));
            match name.and_then(|name| UnixListener::bind_addr(&name)) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
                bound => Some(Self { _socket: bound.ok() }),
            }
        }
        #[cfg(not(target_os = "linux"))]
        Some(Self::NONE)
    }
}

/// Binds a port as a server does, but takes no connection. Other errors are left to that server.
pub(crate) fn is_busy(address: SocketAddr) -> bool {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound = socket.and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(address)));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}
