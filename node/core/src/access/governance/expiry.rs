//! Dropping of expired tokens and revocations.
//!
//! A grant whose revocation was dropped must never be accepted again, also not by a server whose clock is behind. So
//! the state keeps a *floor*: the time up to which rows were dropped. It refuses whatever expires until then.

use serde::{Deserialize, Serialize};

use super::{Expiring, Governance};
use crate::{id::Index, limits, time::WallTime};

/// Floor that lay in the future, and so refused new credentials. It still holds for the grants of its time, whose
/// revocations may have been dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerFloor {
    floor: WallTime,
    /// Time at which it was replaced.
    ended: WallTime,
}

impl FormerFloor {
    pub(in crate::access) fn refuses(self, issued: WallTime, expires: WallTime) -> bool {
        issued < self.ended && expires <= self.floor
    }
}

impl Governance {
    /// Earliest time at which a token or a revocation expires. It can then be forgotten. Tokens of a removed
    /// auth method can be forgotten at any time.
    pub fn next_expiry(&self) -> Option<WallTime> {
        if !self.removed_methods.is_empty() {
            return Some(WallTime(0));
        }
        self.expiring.first().map(|((expires, _), ())| *expires)
    }

    /// Latest expiry of a token or a revocation that isn't after `limit`.
    pub fn last_expiry_until(&self, limit: WallTime) -> Option<WallTime> {
        let later = (WallTime(limit.0.saturating_add(1)), Expiring::Token("".into()));
        self.expiring.range(..later).next_back().map(|((expires, _), ())| *expires)
    }

    /// Time up to which expired credentials are forgotten. A credential that expires at this time or earlier
    /// is refused for ever, whatever a server's clock says, because its revocation may have been dropped.
    pub fn forgotten_before(&self) -> WallTime {
        self.forgotten_before
    }

    /// Forgets revocations and tokens that expire at `time` or earlier, and tokens of removed auth methods.
    /// One call drops a bounded number of rows. Returns true if there are more, so that another call is
    /// needed.
    pub(crate) fn forget_expired(&mut self, index: Index, time: WallTime) -> bool {
        self.forgotten_before = self.forgotten_before.max(time);
        for _ in 0..limits::FORGOTTEN_MAX {
            if self.drop_token_without_method(index) {
                continue;
            }
            let Some(((_, row), ())) = self.first_forgotten() else {
                return false;
            };
            match row.clone() {
                Expiring::Token(accessor) => drop(self.drop_token(index, &accessor)),
                Expiring::Revocation(id) => self.drop_revocation(&id),
            }
        }
        !self.removed_methods.is_empty() || self.first_forgotten().is_some()
    }

    fn first_forgotten(&self) -> Option<(&(WallTime, Expiring), &())> {
        self.expiring.first().filter(|((expires, _), ())| *expires <= self.forgotten_before)
    }

    /// Replaces a floor that lies after `now`. Only a wrong clock can have set it.
    pub(crate) fn replace_future_floor(&mut self, now: WallTime) {
        if self.forgotten_before > now {
            let FormerFloor { floor, ended } = self.former_floor;
            self.former_floor =
                FormerFloor { floor: floor.max(self.forgotten_before), ended: ended.max(now) };
            self.forgotten_before = WallTime(0);
        }
    }
}
