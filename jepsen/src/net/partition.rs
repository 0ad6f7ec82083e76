//! Kinds of partitions, and the directions that each of them cuts.
//!
//! Clients can still reach every server, except with [`Partition::Unreachable`]. The checkers need the
//! responses of servers that are cut off from their peers.

use std::{collections::BTreeSet, fmt};

use super::{Host, Node, matrix::Direction};

/// Partition between given servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Partition {
    /// The server and its peers receive nothing from each other.
    Isolated(Node),
    /// The server receives packets from its peers, but they receive none from it.
    Mute(Node),
    /// The peers receive packets from the server, but it receives none from them.
    Deaf(Node),
    /// These servers and the other servers receive nothing from each other.
    Halves(BTreeSet<Node>),
    /// The other servers form two halves. Both halves reach this server, but not each other.
    Bridge(Node),
    /// Each server reaches a majority, and no two reach the same: only the nearest servers in a ring, in the
    /// order of their numbers. With three servers this cuts nothing.
    Ring,
    /// Clients can't reach the server, but its peers can.
    Unreachable(Node),
}

impl Partition {
    /// Returns the server that it cuts off, if it aims at one.
    pub fn node(&self) -> Option<Node> {
        match self {
            Self::Isolated(node) | Self::Mute(node) | Self::Deaf(node) | Self::Unreachable(node) => {
                Some(*node)
            }
            Self::Halves(_) | Self::Bridge(_) | Self::Ring => None,
        }
    }

    /// Returns the directions that it cuts between these servers.
    pub fn directions(&self, nodes: &[Node]) -> BTreeSet<Direction> {
        let is_cut = |from: Node, to: Node| match self {
            Self::Isolated(node) => from == *node || to == *node,
            Self::Mute(node) => from == *node,
            Self::Deaf(node) => to == *node,
            Self::Halves(some) => some.contains(&from) != some.contains(&to),
            Self::Bridge(node) => {
                let half = |of: Node| {
                    let others = nodes.iter().filter(|other| *other != node);
                    others.clone().position(|other| *other == of) < Some(others.count() / 2)
                };
                from != *node && to != *node && half(from) != half(to)
            }
            Self::Ring => {
                let place = |of: Node| nodes.iter().position(|node| *node == of).unwrap_or_default();
                let apart = place(from).abs_diff(place(to));
                // A majority without the server itself, half of it on each side.
                apart.min(nodes.len() - apart) > (nodes.len() / 2).div_ceil(2)
            }
            Self::Unreachable(_) => false,
        };
        let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        let between_nodes = pairs
            .filter(|(from, to)| from != to && is_cut(*from, *to))
            .map(|(from, to)| (Host::Node(from), Host::Node(to)));
        let mut directions: BTreeSet<Direction> = between_nodes.collect();
        if let Self::Unreachable(node) = self {
            let node = Host::Node(*node);
            directions.extend([(Host::Clients, node), (node, Host::Clients)]);
        }
        directions
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Isolated(node) => write!(f, "{node} isolated"),
            Self::Mute(node) => write!(f, "packets from {node} dropped"),
            Self::Deaf(node) => write!(f, "packets to {node} dropped"),
            Self::Halves(some) => {
                let some: Vec<String> = some.iter().map(Node::to_string).collect();
                write!(f, "{} separated from the other servers", some.join(", "))
            }
            Self::Bridge(node) => write!(f, "two halves separated that both reach {node}"),
            Self::Ring => f.write_str("each server reaches only its nearest ones"),
            Self::Unreachable(node) => write!(f, "{node} cut off from the clients"),
        }
    }
}

/// Returns the servers that may lack a majority, or a connection to the leader of the majority, while these
/// directions are cut.
///
/// Raft needs both directions. So a set of servers can continue if all of them reach each other and they are
/// a majority. Each largest such set may be the one that continues. Servers that are in all of these sets are
/// safe. If there is no such set, no server is safe.
pub fn cut_off(cut: &BTreeSet<Direction>, nodes: &[Node]) -> Vec<Node> {
    let hear_each_other = |some: &[Node]| {
        some.iter().all(|from| some.iter().all(|to| !cut.contains(&(Host::Node(*from), Host::Node(*to)))))
    };
    let subsets = (0_u32..1 << nodes.len()).map(|bits| {
        let members = nodes.iter().enumerate();
        let members = members.filter(|(place, _)| bits & (1 << place) != 0);
        members.map(|(_, node)| *node).collect::<Vec<_>>()
    });
    let able: Vec<Vec<Node>> =
        subsets.filter(|some| 2 * some.len() > nodes.len() && hear_each_other(some)).collect();
    let largest = |some: &&Vec<Node>| {
        !able.iter().any(|other| other.len() > some.len() && some.iter().all(|node| other.contains(node)))
    };
    let largest: Vec<&Vec<Node>> = able.iter().filter(largest).collect();
    let is_safe = |node: &Node| !largest.is_empty() && largest.iter().all(|some| some.contains(node));
    nodes.iter().copied().filter(|node| !is_safe(node)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Partition, cut_off};
    use crate::net::{Host, Node};

    const A: Node = Node(1);
    const B: Node = Node(2);
    const C: Node = Node(3);

    /// Returns the cut directions, such as `n1>n2`, and the servers that are cut off by them.
    fn of(partition: &Partition, nodes: u8) -> (String, String) {
        let nodes: Vec<Node> = Node::first(nodes).collect();
        let directions = partition.directions(&nodes);
        let cut_off: Vec<String> = cut_off(&directions, &nodes).iter().map(Node::to_string).collect();
        let directions: Vec<String> = directions.iter().map(|(from, to)| format!("{from}>{to}")).collect();
        (directions.join(" "), cut_off.join(" "))
    }

    fn expect(partition: &Partition, nodes: u8, directions: &str, cut_off: &str) {
        assert_eq!(of(partition, nodes), (directions.to_owned(), cut_off.to_owned()), "{partition}");
    }

    #[test]
    fn three_nodes() {
        expect(&Partition::Isolated(A), 3, "n1>n2 n1>n3 n2>n1 n3>n1", "n1");
        expect(&Partition::Mute(A), 3, "n1>n2 n1>n3", "n1");
        expect(&Partition::Deaf(A), 3, "n2>n1 n3>n1", "n1");
        expect(&Partition::Halves(BTreeSet::from([A, C])), 3, "n1>n2 n2>n1 n2>n3 n3>n2", "n2");
        // If one end of the bridge leads, the other end receives nothing from it.
        expect(&Partition::Bridge(B), 3, "n1>n3 n3>n1", "n1 n3");
        expect(&Partition::Ring, 3, "", "");
        expect(&Partition::Unreachable(A), 3, "n1>clients clients>n1", "");
    }

    #[test]
    fn five_nodes() {
        expect(&Partition::Bridge(C), 5, "n1>n4 n1>n5 n2>n4 n2>n5 n4>n1 n4>n2 n5>n1 n5>n2", "n1 n2 n4 n5");
        expect(
            &Partition::Ring,
            5,
            "n1>n3 n1>n4 n2>n4 n2>n5 n3>n1 n3>n5 n4>n1 n4>n2 n5>n2 n5>n3",
            "n1 n2 n3 n4 n5",
        );
        let (_, cut_off) = of(&Partition::Halves(BTreeSet::from([A, B])), 5);
        assert_eq!(cut_off, "n1 n2");
    }

    #[test]
    fn everybody_is_cut_off_without_a_majority() {
        let nodes = [A, B, C];
        let mut cut = Partition::Isolated(A).directions(&nodes);
        cut.extend(Partition::Isolated(B).directions(&nodes));
        assert_eq!(cut_off(&cut, &nodes), nodes);
        assert_eq!(cut_off(&BTreeSet::new(), &nodes), []);
        assert!(cut.contains(&(Host::Node(B), Host::Node(C))));
    }
}
