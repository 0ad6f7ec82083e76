//! Messages and clients of etcd's v3 API. Packages, names and numbers are etcd's, because its clients rely on
//! them.

#![allow(
    missing_docs,
    unused_qualifications,
    elided_lifetimes_in_paths,
    clippy::all,
    clippy::pedantic,
    reason = "generated code"
)]

/// Encoded `FileDescriptorSet` of all services.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));

/// Keys, watches, leases, members, maintenance and authentication.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// Keys and their changes.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Permissions.
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// Locks.
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// Elections.
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}
