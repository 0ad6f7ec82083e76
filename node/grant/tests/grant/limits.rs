//! Limits: each one is reached, and exceeded.

use spine_core::{
    access::{Access, NamePattern, Reason, Resource, Rule, RuleSet},
    limits::GRANT_BLOCKS_MAX,
};
use spine_grant::{IssueError, NewGrant, Restrictions, issue, limits, narrow};

use crate::{Cluster, NOW, append, photo};

fn many_rules(count: usize) -> RuleSet {
    let rule = |number: usize| Rule {
        resource: Resource::Service,
        names: NamePattern::Exact(number.to_string().into()),
        access: Access::Write,
    };
    RuleSet::new((0..count).map(rule)).unwrap()
}

#[test]
fn a_grant_has_a_limited_number_of_rules() {
    let cluster = Cluster::new();
    let with = |count| NewGrant {
        subject: "deploy".into(),
        issued: NOW,
        restrictions: Restrictions { rules: Some(many_rules(count)), ..photo() },
    };
    let full = issue(&with(limits::GRANT_RULES_MAX), &cluster.key).unwrap();
    let grant = cluster.verify(full.as_str()).unwrap();
    assert_eq!(grant.principal.rules.rules().len(), limits::GRANT_RULES_MAX);
    let too_many = issue(&with(limits::GRANT_RULES_MAX + 1), &cluster.key);
    assert_eq!(too_many.unwrap_err(), IssueError::TooLarge);
    // The limit holds for all blocks together.
    let one_more = append(full.as_str(), r#"right("service", "1", "read");"#);
    assert_eq!(cluster.refusal(&one_more), Reason::TooManyRules);
}

#[test]
fn a_grant_has_a_limited_number_of_blocks() {
    let cluster = Cluster::new();
    let mut token = cluster.grant();
    for _ in 1..GRANT_BLOCKS_MAX {
        token = narrow(&token, &Restrictions::default()).unwrap().as_str().to_owned();
    }
    let grant = cluster.verify(&token).unwrap();
    assert_eq!(grant.principal.credentials.len(), GRANT_BLOCKS_MAX);
    assert_eq!(narrow(&token, &Restrictions::default()).unwrap_err(), IssueError::TooLarge);
    assert_eq!(cluster.refusal(&append(&token, "")), Reason::Malformed);
}

#[test]
fn the_text_of_a_grant_has_a_limited_length() {
    let cluster = Cluster::new();
    let token = cluster.grant();
    // Padding isn't part of the content, so only the length matters.
    let block =
        |length: usize| append(&token, &format!(r#"right("key", "{}", "read");"#, "x".repeat(length)));
    let longest =
        (0..).map(|more| block(5_000 + more)).take_while(|text| text.len() <= limits::GRANT_TEXT_BYTES_MAX);
    let longest = longest.last().unwrap();
    assert!(cluster.verify(&longest).is_ok());
    assert_eq!(cluster.refusal(&block(6_200)), Reason::Malformed);
    let cached = spine_grant::GrantCache::default().verify(&block(6_200), &cluster.governance);
    assert_eq!(cached.unwrap_err(), Reason::Malformed);
}

#[test]
fn a_subject_has_a_limited_length() {
    let cluster = Cluster::new();
    let with = |length: usize| {
        let grant = NewGrant { subject: "x".repeat(length), issued: NOW, restrictions: photo() };
        issue(&grant, &cluster.key)
    };
    assert!(cluster.verify(with(limits::GRANT_SUBJECT_BYTES_MAX).unwrap().as_str()).is_ok());
    assert_eq!(with(limits::GRANT_SUBJECT_BYTES_MAX + 1).unwrap_err(), IssueError::Subject);
}
