//! Decides which repeated reports and registrations the agent answers itself, and times them. It does no I/O.
//!
//! ```text
//!  accepted by a server ──► accepted again ──► listed in a renewal ──► vouched for ──► answered here
//!                                                    ▲                                    │
//!                                                    └──── each renewal ◄─────────────────┘
//! ```
//!
//! A renewal of the host's lease lists each repeated row with the time since its last repeat. The servers then leave
//! its TTL to the agent, and say whether the row or the rights of the request's credential have changed. If a repeat
//! is missed, the next renewal goes at once and says so.
//!
//! If a renewal is late, reports can be *postponed*: the next renewal carries them all. Sent one by one, they would
//! multiply the load of servers that are already slow. Each failure would also take a row from the agent, so that load
//! would outlast its cause.
//!
//! Invariants:
//! - A request is answered only within the window after the last acknowledged renewal was *sent*. The servers count
//!   theirs from its arrival, so theirs ends later.
//! - A row that a renewal calls missed isn't answered until a later one has vouched for it.
//! - Nothing here is stored. The servers take back what a restarted agent doesn't list.
//!
//! Invariant: no row ends before its TTL has passed since the last repeat that anybody answered.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, mem, time::Duration};

use spine_consul::{
    host::{ProgramCredential, RowAge, TimingRequest, TimingResponse},
    limits::HOST_CREDENTIALS_MAX,
};
use spine_core::{
    Index, Time, Ttl, WallTime,
    catalog::HostRowId,
    limits::{HOST_TIMED_ROWS_MAX, HOST_TIMING_WINDOW_MAX},
};
use tokio::time::Instant;

use crate::{
    host::ANSWER_TIME,
    limits::{AGENT_REPEATS_ANSWERED_FOR, AGENT_REPEATS_CREDENTIAL_BYTES_MAX},
};

/// Longest time between two renewals while rows repeat, whatever the lease is.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The same while the servers are busy.
const BUSY_RENEWAL_INTERVAL: Duration = Duration::from_secs(18);
/// Shortest time between two renewals, so that the misses of many rows share one.
const RENEWAL_PAUSE: Duration = Duration::from_millis(250);
/// Time after which a row without a known TTL is forgotten, if nothing repeats it.
const IDLE_TIME: Duration = Duration::from_mins(10);

/// Repeated requests of a host's programs, by the row that they keep alive.
#[derive(Debug, Default)]
pub(super) struct Timing {
    rows: BTreeMap<HostRowId, Row>,
    /// Moment from which the agent doesn't answer.
    window_end: Option<Moment>,
    /// Index of the last response. A request that is sent from now on meets at least this state.
    index: Index,
    stamp: Option<Time>,
    /// True if the last response came from servers that leave nothing to agents.
    is_unsupported: bool,
    last_renewal: RowsInRenewal,
    /// True while overloaded servers take no renewal. Reports would add to their load.
    is_blocked: bool,
}

/// Fate of the rows in the last acknowledged renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RowsInRenewal {
    #[default]
    Carried,
    /// The agent has sent it without them.
    LeftOut,
    /// The server has renewed only the lease, because it refuses other writes. Reports still pass.
    Declined,
}

/// Reading of both clocks. The monotonic one may stand still while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) monotonic: Instant,
    pub(super) wall: WallTime,
}

/// Identity of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Repeat {
    pub(super) row: HostRowId,
    pub(super) credential: ProgramCredential,
    /// Hash of everything else. Only the holder of the credential could make two collide.
    pub(super) content: u64,
}

/// Acceptance of a request by a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acceptance {
    /// [`Timing::index`] before the request was sent.
    pub(super) after: Index,
    /// Time at which its credential expires.
    pub(super) expires: Option<WallTime>,
    pub(super) at: Instant,
}

#[derive(Debug)]
struct Row {
    request: Repeat,
    /// The last one. A response that vouches for the row moves its index ahead.
    accepted: Acceptance,
    /// Time of the last repeat, whoever has answered it.
    repeated: Instant,
    ttl: Option<Duration>,
    stage: Stage,
    /// True if a repeat since the last response has reached no server, and wasn't within the window.
    is_postponed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No renewal lists it until the same request is accepted again. Most registrations stay here.
    Single,
    /// The next renewal lists it.
    Repeated,
    /// A renewal has listed it, and the response may vouch for it.
    Listed,
    /// The agent answers its repeats.
    Vouched,
    /// Renewals call it missed until one is acknowledged.
    Missed,
}

/// Renewal that waits for its response.
pub(super) struct PendingRenewal {
    pub(super) request: TimingRequest,
    /// Listed rows, each with the position of its credential.
    listed: Vec<(HostRowId, usize)>,
    sent: Moment,
}

impl Timing {
    /// Returns true if the agent may answer a request now, and records that it has. `changed` is the version of
    /// its row in the known catalog, which shows a change sooner than the next renewal does.
    pub(super) fn answer(&mut self, request: &Repeat, changed: Index, now: Moment) -> bool {
        self.is_open(now) && self.record_repeat(request, changed, now.monotonic).is_some()
    }

    /// Lets the next renewal count a request as a repeat, if only the end of the window keeps the agent from answering
    /// it. Returns the time at which it must be sent after all, because the servers would soon end its row.
    pub(super) fn postpone(
        &mut self,
        request: &Repeat,
        changed: Index,
        now: Moment,
        is_overloaded: bool,
    ) -> Option<Instant> {
        let row_ends = self.window_end?.monotonic + self.rows.get(&request.row)?.ttl?;
        let is_urgent =
            now.monotonic + ANSWER_TIME >= row_ends && !(is_overloaded && self.renewals_carry_rows());
        if self.is_open(now) || self.last_renewal == RowsInRenewal::Declined || is_urgent {
            return None;
        }
        self.record_repeat(request, changed, now.monotonic)?.is_postponed = true;
        Some(row_ends - ANSWER_TIME)
    }

    /// True if a row has a postponed report that overloaded servers should get only with a renewal.
    pub(super) fn awaits_renewal(&self, row: &HostRowId) -> bool {
        self.renewals_carry_rows()
            && self.rows.get(row).is_some_and(|row| row.is_postponed && row.stage != Stage::Single)
    }

    fn renewals_carry_rows(&self) -> bool {
        self.last_renewal == RowsInRenewal::Carried
    }

    /// Records the acknowledgement of a renewal without the rows.
    pub(super) fn end_plain_renewal(&mut self) {
        if self.last_renewal == RowsInRenewal::Carried {
            self.last_renewal = RowsInRenewal::LeftOut;
        }
    }

    pub(super) fn set_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
    }

    /// True if reports must wait for a renewal. One that changes marks may leave out the rows, and carries none.
    pub(super) fn holds_reports(&self, now: Instant) -> bool {
        self.is_blocked && !self.changes_marks(now)
    }

    /// True if the next renewal would list other rows than those that the servers leave to the agent.
    pub(super) fn changes_marks(&self, now: Instant) -> bool {
        self.rows
            .values()
            .any(|row| row.has_run_out(now) || !matches!(row.stage, Stage::Single | Stage::Vouched))
    }

    fn is_open(&self, now: Moment) -> bool {
        self.window_end.is_some_and(|end| now.monotonic < end.monotonic && now.wall < end.wall)
    }

    /// Records a request, if the servers have vouched for it.
    fn record_repeat(&mut self, request: &Repeat, changed: Index, now: Instant) -> Option<&mut Row> {
        let row = self.rows.get_mut(&request.row).filter(|row| {
            row.stage == Stage::Vouched
                && row.request == *request
                && changed <= row.accepted.after
                && !row.has_run_out(now)
                && now < row.accepted.at + AGENT_REPEATS_ANSWERED_FOR
        })?;
        row.repeated = now;
        Some(row)
    }

    pub(super) fn index(&self) -> Index {
        self.index
    }

    /// Records that a server has accepted a request.
    pub(super) fn accept(&mut self, request: Repeat, accepted: Acceptance) {
        if self.is_unsupported || request.credential.0.len() > AGENT_REPEATS_CREDENTIAL_BYTES_MAX {
            return self.give_up(&request.row);
        }
        let (stage, ttl) = match self.rows.get(&request.row) {
            Some(row) => {
                let stage = match (row.stage, row.request == request) {
                    (Stage::Single, false) => Stage::Single,
                    (Stage::Listed | Stage::Vouched, true) => row.stage,
                    (Stage::Single | Stage::Repeated | Stage::Listed | Stage::Vouched | Stage::Missed, _) => {
                        Stage::Repeated
                    }
                };
                (stage, row.ttl)
            }
            None => (Stage::Single, None),
        };
        if self.rows.contains_key(&request.row) || self.make_room() {
            let row = Row { request, accepted, repeated: accepted.at, ttl, stage, is_postponed: false };
            self.rows.insert(row.request.row.clone(), row);
        }
    }

    /// Leaves a row to the servers until they accept its request again, because one has reached none. Their time
    /// stands still in an outage, and the agent's doesn't.
    pub(super) fn give_up(&mut self, row: &HostRowId) {
        if let Some(row) = self.rows.get_mut(row) {
            (row.stage, row.ttl) = (Stage::Single, None);
        }
    }

    /// Stops answering some requests until a renewal that is sent from now on has vouched for them.
    pub(super) fn doubt(&mut self, is_doubted: impl Fn(&Repeat) -> bool) {
        for row in self.rows.values_mut() {
            if matches!(row.stage, Stage::Listed | Stage::Vouched) && is_doubted(&row.request) {
                row.stage = Stage::Repeated;
            }
        }
    }

    /// Time until which the renewal after `last` can be put off for busy servers. `None` if no row needs one.
    pub(super) fn latest_renewal(&self, last: Instant, now: Instant) -> Option<Instant> {
        if self.changes_marks(now) {
            return Some(now);
        }
        let window_end = self.window_end.filter(|_| !self.rows.is_empty())?.monotonic;
        let row_ends = self.rows.values().filter_map(|row| Some(window_end + row.ttl? - ANSWER_TIME));
        Some(row_ends.fold(last + BUSY_RENEWAL_INTERVAL, Instant::min))
    }

    /// Time at which the rows need a renewal, if the last one was sent at `last`.
    pub(super) fn next_renewal(&self, last: Instant) -> Option<Instant> {
        let (earliest, latest) = (last + RENEWAL_PAUSE, last + RENEWAL_INTERVAL);
        let rows = self.rows.values().filter(|row| !matches!(row.stage, Stage::Single | Stage::Missed));
        let needed = |row: &Row| match row.ttl {
            _ if row.is_postponed => earliest,
            Some(ttl) => (row.repeated + ttl).clamp(earliest, latest),
            None => latest,
        };
        rows.map(needed).min()
    }

    /// Makes the next renewal of a lease of this length. The one before must have ended.
    pub(super) fn begin_renewal(&mut self, lease: Duration, now: Moment) -> PendingRenewal {
        self.rows.retain(|_, row| row.ttl.is_some() || now.monotonic < row.repeated + IDLE_TIME);
        let window = Ttl::from(lease / 2).min(HOST_TIMING_WINDOW_MAX);
        let mut request =
            TimingRequest { window, seen: self.stamp, since: self.index, ..TimingRequest::default() };
        let mut listed = Vec::new();
        for (id, row) in self.rows.iter_mut().filter(|(_, row)| row.stage != Stage::Single) {
            // It is rounded down, so that nothing ends early.
            let age = now.monotonic.duration_since(row.repeated).as_millis();
            let age = RowAge::new(id, Ttl(u64::try_from(age).unwrap_or(u64::MAX)));
            if row.has_run_out(now.monotonic) {
                row.stage = Stage::Missed;
                request.missed.push(age);
            } else if let Some(credential) = place_of(&mut request.credentials, &row.request.credential) {
                row.stage = if row.stage == Stage::Vouched { Stage::Vouched } else { Stage::Listed };
                request.since = request.since.min(row.accepted.after);
                request.timed.push(age);
                listed.push((id.clone(), credential));
            } else {
                row.stage = Stage::Repeated;
            }
        }
        PendingRenewal { request, listed, sent: now }
    }

    /// Records the acknowledgement of a renewal. `response` is `None` if the servers leave nothing to agents. Returns
    /// the rows with postponed repeats, each with true if it has carried those.
    pub(super) fn end_renewal(
        &mut self,
        renewal: &PendingRenewal,
        response: Option<&TimingResponse>,
    ) -> Vec<(HostRowId, bool)> {
        let timings = response.into_iter().flat_map(|response| &response.rows);
        let is_timed = |id: &HostRowId| {
            let mut listed = renewal.listed.iter().zip(timings.clone());
            listed.any(|((row, _), timing)| row == id && timing.is_some_and(|it| it.ttl.is_some()))
        };
        let postponed =
            self.rows.iter_mut().filter_map(|(id, row)| mem::take(&mut row.is_postponed).then_some(id));
        let postponed = postponed.map(|id| (id.clone(), is_timed(id))).collect();
        self.take_response(renewal, response);
        postponed
    }

    fn take_response(&mut self, renewal: &PendingRenewal, response: Option<&TimingResponse>) {
        let Some(response) = response else {
            *self = Self { is_unsupported: true, ..Self::default() };
            return;
        };
        self.last_renewal =
            if response.is_applied { RowsInRenewal::Carried } else { RowsInRenewal::Declined };
        if !response.is_applied {
            return;
        }
        let (window, sent) = (renewal.request.window, renewal.sent);
        let wall_after = |wall: WallTime| WallTime(wall.0.saturating_add(window.0));
        self.window_end =
            Some(Moment { monotonic: sent.monotonic + window.duration(), wall: wall_after(sent.wall) });
        (self.index, self.stamp, self.is_unsupported) = (response.index, response.stamp, false);
        self.rows.retain(|_, row| row.stage != Stage::Missed);
        for (position, (id, credential)) in renewal.listed.iter().enumerate() {
            let Some(row) = self.rows.get_mut(id) else { continue };
            // Another request has come since.
            if !matches!(row.stage, Stage::Listed | Stage::Vouched) {
                continue;
            }
            let timing = response.rows.get(position).copied().flatten();
            let rights_changed = response.credentials.get(*credential).copied().flatten();
            let Acceptance { after, expires, .. } = row.accepted;
            // A row whose repeats need a server may still be timed here, such as an instance with a critical check.
            row.ttl = timing.map_or(row.ttl, |timing| timing.ttl.map(Ttl::duration));
            row.stage = Stage::Repeated;
            if timing.is_some_and(|timing| timing.changed <= after)
                && rights_changed.is_some_and(|changed| changed <= after)
                // By the server's clock, because that of this host may be wrong.
                && expires.is_none_or(|expires| wall_after(response.wall) < expires)
            {
                (row.stage, row.accepted.after) = (Stage::Vouched, response.index);
            }
        }
    }

    /// Returns false if all places are taken by rows that repeat.
    fn make_room(&mut self) -> bool {
        if self.rows.len() < HOST_TIMED_ROWS_MAX {
            return true;
        }
        let single = self.rows.iter().filter(|(_, row)| row.stage == Stage::Single);
        let oldest = single.min_by_key(|(_, row)| row.repeated).map(|(id, _)| id.clone());
        oldest.is_some_and(|id| self.rows.remove(&id).is_some())
    }
}

impl Row {
    fn has_run_out(&self, now: Instant) -> bool {
        self.ttl.is_some_and(|ttl| now >= self.repeated + ttl)
    }
}

/// Position of a credential in a list, to which it is added if there is room.
fn place_of(credentials: &mut Vec<ProgramCredential>, credential: &ProgramCredential) -> Option<usize> {
    let known = credentials.iter().position(|known| known == credential);
    if known.is_some() || credentials.len() == HOST_CREDENTIALS_MAX {
        return known;
    }
    credentials.push(credential.clone());
    Some(credentials.len() - 1)
}
