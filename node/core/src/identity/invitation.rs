//! Invitations: who may join with a secret, how often and until when.

use std::sync::Arc;

use bytes::Bytes;

use super::{IdentityRejection, IdentityRole, KeyHash, Newcomer, change::check_kept_grants, short_hex};
use crate::{
    access::{Creator, SecretHash},
    id::check_name,
    limits,
    link::check_patterns,
    outcome::Rejection,
    tagged::tagged_fields,
    time::{Time, WallTime},
    validate::check_count,
};

/// Number of bytes of the secret's hash that make the id.
const ID_BYTES: usize = 6;

tagged_fields! {
    /// Invitation. Its secret is stored nowhere.
    pub Invitation encoded as InvitationField {
        /// Id: [`Invitation::id_of`] the secret.
        id: Arc<str> => Id,
        /// Hash of the secret.
        secret: SecretHash => Secret,
        /// Role of those that use it.
        role: IdentityRole => Role,
        /// Name that a newcomer must have, without regard to case. With `*` at its end it is a prefix. Empty
        /// means any.
        names: Arc<str> => Names,
        /// Ids of the policies that a newcomer's token gets.
        policies: Vec<Arc<str>> => Policies,
        /// Time at which it expires.
        expires: Option<WallTime> => Expires,
        /// Number of newcomers that may use it.
        uses_max: Option<u32> => UsesMax,
        /// Number of newcomers that have used it.
        uses: u32 => Uses,
        /// True if a newcomer may take a name that is in use.
        replaces: bool => Replaces,
        /// True if it is revoked.
        is_revoked: bool => IsRevoked,
        /// True if it stands for the founding secret. It replaces any server, and its row is never dropped.
        is_founding: bool => IsFounding,
        /// Time of its creation.
        created: WallTime => Created,
        /// Cluster time of its last use or its revocation. The core sets it.
        changed: Time => Changed,
        /// Names and keys of the last servers that have used it. The core sets them. A server gets its
        /// identity only as a member, because the member that it replaces has the name until then.
        servers: Vec<(Arc<str>, KeyHash)> => Servers,
        /// Creator. The core sets it. Since level 9, like the following.
        creator: Option<Creator> => Creator,
        /// Ids of the grants that outlive the operator whom the newcomer replaces.
        kept_grants: Vec<Bytes> => KeptGrants,
        /// Names and prefixes of the services that a cluster gets.
        exports: Vec<Arc<str>> => Exports,
    }
}

impl Invitation {
    /// Id of the invitation with this secret.
    pub fn id_of(secret: &SecretHash) -> Arc<str> {
        short_hex(&secret.0, ID_BYTES).into()
    }

    pub(super) fn check(&self) -> Result<(), Rejection> {
        if !self.names.is_empty() {
            check_name("pattern of names", &self.names)?;
        }
        check_count("policies", self.policies.len(), limits::ACCESS_LINKS_MAX)?;
        check_kept_grants(&self.kept_grants)?;
        check_patterns(&self.exports)?;
        self.flaw().map_or(Ok(()), |flaw| Err(Rejection::invalid(flaw)))
    }

    /// First rule for invitations that this one breaks.
    fn flaw(&self) -> Option<String> {
        let is_server = self.role == IdentityRole::Server;
        let is_host = self.role == IdentityRole::Host;
        let is_cluster = self.role == IdentityRole::Cluster;
        let is_unlimited = self.expires.is_none() || self.uses_max.is_none();
        let may_be_unlimited = self.is_founding || (is_host && !self.names.is_empty());
        let is_exact = !self.names.is_empty() && !self.names.ends_with('*');
        let uses_max = limits::INVITATION_USES_MAX;
        Some(if self.names.strip_suffix('*').unwrap_or(&self.names).contains('*') {
            "a pattern of names has `*` only at its end".into()
        } else if self.is_founding && !is_server {
            "the founding invitation is one for servers".into()
        } else if is_server && !self.policies.is_empty() {
            "an invitation for servers has no policies".into()
        } else if is_cluster && !(is_exact && self.policies.is_empty()) {
            "an invitation for a cluster needs one exact name, and has no policies".into()
        } else if is_cluster == self.exports.is_empty() {
            "an invitation has services to export if and only if it is one for a cluster".into()
        } else if is_unlimited && !may_be_unlimited {
            "only an invitation for hosts with a pattern of names may lack an expiry or a number of uses"
                .into()
        } else if self.uses_max == Some(0) {
            "an invitation has at least one use".into()
        } else if !is_host && self.uses_max.is_some_and(|uses| uses > uses_max) {
            format!("an invitation for servers or operators has at most {uses_max} uses")
        } else if self.replaces && !is_exact && !self.is_founding {
            "an invitation that replaces needs one exact name".into()
        } else if !(self.kept_grants.is_empty() || self.replaces && self.role == IdentityRole::Operator) {
            "only an invitation that replaces an operator keeps grants".into()
        } else {
            return None;
        })
    }

    /// Checks that the invitation is meant for a newcomer's role and name.
    pub(crate) fn check_invited(&self, newcomer: &Newcomer) -> Result<(), IdentityRejection> {
        if self.role != newcomer.role {
            return Err(IdentityRejection::WrongRole { invited: self.role, asked: newcomer.role });
        }
        let (name, names) = (newcomer.name.to_ascii_lowercase(), self.names.to_ascii_lowercase());
        let fits = names.strip_suffix('*').map_or(name == names, |prefix| name.starts_with(prefix));
        if !fits && !names.is_empty() {
            let (name, names) = (newcomer.name.clone(), self.names.clone());
            return Err(IdentityRejection::NameNotInvited { name, names });
        }
        Ok(())
    }

    /// Checks that the invitation is neither revoked nor expired.
    pub(crate) fn check_valid(&self, now: WallTime) -> Result<(), IdentityRejection> {
        if self.is_revoked {
            return Err(IdentityRejection::InvitationRevoked(self.id.clone()));
        }
        match self.expires {
            Some(at) if at <= now => Err(IdentityRejection::InvitationExpired { id: self.id.clone(), at }),
            _ => Ok(()),
        }
    }

    /// Checks that one more newcomer may use the invitation.
    pub(crate) fn check_usable(&self, now: WallTime) -> Result<(), IdentityRejection> {
        self.check_valid(now)?;
        if self.is_used_up() {
            return Err(IdentityRejection::InvitationUsed(self.id.clone()));
        }
        Ok(())
    }

    /// True if a newcomer could still use the invitation.
    pub fn is_open(&self, now: WallTime) -> bool {
        self.check_usable(now).is_ok()
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.uses_max.is_some_and(|uses_max| self.uses >= uses_max)
    }

    /// True if this server has used the invitation.
    pub(crate) fn has_admitted(&self, name: &str, key: KeyHash) -> bool {
        self.servers.iter().any(|used| used.1 == key && used.0.eq_ignore_ascii_case(name))
    }

    /// Invitation after one more use.
    pub(crate) fn used_by(&self, newcomer: &Newcomer, time: Time) -> Self {
        let mut used = Self { uses: self.uses.saturating_add(1), changed: time, ..self.clone() };
        if self.role == IdentityRole::Server {
            // Only the founding invitation has that many uses, and it needs no record for a repeat.
            if used.servers.len() >= limits::INVITATION_USES_MAX as usize {
                used.servers.remove(0);
            }
            used.servers.push((newcomer.name.clone(), newcomer.key));
        }
        used
    }

    /// Invitation after its revocation.
    pub(crate) fn revoked(&self, time: Time) -> Self {
        Self { is_revoked: true, changed: time, ..self.clone() }
    }

    /// Milliseconds since the invitation has ended. `None` if it hasn't, or if its row must stay.
    pub(crate) fn ended_for(&self, time: Time, now: WallTime) -> Option<u64> {
        let spent = (self.is_revoked || self.is_used_up()).then(|| time.since(self.changed).0);
        let expired = self.expires.and_then(|at| now.0.checked_sub(at.0));
        spent.max(expired).filter(|_| !self.is_founding)
    }

    /// True if a restore must revoke the invitation: its uses and its revocation may be missing. Hosts must
    /// go on joining from their launch templates, and servers from the founding secret.
    pub(crate) fn ends_with_restore(&self) -> bool {
        self.role != IdentityRole::Host && !self.is_founding && !self.is_revoked
    }
}
