//! Queries on identities, invitations and the cluster's CA.

use std::sync::Arc;

use super::{Answer, Query, has_many_rows};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::Topic,
    identity::{ClusterCa, Identity, Invitation},
    state::State,
};

/// All identities, by role and name. Reading them needs the right to read the governance tables.
#[derive(Clone, Copy, Debug)]
pub struct ListIdentities;

impl Query for ListIdentities {
    type Value = Vec<Identity>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(state.identities().all().cloned().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Governance], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.identities().all())
    }

    fn restrict(&self, rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Governance)).map(|()| rows)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// All invitations, by id. Reading them needs the right to read the governance tables.
#[derive(Clone, Copy, Debug)]
pub struct ListInvitations;

impl Query for ListInvitations {
    type Value = Vec<Invitation>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::Governance], state.identities().invitations().cloned().collect())
    }

    fn restrict(&self, rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Governance)).map(|()| rows)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// State of the cluster's CA. Reading it needs the right to read `operator`.
#[derive(Clone, Copy, Debug)]
pub struct ClusterCaStatus;

/// CA of the cluster, with its rotation and those who know its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterCaView {
    /// CA. `None` if the cluster has none.
    pub ca: Option<ClusterCa>,
    /// Members that have a certificate of an earlier CA.
    pub waiting_for: Vec<Arc<str>>,
    /// Former servers that have known the key of a CA that is still trusted.
    pub ca_key_known_to: Vec<Arc<str>>,
    /// Former servers that have known the sealing key in use.
    pub seal_key_known_to: Vec<Arc<str>>,
}

impl Query for ClusterCaStatus {
    type Value = ClusterCaView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let identities = state.identities();
        let view = ClusterCaView {
            ca: identities.ca().cloned(),
            waiting_for: state.members_with_old_ca(),
            ca_key_known_to: identities.ca_key_known_to(),
            seal_key_known_to: identities.seal_key_known_to(),
        };
        Answer::new(state, vec![Topic::Governance, Topic::Members], view)
    }

    fn restrict(&self, view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator)).map(|()| view)
    }
}
