//! Grants, and tokens that expire, which clients have presented to this server. The cluster stores no grant, so
//! nothing else says which ones an operator's departure or an expiry would stop.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use spine_core::{
    WallTime,
    access::{CredentialId, Principal},
};

use crate::limits::USED_CREDENTIALS_MAX;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Credential that was presented. A narrowed grant counts as the one that it was made from, so that a holder
/// can't displace the others.
#[derive(Clone, Debug)]
pub struct UsedCredential {
    /// Id of a token, or of a grant's first block.
    pub id: CredentialId,
    /// Subject of a grant, or accessor id of a token.
    pub subject: Arc<str>,
    /// Authority that has signed a grant.
    pub authority: Option<Arc<str>>,
    issued: WallTime,
    /// Time at which it expires.
    pub expires: Option<WallTime>,
    /// Time of its last use.
    pub used: WallTime,
    /// Network address of that use.
    pub peer: Option<Arc<str>>,
}

impl UsedCredential {
    /// True if it is in the last fifth of its life or beyond, and was used within a tenth of its life; at most a
    /// week and a day. So one that is replaced at half of its life never counts.
    pub fn is_expiring(&self, now: WallTime) -> bool {
        let Some(WallTime(expires)) = self.expires else { return false };
        let life = expires.saturating_sub(self.issued.0);
        let is_near = expires.saturating_sub(now.0) < (life / 5).min(7 * DAY_MS);
        is_near && now.0.saturating_sub(self.used.0) <= (life / 10).min(DAY_MS)
    }
}

/// The credentials that were used last.
#[derive(Default)]
pub(super) struct UsedCredentials(Mutex<HashMap<CredentialId, UsedCredential>>);

impl UsedCredentials {
    /// Records a use. `life` gives the beginning and the end of a token, or of a grant's first block.
    pub(super) fn record(
        &self,
        principal: &Principal,
        peer: Option<&Arc<str>>,
        now: WallTime,
        life: impl FnOnce() -> (WallTime, Option<WallTime>),
    ) {
        let Some(id) = principal.credentials.first() else { return };
        let mut all = self.0.lock();
        if let Some(known) = all.get_mut(id) {
            known.used = now;
            known.peer = peer.cloned();
            return;
        }
        if all.len() >= USED_CREDENTIALS_MAX {
            // A quarter at once, so that not every new credential pays for a search.
            let mut by_use: Vec<_> = all.values().map(|known| (known.used, known.id.clone())).collect();
            by_use.sort_unstable();
            for (_, id) in &by_use[..USED_CREDENTIALS_MAX / 4] {
                all.remove(id);
            }
        }
        let (issued, expires) = life();
        let (subject, authority) = (principal.id.clone(), principal.authority.clone());
        let used = UsedCredential {
            id: id.clone(),
            subject,
            authority,
            issued,
            expires,
            used: now,
            peer: peer.cloned(),
        };
        all.insert(id.clone(), used);
    }

    pub(super) fn list(&self) -> Vec<UsedCredential> {
        self.0.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{
        WallTime,
        access::{CredentialId, Principal},
    };

    use super::{Arc, UsedCredentials};
    use crate::limits;

    fn grant(ids: &[usize]) -> Principal {
        Principal {
            id: "shop".into(),
            credentials: ids.iter().map(|id| CredentialId::Grant(id.to_string().into())).collect(),
            authority: Some("root".into()),
            rules: Arc::default(),
            not_before: None,
            expires: None,
        }
    }

    #[test]
    fn a_credential_is_expiring_only_while_it_is_still_used() {
        let is_expiring = |used, now| {
            let all = UsedCredentials::default();
            all.record(&grant(&[0]), None, WallTime(used), || (WallTime(0), Some(WallTime(1_000))));
            all.list()[0].is_expiring(WallTime(now))
        };
        assert!(!is_expiring(790, 790));
        assert!(is_expiring(790, 810));
        assert!(!is_expiring(500, 810), "it was replaced at half of its life");
        assert!(is_expiring(5_000, 5_010), "a client still sends it");
    }

    #[test]
    fn the_list_is_bounded_and_narrowed_grants_take_no_room() {
        let all = UsedCredentials::default();
        let record = |ids: &[usize], now: usize| {
            all.record(&grant(ids), None, WallTime(now as u64), || (WallTime(0), Some(WallTime(20))));
        };
        (0..=limits::USED_CREDENTIALS_MAX).for_each(|number| record(&[0, number], 0));
        assert_eq!(all.list().iter().map(|used| used.expires).collect::<Vec<_>>(), [Some(WallTime(20))]);
        (0..=limits::USED_CREDENTIALS_MAX).for_each(|number| record(&[number], number));
        let oldest = all.list().iter().map(|used| used.used).min();
        assert_eq!(oldest, Some(WallTime(limits::USED_CREDENTIALS_MAX as u64 / 4)));
    }
}
