//! Time as data. The core reads no clock: each entry carries its *cluster time*, and only this time moves
//! deadlines.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// Cluster time, in milliseconds since bootstrap. The leader stamps it from its monotonic clock. It never
/// falls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time(pub u64);

impl Time {
    /// Adds `ttl` to this time.
    #[must_use]
    pub const fn after(self, ttl: Ttl) -> Self {
        Self(self.0.saturating_add(ttl.0))
    }

    /// Time that has passed since `earlier`. 0 if `earlier` is in the future.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Ttl {
        Ttl(self.0.saturating_sub(earlier.0))
    }
}

/// Wall time, in milliseconds since the Unix epoch, for display and audit. No rule of the core reads it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime(pub u64);

/// Formats the time by RFC 3339 in UTC, without fractions of a second.
impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / 1_000;
        let days = seconds / 86_400;
        let second = seconds % 86_400;
        // In this calculation years begin in March. So the leap day is the last day of its year, and all eras
        // of 400 years have the same length. The Unix epoch is 719,468 days after the start of the
        // calculation's calendar.
        let days = days + 719_468;
        let era = days / 146_097;
        let day = days % 146_097;
        let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let day = day - (153 * month + 2) / 5 + 1;
        let (month, carry) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
        write!(
            f,
            "{:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z",
            400 * era + year + carry,
            second / 3_600,
            second / 60 % 60,
            second % 60
        )
    }
}

/// Duration in cluster time, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ttl(pub u64);

impl Ttl {
    /// Creates a duration from seconds.
    #[must_use]
    pub const fn seconds(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1_000))
    }

    /// Converts it to the standard library's type.
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl From<Duration> for Ttl {
    /// Rounds up to a whole millisecond, so that nothing ends early.
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1_000) {
            write!(f, "{}s", self.0 / 1_000)
        } else {
            write!(f, "{}ms", self.0)
        }
    }
}

/// Formats a duration for people, in the largest unit of which it has at least two, such as `4 min`. Less
/// than a second is given in milliseconds.
#[must_use]
pub fn span(time: Duration) -> String {
    let seconds = time.as_secs();
    if seconds == 0 && time.subsec_millis() > 0 {
        return format!("{} ms", time.subsec_millis());
    }
    let units = [(365 * 86_400, "years"), (86_400, "days"), (3_600, "h"), (60, "min")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_has_one_unit() {
        for (millis, text) in [
            (0, "0 s"),
            (999, "999 ms"),
            (13_057, "13 s"),
            (119_999, "119 s"),
            (120_000, "2 min"),
            (47 * 3_600_000, "47 h"),
            (48 * 3_600_000, "2 days"),
            (730 * 86_400_000, "2 years"),
        ] {
            assert_eq!(span(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn wall_time_is_shown_as_a_date() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_795_381_878, "2026-11-22T21:11:18Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(WallTime(seconds * 1_000).to_string(), text);
        }
    }
}
