//! Queries on the cluster as a whole: servers, CA roots, mass failures, and the state for a snapshot.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    command::{Addresses, CaRoot, Member, StoredAutopilot},
    event::Topic,
    id::{Index, NodeName},
    member::Liveness,
    snapshot::{self, Header},
    state::{Hold, State},
    time::{Time, Ttl},
};

/// All servers of the cluster, by name.
#[derive(Clone, Copy, Debug)]
pub struct Members;

/// Server with its liveness and addresses.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberView {
    /// Server.
    pub member: Arc<Member>,
    /// Status of the server, and the time of its last change.
    pub liveness: Liveness,
    /// Further addresses for clients.
    pub addresses: Addresses,
}

impl MemberView {
    fn of(state: &State, member: &Arc<Member>) -> Self {
        Self {
            member: member.clone(),
            liveness: state.liveness_of(&member.name),
            addresses: state.addresses_of(&member.name),
        }
    }
}

impl Query for Members {
    type Value = Vec<MemberView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let members = state.members().map(|member| MemberView::of(state, member));
        Answer::new(state, vec![Topic::Members], members.collect())
    }

    // Clients need the addresses of the servers to reach them.
    fn restrict(&self, value: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(value)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}

/// One server of the cluster.
#[derive(Clone, Debug)]
pub struct OneMember(pub NodeName);

impl Query for OneMember {
    type Value = Option<MemberView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let member = state.members().find(|member| member.name == self.0);
        let view = member.map(|member| MemberView::of(state, member));
        Answer::new(state, vec![Topic::Members], view)
    }

    fn restrict(&self, value: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(value)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}

/// All CA roots.
#[derive(Clone, Copy, Debug)]
pub struct CaRoots;

/// Stored CA root.
#[derive(Clone, Debug, PartialEq)]
pub struct CaRootView {
    /// Root certificate.
    pub root: Arc<CaRoot>,
    /// True if new certificates are signed with it.
    pub active: bool,
    /// Index at which it was stored.
    pub index: Index,
}

impl Query for CaRoots {
    type Value = Vec<CaRootView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::CaRoots], state.ca_roots())
    }

    fn restrict(&self, value: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(value)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}

/// Settings by which the leader assesses the servers and changes the members. Nothing waits for a change of
/// them.
#[derive(Clone, Copy, Debug)]
pub struct AutopilotSettings;

impl Query for AutopilotSettings {
    type Value = StoredAutopilot;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::Members], state.autopilot())
    }

    fn restrict(&self, settings: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator))?;
        Ok(settings)
    }
}

/// State of the mass failure detection.
#[derive(Clone, Copy, Debug)]
pub struct MassFailure;

/// Held mass failure, if any, and the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MassFailureView {
    /// Mass failure that is held now.
    pub hold: Option<Hold>,
    /// Longest hold of a mass failure. 0 disables holding.
    pub limit: Ttl,
    /// Cluster time of the answer.
    pub now: Time,
}

impl Query for MassFailure {
    type Value = MassFailureView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let view = MassFailureView { hold: state.hold(), limit: state.hold_limit(), now: state.time() };
        Answer::new(state, vec![Topic::Checks, Topic::Instances], view)
    }

    fn restrict(&self, view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator))?;
        Ok(view)
    }
}

/// Whole state, to be saved as a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct WholeState;

/// State at one index, which can be encoded as a snapshot. It keeps all data of that time in memory.
#[derive(Clone, Debug)]
pub struct StateSnapshot(State);

impl Query for WholeState {
    type Value = StateSnapshot;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(StateSnapshot(state.clone()))
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::All], ())
    }

    fn restrict(&self, state: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        // The state holds the credentials, and everything that others may not read.
        reader.require(Need::unnamed(Access::Write, Resource::Governance))?;
        Ok(state)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

impl StateSnapshot {
    /// Header of the snapshot.
    pub fn header(&self) -> Header {
        Header::of(&self.0)
    }

    /// Encodes the state as chunks.
    pub fn chunks(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        snapshot::chunks(&self.0)
    }

    /// Size of the state, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.bytes()
    }
}
