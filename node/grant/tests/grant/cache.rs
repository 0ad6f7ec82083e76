//! The cache: it honours times and changes of the governance, has a bound and keeps no secret.

use std::sync::Arc;

use spine_core::{
    Ttl, WallTime,
    access::{AccessSettings, CredentialId, Reason, Revocation},
};
use spine_grant::{Grant, GrantCache, PublicKey, SigningKey, limits};

use crate::{Cluster, HOUR, NOW, authority, issue_with, photo};

impl Cluster {
    fn cached_at(&self, cache: &GrantCache, token: &str, now: WallTime) -> Result<Arc<Grant>, Reason> {
        let grant = cache.verify(token, &self.governance)?;
        let authorizer = self.governance.authorizer(Ttl(0));
        authorizer.check_time(&grant.principal, now)?;
        Ok(grant)
    }

    fn cached(&self, cache: &GrantCache, token: &str) -> Result<Arc<Grant>, Reason> {
        self.cached_at(cache, token, NOW)
    }
}

#[test]
fn a_cached_grant_expires() {
    let (cluster, cache) = (Cluster::new(), GrantCache::default());
    let token = cluster.grant();
    let grant = cluster.cached(&cache, &token).unwrap();
    assert!(Arc::ptr_eq(&grant, &cluster.cached(&cache, &token).unwrap()), "it is cached");
    let end = WallTime(NOW.0 + HOUR);
    assert_eq!(cluster.cached_at(&cache, &token, end), Err(Reason::Expired));
    let authorizer = cluster.governance.authorizer(Ttl(1_000));
    let skewed = authorizer.check_time(&grant.principal, end);
    assert!(skewed.is_ok(), "the clocks may differ by a second");
    assert_eq!(cluster.cached_at(&cache, &token, WallTime(0)), Err(Reason::NotYetValid));
}

#[test]
fn a_cached_grant_is_judged_again_when_the_governance_changes() {
    let (mut cluster, cache) = (Cluster::new(), GrantCache::default());
    let token = cluster.grant();
    let grant = cluster.cached(&cache, &token).unwrap();

    // Another authority doesn't change the result.
    cluster.set(authority("team", Some("root"), SigningKey::generate().public()));
    assert_eq!(cluster.cached(&cache, &token).unwrap(), grant);

    let [CredentialId::Grant(id)] = &grant.principal.credentials[..] else { panic!("{grant:?}") };
    let index = cluster.next();
    let revocation = Revocation { expires: None };
    cluster.governance.revoke_grant(index, id.clone(), revocation).unwrap();
    assert_eq!(cluster.cached(&cache, &token), Err(Reason::Revoked));
    assert_eq!(cluster.cached(&cache, &token), Err(Reason::Revoked), "refusals are cached, too");

    let token = cluster.grant();
    assert!(cluster.cached(&cache, &token).is_ok());
    cluster.set(authority("root", None, SigningKey::generate().public()));
    assert_eq!(cluster.cached(&cache, &token), Err(Reason::UnknownAuthority));
}

#[test]
fn only_settings_for_grants_make_the_cache_judge_again() {
    let (mut cluster, cache) = (Cluster::new(), GrantCache::default());
    let token = cluster.grant();
    let grant = cluster.cached(&cache, &token).unwrap();
    let mut judged_after = |change: fn(&mut AccessSettings)| {
        let (index, mut settings) = (cluster.next(), cluster.governance.settings().content.clone());
        change(&mut settings);
        cluster.governance.set_settings(index, settings);
        cluster.cached(&cache, &token)
    };
    assert!(Arc::ptr_eq(&grant, &judged_after(|settings| settings.dry_run = true).unwrap()));
    let refused = judged_after(|settings| settings.grants_accepted_from = WallTime(NOW.0 + 1));
    assert_eq!(refused, Err(Reason::IssuedTooEarly));
}

#[test]
fn the_least_used_grants_are_dropped() {
    let cluster = Cluster::new();
    let tokens: Vec<String> = (0..20).map(|_| cluster.grant()).collect();
    // Each of the two generations has room for four grants.
    let cache = GrantCache::new(tokens[0].len() * 9);
    let first = cluster.cached(&cache, &tokens[0]).unwrap();
    let second = cluster.cached(&cache, &tokens[1]).unwrap();
    for token in &tokens[2..] {
        cluster.cached(&cache, token).unwrap();
        assert!(Arc::ptr_eq(&first, &cluster.cached(&cache, &tokens[0]).unwrap()), "it is in use");
    }
    assert!(!Arc::ptr_eq(&second, &cluster.cached(&cache, &tokens[1]).unwrap()), "it was dropped");
    let shown = format!("{cache:?}");
    assert!(shown.matches("CachedGrant").count() <= 9, "{shown}");
    assert!(tokens[0].len() * 2 * 10_000 <= limits::CACHED_GRANTS_BYTES_MAX, "10,000 grants stay cached");
}

/// The cache has neither the text of a grant nor the secret key in it, with which blocks are appended.
#[test]
fn the_cache_has_no_secret() {
    let (cluster, cache) = (Cluster::new(), GrantCache::default());
    let token = cluster.grant();
    cluster.cached(&cache, &token).unwrap();
    let shown = format!("{cache:?}");
    assert!(shown.contains("deploy"), "the grant is there: {shown}");
    for start in 0..token.len() - 12 {
        assert!(!shown.contains(&token[start..start + 12]), "{shown}");
    }
}

/// Key with the same id as another one, as an authority may happen to have.
fn namesake(key: PublicKey) -> PublicKey {
    let bytes = |number: u8| {
        let mut bytes = key.to_bytes();
        bytes[31] ^= number;
        bytes
    };
    let mut keys = (1..=u8::MAX).filter_map(|number| PublicKey::from_bytes(&bytes(number)).ok());
    keys.next().unwrap()
}

#[test]
fn a_forged_grant_is_refused_until_its_key_is_registered() {
    let (mut cluster, cache) = (Cluster::new(), GrantCache::default());
    let team = SigningKey::generate();
    let token = issue_with(&team, photo());
    let other = authority("other", Some("root"), namesake(team.public()));
    cluster.set(other);
    for _ in 0..2 {
        assert_eq!(cluster.cached(&cache, &token), Err(Reason::BadSignature));
    }
    assert!(format!("{cache:?}").contains("hashes: {["), "it is remembered");
    cluster.set(authority("team", Some("root"), team.public()));
    assert!(cluster.cached(&cache, &token).is_ok());
}
