//! Timestamps in the format that Consul clients expect: Go's form of RFC 3339.

use spine_core::WallTime;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Go's zero time, which means that a time isn't set.
pub const ZERO: &str = "0001-01-01T00:00:00Z";

/// Parses a timestamp. Times before 1970 become 1970.
pub fn parse(text: &str) -> Option<WallTime> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    let ms = time.unix_timestamp_nanos() / 1_000_000;
    Some(WallTime(u64::try_from(ms.max(0)).ok()?))
}

/// Formats a timestamp like Go does in JSON.
pub fn rfc3339(WallTime(ms): WallTime) -> String {
    let days = ms / 86_400_000;
    let second = ms / 1_000 % 86_400;
    let (year, month, day) = civil(days);
    let hour = second / 3_600;
    let minute = second / 60 % 60;
    let second = second % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

/// Converts days since 1970 to a date in the proleptic Gregorian calendar. Years are counted from March, so
/// that the leap day is the last day of a year.
fn civil(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    (era * 400 + year_of_era + u64::from(month <= 2), month, day)
}

/// Field with a timestamp, for `#[serde(with)]`. An empty text and [`ZERO`] mean none.
pub(crate) mod optional {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
    use spine_core::WallTime;

    #[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
    pub(crate) fn serialize<S: Serializer>(
        time: &Option<WallTime>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        time.map(super::rfc3339).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<WallTime>, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "" | super::ZERO => Ok(None),
            text => {
                super::parse(text).map(Some).ok_or_else(|| Error::custom(format!("invalid time {text:?}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_of_go_are_parsed() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2024-03-01T01:02:03.456789+01:30", Some(1_709_249_523_456)),
            (ZERO, Some(0)),
            ("2024-03-01", None),
            ("", None),
        ] {
            assert_eq!(parse(text), ms.map(WallTime), "{text}");
        }
    }

    #[test]
    fn timestamps_are_formatted_as_dates() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_200, "2024-03-01T00:00:00Z"),
            (4_102_444_800, "2100-01-01T00:00:00Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(rfc3339(WallTime(seconds * 1_000)), text);
        }
    }
}
