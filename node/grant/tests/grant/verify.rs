//! Verification: each reason for a refusal, and what an accepted grant allows.

use biscuit_auth::{
    Algorithm, PrivateKey,
    builder::{BlockBuilder, Scope},
};
use bytes::Bytes;
use spine_core::{
    Dialect, Ttl, WallTime,
    access::{CredentialId, Reason, Revocation},
};
use spine_grant::{Caveats, Contents, Networks, Restrictions, SigningKey, narrow};

use crate::{Cluster, HOUR, NOW, append, authority, issue_with, photo, rules, sign};

#[test]
fn a_grant_allows_what_it_says() {
    let cluster = Cluster::new();
    let caveats = Caveats {
        addresses: Some(Networks::new(["10.0.0.0/8".parse().unwrap()])),
        sources: Some(Networks::new(["192.168.0.0/16".parse().unwrap()])),
        dialects: Some([Dialect::Consul, Dialect::Etcd].into()),
    };
    let restrictions = Restrictions {
        rules: Some(rules(&["write service photo", "read key app/*", "deny key app/secret*"])),
        not_before: Some(WallTime(NOW.0 - HOUR)),
        caveats: caveats.clone(),
        ..photo()
    };
    let grant = cluster.verify(&cluster.issue(restrictions.clone())).unwrap();
    assert_eq!(&*grant.principal.id, "deploy");
    assert_eq!(grant.principal.authority.as_deref(), Some("root"));
    assert_eq!(Some(&*grant.principal.rules), restrictions.rules.as_ref());
    assert_eq!(grant.principal.not_before, Some(NOW), "not before it was issued");
    assert_eq!(grant.principal.expires, restrictions.expires);
    assert_eq!(grant.caveats, caveats);
    assert!(matches!(&grant.principal.credentials[..], [CredentialId::Grant(_)]), "{grant:?}");
}

#[test]
fn names_can_be_any_bytes() {
    let cluster = Cluster::new();
    let mut rule = rules(&["write key x"]).rules()[0].clone();
    rule.names = spine_core::access::NamePattern::Prefix(Bytes::from_static(b"\xff\0"));
    let rules = spine_core::access::RuleSet::new([rule]).unwrap();
    let token = cluster.issue(Restrictions { rules: Some(rules.clone()), ..photo() });
    assert_eq!(*cluster.verify(&token).unwrap().principal.rules, rules);
}

#[test]
fn a_grant_is_valid_between_its_times() {
    let cluster = Cluster::new();
    let token = cluster.issue(Restrictions { not_before: Some(WallTime(NOW.0 + 60_000)), ..photo() });
    for (at, expected) in [
        (0, Some(Reason::NotYetValid)),
        (59_999, Some(Reason::NotYetValid)),
        (60_000, None),
        (HOUR - 1, None),
        (HOUR, Some(Reason::Expired)),
    ] {
        assert_eq!(cluster.verify_at(&token, WallTime(NOW.0 + at)).err(), expected, "{at}");
    }
}

#[test]
fn only_registered_authorities_can_issue() {
    let cluster = Cluster::new();
    let stranger = SigningKey::generate();
    assert_eq!(cluster.refusal(&issue_with(&stranger, photo())), Reason::UnknownAuthority);
    // A stranger can name the key of the root, but can't sign with it.
    let text = r#"subject("x"); issued(2027-01-15T08:00:00Z); expires(2027-01-15T09:00:00Z); right("service", "photo", "write");"#;
    let forged = sign(&PrivateKey::new(), cluster.key.public().id().0, text);
    assert_eq!(cluster.refusal(&forged), Reason::BadSignature);
    assert_eq!(cluster.refusal(&forged[..forged.len() / 2]), Reason::Malformed);
}

#[test]
fn an_authority_with_a_new_key_accepts_no_old_grants() {
    let mut cluster = Cluster::new();
    let old = cluster.grant();
    let signed = spine_grant::SignedGrant::check(&old, &cluster.governance).unwrap();
    cluster.key = SigningKey::generate();
    cluster.set(authority("root", None, cluster.key.public()));
    assert_eq!(cluster.refusal(&old), Reason::UnknownAuthority);
    assert_eq!(signed.judge(&cluster.governance).unwrap_err(), Reason::UnknownAuthority);
    assert!(cluster.verify(&cluster.grant()).is_ok());
}

#[test]
fn a_revoked_block_refuses_what_was_narrowed_from_it() {
    let mut cluster = Cluster::new();
    let parent = cluster.grant();
    let [one, other] = [(), ()].map(|()| narrow(&parent, &Restrictions::default()).unwrap());
    let id = |token: &str| Contents::read(token).unwrap().blocks.last().unwrap().id.clone();
    let revocation = Revocation { expires: None };
    let index = cluster.next();
    cluster.governance.revoke_grant(index, id(one.as_str()), revocation).unwrap();
    assert_eq!(cluster.refusal(one.as_str()), Reason::Revoked);
    assert!(cluster.verify(other.as_str()).is_ok() && cluster.verify(&parent).is_ok());
    let index = cluster.next();
    cluster.governance.revoke_grant(index, id(&parent), revocation).unwrap();
    assert_eq!(cluster.refusal(other.as_str()), Reason::Revoked);
    assert_eq!(cluster.refusal(&parent), Reason::Revoked);
}

#[test]
fn a_sub_authority_stays_within_its_limits() {
    let mut cluster = Cluster::new();
    let key = SigningKey::generate();
    let mut team = authority("team", Some("root"), key.public());
    team.ceiling = rules(&["write service photo*"]);
    team.longest_lifetime = Ttl(HOUR);
    cluster.set(team);
    let issue = |restrictions| issue_with(&key, restrictions);
    let grant = cluster.verify(&issue(photo())).unwrap();
    assert_eq!(grant.principal.authority.as_deref(), Some("team"));

    let wide =
        issue(Restrictions { rules: Some(rules(&["write service photo", "read service web"])), ..photo() });
    assert_eq!(cluster.refusal(&wide), Reason::TooWide);
    let long = issue(Restrictions { expires: Some(WallTime(NOW.0 + HOUR + 1_000)), ..photo() });
    assert_eq!(cluster.refusal(&long), Reason::TooLong);
    // Narrowing doesn't help: the authority mustn't have signed these grants.
    assert_eq!(cluster.refusal(narrow(&wide, &photo()).unwrap().as_str()), Reason::TooWide);
    assert_eq!(cluster.refusal(narrow(&long, &photo()).unwrap().as_str()), Reason::TooLong);

    let index = cluster.next();
    assert!(cluster.governance.revoke_authority(index, &"team".into()));
    assert_eq!(cluster.refusal(&issue(photo())), Reason::AuthorityRevoked);
}

#[test]
fn other_tools_can_narrow_with_the_same_facts() {
    let cluster = Cluster::new();
    let token = append(
        &cluster.grant(),
        r#"right("service", "photo", "read"); expires(2027-01-15T08:30:00Z); dialect("consul");"#,
    );
    let grant = cluster.verify(&token).unwrap();
    assert_eq!(*grant.principal.rules, rules(&["read service photo"]));
    assert_eq!(grant.principal.expires, Some(WallTime(NOW.0 + HOUR / 2)));
    assert!(grant.caveats.allow_dialect(Dialect::Consul) && !grant.caveats.allow_dialect(Dialect::Native));
}

/// To ignore one of these could allow more than its author meant.
#[test]
fn a_block_with_anything_else_is_refused() {
    let cluster = Cluster::new();
    let token = cluster.grant();
    for datalog in [
        "check if time($time), $time < 2027-01-15T08:30:00Z",
        r#"right("service", $name, "write") <- name($name)"#,
        r#"reject if operation("write")"#,
        "unknown(1)",
        r#"subject("other")"#,
        "issued(2027-01-15T08:00:00Z)",
        r#"right("services", "photo", "write")"#,
        r#"right("service", "photo", "append")"#,
        r#"right("service", "photo")"#,
        r#"right("service", 1, "read")"#,
        r#"address("10.0.0.0/33")"#,
        r#"dialect("internal")"#,
        "instances(3)",
        "expires(1)",
        "expires(2027-01-15T08:30:00Z); expires(2027-01-15T08:40:00Z)",
    ] {
        assert_eq!(cluster.refusal(&append(&token, &format!("{datalog};"))), Reason::Malformed, "{datalog}");
    }
    assert!(cluster.verify(&append(&token, r#"dialect("etcd");"#)).is_ok());
    let scoped = BlockBuilder::new().scope(Scope::Previous);
    let scoped = super::biscuit(&token).append(scoped).unwrap();
    assert_eq!(cluster.refusal(&scoped.to_base64().unwrap()), Reason::Malformed);
}

#[test]
fn a_first_block_needs_subject_issue_and_expiry() {
    let cluster = Cluster::new();
    let contents = [r#"subject("deploy")"#, "issued(2027-01-15T08:00:00Z)", "expires(2027-01-15T09:00:00Z)"];
    // The key of a cluster can't be read from outside, so the block isn't signed with it.
    let read =
        |facts: &[&str]| Contents::read(&sign(&PrivateKey::new(), 0, &format!("{};", facts.join("; "))));
    assert!(read(&contents).is_ok());
    for missing in 0..contents.len() {
        let mut contents = contents.to_vec();
        contents.remove(missing);
        assert_eq!(read(&contents).unwrap_err(), Reason::Malformed, "{contents:?}");
    }
    let text = cluster.grant();
    assert!(Contents::read(&text).is_ok() && Contents::read(&format!("{text}x")).is_err());
}

/// Anybody can change an ECDSA signature into another valid one. The block would get a new id, and its
/// revocation would have no effect.
#[test]
fn keys_for_ecdsa_are_refused() {
    let cluster = Cluster::new();
    let append = |algorithm| {
        let grant = super::biscuit(&cluster.grant());
        let next = PrivateKey::new_with_algorithm(algorithm);
        let narrowed = grant.append_with_key(&next, BlockBuilder::new());
        narrowed.unwrap().to_base64().unwrap()
    };
    assert!(cluster.verify(&append(Algorithm::Ed25519)).is_ok());
    assert_eq!(cluster.refusal(&append(Algorithm::Secp256r1)), Reason::Malformed);
}

#[test]
fn a_block_can_be_checked_with_one_key() {
    let cluster = Cluster::new();
    let token = cluster.grant();
    assert!(Contents::read_signed(&token, cluster.key.public()).is_ok());
    let other = SigningKey::generate().public();
    assert_eq!(Contents::read_signed(&token, other).unwrap_err(), Reason::BadSignature);
}
