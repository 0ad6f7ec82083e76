//! Decides which keys a restore writes. Nothing here does I/O.

use std::{collections::BTreeMap, fmt};

use spine_client::proto::KeyValue;
use spine_core::{Key, limits::VALUE_BYTES_MAX};
use spine_mirror::is_held;

/// Most operations in a transaction.
const OPERATIONS_MAX: usize = 128;
/// Most bytes in a transaction with several keys.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;
/// Prefix of Spine's own records.
const RECORDS: &[u8] = b"spine/";

/// Changes that make the present keys like the wanted ones.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Writes by key, and then deletions.
    pub(super) changes: Vec<Change>,
    /// Keys that differ and stay, each with the reason.
    pub(super) skipped: Vec<(Key, &'static str)>,
    /// Number of those whose value can't be written.
    pub(super) too_large: usize,
    /// Number of keys that pruning would delete, if it isn't asked for.
    pub(super) newer: usize,
}

/// Change of one key.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) key: Key,
    pub(super) before: Option<KeyValue>,
    pub(super) after: Option<KeyValue>,
}

impl Plan {
    pub(super) fn new(prefix: &[u8], wanted: Vec<KeyValue>, present: Vec<KeyValue>, prunes: bool) -> Self {
        let mut pairs = BTreeMap::<_, (Option<KeyValue>, Option<KeyValue>)>::new();
        for row in present {
            let pair = pairs.entry(row.key.clone()).or_default();
            pair.0 = Some(row);
        }
        for row in wanted {
            let pair = pairs.entry(row.key.clone()).or_default();
            pair.1 = Some(row);
        }
        let mut plan = Self::default();
        for (key, (before, after)) in pairs {
            let content = |row: &Option<KeyValue>| row.as_ref().map(|row| (row.value.clone(), row.flags));
            if content(&before) == content(&after) || key.starts_with(RECORDS) && !prefix.starts_with(RECORDS)
            {
                continue;
            }
            if before.iter().chain(&after).any(is_held) {
                plan.skipped.push((key, "it is or was locked or leased, and would have no holder"));
            } else if after.as_ref().is_some_and(|row| row.value.len() > VALUE_BYTES_MAX) {
                plan.too_large += 1;
                plan.skipped.push((key, "its value is too large"));
            } else if after.is_none() && !prunes {
                plan.newer += 1;
            } else {
                plan.changes.push(Change { key, before, after });
            }
        }
        // An interrupted restore has then lost nothing.
        plan.changes.sort_by_key(|change| change.after.is_none());
        plan
    }

    /// Changes that are written together.
    pub(super) fn transactions(&self) -> impl Iterator<Item = &[Change]> {
        let mut rest = &self.changes[..];
        std::iter::from_fn(move || {
            let sizes = rest.iter().take(OPERATIONS_MAX).scan(0, |sum, change| {
                *sum += 2 * change.key.len() + change.after.as_ref().map_or(0, |row| row.value.len());
                Some(*sum)
            });
            let (first, later) =
                rest.split_at_checked(sizes.take_while(|sum| *sum <= TRANSACTION_BYTES_MAX).count().max(1))?;
            rest = later;
            Some(first)
        })
    }
}

impl Change {
    pub(super) fn verb(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "create",
            (Some(_), Some(_)) => "change",
            (Some(_), None) => "delete",
        }
    }

    /// Lines in which the two values differ.
    pub(super) fn lines(&self) -> Vec<String> {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return Vec::new() };
        match (str::from_utf8(&before.value), str::from_utf8(&after.value)) {
            _ if before.value == after.value => vec![format!("flags {} → {}", before.flags, after.flags)],
            (Ok(old), Ok(new)) => crate::apply::diff::changed_lines(old, new),
            _ => vec![format!("{} bytes → {} bytes", before.value.len(), after.value.len())],
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.verb() {
            "create" => '+',
            "change" => '~',
            _ => '-',
        };
        write!(f, "{sign} {}", String::from_utf8_lossy(&self.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &str, value: &str) -> KeyValue {
        KeyValue { key: key.to_owned().into(), value: value.to_owned().into(), ..KeyValue::default() }
    }

    #[test]
    fn locks_records_and_newer_keys_stay_and_deletions_come_last() {
        let locked = KeyValue { lock: Some(vec![7; 16].into()), ..row("lock", "me") };
        let wanted =
            || vec![row("b", "1"), row("c", "1"), row("same", "1"), locked.clone(), row("spine/x", "1")];
        let present = || vec![row("a", "new"), row("c", "2"), row("same", "1")];
        let changes = |plan: &Plan| plan.changes.iter().map(ToString::to_string).collect::<Vec<_>>();
        let plan = Plan::new(b"", wanted(), present(), false);
        assert_eq!(
            (changes(&plan), plan.newer, plan.skipped.len()),
            (vec!["+ b".into(), "~ c".into()], 1, 1)
        );
        assert_eq!(changes(&Plan::new(b"", wanted(), present(), true)), ["+ b", "~ c", "- a"]);
    }

    #[test]
    fn a_place_in_its_lock_delay_is_neither_restored_nor_deleted() {
        let place = |key| KeyValue { flags: spine_core::KvRow::DELAYED_PLACE_FLAGS, ..row(key, "") };
        let plan = Plan::new(b"", vec![place("job/1")], vec![place("job/2")], true);
        assert_eq!((plan.changes.len(), plan.skipped.len()), (0, 2));
    }

    #[test]
    fn transactions_are_cut_by_number_and_by_size() {
        let sizes = |count, length| {
            let wanted = (0..count).map(|at| row(&format!("{at:04}"), &"x".repeat(length))).collect();
            Plan::new(b"", wanted, Vec::new(), false).transactions().map(<[_]>::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(300, 1), [128, 128, 44]);
        assert_eq!(sizes(3, VALUE_BYTES_MAX), [1, 1, 1]);
        assert_eq!(sizes(1, VALUE_BYTES_MAX + 1), [0; 0]);
    }
}
