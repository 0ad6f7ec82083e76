//! Refusals of invitations, identities and changes of the cluster's CA.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::IdentityRole;
use crate::{outcome::RejectionRow, time::WallTime};

/// Reason why a change of an invitation, an identity or the cluster's CA was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum IdentityRejection {
    /// No invitation has this id, or this secret.
    #[error(
        "this cluster has no invitation {0}: it is of another cluster or ended long ago; ask for a new one"
    )]
    UnknownInvitation(Arc<str>),
    /// The invitation has expired.
    #[error("invitation {id} expired at {at}: ask for a new one")]
    InvitationExpired {
        /// Id of the invitation.
        id: Arc<str>,
        /// Time of its expiry.
        at: WallTime,
    },
    /// The invitation has no use left.
    #[error("invitation {0} is used up: ask for a new one")]
    InvitationUsed(Arc<str>),
    /// The invitation is revoked.
    #[error("invitation {0} was revoked, by an operator or by a restore: ask for a new one")]
    InvitationRevoked(Arc<str>),
    /// The invitation is for another role.
    #[error("the invitation is for the role {invited}, not {asked}: ask for one from `spine invite {asked}`")]
    WrongRole {
        /// Role of the invitation.
        invited: IdentityRole,
        /// Role of the newcomer.
        asked: IdentityRole,
    },
    /// The invitation is for other names.
    #[error(
        "the invitation is for {names:?}, not for {name:?}: use such a name, or ask for another invitation"
    )]
    NameNotInvited {
        /// Name of the newcomer.
        name: Arc<str>,
        /// Pattern of the invitation.
        names: Arc<str>,
    },
    /// The name is in use, and the invitation doesn't replace.
    #[error("the name {0:?} is in use: choose another one, or ask for an invitation that replaces it")]
    NameTaken(Arc<str>),
    /// The name is in use in another role, so no invitation replaces it.
    #[error("the name {name:?} is that of a {role}: choose another one")]
    NameOfOtherRole {
        /// Name of the newcomer.
        name: Arc<str>,
        /// Role that has it.
        role: IdentityRole,
    },
    /// The identity with this key is revoked.
    #[error("the identity of {role} {name:?} is revoked: join again with a new key and a new invitation")]
    IdentityRevoked {
        /// Role of the identity.
        role: IdentityRole,
        /// Name of the identity.
        name: Arc<str>,
    },
    /// There is no such identity.
    #[error("no {role} {name:?} has joined this cluster: check the role and the name")]
    UnknownIdentity {
        /// Requested role.
        role: IdentityRole,
        /// Requested name.
        name: Arc<str>,
    },
    /// A policy of the invitation doesn't exist.
    #[error("there is no policy {0:?}: create it first")]
    UnknownPolicy(Arc<str>),
    /// These members still have a certificate of the CA before the present one.
    #[error("the last rotation of the CA still waits for {}: start these servers, or remove them", .0.join(", "))]
    CaRotating(Vec<Arc<str>>),
    /// The stored CA, of this generation, isn't the one that the change expects.
    #[error("the cluster's CA has changed meanwhile, and has generation {0}: try again")]
    CaConflict(u32),
    /// A rotation of the cluster's keys is under way.
    #[error("the cluster is replacing its keys: `spine rotate` shows the progress, and waits for the end")]
    KeysRotating,
}

impl IdentityRejection {
    /// Row of the error table for this kind of rejection.
    pub(crate) fn row(&self) -> RejectionRow {
        const NEW_ONE: &str = "ask for a new invitation";
        let (code, meaning, remedy) = match self {
            Self::UnknownInvitation(_) => ("unknown_invitation", "there is no such invitation", NEW_ONE),
            Self::InvitationExpired { .. } => ("invitation_expired", "the invitation has expired", NEW_ONE),
            Self::InvitationUsed(_) => ("invitation_used", "the invitation has no use left", NEW_ONE),
            Self::InvitationRevoked(_) => ("invitation_revoked", "the invitation is revoked", NEW_ONE),
            Self::WrongRole { .. } => ("wrong_role", "the invitation is for another role", NEW_ONE),
            Self::NameNotInvited { .. } => {
                ("name_not_invited", "the invitation is for other names", "use a name that it allows")
            }
            Self::NameTaken(_) | Self::NameOfOtherRole { .. } => {
                ("name_taken", "the name is in use", "choose another name")
            }
            Self::IdentityRevoked { .. } => {
                ("identity_revoked", "the identity is revoked", "join again with a new key")
            }
            Self::UnknownIdentity { .. } => {
                ("unknown_identity", "there is no such identity", "look at the list of identities")
            }
            Self::UnknownPolicy(_) => ("unknown_policy", "there is no such policy", "create it first"),
            Self::CaRotating(_) | Self::KeysRotating => (
                "ca_rotating",
                "the last rotation of the CA isn't finished",
                "wait until every server has a new certificate",
            ),
            Self::CaConflict(_) => ("ca_conflict", "the CA has changed meanwhile", "read it again"),
        };
        RejectionRow {
            code,
            meaning,
            remedy,
            retry: matches!(self, Self::CaRotating(_) | Self::KeysRotating),
        }
    }
}
