//! Request with which a mirror takes the lock.
//!
//! Much time may pass before a mirror gets the lock, while it waits for another one or is paused. Meanwhile
//! clients may have written in Spine, and the operator may have ended the migration. Spine can't tell a late
//! request from one that the operator has just made, so the mirror must.

use std::time::Duration;

use spine_client::{Refusal, proto as v1};
use spine_core::{Key, mirror::Ownership};
use tokio::time::Instant;

use crate::{Result, Settings, keys::quoted, overwrite, spine};

/// Time from the start of the process in which `--overwrite` replaces keys. It outlasts the lock of a killed
/// mirror.
const OVERWRITE_TIME: Duration = Duration::from_mins(1);

/// Request for the lock, and what this process has seen of the migration.
pub(crate) struct Start {
    request: v1::MirrorStart,
    /// True if the operator has named the prefixes.
    are_prefixes_chosen: bool,
    has_seen_migration: bool,
    began: Instant,
}

impl Start {
    /// Creates the request from Spine's present record. Fails for a new prefix at a new address, unless keys
    /// may be replaced.
    pub(crate) fn new(
        origin: &str,
        settings: &Settings,
        status: Option<&v1::MirrorStatus>,
        began: Instant,
    ) -> Result<Self> {
        let mut start = Self {
            request: v1::MirrorStart {
                origin: origin.to_owned(),
                prefixes: settings.prefixes.clone().unwrap_or_else(|| vec![Key::new()]),
                overwrite: settings.overwrite,
            },
            are_prefixes_chosen: settings.prefixes.is_some(),
            has_seen_migration: false,
            began,
        };
        let Some(status) = status else {
            return Ok(start);
        };
        let ownership = spine::ownership(status);
        start.note_migration(&ownership);
        // Spine's own refusal names only the address, and following it would also replace these keys.
        if status.origin != origin
            && !settings.overwrite
            && let Some(new) = start.prefixes().iter().find(|prefix| ownership.owner(prefix).is_none())
        {
            return Err(overwrite::new_prefix_at_new_address(status, new));
        }
        Ok(start)
    }

    pub(crate) fn prefixes(&self) -> &[Key] {
        &self.request.prefixes
    }

    /// Returns the request to send now.
    pub(crate) fn request(&self, now: Instant) -> v1::MirrorStart {
        let mut request = self.request.clone();
        if self.ignores_overwrite(now) {
            tracing::warn!("ignoring --overwrite: it replaces keys only in the first minute after the start");
            request.overwrite = false;
        }
        request
    }

    fn ignores_overwrite(&self, now: Instant) -> bool {
        // Without prefixes, the option only accepts another address.
        self.request.overwrite && !self.prefixes().is_empty() && now > self.began + OVERWRITE_TIME
    }

    /// Completes the refusal of a request that was sent at `sent`, while `roots` were mirrored. Spine advises
    /// `--overwrite`, but names only one prefix, and doesn't know that the option was ignored.
    pub(crate) fn explain(&self, refusal: &mut Refusal, sent: Instant, roots: &[Key]) {
        // While the lock is free, the option resolves every conflict of a start.
        if refusal.code == "mirror_conflict"
            && let Some(advice) = self.advice(sent, roots)
        {
            refusal.message = format!("{}. {advice}", refusal.message);
        }
    }

    fn advice(&self, sent: Instant, roots: &[Key]) -> Option<String> {
        let is_new = |prefix: &&Key| !roots.iter().any(|root| prefix.starts_with(root));
        let new: Vec<String> = self.prefixes().iter().filter(is_new).map(|prefix| quoted(prefix)).collect();
        let keys = if self.prefixes().iter().any(Key::is_empty) {
            "all of Spine's keys".to_owned()
        } else {
            format!("Spine's keys under {}", new.join(" and "))
        };
        if self.ignores_overwrite(sent) && !new.is_empty() {
            Some(format!(
                "--overwrite was ignored, because this mirror started over a minute ago. A new start with it \
                 replaces {keys} that aren't mirrored yet"
            ))
        } else if !self.request.overwrite && new.len() > 1 {
            Some(format!("--overwrite replaces {keys} that aren't mirrored yet"))
        } else {
            None
        }
    }

    /// True if a missing record means that the migration has ended.
    pub(crate) fn has_seen_migration(&self) -> bool {
        self.has_seen_migration
    }

    /// Records a migration that is under way.
    pub(crate) fn note_migration(&mut self, ownership: &Ownership) {
        self.note_mirrored(|prefix| ownership.owner(prefix).is_some());
    }

    /// Records that Spine has accepted the request, and so mirrors all of its prefixes.
    pub(crate) fn note_accepted(&mut self) {
        self.note_mirrored(|_| true);
    }

    fn note_mirrored(&mut self, is_mirrored: impl Fn(&Key) -> bool) {
        self.has_seen_migration = true;
        if !self.are_prefixes_chosen {
            // All keys are the default only for the mirror that begins a migration.
            self.request.prefixes.clear();
        } else if self.request.overwrite {
            // In a later migration they would be new, and be replaced again.
            self.request.prefixes.retain(|prefix| !is_mirrored(prefix));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overwriting(prefixes: Option<Vec<Key>>) -> Start {
        let settings = Settings { prefixes, overwrite: true, ..Settings::default() };
        Start::new("consul http://old:8500", &settings, None, Instant::now()).unwrap()
    }

    fn mirrored(prefix: &'static str) -> Ownership {
        let owners = vec![v1::PrefixOwner { prefix: prefix.into(), spine: true }];
        spine::ownership(&v1::MirrorStatus { owners, ..Default::default() })
    }

    #[test]
    fn the_keys_of_a_prefix_are_replaced_only_once() {
        let mut start = overwriting(Some(vec!["a/".into(), "b/".into()]));
        assert!(!start.has_seen_migration());
        for prefix in ["a/", "other/"] {
            start.note_migration(&mirrored(prefix));
            assert!(start.has_seen_migration());
            assert_eq!(start.prefixes(), ["b/"]);
        }
        start.note_accepted();
        assert_eq!(start.prefixes(), [""; 0]);
    }

    #[test]
    fn a_mirror_that_loses_the_race_for_the_first_start_adds_no_default_prefix() {
        let mut start = overwriting(None);
        assert_eq!(start.prefixes(), [""]);
        start.note_migration(&mirrored("a/"));
        assert_eq!(start.prefixes(), [""; 0]);
    }

    #[test]
    fn a_late_request_replaces_no_keys_but_may_have_another_address() {
        let mut start = overwriting(None);
        let last = start.began + OVERWRITE_TIME;
        let late = last + Duration::from_secs(1);
        assert!(start.request(last).overwrite);
        assert!(!start.request(late).overwrite);
        assert_eq!(start.advice(last, &[]), None);
        assert!(start.advice(late, &[]).unwrap().contains("A new start with it replaces all of Spine's"));
        assert_eq!(start.advice(late, &[Key::new()]), None, "no prefix is new");
        start.note_accepted();
        assert!(start.has_seen_migration() && start.request(late).overwrite);
    }
}
