//! Access rules against a naive evaluator, which evaluates every name of a small alphabet by the definition.
//!
//! The names of the rules and needs are at most two letters long. All names of up to three letters, with
//! letters just before and after those of the rules, contain at least one name of each interval that rules
//! can cut.

use bytes::Bytes;
use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};
use spine_core::{
    Dialect, Index, KeyRange, Ttl, WallTime,
    access::{
        Access, AccessSettings, Authority, Authorization, AuthorizedRange, Authorizer, CredentialId,
        GovernanceRow, Mode, NamePattern, Need, NodeIdentity, Permission, PermissionKind, Policy, Principal,
        Resource, Revocation, Role, Rule, RuleSet, SecretHash, ServiceIdentity, Token, User, UserRole,
    },
    codec,
};

use crate::{fuzz::fuzz, script::access::with};

/// Letters of rules and needs.
const WRITTEN: &[u8] = b"abB\xff";
/// Letters of the tested names.
const TESTED: &[u8] = b"\0abcBC\xff";
const RESOURCES: [Resource; 3] = [Resource::Service, Resource::Key, Resource::Operator];
const NEEDED: [Access; 3] = [Access::Read, Access::List, Access::Write];

/// All names that are tested. Those of resources that ignore the case are in lower case.
fn names(resource: Resource) -> Vec<Vec<u8>> {
    let mut names = vec![Vec::new()];
    let mut longest = names.clone();
    for _ in 0..3 {
        let longer = longest.iter().flat_map(|name| {
            TESTED.iter().map(|letter| {
                let mut name = name.clone();
                name.push(*letter);
                name
            })
        });
        longest = longer.collect();
        names.extend(longest.iter().cloned());
    }
    names.retain(|name| !resource.ignores_case() || !name.iter().any(u8::is_ascii_uppercase));
    names
}

fn matches(pattern: &NamePattern, name: &[u8]) -> bool {
    match pattern {
        NamePattern::Exact(exact) => exact == name,
        NamePattern::Prefix(prefix) => name.starts_with(prefix),
        NamePattern::Range(range) => range.contains(name),
    }
}

/// Precedence of a pattern.
fn precedence(pattern: &NamePattern) -> usize {
    match pattern {
        NamePattern::Exact(_) => usize::MAX,
        NamePattern::Prefix(prefix) => 1 + prefix.len(),
        NamePattern::Range(_) => 0,
    }
}

/// Rules of one resource, with their patterns in the form in which names are compared.
fn rules_of(rules: &[Rule], resource: Resource) -> Vec<Rule> {
    let compared = |rule: &Rule| {
        let names = match rule.names.clone() {
            NamePattern::Exact(_) | NamePattern::Prefix(_) if !resource.has_names() => NamePattern::ALL,
            NamePattern::Range(range) if !resource.has_names() && !range.is_empty() => {
                NamePattern::Range(KeyRange::all())
            }
            names if resource.ignores_case() => names.folded(),
            names => names,
        };
        Rule { names, ..rule.clone() }
    };
    let rules = rules.iter().filter(|rule| rule.resource == resource);
    rules.map(compared).collect()
}

/// Evaluates one name by the definition. The rules are those of its resource.
fn allows(rules: &[Rule], name: &[u8], needed: Access) -> bool {
    let matching = || rules.iter().filter(|rule| matches(&rule.names, name));
    let best = matching().map(|rule| precedence(&rule.names)).max();
    let deciding = || matching().filter(|rule| Some(precedence(&rule.names)) == best);
    let any = |access: Access| deciding().any(|rule| rule.access.allows(access));
    // Reading and writing by the same name also mean listing, as `write` does.
    let adds_up = best != Some(0) && needed == Access::List && any(Access::Read) && any(Access::Write);
    let is_denied = deciding().any(|rule| rule.access == Access::Deny);
    !is_denied && (adds_up || any(needed))
}

fn resource() -> impl Strategy<Value = Resource> {
    prop::sample::select(&RESOURCES[..])
}

fn name() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(prop::sample::select(WRITTEN), 0..=2).prop_map(Bytes::from)
}

fn pattern() -> impl Strategy<Value = NamePattern> {
    prop_oneof![
        name().prop_map(NamePattern::Exact),
        name().prop_map(NamePattern::Prefix),
        (name(), prop::option::of(name()))
            .prop_map(|(start, end)| NamePattern::Range(KeyRange { start, end })),
    ]
}

fn rules() -> impl Strategy<Value = Vec<Rule>> {
    let rule = (resource(), pattern(), prop::sample::select(&Access::ALL[..]))
        .prop_map(|(resource, names, access)| Rule { resource, names, access });
    prop::collection::vec(rule, 0..12)
}

fn need() -> impl Strategy<Value = Need> {
    (resource(), pattern(), prop::sample::select(&NEEDED[..])).prop_map(|(resource, names, access)| Need {
        resource,
        names,
        access,
    })
}

/// All tested names that a need includes. An empty interval counts as its first name.
fn needed_names(need: &Need) -> Vec<Vec<u8>> {
    let pattern = if need.resource.ignores_case() { need.names.clone().folded() } else { need.names.clone() };
    let first = match &pattern {
        NamePattern::Exact(name) | NamePattern::Prefix(name) => name,
        NamePattern::Range(range) => &range.start,
    };
    let mut names = names(need.resource);
    names.retain(|name| matches(&pattern, name) || name == first);
    names
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn needs_are_evaluated_by_the_definition(rules in rules(), need in need()) {
        let set = RuleSet::new(rules.clone()).unwrap();
        let rules = rules_of(&rules, need.resource);
        let expected = needed_names(&need).iter().all(|name| allows(&rules, name, need.access));
        prop_assert_eq!(set.evaluate(&need).allowed, expected, "{:?}", set);
        let authorized = set.authorized(&need);
        prop_assert_eq!(authorized.is_some(), expected);
        if let Some(range) = authorized {
            prop_assert!(range.covers(&need));
            for name in names(need.resource).iter().filter(|name| range.names.contains(name)) {
                prop_assert!(allows(&rules, name, need.access), "{:?}", range);
            }
        }
    }
}

/// Principal with these rules.
fn principal(rules: &RuleSet) -> Principal {
    Principal {
        id: "p".into(),
        credentials: vec![CredentialId::User("p".into())],
        authority: None,
        rules: rules.clone().into(),
        not_before: None,
        expires: None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn intervals_cover_the_needs_within_them(resource in resource(), start in name(), end in prop::option::of(name()), need in need()) {
        let fold = |name: Bytes| if resource.ignores_case() { name.to_ascii_lowercase().into() } else { name };
        let names = KeyRange { start: fold(start), end: end.map(fold) };
        let range = AuthorizedRange { resource, access: need.access, names };
        let is_within = needed_names(&need).iter().all(|name| range.names.contains(name));
        prop_assert_eq!(range.covers(&need), is_within && resource == need.resource, "{:?}", range);
    }

    #[test]
    fn the_intervals_of_a_request_cover_its_needs(rules in rules(), needs in prop::collection::vec(need(), 0..6)) {
        let set = RuleSet::new(rules.clone()).unwrap();
        let mut authorizer = Authorizer::default();
        authorizer.settings.mode = Mode::All;
        let ranges = authorizer.ranges(&principal(&set), &needs);
        for need in needs.iter().filter(|need| set.evaluate(need).allowed) {
            prop_assert!(ranges.iter().any(|range| range.covers(need)), "{} {:?}", need, ranges);
        }
        for range in &ranges {
            let rules = rules_of(&rules, range.resource);
            let names = names(range.resource).into_iter().filter(|name| range.names.contains(name));
            for name in names {
                prop_assert!(allows(&rules, &name, range.access), "{:?}", range);
            }
        }
        let overlap = |pair: &[AuthorizedRange]| {
            (pair[0].resource, pair[0].access) == (pair[1].resource, pair[1].access)
                && pair[0].names.end.as_ref().is_none_or(|end| *end >= pair[1].names.start)
        };
        prop_assert!(!ranges.windows(2).any(overlap), "{:?}", ranges);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn two_sets_are_compared_by_the_definition(one in rules(), other in rules()) {
        let sets = [&one, &other].map(|rules| RuleSet::new(rules.clone()).unwrap());
        let narrowed = sets[0].narrowed(&sets[1]).unwrap();
        let mut exceeds = false;
        for resource in RESOURCES {
            let rules = [&one, &other].map(|rules| rules_of(rules, resource));
            for (name, access) in names(resource).into_iter().flat_map(|name| NEEDED.map(|access| (name.clone(), access))) {
                let allowed = [0, 1].map(|set| allows(&rules[set], &name, access));
                exceeds |= allowed == [true, false];
                let need = Need::one(access, resource, name);
                let found = narrowed.evaluate(&need).allowed;
                prop_assert_eq!(found, allowed == [true, true], "{} {:?}", need, narrowed);
            }
        }
        prop_assert_eq!(sets[0].excess(&sets[1]).is_some(), exceeds);
    }
}

/// Tests the decoder of a row of the governance tables, or of another stored type.
fn decoder<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
    let Ok(row) = codec::decode_row::<T>(bytes) else {
        return;
    };
    let written = codec::encode_row(&row);
    assert!(written.len() <= bytes.len());
    assert_eq!(codec::decode_row(&written), Ok(row));
}

fn fuzz_row<T>(name: &str, set: impl FnOnce(&mut T))
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug + Default,
{
    let row = GovernanceRow { content: with(set), create_index: Index(3), modify_index: Index(300) };
    let corpus = [codec::encode_row(&row), codec::encode_row(&GovernanceRow::<T>::default())];
    fuzz(name, &corpus, decoder::<GovernanceRow<T>>);
}

fn some_rules() -> RuleSet {
    let names = [
        NamePattern::Exact("web".into()),
        NamePattern::Prefix("app/".into()),
        NamePattern::Range(KeyRange::all()),
    ];
    let rules = names.into_iter().zip(Access::ALL).flat_map(|(names, access)| {
        RESOURCES.map(|resource| Rule { resource, names: names.clone(), access })
    });
    RuleSet::new(rules).expect("the rules are valid")
}

#[test]
fn decoders_of_tokens_take_anything() {
    fuzz_row("policy", |policy: &mut Policy| {
        (policy.id, policy.name, policy.text) = ("p".into(), "name".into(), "key_prefix \"\" {}".into());
        (policy.rules, policy.datacenters) = (some_rules(), vec!["dc1".into()]);
    });
    fuzz_row("role", |role: &mut Role| {
        (role.id, role.name) = ("r".into(), "name".into());
        role.links.policies = vec!["p".into(), "q".into()];
        role.links.services =
            vec![ServiceIdentity { service: "web".into(), datacenters: vec!["dc1".into()] }];
        role.links.nodes = vec![NodeIdentity { node: "n1".into(), datacenter: "dc1".into() }];
    });
    fuzz_row("token", |token: &mut Token| {
        (token.accessor, token.secret) = ("t".into(), SecretHash([7; 32]));
        (token.roles, token.expires, token.local) = (vec!["r".into()], Some(WallTime(1 << 40)), true);
    });
    fuzz_row("settings", |settings: &mut AccessSettings| {
        (settings.mode, settings.dry_run) = (Mode::All, true);
        settings.grants_accepted_from = WallTime(1 << 40);
    });
}

#[test]
fn decoders_of_users_and_grants_take_anything() {
    fuzz_row("user", |user: &mut User| {
        (user.name, user.password, user.roles) = ("u".into(), Some("hash".into()), vec!["r".into()]);
    });
    fuzz_row("user role", |role: &mut UserRole| {
        role.name = "r".into();
        role.permissions =
            vec![Permission { kind: PermissionKind::ReadWrite, keys: KeyRange::prefix("a".into()) }];
    });
    fuzz_row("authority", |authority: &mut Authority| {
        (authority.name, authority.key, authority.parent) =
            ("a".into(), vec![1; 32].into(), Some("root".into()));
        (authority.ceiling, authority.longest_lifetime) = (some_rules(), Ttl::seconds(60));
    });
    let revocation = Revocation { expires: Some(WallTime(1 << 40)) };
    fuzz("revocation", &[codec::encode_row(&revocation)], decoder::<Revocation>);
    let authorization = with(|authorization: &mut Authorization| {
        let author = &mut authorization.author;
        (author.principal, author.authority) = ("deploy".into(), Some("ci".into()));
        author.credentials = vec![CredentialId::Grant("id".into()), CredentialId::User("u".into())];
        (author.dialect, author.peer) = (Dialect::Consul, Some("10.0.0.1:1".into()));
        authorization.ranges = vec![AuthorizedRange {
            resource: Resource::Key,
            access: Access::Write,
            names: KeyRange::prefix("app/".into()),
        }];
        authorization.governance_revision = Index(300);
    });
    fuzz("authorization", &[codec::encode_row(&authorization)], decoder::<Authorization>);
}
