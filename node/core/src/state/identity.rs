//! Execution of changes of invitations, identities and the cluster's CA. Newcomers are in [`enrollment`],
//! and rotations in [`keys`].

mod enrollment;
mod keys;

use std::sync::Arc;

use bytes::Bytes;

use super::State;
use crate::{
    access::{Creator, Governance, GovernanceRow, RequestAuthor},
    command::{Command, GovernanceRowId, ResealedKey},
    event::{Change, Event},
    id::{Index, NodeName},
    identity::{
        ClusterCa, ClusterKeys, Identities, Identity, IdentityChange, IdentityKey, IdentityRejection,
        IdentityRole, Invitation,
    },
    limits,
    outcome::{Outcome, Rejection},
    replay,
    writer::Writer,
};

impl State {
    /// Identities, invitations and the cluster's CA.
    pub fn identities(&self) -> &Identities {
        &self.governance.identities
    }

    /// Checks a change of a server as if it were applied now. So a stranger's request that would be refused
    /// needn't go into the log.
    ///
    /// # Errors
    /// The rejection that applying the change would give.
    pub fn check_identity_change(&self, change: &IdentityChange) -> Result<(), Rejection> {
        let command = Command::Identity(Box::new(change.clone()));
        command.check()?;
        self.admits(&command)?;
        self.check_room(&command)?;
        Draft::new(self, self.index.next()).execute(change)
    }

    /// Members that have a certificate of an earlier CA. A rotation lasts as long as there are any.
    pub fn members_with_old_ca(&self) -> Vec<Arc<str>> {
        self.lagging_members(self.identities())
    }

    fn lagging_members(&self, identities: &Identities) -> Vec<Arc<str>> {
        let rows =
            self.members().filter_map(|member| identities.get(IdentityRole::Server, member.name.as_str()));
        rows.filter(|row| row.ca_generation < identities.generation()).map(|row| row.name.clone()).collect()
    }

    pub(super) fn change_identity(
        &mut self,
        w: &mut Writer,
        author: &RequestAuthor,
        change: &IdentityChange,
    ) -> Result<Outcome, Rejection> {
        if change.is_internal() && !author.is_cluster {
            return Err(Rejection::invalid("only a server itself may send this change of identities"));
        }
        let mut draft = Draft::new(self, w.index);
        if matches!(change, IdentityChange::Invite(_)) && self.had(replay::CREATORS_RECORDED) {
            draft.creator = self.creator(author);
        }
        draft.execute(change)?;
        let (governance, changed) = draft.finish();
        self.store_draft(w, governance, changed);
        Ok(Outcome::IdentityChanged)
    }

    /// Ends the identity of a server that has just been removed from the members.
    pub(super) fn end_servers_identity(&mut self, w: &mut Writer, name: &NodeName) {
        let Some(server) = self.identities().get(IdentityRole::Server, name.as_str()) else { return };
        let mut draft = Draft::new(self, w.index);
        draft.revoke(server);
        draft.add_former_server(server);
        let (governance, changed) = draft.finish();
        self.store_draft(w, governance, changed);
    }

    fn store_draft(&mut self, w: &mut Writer, governance: Governance, changed: Vec<GovernanceRowId>) {
        self.governance = governance;
        for row in changed {
            w.emit(Change::Governance(row));
        }
    }

    /// Revokes the invitations that a restore voids, and forgets the servers. Each counts as a former
    /// one until it registers again.
    pub(super) fn resume_identities(&mut self) {
        let mut draft = Draft::new(self, self.index);
        for invitation in self.identities().invitations().filter(|row| row.ends_with_restore()) {
            draft.put_invitation(invitation.revoked(self.time));
        }
        for server in self.identities().servers() {
            draft.forget(server);
            // A removed one was listed at its removal, and the keys may have been rotated since.
            if !server.is_revoked || self.has_member_called(&server.name) {
                draft.change_keys(|keys| keys.add_former(server));
            }
        }
        // The members for which its key is wrapped are gone.
        draft.change_keys(|keys| keys.rotation = None);
        (self.governance, _) = draft.finish();
    }

    /// Loads an identity from a snapshot. The nodes must be loaded before.
    pub(super) fn load_identity(&mut self, key: IdentityKey, row: Arc<GovernanceRow<Identity>>) {
        let name = row.content.name.clone();
        let is_in_catalog = self.has_node_called(&name);
        self.governance.identities.load(key, row);
        self.governance.identities.follow_node(&name, is_in_catalog);
    }

    /// Tells the identities of the nodes that a request has added or removed.
    pub(super) fn follow_hosts(&mut self, events: &[Event]) {
        if self.identities().rows.is_empty() {
            return;
        }
        for event in events {
            if let Change::Node(name, _) = &event.change {
                let is_in_catalog = self.catalog.node_called(name).is_some();
                self.governance.identities.follow_node(name.as_str(), is_in_catalog);
            }
        }
    }

    fn has_node_called(&self, name: &str) -> bool {
        NodeName::parse(name).is_ok_and(|name| self.catalog.node_called(&name).is_some())
    }

    fn has_member_called(&self, name: &str) -> bool {
        self.members().any(|member| member.name.as_str().eq_ignore_ascii_case(name))
    }
}

/// Governance tables while a change is made. They are dropped after a rejection.
struct Draft<'a> {
    /// State before the change.
    state: &'a State,
    index: Index,
    /// The clone is cheap, because it shares all rows.
    governance: Governance,
    changed: Vec<GovernanceRowId>,
    /// Creator of a new invitation.
    creator: Option<Creator>,
}

impl<'a> Draft<'a> {
    fn new(state: &'a State, index: Index) -> Self {
        Self { state, index, governance: state.governance.clone(), changed: Vec::new(), creator: None }
    }

    fn execute(&mut self, change: &IdentityChange) -> Result<(), Rejection> {
        let identities = self.state.identities();
        match change {
            IdentityChange::Invite(invitation) => self.invite(invitation),
            IdentityChange::RevokeInvitation(id) => {
                let unknown = || IdentityRejection::UnknownInvitation(id.clone());
                let invitation = identities.invitation(id).ok_or_else(unknown)?;
                if !invitation.is_revoked {
                    self.put_invitation(invitation.revoked(self.state.time));
                }
                Ok(())
            }
            IdentityChange::Revoke { role, name } => self.revoke_by_name(*role, name, &[]),
            IdentityChange::RevokeOperator { name, kept_grants } => {
                self.revoke_by_name(IdentityRole::Operator, name, kept_grants)
            }
            IdentityChange::Export { name, services } => {
                let role = IdentityRole::Cluster;
                let cluster = identities.get(role, name).filter(|row| !row.is_revoked);
                let cluster =
                    cluster.ok_or_else(|| IdentityRejection::UnknownIdentity { role, name: name.clone() })?;
                self.put_identity(Identity { exports: services.clone(), ..cluster.clone() });
                Ok(())
            }
            IdentityChange::Keys(change) => self.execute_keys(change),
            IdentityChange::SetCa(ca) => self.set_ca(ca),
            IdentityChange::ResealCa(key) => self.reseal_ca(key),
            IdentityChange::Enroll { invitation, newcomer } => self.enroll(invitation, newcomer),
            IdentityChange::Return { newcomer, policies } => self.take_back(newcomer, policies),
            IdentityChange::RegisterServer { newcomer, ca_generation } => {
                self.register_server(newcomer, *ca_generation)
            }
        }
    }

    /// Returns the tables, and each changed row once.
    fn finish(mut self) -> (Governance, Vec<GovernanceRowId>) {
        if self.state.lagging_members(&self.governance.identities).is_empty() {
            self.change_keys(ClusterKeys::forget_old_cas);
        }
        self.changed.sort_unstable();
        self.changed.dedup();
        (self.governance, self.changed)
    }

    fn invite(&mut self, invitation: &Invitation) -> Result<(), Rejection> {
        let id = Invitation::id_of(&invitation.secret);
        match self.state.identities().invitation(&id) {
            Some(stored) if stored.secret == invitation.secret => return Ok(()),
            Some(_) => return Err(Rejection::invalid("another invitation has this ID: make a new secret")),
            None => {}
        }
        if let Some(missing) = invitation.policies.iter().find(|id| !self.governance.has_policy(id)) {
            return Err(IdentityRejection::UnknownPolicy(missing.clone()).into());
        }
        self.drop_ended_invitations(invitation);
        if self.governance.identities.invitations.len() >= limits::INVITATIONS_MAX {
            return Err(Rejection::too_many("invitations", limits::INVITATIONS_MAX));
        }
        let (changed, creator) = (self.state.time, self.creator.clone());
        self.put_invitation(Invitation {
            id,
            uses: 0,
            changed,
            servers: Vec::new(),
            creator,
            ..invitation.clone()
        });
        Ok(())
    }

    /// Drops the invitations that ended long before a new one. In a full table the one that ended first goes
    /// in any case.
    fn drop_ended_invitations(&mut self, new: &Invitation) {
        let state = self.state;
        let rows = state.identities().invitations();
        let mut ended: Vec<_> =
            rows.filter_map(|row| Some((row.ended_for(state.time, new.created)?, &row.id))).collect();
        ended.sort_unstable();
        for (age, id) in ended.into_iter().rev() {
            let invitations = &mut self.governance.identities.invitations;
            if age < limits::ENDED_INVITATIONS_KEPT.0 && invitations.len() < limits::INVITATIONS_MAX {
                break;
            }
            invitations.remove(id);
            self.changed.push(GovernanceRowId::Invitation(id.clone()));
        }
    }

    fn put_invitation(&mut self, invitation: Invitation) {
        self.changed.push(GovernanceRowId::Invitation(invitation.id.clone()));
        self.governance.identities.put_invitation(self.index, invitation);
    }

    fn revoke_by_name(
        &mut self,
        role: IdentityRole,
        name: &Arc<str>,
        kept_grants: &[Bytes],
    ) -> Result<(), Rejection> {
        let identity = self.state.identities().get(role, name);
        let identity =
            identity.ok_or_else(|| IdentityRejection::UnknownIdentity { role, name: name.clone() })?;
        self.keep_grants(identity, kept_grants)?;
        if role == IdentityRole::Operator {
            self.revoke_invitations_of(name);
        }
        self.revoke(identity);
        Ok(())
    }

    /// Lets some grants outlive an operator whose identity is about to end.
    fn keep_grants(&mut self, identity: &Identity, ids: &[Bytes]) -> Result<(), Rejection> {
        let is_operator =
            identity.role == IdentityRole::Operator && self.state.had(replay::CREATORS_RECORDED);
        if is_operator && !(identity.is_revoked && ids.is_empty()) {
            self.governance.keep_grants(self.index, identity, ids)?;
            self.changed.extend(identity.authority.clone().map(GovernanceRowId::Authority));
        }
        Ok(())
    }

    fn revoke_invitations_of(&mut self, operator: &str) {
        let is_theirs = |row: &&Invitation| row.creator.as_ref().is_some_and(|it| it.is_of(operator));
        for invitation in self.state.identities().invitations().filter(is_theirs) {
            if !invitation.is_revoked && !invitation.is_used_up() {
                self.put_invitation(invitation.revoked(self.state.time));
            }
        }
    }

    fn revoke(&mut self, identity: &Identity) {
        self.changed.extend(self.governance.revoke_identity(self.index, identity));
    }

    fn forget(&mut self, identity: &Identity) {
        self.changed.extend(self.governance.drop_identity(self.index, identity));
    }

    fn add_former_server(&mut self, server: &Identity) {
        self.change_keys(|keys| keys.add_former(server));
        // A repeat of its use would give it the new keys, once its row has gone to its successor.
        for invitation in
            self.state.identities().invitations().filter(|row| row.has_admitted(&server.name, server.key))
        {
            let mut invitation = invitation.clone();
            invitation.servers.retain(|(_, key)| *key != server.key);
            self.put_invitation(invitation);
        }
    }

    fn set_ca(&mut self, ca: &ClusterCa) -> Result<(), Rejection> {
        if self.state.identities().rotation().is_some_and(|rotation| rotation.ca != *ca) {
            return Err(IdentityRejection::KeysRotating.into());
        }
        self.check_next_ca(ca)?;
        self.change_keys(|keys| keys.ca = Some(ca.clone()));
        Ok(())
    }

    fn check_next_ca(&self, ca: &ClusterCa) -> Result<(), Rejection> {
        if ca.generation <= self.state.identities().generation() {
            return Err(self.conflict());
        }
        self.check_no_old_ca()
    }

    fn check_no_old_ca(&self) -> Result<(), Rejection> {
        let waiting_for = self.state.members_with_old_ca();
        if waiting_for.is_empty() { Ok(()) } else { Err(IdentityRejection::CaRotating(waiting_for).into()) }
    }

    /// Rejection of a change that was made for other keys than the present ones.
    fn conflict(&self) -> Rejection {
        IdentityRejection::CaConflict(self.state.identities().generation()).into()
    }

    fn reseal_ca(&mut self, key: &ResealedKey) -> Result<(), Rejection> {
        let identities = self.state.identities();
        let generation = identities.generation();
        if *key.id != generation.to_string() || identities.ca().is_none_or(|ca| ca.sealed != key.before) {
            return Err(self.conflict());
        }
        self.change_keys(|keys| {
            keys.ca = Some(ClusterCa { generation, sealed: key.after.clone() });
            // A rotation knows which servers have left too late.
            if keys.rotation.is_none() {
                keys.seal_known_to.clear();
            }
        });
        Ok(())
    }

    fn change_keys(&mut self, change: impl FnOnce(&mut ClusterKeys)) {
        if self.governance.identities.change_keys(self.index, change) {
            self.changed.push(GovernanceRowId::ClusterCa);
        }
    }
}
