//! Cache of the principals of tokens and users.
//!
//! A principal is used only at the governance revision at which it was resolved, so a revocation counts at
//! once. Resolving it again takes a few look-ups. Merging its rules takes milliseconds, so they are kept by
//! their origin, and shared by all principals with that origin for as long as one of them is in use.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use spine_core::{
    Index,
    access::{Governance, Principal, Reason, RuleSet, RulesOrigin, StoredCredential},
};

use crate::limits::PRINCIPALS_CACHED_MAX;

/// Least number of merged rule sets from one removal of outdated entries to the next.
const MERGES_PER_SWEEP: usize = 16;

/// Principals of recently used credentials.
#[derive(Default)]
pub(super) struct Principals(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    /// Principals with the governance revision at which they were resolved.
    by_credential: HashMap<StoredCredential, (Index, Arc<Principal>)>,
    by_origin: HashMap<RulesOrigin, Result<Weak<RuleSet>, Reason>>,
    /// Number of rule sets that may be merged before outdated entries are removed.
    merges_until_sweep: usize,
}

impl Principals {
    /// Principal of a credential. `datacenter` is the name of this one.
    pub(super) fn find(
        &self,
        governance: &Governance,
        credential: StoredCredential,
        datacenter: &str,
    ) -> Result<Arc<Principal>, Reason> {
        let revision = governance.revision();
        if let Some((resolved_at, principal)) = self.0.lock().by_credential.get(&credential)
            && *resolved_at == revision
        {
            return Ok(principal.clone());
        }
        let rules = |origin| self.rules(governance, origin);
        let principal = Arc::new(governance.resolve(&credential, datacenter, rules)?);
        let known = &mut self.0.lock().by_credential;
        match known.get(&credential) {
            // A reader of an older state must not displace the principal that all others need.
            Some((resolved_at, _)) if *resolved_at > revision => return Ok(principal),
            None if known.len() >= PRINCIPALS_CACHED_MAX => known.clear(),
            Some(_) | None => {}
        }
        known.insert(credential, (revision, principal.clone()));
        Ok(principal)
    }

    fn rules(&self, governance: &Governance, origin: RulesOrigin) -> Result<Arc<RuleSet>, Reason> {
        if let Some(known) = self.0.lock().rules(&origin) {
            return known;
        }
        let merged = governance.merge_rules(&origin);
        let mut cache = self.0.lock();
        // Another thread may have merged them meanwhile.
        if let Some(known) = cache.rules(&origin) {
            return known;
        }
        match cache.merges_until_sweep.checked_sub(1) {
            Some(left) => cache.merges_until_sweep = left,
            None => cache.sweep(governance),
        }
        let kept = merged.as_ref().map(Arc::downgrade).map_err(|reason| *reason);
        cache.by_origin.insert(origin, kept);
        merged
    }
}

impl Cache {
    fn rules(&self, origin: &RulesOrigin) -> Option<Result<Arc<RuleSet>, Reason>> {
        match self.by_origin.get(origin)? {
            Ok(rules) => rules.upgrade().map(Ok),
            Err(reason) => Some(Err(*reason)),
        }
    }

    /// Removes the principals of changed and deleted credentials, and the rules that only they had. It runs
    /// again when the number of rule sets may have doubled.
    fn sweep(&mut self, governance: &Governance) {
        self.by_credential.retain(|_, (resolved_at, principal)| {
            let changed = governance.credentials_changed(&principal.credentials, None);
            changed.is_some_and(|changed| changed <= *resolved_at)
        });
        self.by_origin.retain(|_, rules| rules.as_ref().is_ok_and(|rules| rules.strong_count() > 0));
        self.merges_until_sweep = self.by_origin.len().max(MERGES_PER_SWEEP);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use spine_core::{
        GovernanceChange, GovernanceUpdate,
        access::{Access, AccessSettings, NamePattern, Policy, Resource, Role, Rule, ServiceIdentity, Token},
    };

    use super::*;
    use crate::access::hash_secret;

    fn apply(governance: &mut Governance, change: GovernanceChange) {
        let index = governance.revision().next();
        let mut next = governance.clone();
        if next.update(index, &GovernanceUpdate::always(change)).is_ok() {
            *governance = next;
        }
    }

    fn name(number: usize) -> Arc<str> {
        format!("n{number}").into()
    }

    fn policy(number: usize, access: Access) -> GovernanceChange {
        let mut policy = Policy::default();
        (policy.id, policy.name) = (name(number), name(number));
        let rule =
            Rule { resource: Resource::Key, names: NamePattern::Exact(number.to_string().into()), access };
        policy.rules = RuleSet::new([rule]).unwrap();
        GovernanceChange::SetPolicy(policy)
    }

    fn token(number: usize, link: impl FnOnce(&mut Token)) -> GovernanceChange {
        let mut token = Token::default();
        (token.accessor, token.secret) = (name(number), hash_secret(&name(number)));
        link(&mut token);
        GovernanceChange::SetToken(token)
    }

    fn find(
        principals: &Principals,
        governance: &Governance,
        token: usize,
    ) -> Result<Arc<Principal>, Reason> {
        let credential = StoredCredential::Token(hash_secret(&name(token)));
        principals.find(governance, credential, "dc1")
    }

    #[test]
    fn tokens_of_one_policy_share_rules_that_outlast_other_changes() {
        let (principals, mut governance) = (Principals::default(), Governance::default());
        apply(&mut governance, policy(0, Access::Read));
        let mut first = None;
        for number in 0..3 {
            apply(&mut governance, token(number, |token| token.links.policies = vec![name(0)]));
            apply(&mut governance, policy(number + 1, Access::Write));
            for token in 0..=number {
                let rules = Arc::downgrade(&find(&principals, &governance, token).unwrap().rules);
                assert!(first.get_or_insert_with(|| rules.clone()).ptr_eq(&rules));
            }
        }
    }

    #[test]
    fn the_rules_of_deleted_tokens_are_freed() {
        let (principals, mut governance) = (Principals::default(), Governance::default());
        for number in 0..10 * MERGES_PER_SWEEP {
            let identity = ServiceIdentity { service: name(number), datacenters: Vec::new() };
            apply(&mut governance, token(number, |token| token.links.services = vec![identity]));
            find(&principals, &governance, number).unwrap();
            apply(&mut governance, GovernanceChange::RemoveToken(name(number)));
        }
        let cache = principals.0.lock();
        assert!(cache.by_credential.len().max(cache.by_origin.len()) <= MERGES_PER_SWEEP + 1);
    }

    /// Change of one of three policies, roles or tokens, or of the settings.
    fn change() -> impl Strategy<Value = GovernanceChange> {
        (0..10, 0..3_usize, 0..3_usize).prop_map(|(kind, one, other)| match kind {
            0..=2 => policy(one, [Access::Deny, Access::Read, Access::Write][other]),
            3 => token(one, |token| token.links.policies = vec![name(one), name(other)]),
            4 => token(one, |token| token.roles = vec![name(other)]),
            5 => {
                let mut role = Role::default();
                (role.id, role.name, role.links.policies) = (name(one), name(one), vec![name(other)]);
                GovernanceChange::SetRole(role)
            }
            6 => GovernanceChange::RemovePolicy(name(one)),
            7 => GovernanceChange::RemoveRole(name(one)),
            8 => GovernanceChange::RemoveToken(name(one)),
            _ => {
                let mut settings = AccessSettings::default();
                settings.tokens_allow_by_default = one == 0;
                GovernanceChange::SetSettings(settings)
            }
        })
    }

    proptest! {
        #[test]
        fn a_cached_principal_is_that_of_the_readers_state(changes in vec((change(), 0..4_usize), 0..60)) {
            let (principals, mut states) = (Principals::default(), vec![Governance::default()]);
            for (change, age) in changes {
                let mut newest = states[0].clone();
                apply(&mut newest, change);
                states.insert(0, newest);
                for governance in [&states[0], &states[age.min(states.len() - 1)]] {
                    for token in 0..3 {
                        let expected = governance.token(&hash_secret(&name(token)), "dc1");
                        prop_assert_eq!(find(&principals, governance, token), expected.map(Arc::new));
                    }
                }
            }
        }
    }
}
