//! Queries of the mirror's record and safeguards.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource},
    event::Topic,
    mirror::{Mirror, Safeguards},
    state::State,
    time::Time,
};

/// Record of the mirror, if a registry is mirrored.
#[derive(Clone, Copy, Debug)]
pub struct MirrorStatus;

/// Record of the mirror, with the state of its lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorView {
    /// Stored record.
    pub mirror: Arc<Mirror>,
    /// True if a mirror holds the lock.
    pub is_running: bool,
}

impl Query for MirrorStatus {
    type Value = Option<MirrorView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let view = state.mirror().map(|mirror| MirrorView {
            mirror: mirror.clone(),
            is_running: state.running_mirror().is_some(),
        });
        Answer::new(state, vec![Topic::All], view)
    }

    fn restrict(&self, view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator))?;
        Ok(view)
    }
}

/// Safeguards of the mirror.
#[derive(Clone, Copy, Debug)]
pub struct MirrorSafeguards;

/// Safeguards of the mirror, with the time by which it counts deletions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SafeguardsView {
    /// Stored safeguards.
    pub safeguards: Arc<Safeguards>,
    /// Cluster time.
    pub time: Time,
}

impl Query for MirrorSafeguards {
    type Value = SafeguardsView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let view = SafeguardsView { safeguards: state.mirror_safeguards().clone(), time: state.time() };
        Answer::new(state, vec![Topic::All], view)
    }

    fn restrict(&self, view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Operator))?;
        Ok(view)
    }
}
