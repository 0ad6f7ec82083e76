//! Rotation of the cluster's keys, and its recovery key.

use std::sync::Arc;

use super::Draft;
use crate::{
    access::SecretHash,
    command::GovernanceRowId,
    identity::{
        Identity, IdentityRejection, IdentityRole, Invitation, KeyHash, KeysChange, MemberKey, NewKeys,
        Recovery, ServerKeys,
    },
    limits,
    outcome::Rejection,
    time::WallTime,
};

impl Draft<'_> {
    pub(super) fn execute_keys(&mut self, change: &KeysChange) -> Result<(), Rejection> {
        match change {
            KeysChange::DescribeServer { name, key, keys } => self.describe_server(name, *key, keys),
            KeysChange::SetRecovery(recovery) => self.set_recovery(recovery),
            KeysChange::BeginRotation(new) => {
                self.replace_credentials(new)?;
                self.change_keys(|keys| keys.begin_rotation(new));
                Ok(())
            }
            KeysChange::Offer(key) => self.offer(key),
            KeysChange::FinishRotation(generation) => self.finish_rotation(*generation),
            KeysChange::Restore(new) => {
                if self.state.identities().servers().next().is_some() {
                    return Err(Rejection::invalid("only a restore replaces the keys at once"));
                }
                self.replace_credentials(new)?;
                self.change_keys(|keys| keys.restore(new));
                Ok(())
            }
        }
    }

    fn describe_server(&mut self, name: &Arc<str>, key: KeyHash, keys: &ServerKeys) -> Result<(), Rejection> {
        let role = IdentityRole::Server;
        let row = self.state.identities().get(role, name).filter(|row| row.key == key);
        let row = row.ok_or_else(|| IdentityRejection::UnknownIdentity { role, name: name.clone() })?;
        self.put_identity(Identity { server_keys: Some(keys.clone()), ..row.clone() });
        Ok(())
    }

    fn set_recovery(&mut self, recovery: &Recovery) -> Result<(), Rejection> {
        // The sender has read the key before a rotation replaced it.
        if self.state.identities().recovery().is_some_and(|now| now.public_key != recovery.public_key) {
            return Err(self.conflict());
        }
        self.change_keys(|keys| keys.recovery = Some(recovery.clone()));
        Ok(())
    }

    /// Checks that new keys may follow the present ones, and replaces whatever could fetch them.
    fn replace_credentials(&mut self, new: &NewKeys) -> Result<(), Rejection> {
        let identities = self.state.identities();
        if identities.rotation().is_some() {
            return Err(IdentityRejection::KeysRotating.into());
        }
        self.check_next_ca(&new.ca)?;
        if identities.recovery().is_some() && new.recovery.is_none() {
            return Err(self.conflict());
        }
        let for_servers = identities.invitations().filter(|row| row.role == IdentityRole::Server);
        for invitation in for_servers.filter(|row| !row.is_revoked) {
            self.put_invitation(invitation.revoked(self.state.time));
        }
        if let Some(secret) = new.founding {
            self.add_founding_invitation(secret, new.now)?;
        }
        if let Some(key) = new.root {
            let root = self.governance.root_with_key(key);
            self.changed.push(GovernanceRowId::Authority(root.name.clone()));
            self.governance.set_authority(self.index, root)?;
        }
        Ok(())
    }

    fn add_founding_invitation(&mut self, secret: SecretHash, created: WallTime) -> Result<(), Rejection> {
        if self.state.identities().invitation(&Invitation::id_of(&secret)).is_some() {
            return Err(Rejection::invalid(
                "this founding secret was in use before, so former servers may have it; make a new one",
            ));
        }
        let role = IdentityRole::Server;
        self.invite(&Invitation { secret, role, is_founding: true, created, ..Invitation::default() })
    }

    fn offer(&mut self, key: &MemberKey) -> Result<(), Rejection> {
        let rotation = self.state.identities().rotation().filter(|rotation| rotation.seal_key == key.id);
        let mut rotation = rotation.ok_or_else(|| self.conflict())?.clone();
        if rotation.members.iter().any(|known| known.member == key.member) {
            return Ok(());
        }
        if rotation.members.len() >= limits::WRAPPED_KEYS_MAX {
            // Nothing else would end the rotation, and the first member has long had its key.
            rotation.members.remove(0);
        }
        rotation.members.push(key.clone());
        self.change_keys(|keys| keys.rotation = Some(rotation));
        Ok(())
    }

    fn finish_rotation(&mut self, generation: u32) -> Result<(), Rejection> {
        let identities = self.state.identities();
        let is_meant = identities.rotation().is_some_and(|rotation| rotation.ca.generation == generation);
        if !is_meant || identities.generation() != generation {
            return Err(self.conflict());
        }
        self.check_no_old_ca()?;
        let index = self.index;
        self.change_keys(|keys| keys.finish_rotation(index));
        Ok(())
    }
}
