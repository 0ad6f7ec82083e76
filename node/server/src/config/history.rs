//! Limits of the keys' history.

use spine_core::limits::STATE_BYTES_MAX;
use spine_replica::leader::{HISTORY_BYTES_MIN, HistoryCeiling, HistoryKept, REVISIONS_MIN};

use super::{ConfigError, Options, OrOff, Span, defaults, invalid};
use crate::machine;

/// Old versions may take one part in this many of the memory. Small ones need about three times their encoded
/// size, and the rest of the state needs room as well.
const MEMORY_PARTS: u64 = 8;
/// Memory that is assumed if the system doesn't tell it.
const MEMORY_ASSUMED: u64 = 2 << 30;

/// Returns the usual limits, and those that hold whatever clients need. A given option sets both.
pub(super) fn resolve(options: &Options) -> Result<(HistoryKept, HistoryCeiling), ConfigError> {
    let default = HistoryKept::default();
    let revisions = options.history_revisions.unwrap_or(default.revisions);
    if revisions < REVISIONS_MIN {
        let problem =
            format!("{revisions} are too few: clients that resume a watch need the last {REVISIONS_MIN}");
        return Err(invalid("--history-revisions", problem));
    }
    let age = options.history_age.and_then(OrOff::on).map(|Span(age)| age);
    if let Some(age) = age.filter(|age| *age < defaults::HISTORY_AGE_MIN) {
        let problem = format!("{age:?} is too short; the least is 1m");
        return Err(invalid("--history-age", problem));
    }
    let ceiling = options.history_bytes.unwrap_or_else(|| fitting_bytes(machine::memory::limit()));
    if !(HISTORY_BYTES_MIN..=STATE_BYTES_MAX).contains(&ceiling) {
        let problem = format!(
            "{ceiling} is out of range: give at least {HISTORY_BYTES_MIN}, so that clients can resume their watches, and at \
             most {STATE_BYTES_MAX}, the size limit of the state"
        );
        return Err(invalid("--history-bytes", problem));
    }
    let bytes = options.history_bytes.unwrap_or(default.bytes.min(ceiling));
    let ceiling = HistoryCeiling { revisions: options.history_revisions, bytes: ceiling };
    Ok((HistoryKept { revisions, age, bytes }, ceiling))
}

/// Bytes of old versions that fit into this memory.
fn fitting_bytes(memory: Option<u64>) -> u64 {
    (memory.unwrap_or(MEMORY_ASSUMED) / MEMORY_PARTS).clamp(HISTORY_BYTES_MIN, STATE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_gets_an_eighth_of_the_memory_within_the_range_of_the_option() {
        let mib = |memory: Option<u64>| fitting_bytes(memory.map(|mib| mib << 20)) >> 20;
        assert_eq!(
            [Some(64), Some(512), Some(8_192), Some(1 << 20), None].map(mib),
            [16, 64, 1_024, 4_096, 256]
        );
    }
}
