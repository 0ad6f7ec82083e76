//! Identities of a cluster's servers, hosts and operators, and the invitations with which they join.
//!
//! ```text
//! Invitation ── Enroll ──► Identity ──► token ──► authority (operators)
//! ```
//!
//! An identity binds a role and a name to a key. Its token and its authority end with it. The core sees only
//! hashes of keys and secrets, and the cluster's CA in sealed form: the server that proposes a change has
//! verified signatures and certificates before.

mod change;
mod invitation;
mod keys;
mod rejection;
mod tables;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::tables::{ClusterKeys, IdentityKey};
pub use self::{
    change::{IdentityChange, Newcomer},
    invitation::Invitation,
    keys::{KeysChange, MemberKey, NewKeys, Recovery, Rotation, ServerKeys},
    rejection::IdentityRejection,
    tables::Identities,
};
pub use crate::query::{ClusterCaStatus, ClusterCaView, ListIdentities, ListInvitations};
use crate::{
    access::{Creator, CredentialId, RequestAuthor},
    command::GovernanceRowId,
    tagged::tagged_fields,
    time::WallTime,
};

tagged_fields! {
    /// Server, host or operator that has joined.
    pub Identity encoded as IdentityField {
        /// Role.
        role: IdentityRole => Role,
        /// Name, unique in its role without regard to case.
        name: Arc<str> => Name,
        /// Hash of its public key.
        key: KeyHash => Key,
        /// Accessor id of its token.
        token: Arc<str> => Token,
        /// Ids of the policies that its token was given.
        policies: Vec<Arc<str>> => Policies,
        /// Id of the invitation that it used. Empty if that isn't known.
        invitation: Arc<str> => Invitation,
        /// Time at which it joined.
        joined: WallTime => Joined,
        /// True if it is revoked. The row stays, so that its key is refused.
        is_revoked: bool => IsRevoked,
        /// Generation of the CA that has signed a server's certificate.
        ca_generation: u32 => CaGeneration,
        /// Name of the authority with which an operator signs grants.
        authority: Option<Arc<str>> => Authority,
        /// Data centre in which the rights of a host or an operator are worked out.
        datacenter: Arc<str> => Datacenter,
        /// True if another key had the name before. Without this row that key could return.
        has_predecessor: bool => HasPredecessor,
        /// Ways in which a server gets its keys. Since level 9, like the following.
        server_keys: Option<ServerKeys> => ServerKeys,
        /// Creator of the invitation that an operator used.
        inviter: Option<Creator> => Inviter,
        /// Earlier identities of an operator with this name, the oldest first.
        predecessors: Vec<Predecessor> => Predecessors,
        /// Names and prefixes of the services that a cluster gets.
        exports: Vec<Arc<str>> => Exports,
    }
}

/// Credentials of an operator's earlier identity, which audit records name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Accessor id of its token.
    pub token: Arc<str>,
    /// Name of its authority.
    pub authority: Option<Arc<str>>,
}

impl Identity {
    /// True if an author has used the token or a grant of this identity, or of a predecessor.
    pub fn is_behind(&self, author: &RequestAuthor) -> bool {
        let earlier = self.predecessors.iter().map(|earlier| (&earlier.token, &earlier.authority));
        earlier.chain([(&self.token, &self.authority)]).any(|(token, authority)| match &author.authority {
            Some(_) => author.authority == *authority,
            None => matches!(author.credentials.first(), Some(CredentialId::Token(used)) if used == token),
        })
    }
}

/// Role of an invitation or an identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IdentityRole {
    /// Server of the cluster.
    Server,
    /// Host with an agent.
    #[default]
    Host,
    /// Person or pipeline that uses the command line.
    Operator,
    /// Other cluster, which [imports](crate::link) services. Since level 9.
    Cluster,
}

impl IdentityRole {
    /// Name of the role in every API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Host => "host",
            Self::Operator => "operator",
            Self::Cluster => "cluster",
        }
    }

    /// Id of the identity with this role and a name, in events and audit records.
    pub(crate) fn row(self, name: &str) -> GovernanceRowId {
        GovernanceRowId::Identity(format!("{self}/{name}").into())
    }
}

impl fmt::Display for IdentityRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Hash of a public key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyHash(pub [u8; 32]);

/// Certificate authority of the cluster's servers and hosts. It isn't that of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCa {
    /// Number of the CA: 1 for the first one.
    pub generation: u32,
    /// Certificates and private key, sealed.
    pub sealed: Bytes,
}

/// First bytes of a hash or a key, in hexadecimal.
pub(crate) fn short_hex(bytes: &[u8], count: usize) -> String {
    crate::audit::to_hex(&bytes[..count.min(bytes.len())])
}
