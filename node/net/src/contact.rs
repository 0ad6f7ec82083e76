//! Asks the kernel whether the machine at the other end of a connection acknowledges what it is sent.
//!
//! A kernel acknowledges also while its program is paused, and closes the connections of one that has ended. So only a
//! machine that is off, or cut off, leaves an open connection without acknowledgements.
//!
//! The other socket option that needs a call of `libc` is here too.

use std::time::Duration;

use crate::Descriptor;

/// Recent traffic from the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Time since its last packet.
    pub silence: Duration,
    /// Repeated packets and probes that it has left unanswered since. The machine of a paused program is probed less and
    /// less often once its buffer is full, so a long silence alone proves nothing.
    pub unanswered: u8,
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no crate of the workspace reads TCP_INFO")]
impl Descriptor {
    /// Contact on this TCP socket. `None` if the number is that of another file.
    pub fn contact(self) -> Option<Contact> {
        // The fields up to `tcpi_last_ack_recv` are the same in all kernels: 8 single bytes, then numbers of 4 bytes.
        const RETRANSMITS: usize = 2;
        const PROBES: usize = 3;
        const LAST_DATA_RECV: usize = 13;
        const LAST_ACK_RECV: usize = 14;
        let mut info = [0_u32; LAST_ACK_RECV + 1];
        let mut length = libc::socklen_t::try_from(size_of_val(&info)).ok()?;
        let socket = i32::try_from(self.0).ok()?;
        // SAFETY: the kernel writes at most `length` bytes, and any bytes are valid numbers.
        let status = unsafe {
            libc::getsockopt(
                socket,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                info.as_mut_ptr().cast(),
                &raw mut length,
            )
        };
        let counts = info[0].to_ne_bytes();
        (status == 0).then(|| Contact {
            silence: Duration::from_millis(info[LAST_DATA_RECV].min(info[LAST_ACK_RECV]).into()),
            unanswered: counts[RETRANSMITS].saturating_add(counts[PROBES]),
        })
    }

    /// Makes the kernel probe the other end each second while nothing else is sent. It gives up after two minutes, so
    /// the usual timeouts still end the connection first.
    pub fn probe_while_idle(self) {
        let Ok(socket) = i32::try_from(self.0) else { return };
        let options: [(_, _, i32); 4] = [
            (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, 1),
            (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 1),
            (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 120),
            (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
        ];
        for (level, name, value) in options {
            // SAFETY: the kernel reads the 4 bytes of `value`. After a failure the contact only shows less.
            unsafe { libc::setsockopt(socket, level, name, (&raw const value).cast(), 4) };
        }
    }
}

/// Makes an IPv6 socket send from a stable address, and not from a temporary one (RFC 5014).
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no crate of the workspace sets IPV6_ADDR_PREFERENCES")]
pub fn prefer_stable_address(socket: &impl std::os::fd::AsRawFd) {
    let (level, name, value) =
        (libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, libc::IPV6_PREFER_SRC_PUBLIC);
    // SAFETY: the kernel reads the 4 bytes of `value`. It refuses the option for IPv4, which has no such addresses.
    unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), 4) };
}

/// Only Linux is asked.
#[cfg(not(target_os = "linux"))]
pub fn prefer_stable_address(_: &impl std::os::fd::AsRawFd) {}

#[cfg(not(target_os = "linux"))]
impl Descriptor {
    /// Only Linux is asked.
    pub fn contact(self) -> Option<Contact> {
        None
    }

    /// Only Linux is asked.
    pub fn probe_while_idle(self) {}
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "only a real socket has a kernel")]
    fn a_peer_that_reads_nothing_still_acknowledges() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut socket, _) = listener.accept().unwrap();
        Descriptor::of(&socket).probe_while_idle();
        assert!(socket2::SockRef::from(&socket).keepalive().unwrap());
        socket.write_all(b"beat").unwrap();
        let contact = Descriptor::of(&socket).contact().unwrap();
        assert!(contact.unanswered == 0 && contact.silence < Duration::from_mins(1), "{contact:?}");
        assert_eq!(Descriptor::of(&std::io::pipe().unwrap().0).contact(), None);
    }
}
