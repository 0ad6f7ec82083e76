//! Identities of a cluster's servers, hosts and operators, as each of them keeps its own.
//!
//! ```text
//!  FoundingSecret ──► ClusterAuthority ── signs ──► certificates of servers and hosts
//!                            ▲ fingerprint
//!  newcomer ── Invitation ───┘──► enroll ──► IdentityDirectory ──► renew
//! ```
//!
//! A newcomer makes its private key and the secret of its token itself, and sends neither. The rules that say
//! who may join are in `spine-core`, and the answering side is in `spine-server`.
//!
//! Servers, agents and the command line use this crate.

mod authority;
mod connection;
mod development;
mod directory;
mod enrollment;
mod founding;
mod invitation;
mod key;
mod lineage;
mod link;
mod private_file;
mod recovery;
mod wrapping;
pub mod x509;

pub use self::{
    authority::{ClusterAuthority, HostCertificate, RestoreTerms, renewal_time},
    development::{Authority, IssuedCertificate},
    directory::IdentityDirectory,
    enrollment::{
        Enrolled, describe, describe_unverified, enroll, enroll_server, grpc_addresses, renew,
        renew_or_enroll,
    },
    founding::FoundingSecret,
    invitation::{Fingerprint, Invitation, InvitationSecret, Role},
    key::{IdentityKey, key_hash, verify_proof},
    link::LinkIdentity,
    private_file::{PrivateDraft, update_private, write_private},
    recovery::{RecoveryFile, RecoveryKey},
    wrapping::{WrappingKey, wrap},
};

/// Beginning of the common name of each cluster's CA.
pub const CA_NAME: &str = "Spine cluster CA";

/// Error of a step towards an identity.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An invitation, a founding secret or a stored file is damaged or of the wrong kind.
    #[error("{0}")]
    Malformed(String),
    /// A file can't be read or written.
    #[error("can't use {}: {source}", .path.display())]
    File {
        /// Path of the file.
        path: std::path::PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// No server has answered. A later attempt may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// The servers have the certificate of another CA. They were told nothing.
    #[error("{0}")]
    OtherCluster(String),
    /// The server at this address speaks no TLS, so it has no identity.
    #[error("{0} speaks no TLS on this port; give the gRPC port of a server that `spine init` has set up")]
    PlainText(String),
    /// The cluster has refused.
    #[error("{0}")]
    Refused(String),
    /// A key or a certificate can't be made.
    #[error("can't make a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

impl Error {
    /// Returns true if a later attempt may succeed without any change.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Unreachable(_))
    }
}

/// Checksum of a stored text, in hexadecimal.
pub fn checksum(text: &str) -> String {
    hex::encode(&sha256(text.as_bytes())[..8])
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes)
        .expect("the operating system has random numbers");
    bytes
}

/// Derives the key for one purpose from a secret.
fn derive(seed: &[u8; 32], purpose: &str) -> [u8; 32] {
    let tag = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, seed), purpose.as_bytes());
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Removes what an editor or a shell adds around a secret: a byte-order mark, blanks and line ends.
fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}
