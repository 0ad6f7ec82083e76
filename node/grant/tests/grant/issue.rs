//! Issuing and narrowing: errors, and the promise that narrowing only takes rights away.

use proptest::{collection::vec, prelude::*, sample::select};
use spine_core::{
    WallTime,
    access::{Access, NamePattern, Need, Resource, Rule, RuleSet},
};
use spine_grant::{Caveats, IssueError, Networks, NewGrant, Restrictions, issue, narrow};

use crate::{Cluster, HOUR, NOW, append, photo, rules};

#[test]
fn a_grant_that_no_server_would_accept_is_not_issued() {
    let cluster = Cluster::new();
    let issue = |subject: &str, restrictions| {
        let grant = NewGrant { subject: subject.into(), issued: NOW, restrictions };
        issue(&grant, &cluster.key).unwrap_err()
    };
    assert_eq!(issue("", photo()), IssueError::Subject);
    assert_eq!(issue("a\nb", photo()), IssueError::Subject);
    let with = |change: fn(&mut Restrictions)| {
        let mut restrictions = photo();
        change(&mut restrictions);
        issue("deploy", restrictions)
    };
    assert!(matches!(with(|all| all.rules = None), IssueError::Missing(_)));
    assert!(matches!(with(|all| all.expires = None), IssueError::Missing(_)));
    assert_eq!(with(|all| all.expires = Some(NOW)), IssueError::NeverValid);
    // Without facts, an empty list would allow everything.
    assert!(matches!(with(|all| all.rules = Some(RuleSet::default())), IssueError::Empty(_)));
    assert!(matches!(with(|all| all.caveats.sources = Some(Networks::default())), IssueError::Empty(_)));
    assert!(matches!(with(|all| all.caveats.dialects = Some([].into())), IssueError::Empty(_)));
    let interval = |all: &mut Restrictions| {
        let mut rule = rules(&["write key a"]).rules()[0].clone();
        rule.names = NamePattern::Range(spine_core::KeyRange::prefix("a".into()));
        all.rules = Some(RuleSet::new([rule]).unwrap());
    };
    assert_eq!(with(interval), IssueError::Interval);
}

#[test]
fn narrowing_to_more_is_an_error() {
    let cluster = Cluster::new();
    let token = cluster.grant();
    let wider = Restrictions {
        rules: Some(rules(&["read service photo", "read service web"])),
        ..Restrictions::default()
    };
    let error = narrow(&token, &wider).unwrap_err();
    assert_eq!(error.to_string(), r#"the grant doesn't allow read service "web""#);
    assert_eq!(narrow("nonsense", &wider).unwrap_err(), IssueError::Malformed);

    let sealed = super::biscuit(&token).seal().unwrap();
    let sealed = sealed.to_base64().unwrap();
    assert!(cluster.verify(&sealed).is_ok());
    assert_eq!(narrow(&sealed, &photo()).unwrap_err(), IssueError::Sealed);
}

#[test]
fn a_narrowed_grant_never_outlives_the_other_one() {
    let cluster = Cluster::new();
    let until =
        |hours| Restrictions { expires: Some(WallTime(NOW.0 + hours * HOUR)), ..Restrictions::default() };
    let expires = |restrictions| {
        let token = narrow(&cluster.grant(), &restrictions).unwrap();
        cluster.verify(token.as_str()).unwrap().principal.expires
    };
    assert_eq!(expires(until(2)), Some(WallTime(NOW.0 + HOUR)));
    assert_eq!(expires(Restrictions::default()), Some(WallTime(NOW.0 + HOUR)));
}

/// The last key of a grant is a secret, with which blocks are appended. It must not show, like the text.
#[test]
fn no_secret_is_shown() {
    let cluster = Cluster::new();
    let key = format!("{:?}", cluster.key);
    assert_eq!(key, format!("SigningKey({})", cluster.key.public().id()));
    let grant = NewGrant { subject: "deploy".into(), issued: NOW, restrictions: photo() };
    let token = issue(&grant, &cluster.key).unwrap();
    assert_eq!(format!("{token:?}"), "GrantToken(…)");
    let cut = &token.as_str()[..token.as_str().len() - 9];
    let error = narrow(cut, &Restrictions::default()).unwrap_err();
    assert!(!format!("{error} {error:?}").contains(&cut[..16]), "{error:?}");
}

const NAMES: &[&str] = &["", "a", "ab", "abc", "b", "ba"];

fn any_rules() -> impl Strategy<Value = Vec<Rule>> {
    let resource = select(&[Resource::Service, Resource::Key][..]);
    let rule = (resource, select(NAMES), any::<bool>(), select(&Access::ALL[..]));
    let rule = rule.prop_map(|(resource, name, is_prefix, access)| Rule {
        resource,
        names: if is_prefix { NamePattern::Prefix(name.into()) } else { NamePattern::Exact(name.into()) },
        access,
    });
    vec(rule, 1..5)
}

/// Facts for rules, as another tool writes them. Nothing stops it from naming rights that the holder doesn't
/// have.
fn datalog(rules: &[Rule]) -> String {
    let fact = |rule: &Rule| {
        let (fact, name) = match &rule.names {
            NamePattern::Exact(name) => ("right", name),
            NamePattern::Prefix(prefix) => ("right_prefix", prefix),
            NamePattern::Range(_) => unreachable!("none is made"),
        };
        let name = str::from_utf8(name).unwrap();
        format!("{fact}(\"{}\", \"{name}\", \"{}\");", rule.resource.as_str(), rule.access.as_str())
    };
    rules.iter().map(fact).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn narrowing_only_takes_away(first in any_rules(), narrowings in vec(any_rules(), 1..4)) {
        let cluster = Cluster::new();
        let mut token = cluster.issue(Restrictions {
            rules: Some(RuleSet::new(first.clone()).unwrap()),
            caveats: Caveats::default(),
            ..photo()
        });
        let mut sets = vec![RuleSet::new(first).unwrap()];
        for narrowing in narrowings {
            token = append(&token, &datalog(&narrowing));
            sets.push(RuleSet::new(narrowing).unwrap());
        }
        let held = cluster.verify(&token).unwrap().principal.rules.clone();
        for resource in [Resource::Service, Resource::Key] {
            for name in NAMES {
                for access in [Access::Read, Access::List, Access::Write] {
                    let need = Need::one(access, resource, *name);
                    let expected = sets.iter().all(|rules| rules.evaluate(&need).allowed);
                    prop_assert_eq!(held.evaluate(&need).allowed, expected, "{}", need);
                }
            }
        }
    }
}
