//! Tables of the identities, the invitations and the cluster's CA.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterCa, Identity, IdentityRole, Invitation, KeyHash, NewKeys, Recovery, Rotation};
use crate::{
    access::{GovernanceRow, GovernanceTable},
    id::Index,
    limits,
    table::Table,
    tagged::tagged_fields,
    tree::Tree,
};

/// Role, and name in lower case.
pub(crate) type IdentityKey = (IdentityRole, Arc<str>);

/// Identities, invitations and the cluster's CA. They belong to the governance tables.
#[derive(Clone, Debug, Default)]
pub struct Identities {
    pub(crate) rows: Table<IdentityKey, Arc<GovernanceRow<Identity>>>,
    /// Identities that aren't revoked, by the accessor id of their token and by the name of their authority.
    /// Derived from the rows.
    by_token: Tree<(Arc<str>, IdentityKey), ()>,
    by_authority: Tree<(Arc<str>, IdentityKey), ()>,
    /// Hosts whose rows may be dropped, the oldest first. Derived from the rows and the catalog.
    droppable: Tree<(Index, IdentityKey), ()>,
    pub(crate) invitations: GovernanceTable<Invitation>,
    /// At most one row.
    pub(crate) keys: Table<(), Arc<GovernanceRow<ClusterKeys>>>,
}

tagged_fields! {
    /// CA of the cluster, and who else knows the cluster's keys.
    pub(crate) ClusterKeys encoded as ClusterKeysField {
        /// Present CA.
        ca: Option<ClusterCa> => Ca,
        /// Former servers that know the key of a CA that is still trusted.
        ca_known_to: Vec<FormerServer> => CaKnownTo,
        /// Former servers that know the sealing key.
        seal_known_to: Vec<FormerServer> => SealKnownTo,
        /// Recovery key. Since level 9, like the following.
        recovery: Option<Recovery> => Recovery,
        /// Rotation that is under way.
        rotation: Option<Rotation> => Rotation,
        /// Index at which the last rotation ended.
        rotated: Index => Rotated,
    }
}

/// Server that was removed or replaced, or hasn't come back after a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerServer {
    name: Arc<str>,
    key: KeyHash,
    /// Generation of the newest CA that it knows.
    generation: u32,
}

impl Identities {
    /// Identity by its role and its name, without regard to case.
    pub fn get(&self, role: IdentityRole, name: &str) -> Option<&Identity> {
        self.rows.get(&key(role, name)).map(|row| &row.content)
    }

    /// All identities, by role and name.
    pub fn all(&self) -> impl Iterator<Item = &Identity> {
        self.rows.iter().map(|(_, row)| &row.content)
    }

    /// All invitations by id, with those that have ended recently.
    pub fn invitations(&self) -> impl Iterator<Item = &Invitation> {
        self.invitations.iter().map(|(_, row)| &row.content)
    }

    /// Invitation by its id.
    pub fn invitation(&self, id: &str) -> Option<&Invitation> {
        self.invitations.get(&id.into()).map(|row| &row.content)
    }

    /// True if the server of this name is revoked, and no other one has used an invitation for the name.
    pub fn refuses_server(&self, name: &str) -> bool {
        self.get(IdentityRole::Server, name).filter(|row| row.is_revoked).is_some_and(|row| {
            let mut admitted = self.invitations().flat_map(|invitation| &invitation.servers);
            !admitted.any(|(other, key)| other.eq_ignore_ascii_case(name) && *key != row.key)
        })
    }

    /// CA of the cluster. `None` if it has none.
    pub fn ca(&self) -> Option<&ClusterCa> {
        self.keys.get(&())?.content.ca.as_ref()
    }

    /// Recovery key of the cluster. `None` if it has none.
    pub fn recovery(&self) -> Option<&Recovery> {
        self.keys.get(&())?.content.recovery.as_ref()
    }

    /// Rotation of the cluster's keys that is under way.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.keys.get(&())?.content.rotation.as_ref()
    }

    /// Index at which the last rotation of the cluster's keys ended. 0 if there was none.
    pub fn rotated(&self) -> Index {
        self.keys.get(&()).map_or_default(|row| row.content.rotated)
    }

    /// All operators by name, with the revoked ones.
    pub fn operators(&self) -> impl Iterator<Item = &Identity> {
        self.rows
            .range((IdentityRole::Operator, Arc::default())..(IdentityRole::Cluster, Arc::default()))
            .map(|(_, row)| &row.content)
    }

    /// Former servers that have known the key of a CA that is still trusted.
    pub fn ca_key_known_to(&self) -> Vec<Arc<str>> {
        names(self.cluster_keys().ca_known_to)
    }

    /// Former servers that have known the sealing key in use.
    pub fn seal_key_known_to(&self) -> Vec<Arc<str>> {
        names(self.cluster_keys().seal_known_to)
    }

    /// Generation of the CA. 0 if there is none.
    pub(crate) fn generation(&self) -> u32 {
        self.ca().map_or(0, |ca| ca.generation)
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = &Identity> {
        self.all().take_while(|identity| identity.role == IdentityRole::Server)
    }

    /// Identity that has this token, unless it is revoked.
    pub fn with_token(&self, accessor: &Arc<str>) -> Option<&Identity> {
        self.find(&self.by_token, accessor)
    }

    /// Operator that has this authority, unless it is revoked.
    pub(crate) fn with_authority(&self, name: &Arc<str>) -> Option<&Identity> {
        self.find(&self.by_authority, name)
    }

    fn find(&self, index: &Tree<(Arc<str>, IdentityKey), ()>, wanted: &Arc<str>) -> Option<&Identity> {
        let least = (IdentityRole::Server, Arc::default());
        let ((found, key), ()) = index.range((wanted.clone(), least)..).next()?;
        self.rows.get(key).filter(|_| found == wanted).map(|row| &row.content)
    }

    /// True if an operator has an authority.
    pub(crate) fn has_authorities(&self) -> bool {
        !self.by_authority.is_empty()
    }

    /// Oldest host whose node isn't in the catalog, and whose row keeps no key out.
    pub(crate) fn droppable_host(&self) -> Option<&Identity> {
        let ((_, key), ()) = self.droppable.first()?;
        self.rows.get(key).map(|row| &row.content)
    }

    /// Index of the last change of an identity, which is given as `ROLE/NAME`.
    pub(crate) fn modify_index(&self, id: &str) -> Option<Index> {
        let (role, name) = id.split_once('/')?;
        let mut roles =
            [IdentityRole::Server, IdentityRole::Host, IdentityRole::Operator, IdentityRole::Cluster]
                .into_iter();
        let role = roles.find(|known| known.as_str() == role)?;
        self.rows.get(&key(role, name)).map(|row| row.modify_index)
    }

    /// Stores an identity. For a host that isn't revoked, [`follow_node`](Self::follow_node) must follow.
    pub(crate) fn put(&mut self, index: Index, identity: Identity) {
        let before = self.remove(identity.role, &identity.name);
        self.load(key(identity.role, &identity.name), row_after(before.as_ref(), index, identity));
    }

    /// Loads an identity from a snapshot.
    pub(crate) fn load(&mut self, key: IdentityKey, row: Arc<GovernanceRow<Identity>>) {
        let identity = &row.content;
        if !identity.is_revoked {
            self.by_token.insert((identity.token.clone(), key.clone()), ());
            self.by_authority.extend(identity.authority.clone().map(|name| ((name, key.clone()), ())));
        }
        self.rows.put(key, row);
    }

    pub(crate) fn remove(&mut self, role: IdentityRole, name: &str) -> Option<Arc<GovernanceRow<Identity>>> {
        let key = key(role, name);
        let row = self.rows.remove(&key)?;
        self.by_token.remove(&(row.content.token.clone(), key.clone()));
        if let Some(authority) = &row.content.authority {
            self.by_authority.remove(&(authority.clone(), key.clone()));
        }
        self.droppable.remove(&(row.modify_index, key));
        Some(row)
    }

    /// Records whether the catalog has the node of a host.
    pub(crate) fn follow_node(&mut self, name: &str, is_in_catalog: bool) {
        let key = key(IdentityRole::Host, name);
        let Some(row) = self.rows.get(&key) else { return };
        let position = (row.modify_index, key);
        if is_in_catalog || row.content.is_revoked || row.content.has_predecessor {
            self.droppable.remove(&position);
        } else {
            self.droppable.insert(position, ());
        }
    }

    pub(crate) fn put_invitation(&mut self, index: Index, invitation: Invitation) {
        let id = invitation.id.clone();
        let row = row_after(self.invitations.get(&id), index, invitation);
        self.invitations.put(id, row);
    }

    fn cluster_keys(&self) -> ClusterKeys {
        self.keys.get(&()).map_or_default(|row| row.content.clone())
    }

    /// Changes the row of the CA. Returns false if it stays the same.
    pub(crate) fn change_keys(&mut self, index: Index, change: impl FnOnce(&mut ClusterKeys)) -> bool {
        let before = self.cluster_keys();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return false;
        }
        if after.is_empty() {
            self.keys.remove(&());
        } else {
            let row = row_after(self.keys.get(&()), index, after);
            self.keys.put((), row);
        }
        true
    }
}

impl ClusterKeys {
    /// Records that a server has left with the keys that it knows.
    pub(crate) fn add_former(&mut self, server: &Identity) {
        let newest = self.rotation.as_ref().map(|rotation| &rotation.ca).or(self.ca.as_ref());
        let generation = newest.map_or(0, |ca| ca.generation).max(server.ca_generation);
        let former = FormerServer { name: server.name.clone(), key: server.key, generation };
        self.remove_former(server.key);
        push_bounded(&mut self.ca_known_to, former.clone());
        push_bounded(&mut self.seal_known_to, former);
    }

    /// Takes a server off the lists. Earlier machines with its name stay.
    pub(crate) fn remove_former(&mut self, key: KeyHash) {
        self.ca_known_to.retain(|former| former.key != key);
        self.seal_known_to.retain(|former| former.key != key);
    }

    pub(crate) fn begin_rotation(&mut self, new: &NewKeys) {
        self.recovery.clone_from(&new.recovery);
        self.rotation = Some(Rotation {
            seal_key: new.seal_key.clone(),
            members: new.members.clone(),
            ca: new.ca.clone(),
            shuts_out: self.seal_known_to.iter().map(|former| former.key).collect(),
        });
    }

    pub(crate) fn finish_rotation(&mut self, index: Index) {
        let shut_out = self.rotation.take().map_or_default(|rotation| rotation.shuts_out);
        self.seal_known_to.retain(|former| !shut_out.contains(&former.key));
        self.rotated = index;
    }

    /// Takes keys that no former server knows.
    pub(crate) fn restore(&mut self, new: &NewKeys) {
        *self = Self { ca: Some(new.ca.clone()), recovery: new.recovery.clone(), ..Self::default() };
    }

    /// Forgets the servers that know only earlier CAs. Those are trusted no more once all members have left them.
    pub(crate) fn forget_old_cas(&mut self) {
        let present = self.ca.as_ref().map_or(0, |ca| ca.generation);
        self.ca_known_to.retain(|former| former.generation >= present);
    }
}

/// Appends a former server. The oldest one makes room: the newer ones keep the warning up at least as long.
fn push_bounded(servers: &mut Vec<FormerServer>, server: FormerServer) {
    if servers.len() >= limits::FORMER_SERVERS_MAX {
        servers.remove(0);
    }
    servers.push(server);
}

/// Names of former servers, each once.
fn names(servers: Vec<FormerServer>) -> Vec<Arc<str>> {
    let mut names = Vec::new();
    for server in servers {
        if !names.contains(&server.name) {
            names.push(server.name);
        }
    }
    names
}

fn key(role: IdentityRole, name: &str) -> IdentityKey {
    (role, name.to_ascii_lowercase().into())
}

fn row_after<T>(before: Option<&Arc<GovernanceRow<T>>>, index: Index, content: T) -> Arc<GovernanceRow<T>> {
    let create_index = before.map_or(index, |row| row.create_index);
    Arc::new(GovernanceRow { content, create_index, modify_index: index })
}
