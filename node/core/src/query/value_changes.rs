//! Progress of instances with a change of their values, as `spine run` reports it in their metadata.
//!
//! ```text
//!  waiting ──► applying ──► (applied)
//!     │           ├───────► reverting ──► refused
//!     │           └──── fails validation ───┘
//!     └── another instance has refused ──► blocked
//! ```
//!
//! A set of values is named by the index at which the newest of them was written.

use std::{collections::BTreeMap, fmt, sync::Arc};

use super::{Answer, Query, has_many_rows};
use crate::{
    access::{Need, Reader, Secrecy},
    catalog::Instance,
    event::Topic,
    id::Index,
    state::State,
};

/// Change that an instance hasn't applied. Its text is as in `refused 556`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueChange {
    /// Progress.
    pub stage: ChangeStage,
    /// Index of the new values.
    pub index: Index,
}

/// Progress of one instance with a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStage {
    /// It waits for its turn.
    Waiting,
    /// It tries the new values.
    Applying,
    /// It has failed on them, and returns to its former ones.
    Reverting,
    /// It has failed on them, or they aren't valid.
    Refused,
    /// It doesn't try them, because another instance has refused them.
    Blocked,
}

impl ChangeStage {
    const ALL: [Self; 5] = [Self::Waiting, Self::Applying, Self::Reverting, Self::Refused, Self::Blocked];

    fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Applying => "applying",
            Self::Reverting => "reverting",
            Self::Refused => "refused",
            Self::Blocked => "blocked",
        }
    }

    /// True if it shows that some instance has refused the values.
    pub fn shows_refusal(self) -> bool {
        match self {
            Self::Reverting | Self::Refused | Self::Blocked => true,
            Self::Waiting | Self::Applying => false,
        }
    }
}

impl ValueChange {
    /// Name of the metadata with the index of the values that an instance runs on.
    pub const APPLIED_META: &str = "spine-applied";
    /// Name of the metadata with its change.
    pub const META: &str = "spine-change";

    /// Reads the text of a change.
    pub fn parse(text: &str) -> Option<Self> {
        let (word, index) = text.split_once(' ')?;
        let stage = ChangeStage::ALL.into_iter().find(|stage| stage.as_str() == word)?;
        Some(Self { stage, index: Index(index.parse().ok()?) })
    }
}

impl fmt::Display for ValueChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.stage.as_str(), self.index.0)
    }
}

/// Instances that keep former values because of a refusal, by service. One that has refused them itself comes first.
#[derive(Clone, Copy, Debug)]
pub struct RefusedValues;

impl Query for RefusedValues {
    type Value = Vec<Vec<(ValueChange, Arc<Instance>)>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let mut services = BTreeMap::<_, Vec<_>>::new();
        for row in state.catalog().instances() {
            let change = row.service.meta.get(ValueChange::META).and_then(|text| ValueChange::parse(text));
            if let Some(change) = change.filter(|change| change.stage.shows_refusal()) {
                services.entry(row.service.name.folded()).or_default().push((change, row.clone()));
            }
        }
        for rows in services.values_mut() {
            rows.sort_by_key(|(change, _)| change.stage == ChangeStage::Blocked);
        }
        self.head(state).with(services.into_values().collect())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Instances], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().instances())
    }

    fn restrict(&self, mut services: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        for rows in &mut services {
            rows.retain(|(_, row)| {
                reader.sees(reader.may_read_service(&row.service.name) && reader.may_read_node(&row.node))
            });
        }
        services.retain(|rows| !rows.is_empty());
        Ok(services)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}
