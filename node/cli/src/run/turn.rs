//! Order in which the instances of a service try a change. Pure.
//!
//! The catalog is the queue. An instance enters it by the metadata `waiting`, and the index of that write is its
//! position. A list that shows the write also shows all earlier ones, so no two instances overlook each other. It needs
//! no right beyond those to register and to look up, and a position ends with its instance.

use spine_client::proto::{Endpoint, Status};
use spine_core::{ChangeStage, Index, ValueChange};

/// Checks that fail when an instance's `spine run` or its host is gone.
const SIGNS_OF_LIFE: [&str; 2] = [":alive", "serfHealth"];

/// Instance of the service.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) node: String,
    pub(super) id: String,
    change: Option<ValueChange>,
    modify_index: u64,
    is_alive: bool,
    is_critical: bool,
}

/// Decision for an instance that has new values.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// It may try them.
    Go,
    /// The list doesn't show its position yet.
    Unlisted,
    /// So many rounds of other instances come first, at least one.
    Wait(u32),
    /// An instance has refused them.
    Blocked,
}

impl From<Endpoint> for Peer {
    fn from(endpoint: Endpoint) -> Self {
        let mut failing = endpoint.checks.iter().filter(|check| check.status() == Status::Critical);
        let is_gone = failing.any(|check| {
            check.definition.as_ref().is_some_and(|it| SIGNS_OF_LIFE.iter().any(|sign| it.id.ends_with(sign)))
        });
        let is_critical = endpoint.status() == Status::Critical;
        let instance = endpoint.instance.unwrap_or_default();
        let service = instance.service.unwrap_or_default();
        let change = service.meta.get(ValueChange::META).and_then(|text| ValueChange::parse(text));
        Self {
            node: instance.node,
            id: service.id,
            change,
            modify_index: instance.modify_index,
            is_alive: !is_gone,
            is_critical,
        }
    }
}

/// True if an instance has refused the values of this index.
pub(super) fn is_refused(peers: &[Peer], index: Index) -> bool {
    peers
        .iter()
        .filter_map(|peer| peer.change)
        .any(|change| change.index == index && change.stage.shows_refusal())
}

/// Decides whether the instance that `is_own` may try the values of this index.
pub(super) fn decide(peers: &[Peer], is_own: impl Fn(&Peer) -> bool, index: Index) -> Turn {
    if is_refused(peers, index) {
        return Turn::Blocked;
    }
    let waiting = Some(ValueChange { stage: ChangeStage::Waiting, index });
    let Some(own) = peers.iter().find(|peer| is_own(peer) && peer.change == waiting) else {
        return Turn::Unlisted;
    };
    let position = |peer: &'_ Peer| (peer.modify_index, peer.node.clone(), peer.id.clone());
    let living = peers.iter().filter(|peer| peer.is_alive);
    let ahead = living.clone().filter(|peer| match peer.change.map(|change| change.stage) {
        Some(ChangeStage::Applying | ChangeStage::Reverting) => true,
        Some(ChangeStage::Waiting) => position(peer) < position(own),
        Some(ChangeStage::Refused | ChangeStage::Blocked) | None => false,
    });
    let is_applying = |peer: &Peer| peer.change.is_some_and(|change| change.stage == ChangeStage::Applying);
    let serving = living.filter(|peer| !peer.is_critical || is_applying(peer));
    match ahead.count() / (serving.count() / 10).max(1) {
        0 => Turn::Go,
        rounds => Turn::Wait(rounds.try_into().unwrap_or(u32::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Instances with these changes, written in this order. A `!` marks a dead one.
    fn peers(changes: &[&str]) -> Vec<Peer> {
        let peer = |(change, number): (&&str, u64)| Peer {
            node: "host".into(),
            id: number.to_string(),
            change: ValueChange::parse(change.trim_end_matches('!')),
            modify_index: number,
            is_alive: !change.ends_with('!'),
            is_critical: *change == "critical",
        };
        changes.iter().zip(0..).map(peer).collect()
    }

    fn turn_of(own: usize, changes: &[&str]) -> Turn {
        decide(&peers(changes), |peer| peer.id == own.to_string(), Index(7))
    }

    #[test]
    fn a_tenth_goes_at_a_time_and_at_least_one() {
        for (instances, at_a_time) in [(1, 1), (2, 1), (19, 1), (20, 2), (100, 10)] {
            let all = vec!["waiting 7"; instances];
            let going: Vec<_> = (0..instances).filter(|own| turn_of(*own, &all) == Turn::Go).collect();
            assert_eq!(going, Vec::from_iter(0..at_a_time), "{instances} instances");
        }
    }

    #[test]
    fn failing_instances_dont_count_for_the_tenth() {
        assert_eq!(turn_of(2, &[vec!["waiting 7"; 20], vec!["critical"; 80]].concat()), Turn::Wait(1));
    }

    #[test]
    fn an_instance_that_tries_any_values_comes_first_while_it_lives() {
        assert_eq!(turn_of(0, &["waiting 7", "applying 5"]), Turn::Wait(1));
        assert_eq!(turn_of(0, &["waiting 7", "reverting 5"]), Turn::Wait(1));
        assert_eq!(turn_of(2, &["waiting 7!", "applying 7!", "waiting 7"]), Turn::Go);
    }

    #[test]
    fn an_instance_waits_until_the_list_shows_its_position() {
        assert_eq!(turn_of(0, &["", ""]), Turn::Unlisted);
        assert_eq!(turn_of(0, &["waiting 5"]), Turn::Unlisted);
    }

    #[test]
    fn a_refusal_blocks_those_values_alone_and_outlives_its_instance() {
        for other in ["reverting 7", "refused 7", "refused 7!", "blocked 7"] {
            assert_eq!(turn_of(0, &["waiting 7", other]), Turn::Blocked, "{other}");
        }
        assert_eq!(turn_of(2, &["refused 5", "blocked 5", "waiting 7"]), Turn::Go);
    }
}
