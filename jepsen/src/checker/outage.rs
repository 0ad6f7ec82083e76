//! Outages: times at which so many instances are dead at once that the registry must doubt its own probes and
//! keep them listed.

use std::{collections::BTreeMap, time::Duration};

use crate::{clock::Micros, history::InstanceState};

/// Number of dead instances that make a mass failure, if they are more than a seventh of all instances.
const TOGETHER: usize = 20;
/// Instances that died at most this long before an outage certainly count as a part of it.
const COUNTED: Duration = Duration::from_secs(20);
/// Instances that died longer than this before an outage certainly don't count.
const NOT_COUNTED: Duration = Duration::from_secs(40);

/// Outages of a run in their order, each with its start and end.
#[derive(Debug, Default)]
pub(super) struct Outages(Vec<(Micros, Micros)>);

impl Outages {
    /// Finds the outages. Gets the states of each instance, in the order of time.
    pub(super) fn of<'a>(instances: impl IntoIterator<Item = &'a [(Micros, InstanceState)]>) -> Self {
        let mut changes: BTreeMap<Micros, isize> = BTreeMap::new();
        for states in instances {
            let mut was_dead = false;
            for (at, state) in states {
                let is_dead = is_dead(*state);
                *changes.entry(*at).or_default() += isize::from(is_dead) - isize::from(was_dead);
                was_dead = is_dead;
            }
        }
        let (mut dead, mut began, mut outages) = (0_usize, None, Vec::new());
        for (at, change) in changes {
            dead = dead.saturating_add_signed(change);
            match began {
                None if dead >= TOGETHER => began = Some(at),
                Some(from) if dead < TOGETHER => {
                    outages.push((from, at));
                    began = None;
                }
                None | Some(_) => {}
            }
        }
        outages.extend(began.map(|from| (from, Micros::NEVER)));
        Self(outages)
    }

    /// Returns whether an instance that is dead since `since` may still be listed at `at` because of an
    /// outage.
    pub(super) fn may_hold(&self, since: Micros, at: Micros) -> bool {
        let holds = |(from, until): &(Micros, Micros)| {
            *from <= at && *from <= since.after(NOT_COUNTED) && since <= until.after(NOT_COUNTED)
        };
        self.0.iter().any(holds)
    }

    /// Returns the start of the outage that lasts from `start` to `end` and certainly includes an instance
    /// that is dead since `since`.
    pub(super) fn holds(&self, since: Micros, start: Micros, end: Micros) -> Option<Micros> {
        let holds = |(from, until): &&(Micros, Micros)| {
            *from <= start && end < *until && *from <= since.after(COUNTED)
        };
        self.0.iter().find(holds).map(|(from, _)| *from)
    }
}

/// Returns whether an instance in this state can't serve any client.
pub(super) fn is_dead(state: InstanceState) -> bool {
    match state {
        InstanceState::Up | InstanceState::Flapping => false,
        InstanceState::Failing | InstanceState::Hung | InstanceState::Stopped => true,
    }
}

#[cfg(test)]
mod tests {
    use super::{InstanceState, Micros, Outages};

    fn second(seconds: u64) -> Micros {
        Micros(seconds * 1_000_000)
    }

    #[test]
    fn an_outage_lasts_while_enough_are_dead_together() {
        let of = |count: usize| {
            let states = |number: usize| {
                let down = second(100 + number as u64 / 10);
                vec![
                    (second(0), InstanceState::Up),
                    (down, InstanceState::Stopped),
                    (second(130), InstanceState::Up),
                ]
            };
            let instances: Vec<_> = (0..count).map(states).collect();
            Outages::of(instances.iter().map(Vec::as_slice))
        };
        assert!(of(19).0.is_empty());
        let outages = of(25);
        assert_eq!(outages.0, [(second(101), second(130))]);
        assert_eq!(outages.holds(second(100), second(110), second(111)), Some(second(101)));
        assert_eq!(outages.holds(second(70), second(110), second(111)), None, "long dead before");
        assert!(!outages.may_hold(second(50), second(110)));
        assert!(outages.may_hold(second(100), second(110)) && !outages.may_hold(second(100), second(100)));
    }
}
