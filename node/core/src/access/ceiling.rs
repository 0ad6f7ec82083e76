//! Comparison of two rule sets: whether one stays within the other, and what both allow.

use bytes::Bytes;

use super::{Access, NamePattern, Need, Resource, Rule, RuleSet};
use crate::{kv::KeyRange, outcome::Rejection};

/// Accesses that a request can need.
const NEEDED: [Access; 3] = [Access::Read, Access::List, Access::Write];

impl RuleSet {
    /// First rule of this set that allows more than `ceiling`. `None` if the set stays within it.
    pub fn excess(&self, ceiling: &Self) -> Option<&Rule> {
        self.excess_by(ceiling, Rule::allows)
    }

    /// The same for a log entry, whose result never changes: it ranks the accesses to secrets like those to keys.
    /// That widens no grant, because each one is compared with all ceilings of its chain.
    pub(super) fn excess_in_entry(&self, ceiling: &Self) -> Option<&Rule> {
        self.excess_by(ceiling, |rule, needed| rule.access.allows(needed))
    }

    fn excess_by(&self, ceiling: &Self, allows: fn(&Rule, Access) -> bool) -> Option<&Rule> {
        self.intervals(ceiling).into_iter().find_map(|(resource, names)| {
            NEEDED.into_iter().find_map(|access| {
                let need = Need::one(access, resource, names.start.clone());
                let is_within = || ceiling.evaluate(&need).rule.is_some_and(|rule| allows(rule, access));
                self.evaluate(&need).rule.filter(|rule| allows(rule, access) && !is_within())
            })
        })
    }

    /// Rules that allow what both sets allow. A holder narrows a grant with them.
    ///
    /// # Errors
    /// The new set exceeds the limits of a rule set.
    pub fn narrowed(&self, other: &Self) -> Result<Self, Rejection> {
        let mut kept: Vec<(Resource, KeyRange, [bool; 3])> = Vec::new();
        for (resource, names) in self.intervals(other) {
            let allowed = NEEDED.map(|access| {
                let need = Need::one(access, resource, names.start.clone());
                self.evaluate(&need).allowed && other.evaluate(&need).allowed
            });
            match kept.last_mut() {
                Some((last, before, same)) if (*last, *same) == (resource, allowed) => before.end = names.end,
                _ => kept.push((resource, names, allowed)),
            }
        }
        Self::new(kept.into_iter().flat_map(|(resource, names, allowed)| rules_for(resource, names, allowed)))
    }

    /// These rules as far as a ceiling allows them. A set that stays within it keeps its form.
    ///
    /// # Errors
    /// As for [`narrowed`](Self::narrowed).
    pub(super) fn within(self, ceiling: &Self) -> Result<Self, Rejection> {
        if self.excess(ceiling).is_none() {
            Ok(self)
        } else if ceiling.excess(&self).is_none() {
            Ok(ceiling.clone())
        } else {
            self.narrowed(ceiling)
        }
    }

    /// Intervals of names in which neither set has more than one deciding rule.
    fn intervals(&self, other: &Self) -> Vec<(Resource, KeyRange)> {
        let mut starts: Vec<(Resource, &Bytes)> = self.starts().chain(other.starts()).collect();
        starts.sort_unstable();
        starts.dedup();
        let ends = starts.iter().skip(1).map(Some).chain([None]);
        let interval = |((resource, start), next): (&(Resource, &Bytes), Option<&(Resource, &Bytes)>)| {
            let end = next.filter(|(of, _)| of == resource);
            let names = KeyRange { start: Bytes::clone(start), end: end.map(|(_, end)| Bytes::clone(end)) };
            (*resource, names)
        };
        starts.iter().zip(ends).map(interval).collect()
    }
}

/// Rules for an interval in which reading, listing and writing are allowed or not.
fn rules_for(resource: Resource, names: KeyRange, allowed: [bool; 3]) -> Vec<Rule> {
    let rule = |names, access| Rule { resource, names, access };
    // Rules for intervals add up. With another pattern they would become one rule, which would allow everything.
    let beside_writing = |access| {
        [access, Access::WriteOnly].map(|access| rule(NamePattern::Range(names.clone()), access)).into()
    };
    let access = match allowed {
        [true, true, true] => Access::Write,
        [true, true, false] if resource == Resource::Secret => Access::Read,
        [_, true, false] => Access::List,
        [true, false, false] => Access::Read,
        [false, false, true] => Access::WriteOnly,
        [false, false, false] => return Vec::new(),
        [true, false, true] => return beside_writing(Access::Read),
        [false, true, true] => return beside_writing(Access::List),
    };
    vec![rule(NamePattern::of(names), access)]
}
