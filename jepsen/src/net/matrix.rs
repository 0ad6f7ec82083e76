//! Rules for the packets between hosts: which directions are cut, how slow they are and how much they lose.
//! Also counts the packets.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use super::Host;

/// Direction between two hosts: the sender, then the receiver.
pub type Direction = (Host, Host);

/// Treatment of packets in a direction that isn't cut.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// Shortest delay of a packet.
    pub delay: Duration,
    /// Largest random addition to the delay. Packets may overtake each other.
    pub jitter: Duration,
    /// Share of packets that are lost, 0 to 1.
    pub loss: f64,
    /// Share of packets that arrive twice, 0 to 1.
    pub duplication: f64,
}

/// Packet counts of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Packets passed on.
    pub passed: u64,
    /// Packets dropped because the direction was cut.
    pub cut: u64,
    /// Packets lost by chance.
    pub lost: u64,
    /// Packets passed on twice by chance.
    pub duplicated: u64,
    /// Packets that were held back.
    pub delayed: u64,
    /// Packets that arrived after one that was sent later.
    pub overtaken: u64,
}

/// Rules and counts of all directions. Clones share them.
///
/// The switch takes the lock once for each packet, and the harness a few times a second, so they hardly ever
/// wait for each other.
#[derive(Clone, Debug, Default)]
pub struct Matrix(Arc<Mutex<MatrixState>>);

#[derive(Debug, Default)]
struct MatrixState {
    cut: BTreeSet<Direction>,
    links: BTreeMap<Direction, Link>,
    counts: BTreeMap<Direction, Counts>,
    /// Hosts that have their second address.
    moved: BTreeSet<Host>,
}

/// Rules of an earlier time. Dropping them puts them in force again.
#[derive(Debug)]
#[must_use]
pub struct SavedRules {
    matrix: Matrix,
    cut: BTreeSet<Direction>,
    links: BTreeMap<Direction, Link>,
}

impl Drop for SavedRules {
    fn drop(&mut self) {
        let mut state = self.matrix.0.lock();
        state.cut = mem::take(&mut self.cut);
        state.links = mem::take(&mut self.links);
    }
}

impl Matrix {
    /// Cuts these directions, also for packets in transit.
    pub fn cut(&self, directions: BTreeSet<Direction>) {
        self.0.lock().cut.extend(directions);
    }

    /// Returns the present cuts, delays and losses, to which the matrix returns when they are dropped.
    pub fn save(&self) -> SavedRules {
        let state = self.0.lock();
        SavedRules { matrix: self.clone(), cut: state.cut.clone(), links: state.links.clone() }
    }

    /// Removes all cuts, delays and losses.
    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.cut.clear();
        state.links.clear();
    }

    /// Sets the treatment of packets in these directions. What is worse already stays so.
    pub fn set_links(&self, directions: impl IntoIterator<Item = Direction>, link: Link) {
        let mut state = self.0.lock();
        for direction in directions {
            let old = state.links.entry(direction).or_default();
            *old = Link {
                delay: old.delay.max(link.delay),
                jitter: old.jitter.max(link.jitter),
                loss: old.loss.max(link.loss),
                duplication: old.duplication.max(link.duplication),
            };
        }
    }

    /// Returns the packet counts of a direction since the start.
    pub fn counts(&self, from: Host, to: Host) -> Counts {
        self.0.lock().counts.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Returns the number of packets that were dropped since the start because one of these directions was
    /// cut.
    pub fn dropped(&self, directions: &BTreeSet<Direction>) -> u64 {
        let state = self.0.lock();
        let counts = directions.iter().filter_map(|direction| state.counts.get(direction));
        counts.map(|counts| counts.cut).sum()
    }

    /// Returns the address that a host has now.
    pub fn address(&self, host: Host) -> Ipv4Addr {
        if self.0.lock().moved.contains(&host) { host.second_address() } else { host.address() }
    }

    /// Sends a host's packets to the other of its two addresses from now on.
    pub(super) fn change_address(&self, host: Host) {
        let mut state = self.0.lock();
        if !state.moved.remove(&host) {
            state.moved.insert(host);
        }
    }

    /// Returns the host that has this address now.
    pub(super) fn owner(&self, address: Ipv4Addr) -> Option<Host> {
        let moved = &self.0.lock().moved;
        let by_first = Host::at(address).filter(|host| !moved.contains(host));
        by_first.or_else(|| moved.iter().copied().find(|host| host.second_address() == address))
    }

    /// Returns the treatment of a packet that is sent now; `None`: its direction is cut.
    pub(super) fn admit(&self, direction: Direction) -> Option<Link> {
        let mut state = self.0.lock();
        if state.cut.contains(&direction) {
            state.counts.entry(direction).or_default().cut += 1;
            return None;
        }
        Some(state.links.get(&direction).copied().unwrap_or_default())
    }

    /// Counts a packet at the end of its transit. Returns false if its direction was cut in the meantime, so
    /// that it doesn't arrive.
    pub(super) fn arrives(&self, direction: Direction) -> bool {
        let mut state = self.0.lock();
        let is_open = !state.cut.contains(&direction);
        let counts = state.counts.entry(direction).or_default();
        if is_open {
            counts.passed += 1;
        } else {
            counts.cut += 1;
        }
        is_open
    }

    pub(super) fn count(&self, direction: Direction, count: impl FnOnce(&mut Counts)) {
        count(self.0.lock().counts.entry(direction).or_default());
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, time::Duration};

    use super::{Counts, Link, Matrix};
    use crate::net::{Host, Node};

    const A: Host = Host::Node(Node(1));
    const B: Host = Host::Node(Node(2));

    #[test]
    fn a_cut_direction_drops_what_sets_out_and_what_is_on_its_way() {
        let matrix = Matrix::default();
        assert!(matrix.admit((A, B)).is_some());
        matrix.cut(BTreeSet::from([(A, B)]));
        assert!(!matrix.arrives((A, B)), "it was cut on the way");
        assert!(matrix.admit((A, B)).is_none());
        assert!(matrix.admit((B, A)).is_some(), "the way back is open");
        assert!(matrix.arrives((B, A)));
        let expected = Counts { cut: 2, ..Counts::default() };
        assert_eq!(matrix.counts(A, B), expected);
        assert_eq!(matrix.dropped(&BTreeSet::from([(A, B), (B, A)])), 2);
        matrix.heal();
        assert!(matrix.admit((A, B)).is_some());
    }

    #[test]
    fn a_second_fault_adds_to_the_first_and_leaves_it_in_force() {
        let matrix = Matrix::default();
        let slow = Link { delay: Duration::from_millis(20), ..Link::default() };
        matrix.set_links([(A, B)], slow);
        let saved = matrix.save();
        matrix.set_links([(A, B)], Link { loss: 0.5, ..Link::default() });
        matrix.cut(BTreeSet::from([(B, A)]));
        assert_eq!([(A, B), (B, A)].map(|way| matrix.admit(way)), [Some(Link { loss: 0.5, ..slow }), None]);
        drop(saved);
        assert_eq!([(A, B), (B, A)].map(|way| matrix.admit(way)), [Some(slow), Some(Link::default())]);
    }

    #[test]
    fn a_host_has_one_address_at_a_time() {
        let matrix = Matrix::default();
        let owners = || [A.address(), A.second_address()].map(|address| matrix.owner(address));
        matrix.change_address(A);
        assert_eq!(owners(), [None, Some(A)]);
        matrix.change_address(A);
        assert_eq!(owners(), [Some(A), None]);
    }

    #[test]
    fn a_link_is_slow_until_it_is_healed() {
        let matrix = Matrix::default();
        let slow = Link { delay: Duration::from_millis(20), ..Link::default() };
        matrix.set_links([(A, B)], slow);
        assert_eq!(matrix.admit((A, B)), Some(slow));
        assert_eq!(matrix.admit((B, A)), Some(Link::default()));
        matrix.heal();
        assert_eq!(matrix.admit((A, B)), Some(Link::default()));
    }
}
