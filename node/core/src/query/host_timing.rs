//! Rows whose repeats the agent of a host may answer itself.

use std::collections::BTreeMap;

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    catalog::HostRowId,
    event::Topic,
    id::{CheckKey, Index, InstanceKey, NodeName},
    state::State,
    time::{Time, Ttl},
};

/// Those of some rows of a host whose repeats need no server now. Marks have no events, so nobody can wait for
/// this.
#[derive(Clone, Debug)]
pub struct TimedRows {
    /// Node of the host.
    pub node: NodeName,
    /// Rows to look at.
    pub rows: Vec<HostRowId>,
}

/// Answer to [`TimedRows`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimingView {
    /// Value that changes with each renewal of the host's marks.
    pub stamp: Option<Time>,
    /// Rows whose repeats the agent may answer.
    pub rows: BTreeMap<HostRowId, TimedRow>,
}

/// Check or instance whose repeats the agent may answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedRow {
    /// Index of the last change after which the same request may have an effect, or need other rights.
    pub changed: Index,
    /// Time after the last repeat at which the row ends. `None` for an instance that stays without repeats.
    pub ttl: Option<Ttl>,
}

impl TimedRows {
    fn row(&self, state: &State, row: &HostRowId) -> Option<TimedRow> {
        let (node, ttl) = (self.node.clone(), state.timed_ttl(&self.node, row));
        let changed = match row {
            HostRowId::Check(id) => {
                let check =
                    state.health().check(&CheckKey { node, id: id.clone() }).filter(|_| ttl.is_some())?;
                let instance = check.instance_key().and_then(|key| state.catalog().instance(&key));
                check.modify_index.max(instance.map_or_default(|row| row.modify_index))
            }
            HostRowId::Instance(id) => {
                let key = InstanceKey { node, id: id.clone() };
                // A repeat would count as a heartbeat, or restart the time after which the instance is removed.
                if (ttl.is_none() && state.has_heartbeat(&key)) || state.health().has_critical_check(&key) {
                    return None;
                }
                // Without content, it has changed in another way since its last registration.
                let instance = state.catalog().instance(&key).filter(|row| row.content != 0)?;
                let checks = state.health().of(&key.node, Some(id));
                checks.map(|check| check.definition_index).fold(instance.modify_index, Index::max)
            }
        };
        Some(TimedRow { changed, ttl })
    }
}

impl Query for TimedRows {
    type Value = TimingView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let rows = self.rows.iter().filter_map(|row| Some((row.clone(), self.row(state, row)?)));
        let view = TimingView { stamp: state.timing_stamp(&self.node), rows: rows.collect() };
        Answer::new(state, vec![Topic::Node(self.node.clone())], view)
    }

    fn restrict(&self, view: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::named(Access::Write, Resource::Node, self.node.as_str()))?;
        Ok(view)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}
