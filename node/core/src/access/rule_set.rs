//! Sets of rules.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::{
    Access, AuthorizedRange, NamePattern, Need, Resource, Rule,
    steps::{self, Step},
};
use crate::{codec, kv::KeyRange, limits, outcome::Rejection};

/// Rules of a policy or of a credential, in their normal form: sorted, with one rule for each name and
/// prefix, and names of services and nodes in lower case.
///
/// For each name, a rule with the exact name takes precedence over prefixes, and a longer prefix over a
/// shorter one. Intervals count where neither matches, and add up. Among rules of the same precedence, deny
/// takes precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleSet {
    rules: Vec<Rule>,
    /// Derived from the rules.
    steps: Vec<Step>,
}

/// Answer of a rule set to one need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict<'a> {
    /// True if the access is allowed to every needed name.
    pub allowed: bool,
    /// Rule that decided: the first one that refuses, or else the one of the first name. `None` if no rule
    /// matches.
    pub rule: Option<&'a Rule>,
}

impl RuleSet {
    /// Creates a set from rules in any order.
    ///
    /// # Errors
    /// There are more than [`RULES_MAX`](limits::RULES_MAX) rules, or they are larger than
    /// [`RULES_BYTES_MAX`](limits::RULES_BYTES_MAX).
    pub fn new(rules: impl IntoIterator<Item = Rule>) -> Result<Self, Rejection> {
        let mut rules: Vec<Rule> = rules.into_iter().filter_map(normalized).collect();
        rules.sort_unstable();
        rules.dedup();
        rules.dedup_by(|next, kept| {
            // Rules for intervals add up anyway.
            let is_same = !matches!(next.names, NamePattern::Range(_))
                && (next.resource, &next.names) == (kept.resource, &kept.names);
            if is_same {
                kept.access = combined(kept.access, next.access);
            }
            is_same
        });
        if rules.len() > limits::RULES_MAX {
            return Err(Rejection::too_many("access rules", limits::RULES_MAX));
        }
        let size = codec::encoded_len(&rules);
        if size > limits::RULES_BYTES_MAX as u64 {
            return Err(Rejection::TooLarge {
                what: "set of access rules".into(),
                size,
                limit: limits::RULES_BYTES_MAX as u64,
            });
        }
        let steps = steps::of(&rules);
        Ok(Self { rules, steps })
    }

    /// Rules, sorted by resource and pattern.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Decides whether the rules meet a need. An interval without names counts as its first name. Copies
    /// nothing.
    pub fn evaluate(&self, need: &Need) -> Verdict<'_> {
        self.evaluate_steps(&self.steps[self.steps_of(need)], need.access)
    }

    /// True if an access to one item is allowed. Copies nothing.
    pub fn allows(&self, access: Access, resource: Resource, name: &[u8]) -> bool {
        let position = steps::find(&self.steps, resource, name);
        position.is_some_and(|position| {
            let step = std::slice::from_ref(&self.steps[position]);
            self.evaluate_steps(step, access).allowed
        })
    }

    /// True if at least one of the needed names is allowed.
    pub fn allows_any(&self, need: &Need) -> bool {
        self.deciders(need).any(|rule| rule.access.allows(need.access))
    }

    /// First rule that allows the access to one of the needed names.
    pub fn first_allowing(&self, need: &Need) -> Option<&Rule> {
        self.deciders(need).find(|rule| rule.allows(need.access))
    }

    /// True if a rule `deny` decides about one of the needed names.
    pub(super) fn denies_any(&self, need: &Need) -> bool {
        self.deciders(need).any(|rule| rule.access == Access::Deny)
    }

    /// True if a rule `deny` decides about reading one item. Copies nothing.
    pub(super) fn denies(&self, resource: Resource, name: &[u8]) -> bool {
        let step = steps::find(&self.steps, resource, name).map(|position| &self.steps[position]);
        let rule = step.and_then(|step| step.decider(Access::Read));
        rule.is_some_and(|position| self.rules[position].access == Access::Deny)
    }

    /// Rules that decide about the needed names.
    fn deciders(&self, need: &Need) -> impl Iterator<Item = &Rule> {
        let (steps, access) = (&self.steps[self.steps_of(need)], need.access);
        steps.iter().filter_map(move |step| step.decider(access)).map(|position| &self.rules[position])
    }

    /// Interval in which every name is allowed and which contains the needed names. `None` if the need isn't
    /// met.
    pub fn authorized(&self, need: &Need) -> Option<AuthorizedRange> {
        let touched = self.steps_of(need);
        if !self.evaluate_steps(&self.steps[touched.clone()], need.access).allowed {
            return None;
        }
        let next = self.steps.get(touched.end);
        let next = next.filter(|step| step.resource == need.resource);
        Some(AuthorizedRange {
            resource: need.resource,
            access: need.access,
            names: KeyRange {
                start: self.steps[touched.start].start.clone(),
                end: next.map(|step| step.start.clone()),
            },
        })
    }

    /// Starts of the intervals that the same rules decide, by resource.
    pub(super) fn starts(&self) -> impl Iterator<Item = (Resource, &Bytes)> {
        self.steps.iter().map(|step| (step.resource, &step.start))
    }

    /// Positions of the steps that contain the needed names. Empty if the resource has no rules.
    fn steps_of(&self, need: &Need) -> Range<usize> {
        let resource = need.resource;
        let names = &need.names;
        let Some(first) = steps::find(&self.steps, resource, names.first()) else {
            return 0..0;
        };
        let is_needed =
            |step: &&Step| step.resource == resource && names.reaches(&step.start, resource.ignores_case());
        let others = self.steps[first + 1..].iter().take_while(is_needed);
        first..first + 1 + others.count()
    }

    fn evaluate_steps(&self, steps: &[Step], needed: Access) -> Verdict<'_> {
        let mut first = None;
        for step in steps {
            let rule = step.decider(needed).map(|position| &self.rules[position]);
            if !rule.is_some_and(|rule| rule.allows(needed)) {
                return Verdict { allowed: false, rule };
            }
            first = first.or(rule);
        }
        Verdict { allowed: first.is_some(), rule: first }
    }
}

impl Serialize for RuleSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.rules.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RuleSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(Vec::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// Rule with its names in the form in which they are compared. `None` if it matches no name.
fn normalized(rule: Rule) -> Option<Rule> {
    let has_names = rule.resource.has_names();
    let names = if rule.resource.ignores_case() { rule.names.folded() } else { rule.names };
    let names = match names {
        NamePattern::Range(range) if range.is_empty() => return None,
        NamePattern::Range(_) if !has_names => NamePattern::Range(KeyRange::all()),
        NamePattern::Exact(_) | NamePattern::Prefix(_) if !has_names => NamePattern::ALL,
        names => names,
    };
    Some(Rule { names, ..rule })
}

/// Access by two rules of the same precedence.
fn combined(one: Access, other: Access) -> Access {
    match (one, other) {
        (Access::Deny, _) | (_, Access::Deny) => Access::Deny,
        (Access::WriteOnly, Access::WriteOnly) => Access::WriteOnly,
        (Access::WriteOnly, Access::Read | Access::List | Access::Write)
        | (Access::Read | Access::List | Access::Write, Access::WriteOnly) => Access::Write,
        (Access::Read | Access::List | Access::Write, Access::Read | Access::List | Access::Write) => {
            one.max(other)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(access: Access, name: &str) -> Rule {
        Rule { resource: Resource::Service, names: NamePattern::Exact(name.to_owned().into()), access }
    }

    #[test]
    fn equal_patterns_become_one_rule() {
        for (one, other, expected) in [
            (Access::Write, Access::Deny, Access::Deny),
            (Access::Read, Access::Write, Access::Write),
            (Access::Read, Access::WriteOnly, Access::Write),
            (Access::WriteOnly, Access::WriteOnly, Access::WriteOnly),
        ] {
            let set = RuleSet::new([rule(one, "Web"), rule(other, "WEB")]).unwrap();
            assert_eq!(set.rules(), [rule(expected, "web")]);
        }
    }

    #[test]
    fn sets_are_bounded() {
        let many = |count: usize| (0..count).map(|n| rule(Access::Read, &n.to_string()));
        assert!(RuleSet::new(many(limits::RULES_MAX)).is_ok());
        assert!(matches!(RuleSet::new(many(limits::RULES_MAX + 1)), Err(Rejection::TooMany { .. })));
        let long = rule(Access::Read, &"x".repeat(limits::RULES_BYTES_MAX));
        assert!(matches!(RuleSet::new([long]), Err(Rejection::TooLarge { .. })));
    }
}
