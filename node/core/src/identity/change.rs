//! Changes of invitations, identities and the cluster's CA, with what holds for them in every state.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClusterCa, IdentityRole, Invitation, KeyHash, KeysChange};
use crate::{
    access::SecretHash,
    command::ResealedKey,
    id::check_name,
    limits,
    link::check_patterns,
    outcome::Rejection,
    time::WallTime,
    validate::{check_count, check_size},
};

/// Change of an invitation, an identity or the cluster's CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityChange {
    /// Store an invitation. Storing it again changes nothing.
    Invite(Invitation),
    /// End an invitation, by id. Those that have joined with it stay.
    RevokeInvitation(Arc<str>),
    /// End the identity of a host or an operator, with its token and its authority.
    Revoke {
        /// Role of the identity.
        role: IdentityRole,
        /// Name of the identity.
        name: Arc<str>,
    },
    /// Store the first CA, or a later one.
    SetCa(ClusterCa),
    /// Use an invitation.
    Enroll {
        /// Hash of the invitation's secret.
        invitation: SecretHash,
        /// Newcomer that has presented the secret.
        newcomer: Newcomer,
    },
    /// Record a host again whose certificate the server has verified.
    Return {
        /// Host.
        newcomer: Newcomer,
        /// Ids of the policies that its certificate names.
        policies: Vec<Arc<str>>,
    },
    /// Record a running member. It sends this itself, once it is among the members: the removal of an earlier
    /// member of its name would revoke it.
    RegisterServer {
        /// Server.
        newcomer: Newcomer,
        /// Generation of the CA that has signed its certificate.
        ca_generation: u32,
    },
    /// Replace the sealed form of the CA after a new sealing key. The id is its generation, as text.
    ResealCa(ResealedKey),
    /// Change the cluster's keys.
    Keys(KeysChange),
    /// End the identity of an operator, except for some of its grants. After its end, this keeps further ones.
    RevokeOperator {
        /// Name of the operator.
        name: Arc<str>,
        /// Ids of the first blocks of the grants that stay valid.
        kept_grants: Vec<Bytes>,
    },
    /// Replace the services that another cluster gets.
    Export {
        /// Name of the cluster.
        name: Arc<str>,
        /// Names and prefixes of the services.
        services: Vec<Arc<str>>,
    },
}

/// Server, host or operator that has proved to have a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    /// Role that it asks for.
    pub role: IdentityRole,
    /// Name of the server, of the host's node, or of the operator.
    pub name: Arc<str>,
    /// Hash of its public key.
    pub key: KeyHash,
    /// Fresh accessor id. It isn't used if the identity has a token.
    pub accessor: Arc<str>,
    /// Hash of the secret that it has chosen for its token.
    pub token: SecretHash,
    /// Public Ed25519 key with which an operator signs grants.
    pub authority_key: Option<Bytes>,
    /// Name of this data centre.
    pub datacenter: Arc<str>,
    /// Time by the clock of the server that has received the request.
    pub now: WallTime,
}

impl IdentityChange {
    /// Name of the change in audit records.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Invite(_) => "invite",
            Self::RevokeInvitation(_) => "revoke_invitation",
            Self::Revoke { .. } | Self::RevokeOperator { .. } => "revoke_identity",
            Self::Keys(change) => change.name(),
            Self::Export { .. } => "export",
            Self::SetCa(_) => "set_cluster_ca",
            Self::Enroll { .. } => "enroll",
            Self::Return { .. } => "return",
            Self::RegisterServer { .. } => "register_server",
            Self::ResealCa(_) => "reseal_cluster_ca",
        }
    }

    /// True if only a server itself may send the change. It rests on what that server has verified.
    pub(crate) const fn is_internal(&self) -> bool {
        match self {
            Self::Invite(invitation) => invitation.is_founding,
            Self::Keys(change) => !matches!(change, KeysChange::BeginRotation(_)),
            Self::RevokeInvitation(_)
            | Self::Revoke { .. }
            | Self::RevokeOperator { .. }
            | Self::Export { .. }
            | Self::SetCa(_) => false,
            Self::Enroll { .. } | Self::Return { .. } | Self::RegisterServer { .. } | Self::ResealCa(_) => {
                true
            }
        }
    }

    /// True if the change needs the right to write `operator`, beside that for the governance tables.
    pub(crate) fn needs_operator(&self) -> bool {
        match self {
            Self::Invite(invitation) => invitation.role == IdentityRole::Server,
            Self::RevokeInvitation(_)
            | Self::Revoke { .. }
            | Self::RevokeOperator { .. }
            | Self::Export { .. } => false,
            Self::SetCa(_)
            | Self::Keys(_)
            | Self::Enroll { .. }
            | Self::Return { .. }
            | Self::RegisterServer { .. }
            | Self::ResealCa(_) => true,
        }
    }

    /// Name of the host that the change may add. Nothing else is refused by the quota: it has small bounds,
    /// and a full cluster must be able to replace a server and to let an operator in.
    pub(crate) fn host(&self) -> Option<&str> {
        let (Self::Enroll { newcomer, .. } | Self::Return { newcomer, .. }) = self else {
            return None;
        };
        (newcomer.role == IdentityRole::Host).then_some(&*newcomer.name)
    }

    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let check_sealed =
            |sealed: &Bytes| check_size("cluster CA", sealed.len() as u64, limits::CLUSTER_CA_BYTES_MAX);
        match self {
            Self::Invite(invitation) => invitation.check(),
            Self::RevokeInvitation(id) => Ok(check_name("invitation ID", id)?),
            Self::Revoke { role: IdentityRole::Server, .. } => Err(Rejection::invalid(
                "the identity of a server ends when it is removed: use `spine members remove`",
            )),
            Self::Revoke { name, .. } => Ok(check_name("name", name)?),
            Self::RevokeOperator { name, kept_grants } => {
                check_name("name", name)?;
                check_kept_grants(kept_grants)
            }
            Self::Export { name, services } => {
                check_name("name", name)?;
                check_patterns(services)
            }
            Self::Keys(change) => change.check(),
            Self::SetCa(ca) if ca.generation == 0 => Err(Rejection::invalid("the first CA has generation 1")),
            Self::SetCa(ca) => check_sealed(&ca.sealed),
            Self::ResealCa(key) => check_sealed(&key.after),
            Self::Enroll { newcomer, .. } => newcomer.check(),
            Self::Return { newcomer, policies } => {
                newcomer.check_role(IdentityRole::Host)?;
                check_count("policies", policies.len(), limits::ACCESS_LINKS_MAX)
            }
            Self::RegisterServer { newcomer, .. } => newcomer.check_role(IdentityRole::Server),
        }
    }
}

impl Newcomer {
    fn check(&self) -> Result<(), Rejection> {
        check_name("name", &self.name)?;
        check_name("accessor ID", &self.accessor)?;
        check_size("datacenter", self.datacenter.len() as u64, limits::NAME_BYTES_MAX)?;
        if self.authority_key.is_some() && self.role != IdentityRole::Operator {
            return Err(Rejection::invalid("only an operator gets an authority"));
        }
        Ok(())
    }

    fn check_role(&self, role: IdentityRole) -> Result<(), Rejection> {
        if self.role != role {
            return Err(Rejection::invalid(format!("the role must be {role}, not {}", self.role)));
        }
        self.check()
    }
}

pub(super) fn check_kept_grants(ids: &[Bytes]) -> Result<(), Rejection> {
    check_count("kept grants", ids.len(), limits::KEPT_GRANTS_MAX)?;
    ids.iter().try_for_each(|id| check_size("ID of a grant", id.len() as u64, limits::NAME_BYTES_MAX))
}
