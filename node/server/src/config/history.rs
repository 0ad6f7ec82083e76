//! Limits of the keys' history.

use spine_core::limits::STATE_BYTES_MAX;
use spine_replica::leader::{HISTORY_BYTES_MIN, HistoryCeiling, HistoryKept, REVISIONS_MIN};

use super::{ConfigError, Options, OrOff, Span, defaults, invalid};

/// Returns the usual limits, and those that hold whatever clients need. A given option sets both. Without
/// `--history-bytes`, the leader lowers them to what the memory holds.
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
    let ceiling = options.history_bytes.unwrap_or(STATE_BYTES_MAX);
    if !(HISTORY_BYTES_MIN..=STATE_BYTES_MAX).contains(&ceiling) {
        let problem = format!(
            "{ceiling} is out of range: give at least {HISTORY_BYTES_MIN}, so that clients can resume their watches, and at \
             most {STATE_BYTES_MAX}, the size limit of the state"
        );
        return Err(invalid("--history-bytes", problem));
    }
    let bytes = options.history_bytes.unwrap_or(default.bytes);
    let ceiling = HistoryCeiling { revisions: options.history_revisions, bytes: ceiling };
    Ok((HistoryKept { revisions, age, bytes }, ceiling))
}
