//! Protobuf messages of Spine: the generated code, and functions that both clients and servers need.
//!
//! The definitions in `proto/spine` are the reference. They document the unit, the limits and the errors of
//! each message and field, and rustdoc shows the same comments here.
//!
//! The default feature `server` adds the generated servers and the protocols between Spine's servers. Without
//! it, the crate has the messages and clients of the native API.

pub mod framing;
pub mod loopback;
mod secret;
pub mod split;
mod unary;
pub mod version;

#[cfg(feature = "server")]
#[doc(hidden)]
pub use self::unary::ReceivedMessage;

/// The native API for clients, `spine.v1`.
pub mod v1 {
    #![allow(clippy::all, clippy::pedantic, missing_docs, unused_qualifications, unreachable_pub)]
    tonic::include_proto!("spine.v1");

    /// Encoded definitions, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/spine_v1.bin"));
}

/// Link to the policy or role with a name.
impl From<&str> for v1::ObjectLink {
    fn from(name: &str) -> Self {
        Self { id: String::new(), name: name.to_owned() }
    }
}

/// Protocols between the servers of one cluster.
#[cfg(feature = "server")]
pub mod internal {
    use std::fmt;

    /// Version 1 of these protocols.
    pub mod v1 {
        #![allow(clippy::all, clippy::pedantic, missing_docs, unused_qualifications, unreachable_pub)]
        tonic::include_proto!("spine.internal.v1");
    }

    /// Hides the credential.
    impl fmt::Debug for v1::Requester {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.debug_struct("Requester")
                .field("credential", &self.credential.as_ref().map(|_| ".."))
                .field("address", &self.address)
                .field("dialect", &self.dialect())
                .field("trace", &self.trace)
                .finish()
        }
    }
}
