//! Request with which a mirror takes the lock.
//!
//! Much time may pass between two attempts, while the mirror waits for another one or is paused. Meanwhile
//! the operator may have ended the migration, and clients may have written in Spine. To Spine, the next
//! request would look like the beginning of a new migration.

use spine_client::proto as v1;
use spine_core::{Key, mirror::Ownership};

use crate::{Error, Result, Settings, keys::quoted, spine};

/// Request for the lock, and what this process has seen of the migration.
pub(crate) struct Start {
    request: v1::MirrorStart,
    has_seen_migration: bool,
}

impl Start {
    /// Creates the request from Spine's present record. Fails for a new prefix at a new address, unless keys
    /// may be replaced.
    pub(crate) fn new(origin: &str, settings: &Settings, status: Option<&v1::MirrorStatus>) -> Result<Self> {
        let default_prefixes = || status.is_none().then(Key::new).into_iter().collect();
        let request = v1::MirrorStart {
            origin: origin.to_owned(),
            prefixes: settings.prefixes.clone().unwrap_or_else(default_prefixes),
            overwrite: settings.overwrite,
        };
        // Spine's own refusal names only the address, and following it would also replace these keys.
        if let Some(status) = status.filter(|status| status.origin != origin && !request.overwrite)
            && let ownership = spine::ownership(status)
            && let Some(new) = request.prefixes.iter().find(|prefix| ownership.owner(prefix).is_none())
        {
            return Err(Error::Conflict(format!(
                "this cluster has copies from {}. If that registry is at the new address now, start once with \
                 --overwrite and without --prefix: --overwrite would also replace Spine's keys under {}",
                status.origin,
                quoted(new)
            )));
        }
        Ok(Self { request, has_seen_migration: status.is_some() })
    }

    pub(crate) fn request(&self) -> &v1::MirrorStart {
        &self.request
    }

    /// True if a missing record means that the migration has ended.
    pub(crate) fn has_seen_migration(&self) -> bool {
        self.has_seen_migration
    }

    /// Records a migration that is under way.
    pub(crate) fn note_migration(&mut self, ownership: &Ownership) {
        self.has_seen_migration = true;
        // Another migration may follow before the next attempt. A prefix that was mirrored once must not be
        // replaced in that one.
        if self.request.overwrite {
            self.request.prefixes.retain(|prefix| ownership.owner(prefix).is_none());
        }
    }

    /// Records that Spine has accepted the request, and so mirrors all of its prefixes.
    pub(crate) fn note_accepted(&mut self) {
        self.has_seen_migration = true;
        self.request.prefixes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_prefix_are_replaced_only_once() {
        let ownership = |prefix: &'static str| {
            let owners = vec![v1::PrefixOwner { prefix: prefix.into(), spine: true }];
            spine::ownership(&v1::MirrorStatus { owners, ..Default::default() })
        };
        let settings = Settings { prefixes: Some(vec!["a/".into(), "b/".into()]), overwrite: true };
        let mut start = Start::new("consul http://old:8500", &settings, None).unwrap();
        assert!(!start.has_seen_migration());

        for mirrored in ["a/", "other/"] {
            start.note_migration(&ownership(mirrored));
            assert!(start.has_seen_migration());
            assert_eq!(start.request().prefixes, ["b/"]);
        }
        start.note_accepted();
        assert_eq!(start.request().prefixes, [""; 0]);
        assert!(start.request().overwrite, "another mirror may use another address meanwhile");
    }
}
