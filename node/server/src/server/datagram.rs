//! UDP socket that answers from the address that was asked.
//!
//! On `0.0.0.0` or `[::]`, the kernel chooses an answer's source address by the route to the client. If the
//! client has asked another address of the machine, it drops that answer. With `IP_PKTINFO` and `IPV6_PKTINFO`
//! (ip(7), ipv6(7)) the kernel tells the address of each datagram, and takes it for the answer. Neither rustix
//! nor socket2 has these options, so there are two `unsafe` expressions here.

use std::{
    io::{self, IoSlice},
    mem::{MaybeUninit, offset_of},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::AsRawFd,
};

use libc::{c_int, cmsghdr, in_pktinfo, in6_pktinfo};
use socket2::{MaybeUninitSlice, MsgHdr, MsgHdrMut, SockAddr, SockRef};
use tokio::{io::Interest, net::UdpSocket};

/// Room for a control message with the information about a packet.
const CONTROL_BYTES: usize = 64;
/// Start of the data in a control message.
const DATA: usize = size_of::<cmsghdr>();

/// UDP socket of a server.
#[derive(Debug)]
pub struct DatagramSocket(UdpSocket);

/// Sender of a datagram, and the address to which it sent that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatagramSender {
    /// Address of the sender.
    pub address: SocketAddr,
    /// `None` on a socket that has only one address.
    asked: Option<IpAddr>,
}

impl DatagramSocket {
    /// Takes a bound socket.
    ///
    /// # Errors
    /// The kernel refuses to tell the addresses of datagrams.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        match socket.local_addr()?.ip() {
            bound if !bound.is_unspecified() => {}
            IpAddr::V4(_) => enable(&socket, libc::IPPROTO_IP, libc::IP_PKTINFO)?,
            IpAddr::V6(_) => enable(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO)?,
        }
        Ok(Self(socket))
    }

    /// Bound address.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Receives a datagram, and returns its length and its sender. None is lost if this is cancelled.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, DatagramSender)> {
        self.0.async_io(Interest::READABLE | Interest::ERROR, || receive(&self.0, buffer)).await
    }

    /// Answers a datagram.
    ///
    /// # Errors
    /// Those of the operating system.
    pub async fn send_to(&self, message: &[u8], to: DatagramSender) -> io::Result<usize> {
        let Some(asked) = to.asked else {
            return self.0.send_to(message, to.address).await;
        };
        let send = || {
            let (address, buffers) = (SockAddr::from(to.address), [IoSlice::new(message)]);
            let control = control_with_source(asked);
            let header = MsgHdr::new().with_addr(&address).with_buffers(&buffers).with_control(&control);
            SockRef::from(&self.0).sendmsg(&header, 0)
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

#[expect(unsafe_code, reason = "no crate that the server has offers these options")]
fn enable(socket: &UdpSocket, level: c_int, option: c_int) -> io::Result<()> {
    let on: c_int = 1;
    let length = libc::socklen_t::try_from(size_of_val(&on)).map_err(io::Error::other)?;
    // SAFETY: the socket is open, and the kernel only reads `length` bytes of `on` during the call.
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const on).cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, DatagramSender)> {
    #[expect(unsafe_code, reason = "socket2 receives only into buffers of this type")]
    fn for_kernel(bytes: &mut [u8]) -> &mut [MaybeUninit<u8>] {
        // SAFETY: both types have the same layout. Only `recvmsg` writes to the result, and it leaves no byte
        // uninitialized.
        unsafe { &mut *(std::ptr::from_mut(bytes) as *mut [MaybeUninit<u8>]) }
    }
    // The longer kind of address, so that there is room for both.
    let mut sender = SockAddr::from(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)));
    let mut control = [0; CONTROL_BYTES];
    let mut buffers = [MaybeUninitSlice::new(for_kernel(buffer))];
    let header = MsgHdrMut::new().with_addr(&mut sender).with_buffers(&mut buffers);
    let length = SockRef::from(socket).recvmsg(&mut header.with_control(for_kernel(&mut control)), 0)?;
    let address = sender.as_socket().ok_or_else(|| io::Error::other("a datagram has no sender"))?;
    Ok((length, DatagramSender { address, asked: asked_address(&control) }))
}

/// Local address in a received control message. No other kind of them is enabled.
fn asked_address(control: &[u8]) -> Option<IpAddr> {
    let number = |at: usize| control[at..].first_chunk().copied().map(c_int::from_ne_bytes);
    match (number(offset_of!(cmsghdr, cmsg_level))?, number(offset_of!(cmsghdr, cmsg_type))?) {
        (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
            let octets = control[DATA + offset_of!(in_pktinfo, ipi_spec_dst)..].first_chunk::<4>()?;
            Some((*octets).into())
        }
        (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
            let octets = control[DATA + offset_of!(in6_pktinfo, ipi6_addr)..].first_chunk::<16>()?;
            Some((*octets).into())
        }
        _ => None,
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
