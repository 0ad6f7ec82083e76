//! Newcomers: uses of invitations, hosts that return, and servers that record themselves.

use std::sync::Arc;

use super::Draft;
use crate::{
    access::{GLOBAL_MANAGEMENT, NodeIdentity, PolicyLinks, SecretHash, Token},
    command::GovernanceRowId,
    identity::{Identity, IdentityRejection, IdentityRole, Invitation, Newcomer, Predecessor},
    limits,
    outcome::Rejection,
    replay,
};

impl<'a> Draft<'a> {
    pub(super) fn enroll(&mut self, secret: &SecretHash, newcomer: &Newcomer) -> Result<(), Rejection> {
        let id = Invitation::id_of(secret);
        let invitation = self.state.identities().invitation(&id).filter(|row| row.secret == *secret);
        let invitation = invitation.ok_or(IdentityRejection::UnknownInvitation(id))?;
        invitation.check_invited(newcomer)?;
        let own = self.own_identity(newcomer)?;
        if newcomer.role == IdentityRole::Server {
            return self.enroll_server(invitation, newcomer, own);
        }
        if let Some(own) = own.filter(|own| own.invitation == invitation.id) {
            return self.repeat_enrollment(own, newcomer);
        }
        invitation.check_usable(newcomer.now)?;
        self.check_name_is_free(invitation, newcomer, own)?;
        self.check_secret(newcomer, own)?;
        self.put_invitation(invitation.used_by(newcomer, self.state.time));
        if let (None, Some(predecessor)) = (own, self.state.identities().get(newcomer.role, &newcomer.name)) {
            // One that was revoked meanwhile keeps what its revocation has said.
            let kept_grants = if predecessor.is_revoked { &[][..] } else { &invitation.kept_grants };
            self.keep_grants(predecessor, kept_grants)?;
        }
        // The same key with another invitation gets that one's policies, and keeps everything else.
        let mut identity = match own {
            Some(own) => own.clone(),
            None => self.new_identity(newcomer)?,
        };
        identity.invitation = invitation.id.clone();
        identity.policies = self.existing(&invitation.policies);
        identity.exports.clone_from(&invitation.exports);
        identity.inviter = invitation.creator.clone().filter(|_| newcomer.role == IdentityRole::Operator);
        if let (None, Some(key)) = (&identity.authority, &newcomer.authority_key) {
            let name = self.governance.add_operators_authority(self.index, &identity.name, key)?;
            identity.authority = Some(name);
        }
        // The grants of an authority follow its token.
        self.changed.extend(identity.authority.clone().map(GovernanceRowId::Authority));
        self.create_token(&identity, newcomer)?;
        self.put_identity(identity);
        Ok(())
    }

    fn enroll_server(
        &mut self,
        invitation: &Invitation,
        newcomer: &Newcomer,
        own: Option<&Identity>,
    ) -> Result<(), Rejection> {
        // The answer contains the cluster's keys. So a repeat needs a valid invitation, and is audited.
        invitation.check_valid(newcomer.now)?;
        self.changed.push(GovernanceRowId::Invitation(invitation.id.clone()));
        self.changed.push(newcomer.role.row(&newcomer.name));
        if !invitation.has_admitted(&newcomer.name, newcomer.key) {
            invitation.check_usable(newcomer.now)?;
            self.check_name_is_free(invitation, newcomer, own)?;
            self.check_secret(newcomer, own)?;
            self.put_invitation(invitation.used_by(newcomer, self.state.time));
        }
        Ok(())
    }

    fn repeat_enrollment(&mut self, own: &Identity, newcomer: &Newcomer) -> Result<(), Rejection> {
        // The token has expired and was forgotten. Only revocation ends a host, but the others end so.
        if own.role != IdentityRole::Host && self.governance.token_of(own).is_none() {
            return Err(revoked(own));
        }
        self.keep_token(own, newcomer)
    }

    /// Records a host again, which has shown its certificate.
    pub(super) fn take_back(&mut self, host: &Newcomer, policies: &[Arc<str>]) -> Result<(), Rejection> {
        if let Some(own) = self.own_identity(host)? {
            return match self.governance.token_of(own) {
                Some(_) => Ok(()),
                None => self.create_token(own, host),
            };
        }
        self.check_other_roles(host)?;
        match self.state.identities().get(host.role, &host.name) {
            Some(other) if other.is_revoked => return Err(revoked(other)),
            Some(_) => return Err(IdentityRejection::NameTaken(host.name.clone()).into()),
            None => self.check_secret(host, None)?,
        }
        let identity = Identity { policies: self.existing(policies), ..self.new_identity(host)? };
        self.create_token(&identity, host)?;
        self.put_identity(identity);
        Ok(())
    }

    pub(super) fn register_server(&mut self, server: &Newcomer, ca_generation: u32) -> Result<(), Rejection> {
        let identities = self.state.identities();
        // A member whose token was deleted reports its CA, too. Otherwise a rotation would never end.
        if let Some(own) = identities.get(server.role, &server.name)
            && own.key == server.key
            && own.ca_generation != ca_generation
        {
            self.put_identity(Identity { ca_generation, ..own.clone() });
            if own.is_revoked {
                return Ok(());
            }
        }
        if let Some(own) = self.own_identity(server)? {
            return self.keep_token(own, server);
        }
        self.check_secret(server, None)?;
        // A revoked server may have been recorded at its removal, and the keys rotated since.
        if let Some(earlier) = identities.get(server.role, &server.name).filter(|row| !row.is_revoked) {
            self.add_former_server(earlier);
        }
        let invitation = identities.invitations().find(|row| row.has_admitted(&server.name, server.key));
        let identity = Identity {
            policies: vec![GLOBAL_MANAGEMENT.into()],
            invitation: invitation.map_or_default(|row| row.id.clone()),
            ca_generation,
            ..self.new_identity(server)?
        };
        self.create_token(&identity, server)?;
        self.put_identity(identity);
        self.change_keys(|keys| keys.remove_former(server.key));
        self.governance.close_bootstrap(self.index);
        Ok(())
    }

    /// Identity with the role, the name and the key of a newcomer.
    ///
    /// # Errors
    /// It is revoked.
    fn own_identity(&self, newcomer: &Newcomer) -> Result<Option<&'a Identity>, Rejection> {
        let row = self.state.identities().get(newcomer.role, &newcomer.name);
        match row.filter(|row| row.key == newcomer.key) {
            Some(own) if own.is_revoked => Err(revoked(own)),
            own => Ok(own),
        }
    }

    fn check_name_is_free(
        &self,
        invitation: &Invitation,
        newcomer: &Newcomer,
        own: Option<&Identity>,
    ) -> Result<(), Rejection> {
        self.check_other_roles(newcomer)?;
        let Newcomer { role, name, .. } = newcomer;
        let is_in_use = self.is_living(*role, name)
            || match role {
                IdentityRole::Server => self.state.has_member_called(name),
                IdentityRole::Host => self.state.has_node_called(name),
                IdentityRole::Operator | IdentityRole::Cluster => false,
            };
        if is_in_use && own.is_none() && !invitation.replaces && !invitation.is_founding {
            return Err(IdentityRejection::NameTaken(name.clone()).into());
        }
        Ok(())
    }

    /// Checks that no host shares its name with a server: its token could write the server's node.
    fn check_other_roles(&self, Newcomer { role, name, .. }: &Newcomer) -> Result<(), Rejection> {
        let role = match role {
            IdentityRole::Host if self.state.has_member_called(name) => IdentityRole::Server,
            IdentityRole::Server if self.is_living(IdentityRole::Host, name) => IdentityRole::Host,
            IdentityRole::Server | IdentityRole::Host | IdentityRole::Operator | IdentityRole::Cluster => {
                return Ok(());
            }
        };
        Err(IdentityRejection::NameOfOtherRole { name: name.clone(), role }.into())
    }

    fn is_living(&self, role: IdentityRole, name: &str) -> bool {
        self.state.identities().get(role, name).is_some_and(|row| !row.is_revoked)
    }

    /// Checks that no other token has a newcomer's secret. The token that it replaces counts, too: that one
    /// must end.
    fn check_secret(&self, newcomer: &Newcomer, own: Option<&Identity>) -> Result<(), Rejection> {
        let token = self.state.governance.token_with_secret(&newcomer.token);
        if token.is_some_and(|token| own.is_none_or(|own| own.token != token.accessor)) {
            return Err(Rejection::invalid("another token has this secret"));
        }
        Ok(())
    }

    /// Begins the identity of a newcomer. Ends the one that has its name, or makes room.
    fn new_identity(&mut self, newcomer: &Newcomer) -> Result<Identity, Rejection> {
        let Newcomer { role, name, accessor, .. } = newcomer;
        if self.governance.tokens.contains(accessor)
            || self.governance.identities.with_token(accessor).is_some()
        {
            return Err(Rejection::invalid("the token exists already"));
        }
        let predecessor = self.state.identities().get(*role, name);
        if let Some(predecessor) = predecessor {
            self.forget(predecessor);
        }
        self.make_room(*role)?;
        Ok(Identity {
            role: *role,
            name: name.clone(),
            key: newcomer.key,
            token: accessor.clone(),
            joined: newcomer.now,
            datacenter: newcomer.datacenter.clone(),
            has_predecessor: predecessor.is_some(),
            predecessors: predecessor.map_or_default(|earlier| self.line_of(earlier)),
            ..Identity::default()
        })
    }

    /// Predecessors of the operator that follows this identity.
    fn line_of(&self, earlier: &Identity) -> Vec<Predecessor> {
        if earlier.role != IdentityRole::Operator || !self.state.had(replay::CREATORS_RECORDED) {
            return Vec::new();
        }
        let mut line = earlier.predecessors.clone();
        line.push(Predecessor { token: earlier.token.clone(), authority: earlier.authority.clone() });
        line.split_off(line.len().saturating_sub(limits::PREDECESSORS_MAX))
    }

    /// Makes room for an identity and its token. Servers have a bound of their own, so that hosts can't keep
    /// one out.
    fn make_room(&mut self, role: IdentityRole) -> Result<(), Rejection> {
        let servers = self.governance.identities.servers().count();
        if role == IdentityRole::Server && servers >= limits::SERVER_IDENTITIES_MAX {
            let gone =
                self.state.identities().servers().filter(|row| !self.state.has_member_called(&row.name));
            let oldest = gone.min_by_key(|row| row.joined);
            self.forget(oldest.ok_or_else(|| Rejection::too_many("servers", limits::SERVER_IDENTITIES_MAX))?);
        }
        let others = self.governance.identities.rows.len() - self.governance.identities.servers().count();
        let is_full = role != IdentityRole::Server && others >= limits::IDENTITIES_MAX;
        if is_full || self.governance.tokens.len() >= limits::TOKENS_MAX {
            // Such a host is most likely gone for good. If not, it returns by its certificate.
            match self.governance.identities.droppable_host().cloned() {
                Some(host) => self.forget(&host),
                None if is_full => return Err(Rejection::too_many("identities", limits::IDENTITIES_MAX)),
                None => {}
            }
        }
        Ok(())
    }

    pub(super) fn put_identity(&mut self, identity: Identity) {
        let name = identity.name.clone();
        self.changed.push(identity.role.row(&name));
        self.governance.identities.put(self.index, identity);
        self.governance.identities.follow_node(&name, self.state.has_node_called(&name));
    }

    /// Gives the token of an identity the secret that its holder has now. What an operator has changed in the
    /// token stays.
    fn keep_token(&mut self, own: &Identity, newcomer: &Newcomer) -> Result<(), Rejection> {
        match self.governance.token_of(own) {
            Some(token) if token.secret == newcomer.token => Ok(()),
            Some(token) => self.put_token(own, &Token { secret: newcomer.token, ..token.clone() }),
            None => self.create_token(own, newcomer),
        }
    }

    fn create_token(&mut self, identity: &Identity, newcomer: &Newcomer) -> Result<(), Rejection> {
        let Identity { role, name, .. } = identity;
        let node = NodeIdentity { node: name.clone(), datacenter: identity.datacenter.clone() };
        // The policy of a team stands for its role, which has the same id.
        let (roles, policies) = self
            .existing(&identity.policies)
            .into_iter()
            .partition(|id| self.governance.teams().contains(id));
        let token = Token {
            roles,
            accessor: identity.token.clone(),
            secret: newcomer.token,
            description: format!("{role} {name}").into(),
            links: PolicyLinks {
                policies,
                nodes: (*role == IdentityRole::Host).then_some(node).into_iter().collect(),
                ..PolicyLinks::default()
            },
            created: newcomer.now,
            ..Token::default()
        };
        self.put_token(identity, &token)
    }

    fn put_token(&mut self, identity: &Identity, token: &Token) -> Result<(), Rejection> {
        self.governance.set_token(self.index, token)?;
        self.changed.push(GovernanceRowId::Token(token.accessor.clone()));
        self.changed.push(identity.role.row(&identity.name));
        Ok(())
    }

    /// Policies that haven't been removed.
    fn existing(&self, policies: &[Arc<str>]) -> Vec<Arc<str>> {
        policies.iter().filter(|id| self.governance.has_policy(id)).cloned().collect()
    }
}

fn revoked(identity: &Identity) -> Rejection {
    IdentityRejection::IdentityRevoked { role: identity.role, name: identity.name.clone() }.into()
}
