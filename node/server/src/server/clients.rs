//! Fair use: limits for what each client takes of this server.
//!
//! | limit | counted for |
//! |---|---|
//! | requests in a second, and requests in progress | the credential, if the cluster asks for one and it is valid; otherwise the network address |
//! | connections | the network address, because a connection begins without a credential |
//!
//! Heartbeats, repeated registrations and renewals of leases are never refused: without them, a healthy
//! service would be removed or a lock lost. Other servers use another port, so their requests aren't limited
//! either. An address that has all its connections gets a few more on the HTTP ports, for these requests
//! only.

mod connections;
mod memory;
mod requests;
mod usage;

use std::{
    net::{IpAddr, Ipv6Addr},
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::{Body, Bytes};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

pub(super) use self::{
    connections::{Admission, ClientConnection, ClientConnections},
    memory::{ClientMemory, ConnectionMemory, has_priority},
    requests::ClientRequests,
};

/// Length of the prefix that a provider gives to one customer with IPv6, in bits.
const IPV6_PREFIX_BITS: u32 = 64;

/// Address by which a client is counted. A client with IPv6 has 2⁶⁴ addresses, so they count as one.
pub(super) fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => {
            let prefix = address.to_bits() & (u128::MAX << (128 - IPV6_PREFIX_BITS));
            Ipv6Addr::from_bits(prefix).into()
        }
    }
}

/// Body of a response with a guard that is dropped when the body has been sent, or the client is gone.
struct GuardedBody<G> {
    body: Body,
    _guard: G,
}

impl<G: Unpin> HttpBody for GuardedBody<G> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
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
