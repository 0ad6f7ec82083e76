//! UDP socket that answers from the address that was asked.
//!
//! On `0.0.0.0` or `[::]`, the kernel chooses an answer's source address by the route to the client. If the
//! client has asked another address of the machine, it drops that answer. With `IP_PKTINFO` and
//! `IPV6_PKTINFO` (ip(7), ipv6(7)) the kernel tells the address of each datagram, and takes it for the
//! answer.

use std::{
    io::{self, IoSlice},
    mem::offset_of,
    net::{IpAddr, SocketAddr},
};

use libc::{c_int, cmsghdr, in_pktinfo, in6_pktinfo};
use socket_pktinfo::PktInfoUdpSocket;
use socket2::{Domain, MsgHdr, SockAddr, SockRef};
use tokio::{io::Interest, net::UdpSocket};

/// Start of the data in a control message.
const DATA: usize = size_of::<cmsghdr>();

/// UDP socket of a server or an agent.
#[derive(Debug)]
pub struct DatagramSocket {
    socket: UdpSocket,
    /// The same socket, if it has several addresses.
    of_all_addresses: Option<PktInfoUdpSocket>,
}

/// Sender of a datagram, and the address to which it sent that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatagramSender {
    /// Address of the sender.
    pub address: SocketAddr,
    /// `None` on a socket that has only one address.
    asked: Option<IpAddr>,
}

impl DatagramSocket {
    /// Binds an address.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let bound = PktInfoUdpSocket::new(Domain::for_address(address))?;
        bound.set_nonblocking(true)?;
        bound.bind(&address.into())?;
        let socket = UdpSocket::from_std(bound.try_clone_std()?)?;
        Ok(Self { socket, of_all_addresses: address.ip().is_unspecified().then_some(bound) })
    }

    /// Bound address.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Receives a datagram, and returns its length and its sender. None is lost if this is cancelled.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, DatagramSender)> {
        let Some(of_all_addresses) = &self.of_all_addresses else {
            let (length, address) = self.socket.recv_from(buffer).await?;
            return Ok((length, DatagramSender { address, asked: None }));
        };
        let received =
            self.socket.async_io(Interest::READABLE | Interest::ERROR, || of_all_addresses.recv(buffer));
        let (length, info) = received.await?;
        Ok((length, DatagramSender { address: info.addr_src, asked: Some(info.addr_dst) }))
    }

    /// Answers a datagram.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn send_to(&self, message: &[u8], to: DatagramSender) -> io::Result<usize> {
        let Some(asked) = to.asked else {
            return self.socket.send_to(message, to.address).await;
        };
        let send = || {
            let (address, buffers) = (SockAddr::from(to.address), [IoSlice::new(message)]);
            let control = control_with_source(asked);
            let header = MsgHdr::new().with_addr(&address).with_buffers(&buffers).with_control(&control);
            SockRef::from(&self.socket).sendmsg(&header, 0)
        };
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}

/// Control message that sets the source address. It names no interface, so the routes choose one.
fn control_with_source(source: IpAddr) -> Vec<u8> {
    let message = |level: c_int, kind: c_int, data_bytes: usize, at: usize, octets: &[u8]| {
        let mut control = vec![0; DATA + data_bytes];
        let mut put = |at: usize, bytes: &[u8]| control[at..at + bytes.len()].copy_from_slice(bytes);
        // The kernel's header begins with the length as a `size_t`.
        put(0, &(DATA + data_bytes).to_ne_bytes());
        put(offset_of!(cmsghdr, cmsg_level), &level.to_ne_bytes());
        put(offset_of!(cmsghdr, cmsg_type), &kind.to_ne_bytes());
        put(DATA + at, octets);
        control
    };
    match source {
        IpAddr::V4(source) => {
            let at = offset_of!(in_pktinfo, ipi_spec_dst);
            message(libc::IPPROTO_IP, libc::IP_PKTINFO, size_of::<in_pktinfo>(), at, &source.octets())
        }
        IpAddr::V6(source) => {
            let at = offset_of!(in6_pktinfo, ipi6_addr);
            message(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, size_of::<in6_pktinfo>(), at, &source.octets())
        }
    }
}
