//! Dependencies between transactions, and cycles among them.
//!
//! The cycles have the names from the literature (Adya). `G0` consists of appends alone. `G1c` consists of
//! appends and of reads of them. `G-single` has one transaction that missed an append, and `G2` has several.
//! The suffix `-realtime` marks a cycle that depends on the clock: a stale read, for example, is
//! `G-single-realtime`.

use std::fmt::{self, Write as _};

use super::{SentTransaction, versions::Versions};
use crate::checker::{
    Findings,
    graph::{Graph, GraphPath},
};

/// Dependency between two transactions: the reason why the first came before the second.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Edge<'a> {
    kind: EdgeKind,
    /// Key whose lists show the dependency; empty for real time.
    key: &'a str,
    /// Element that one of the two transactions appended.
    element: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EdgeKind {
    /// The second transaction appended to the list after the first.
    WriteWrite,
    /// The second transaction read an element that the first appended.
    WriteRead,
    /// The first transaction did not see an element that the second appended.
    ReadWrite,
    /// The first transaction ended before the second began.
    RealTime,
}

impl fmt::Display for Edge<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, key, element } = self;
        match kind {
            EdgeKind::WriteWrite => write!(f, "ww: {element} was appended to {key} behind its own, by"),
            EdgeKind::WriteRead => write!(f, "wr: its {element} in {key} was read by"),
            EdgeKind::ReadWrite => write!(f, "rw: it read {key} without {element}, which was appended by"),
            EdgeKind::RealTime => f.write_str("rt: it ended before"),
        }
    }
}

/// Names of the cycles, the worst first, with the edges that each may have. The three names are for cycles
/// with no, one and several `ReadWrite` edges.
const RULES: [(&[EdgeKind], [&str; 3]); 4] = [
    (&[EdgeKind::WriteWrite], ["G0"; 3]),
    (&[EdgeKind::WriteWrite, EdgeKind::WriteRead], ["G1c"; 3]),
    (&[EdgeKind::WriteWrite, EdgeKind::WriteRead, EdgeKind::ReadWrite], ["G1c", "G-single", "G2"]),
    (
        &[EdgeKind::WriteWrite, EdgeKind::WriteRead, EdgeKind::ReadWrite, EdgeKind::RealTime],
        ["G1c-realtime", "G-single-realtime", "G2-realtime"],
    ),
];

/// Finds cycles. Each part of the history is reported once, under its worst name.
pub(super) fn check(transactions: &[SentTransaction<'_>], versions: &Versions<'_>, findings: &mut Findings) {
    let graph = graph(transactions, versions);
    let mut reported = vec![false; transactions.len()];
    for (kinds, names) in RULES {
        let takes = |edge: &Edge<'_>| kinds.contains(&edge.kind);
        for component in graph.components(takes) {
            if component.iter().any(|one| reported[*one]) {
                continue;
            }
            let single = with_one_missed_append(&graph, &component, takes);
            let Some(cycle) = single.or_else(|| graph.cycle(&component, takes)) else {
                continue;
            };
            let missed = cycle.iter().filter(|(_, edge)| edge.kind == EdgeKind::ReadWrite).count();
            findings.violation(names[missed.min(2)], describe_cycle(&cycle, transactions));
            for one in component {
                reported[one] = true;
            }
        }
    }
}

/// Finds a cycle with at most one `ReadWrite` edge.
fn with_one_missed_append<'a>(
    graph: &Graph<Edge<'a>>,
    component: &[usize],
    takes: impl Fn(&Edge<'a>) -> bool,
) -> Option<GraphPath<Edge<'a>>> {
    let sees = |edge: &Edge<'a>| takes(edge) && edge.kind != EdgeKind::ReadWrite;
    if let Some(cycle) = graph.cycle(component, sees) {
        return Some(cycle);
    }
    let is_inside = graph.inside(component);
    let mut found: Option<GraphPath<Edge<'a>>> = None;
    for reader in component {
        for (writer, edge) in graph.leaving(*reader) {
            if edge.kind != EdgeKind::ReadWrite || !takes(edge) || !is_inside[*writer] {
                continue;
            }
            let back = graph.shortest_path(*writer, *reader, sees, |node| is_inside[node]);
            if let Some(back) =
                back.filter(|back| found.as_ref().is_none_or(|found| back.len() + 1 < found.len()))
            {
                found = Some([vec![(*reader, edge.clone())], back].concat());
            }
        }
    }
    found
}

/// Describes each operation of a cycle with the reason why the next one came after it.
fn describe_cycle(cycle: &GraphPath<Edge<'_>>, transactions: &[SentTransaction<'_>]) -> String {
    let mut text = String::new();
    for (one, edge) in cycle {
        let _ = write!(text, "[{}] {edge} ", transactions[*one].operation.describe());
    }
    let first = cycle.first().map_or(0, |(first, _)| transactions[*first].operation.process.0);
    text + &format!("the first one, of p{first}")
}

fn graph<'a>(transactions: &[SentTransaction<'a>], versions: &Versions<'a>) -> Graph<Edge<'a>> {
    let mut graph = Graph::new(transactions.len());
    for (key, known) in versions.keys() {
        for pair in known.longest.windows(2) {
            let writers = (versions.writer(key, pair[0]), versions.writer(key, pair[1]));
            if let (Some(one), Some(next)) = writers {
                let kind = EdgeKind::WriteWrite;
                graph.add(one, next, Edge { kind, key, element: pair[1] });
            }
        }
    }
    for (at, one) in transactions.iter().enumerate() {
        for (key, list) in one.reads() {
            add_read(&mut graph, versions, at, key, list);
        }
    }
    add_unseen(&mut graph, transactions, versions);
    add_real_time(&mut graph, transactions, versions);
    graph
}

/// Adds the dependencies of a read: it comes after the transaction that appended its last element, and before
/// the one that appended the next element.
fn add_read<'a>(graph: &mut Graph<Edge<'a>>, versions: &Versions<'a>, at: usize, key: &'a str, list: &[u64]) {
    if let Some(last) = list.last()
        && let Some(writer) = versions.writer(key, *last)
    {
        let kind = EdgeKind::WriteRead;
        graph.add(writer, at, Edge { kind, key, element: *last });
    }
    let next = versions.key(key).and_then(|known| known.longest.get(list.len()));
    if let Some(next) = next
        && let Some(writer) = versions.writer(key, *next)
    {
        let kind = EdgeKind::ReadWrite;
        graph.add(at, writer, Edge { kind, key, element: *next });
    }
}

/// Adds the acknowledged appends that no transaction read. They come after all elements that were read.
fn add_unseen<'a>(
    graph: &mut Graph<Edge<'a>>,
    transactions: &[SentTransaction<'a>],
    versions: &Versions<'a>,
) {
    for (at, one) in transactions.iter().enumerate().filter(|(_, one)| one.lists.is_some()) {
        for (key, elements) in one.transaction.appends() {
            let (Some(known), Some(element)) = (versions.key(key), elements.first().copied()) else {
                continue;
            };
            if known.has(element) {
                continue;
            }
            let last = known.longest.last().and_then(|last| versions.writer(key, *last));
            if let Some(last) = last {
                let kind = EdgeKind::WriteWrite;
                graph.add(last, at, Edge { kind, key, element });
            }
            for (reader, other) in transactions.iter().enumerate() {
                let mut whole =
                    other.reads().filter(|(read, list)| *read == key && list.len() == known.longest.len());
                if whole.next().is_some() {
                    let kind = EdgeKind::ReadWrite;
                    graph.add(reader, at, Edge { kind, key, element });
                }
            }
        }
    }
}

/// Adds the real-time dependencies, without those that follow from others: there is no edge from A to C if A
/// ended before some B began, and B ended before C began.
fn add_real_time<'a>(
    graph: &mut Graph<Edge<'a>>,
    transactions: &[SentTransaction<'a>],
    versions: &Versions<'a>,
) {
    let happened = |one: &SentTransaction<'_>| {
        let seen = |(key, elements): (&str, &[u64])| {
            let known = versions.key(key);
            elements.iter().any(|element| known.is_some_and(|known| known.has(*element)))
        };
        one.lists.is_some() || (one.operation.is_unknown() && one.transaction.appends().any(seen))
    };
    let mut by_end: Vec<usize> =
        (0..transactions.len()).filter(|at| transactions[*at].lists.is_some()).collect();
    by_end.sort_by_key(|at| transactions[*at].operation.end);
    let mut ended = by_end.into_iter().peekable();
    let mut last: Vec<usize> = Vec::new();
    // Operations are in the order of their start.
    for (at, one) in transactions.iter().enumerate() {
        while let Some(other) =
            ended.next_if(|other| transactions[*other].operation.end < one.operation.start)
        {
            last.retain(|before| transactions[*before].operation.end >= transactions[other].operation.start);
            last.push(other);
        }
        if happened(one) {
            for before in &last {
                let edge = Edge { kind: EdgeKind::RealTime, key: "", element: 0 };
                graph.add(*before, at, edge);
            }
        }
    }
}
