//! Part of a lease's renewal by which an agent gets the right to answer repeated reports and registrations.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use spine_core::{
    CheckId, CheckKey, HostTiming, Index, InstanceId, NameError, Time, TimingView, Ttl, WallTime,
    catalog::HostRowId,
};

/// Rows whose repeats an agent wants to answer. See [`HostTiming`] for the first four fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TimingRequest {
    /// Time for which it answers.
    pub window: Ttl,
    /// All those rows.
    pub timed: Vec<RowAge>,
    /// Rows whose time has run out.
    pub missed: Vec<RowAge>,
    /// [`TimingResponse::stamp`] of the last response.
    pub seen: Option<Time>,
    /// Credentials of the repeated requests.
    pub credentials: Vec<ProgramCredential>,
    /// Index up to which changes of rights are of no interest, because a server has accepted each request since.
    pub since: Index,
}

/// Check or instance, with the time since its last repeat.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RowAge {
    id: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_instance: bool,
    age: Ttl,
}

/// Secret of a program's token, or empty if it sends none. Its `Debug` output doesn't contain it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProgramCredential(pub Arc<str>);

/// Body of the response to a renewal with a [`TimingRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TimingResponse {
    /// False if only the lease was renewed, because the server is overloaded. The other fields are empty then.
    pub is_applied: bool,
    /// Index of the state that the other fields describe.
    pub index: Index,
    /// Wall time of the server, by which credentials expire.
    pub wall: WallTime,
    /// [`TimingView::stamp`].
    pub stamp: Option<Time>,
    /// For each of [`TimingRequest::timed`]: `None` if its repeats need a server.
    pub rows: Vec<Option<RowTiming>>,
    /// For each of [`TimingRequest::credentials`]: an index after which its rights haven't changed, or `None` if it
    /// isn't valid.
    pub credentials: Vec<Option<Index>>,
}

/// Form of [`TimedRow`](spine_core::TimedRow) in a response.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RowTiming {
    /// Index of its last change.
    pub changed: Index,
    /// Its TTL, if it has one.
    pub ttl: Option<Ttl>,
}

impl TimingRequest {
    /// Command that renews a lease with this output.
    ///
    /// # Errors
    /// An id is invalid.
    pub fn command(&self, lease: CheckKey, output: Arc<str>) -> Result<HostTiming, NameError> {
        let ages = |rows: &[RowAge]| -> Result<BTreeMap<_, _>, NameError> {
            rows.iter().map(|row| Ok((row.id()?, row.age))).collect()
        };
        let (timed, missed) = (ages(&self.timed)?, ages(&self.missed)?);
        Ok(HostTiming { lease, output, window: self.window, timed, missed, seen: self.seen })
    }

    /// [`TimingResponse::rows`] from a server's rows.
    pub fn rows_in(&self, view: &TimingView) -> Vec<Option<RowTiming>> {
        let timing = |row: &RowAge| {
            let row = view.rows.get(&row.id().ok()?)?;
            Some(RowTiming { changed: row.changed, ttl: row.ttl })
        };
        self.timed.iter().map(timing).collect()
    }
}

impl RowAge {
    /// Row with its age.
    pub fn new(row: &HostRowId, age: Ttl) -> Self {
        match row {
            HostRowId::Instance(id) => Self { id: id.to_string(), is_instance: true, age },
            HostRowId::Check(id) => Self { id: id.to_string(), is_instance: false, age },
        }
    }

    fn id(&self) -> Result<HostRowId, NameError> {
        Ok(if self.is_instance {
            HostRowId::Instance(InstanceId::parse(&self.id)?)
        } else {
            HostRowId::Check(CheckId::parse(&self.id)?)
        })
    }
}

impl fmt::Debug for ProgramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProgramCredential(..)")
    }
}
