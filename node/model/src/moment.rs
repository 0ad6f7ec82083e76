//! Timestamps in the format that Consul clients expect: Go's form of RFC 3339.

use std::time::{Duration, UNIX_EPOCH};

use spine_core::WallTime;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Go's zero time, which means that a time isn't set.
pub const ZERO: &str = "0001-01-01T00:00:00Z";
/// End of the year 9999, after which the format has no times.
const LAST_MS: u64 = 253_402_300_799_000;

/// Parses a timestamp. Times before 1970 become 1970.
pub fn parse(text: &str) -> Option<WallTime> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    let ms = time.unix_timestamp_nanos() / 1_000_000;
    Some(WallTime(u64::try_from(ms.max(0)).ok()?))
}

/// Formats a timestamp like Go does in JSON.
pub fn rfc3339(WallTime(ms): WallTime) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(LAST_MS));
    humantime::format_rfc3339_seconds(time).to_string()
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
            (u64::MAX / 1_000, "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(rfc3339(WallTime(seconds * 1_000)), text);
        }
    }
}
