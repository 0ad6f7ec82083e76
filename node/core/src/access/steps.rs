//! Index of a rule set: the names of each resource in byte order, cut into intervals that the same rules
//! decide.
//!
//! ```text
//! rules   read prefix ""              write prefix "b"              deny "bad"
//! steps   "" read │ "b" write │ "bad" deny │ "bad\0" write │ "c" read
//! ```
//!
//! The precedence of the rules is worked out when the steps are made. Finding the rule of a name is then a
//! binary search, and an interval of names is decided by the steps that it touches.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;

use super::{Access, NamePattern, Resource, Rule};
use crate::kv::KeyRange;

/// Start of an interval of names. It ends where the next step of the resource begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) resource: Resource,
    pub(super) start: Bytes,
    deciders: Deciders,
}

/// Positions of the rules that decide about an interval. They differ only where rules for intervals overlap,
/// because one of them may allow reading and another one writing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Deciders {
    /// Rule that decides about reading and listing.
    reading: Option<usize>,
    /// Rule that decides about writing.
    writing: Option<usize>,
}

impl Step {
    /// Position of the rule that decides about an access. `None` if no rule matches these names.
    pub(super) fn decider(&self, needed: Access) -> Option<usize> {
        match needed {
            Access::Deny | Access::Read | Access::List => self.deciders.reading,
            Access::Write | Access::WriteOnly => self.deciders.writing,
        }
    }
}

/// Position of the step that contains a name. `None` if the resource has no rules.
pub(super) fn find(steps: &[Step], resource: Resource, name: &[u8]) -> Option<usize> {
    let after = steps.partition_point(|step| {
        let order = step.resource.cmp(&resource);
        order.then_with(|| compare(&step.start, name, resource.ignores_case())).is_le()
    });
    let position = after.checked_sub(1)?;
    (steps[position].resource == resource).then_some(position)
}

/// Compares a name in lower case with one in any case, if the resource ignores the case. Copies nothing.
pub(super) fn compare(stored: &[u8], name: &[u8], ignores_case: bool) -> Ordering {
    if ignores_case {
        stored.iter().copied().cmp(name.iter().map(u8::to_ascii_lowercase))
    } else {
        stored.cmp(name)
    }
}

/// Steps of rules that are in their normal form.
pub(super) fn of(rules: &[Rule]) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut first = 0;
    for group in rules.chunk_by(|one, next| one.resource == next.resource) {
        for (start, deciders) in pieces(group, first) {
            let resource = group[0].resource;
            // The same rules may also decide about the interval before.
            if steps.last().is_none_or(|last| (last.resource, last.deciders) != (resource, deciders)) {
                steps.push(Step { resource, start, deciders });
            }
        }
        first += group.len();
    }
    steps
}

/// Intervals of names by their start, for the rules of one resource. `first` is the position of the first
/// rule.
fn pieces(rules: &[Rule], first: usize) -> BTreeMap<Bytes, Deciders> {
    let mut pieces = BTreeMap::from([(Bytes::new(), Deciders::default())]);
    add_ranges(&mut pieces, rules, first);
    // What is laid on top later takes precedence. The rules are sorted, so a prefix comes before the longer
    // ones that begin with it.
    for (rule, position) in rules.iter().zip(first..) {
        if let NamePattern::Prefix(prefix) = &rule.names {
            cover(&mut pieces, KeyRange::prefix(prefix.clone()), position);
        }
    }
    for (rule, position) in rules.iter().zip(first..) {
        if let NamePattern::Exact(name) = &rule.names {
            cover(&mut pieces, KeyRange::one(name.clone()), position);
        }
    }
    pieces
}

/// Adds the rules for intervals. All of them that contain a name have the same precedence.
fn add_ranges(pieces: &mut BTreeMap<Bytes, Deciders>, rules: &[Rule], first: usize) {
    let mut changes: BTreeMap<&Bytes, Vec<(bool, usize)>> = BTreeMap::new();
    for (rule, position) in rules.iter().zip(first..) {
        let NamePattern::Range(range) = &rule.names else {
            continue;
        };
        changes.entry(&range.start).or_default().push((true, position));
        if let Some(end) = &range.end {
            changes.entry(end).or_default().push((false, position));
        }
    }
    let mut readers = BTreeSet::new();
    let mut writers = BTreeSet::new();
    for (start, changes) in changes {
        for (begins, position) in changes {
            let access = rules[position - first].access;
            let reader = (reading_rank(access), position);
            let writer = (writing_rank(access), position);
            if begins {
                readers.insert(reader);
                writers.insert(writer);
            } else {
                readers.remove(&reader);
                writers.remove(&writer);
            }
        }
        let deciders = Deciders {
            reading: readers.first().map(|(_, position)| *position),
            writing: writers.first().map(|(_, position)| *position),
        };
        pieces.insert(start.clone(), deciders);
    }
}

/// Rank of a rule among those that decide about reading: deny first, then the widest access.
fn reading_rank(access: Access) -> u8 {
    match access {
        Access::Deny => 0,
        Access::List | Access::Write => 1,
        Access::Read => 2,
        Access::WriteOnly => 3,
    }
}

/// Rank of a rule among those that decide about writing.
fn writing_rank(access: Access) -> u8 {
    match access {
        Access::Deny => 0,
        Access::Write | Access::WriteOnly => 1,
        Access::Read | Access::List => 2,
    }
}

/// Lets one rule decide about an interval.
fn cover(pieces: &mut BTreeMap<Bytes, Deciders>, range: KeyRange, position: usize) {
    if let Some(end) = &range.end
        && !pieces.contains_key(end)
    {
        let (_, after) =
            pieces.range::<Bytes, _>(..=end).next_back().expect("the first piece begins at the empty name");
        pieces.insert(end.clone(), *after);
    }
    let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let covered: Vec<Bytes> = pieces
        .range::<Bytes, _>((Bound::Included(&range.start), end))
        .map(|(start, _)| start.clone())
        .collect();
    for start in covered {
        pieces.remove(&start);
    }
    let deciders = Deciders { reading: Some(position), writing: Some(position) };
    pieces.insert(range.start, deciders);
}
