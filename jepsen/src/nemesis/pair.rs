//! The second fault of a pair. The first one injects it in the place of waiting.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use super::Nemesis;
use crate::{fault::Fault, net::Node, schedule::ScheduledFault};

/// State of the second fault of the current step.
#[derive(Debug)]
pub(super) enum Second {
    None,
    Pending(Box<ScheduledFault>),
    /// It is being injected, and must not aim at the servers of the first fault.
    Active {
        spared: Vec<Node>,
    },
    Undone(Box<Fault>),
}

impl Nemesis<'_> {
    /// Keeps a fault of these servers up for a while, and at least until the second fault is undone.
    pub(super) fn hold(&mut self, nodes: &[Node], lasts: Duration) -> io::Result<()> {
        let start = Instant::now();
        if let Second::Pending(second) = &self.second {
            thread::sleep(second.at);
        }
        self.inject_second(nodes)?;
        thread::sleep(lasts.saturating_sub(start.elapsed()));
        Ok(())
    }

    /// Injects the second fault now and undoes it, if one is pending. `spared` are the servers of the first.
    pub(super) fn inject_second(&mut self, spared: &[Node]) -> io::Result<()> {
        let Second::Pending(second) = &self.second else { return Ok(()) };
        let second = second.clone();
        self.second = Second::Active { spared: spared.to_vec() };
        self.second = Second::Undone(self.inject(&second, false)?.into());
        Ok(())
    }
}

/// Completes the record of a second fault. Together with the first, it may have left no majority of `nodes`.
pub(super) fn beside(mut second: Fault, first: &Fault, nodes: &[String]) -> Fault {
    let safe = nodes.iter().filter(|node| !first.cut_off.contains(node) && !second.cut_off.contains(node));
    if 2 * safe.count() <= nodes.len() {
        second.cut_off = nodes.to_vec();
    }
    second.detail = format!("meanwhile: {}", second.detail);
    second
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clock::Micros, nemesis::names};

    #[test]
    fn two_minorities_may_be_a_majority() {
        let fault = |cut_off: &[u8]| Fault {
            fault: String::new(),
            detail: String::new(),
            from: Micros(0),
            until: Micros(1),
            nodes: Vec::new(),
            cut_off: cut_off.iter().map(|node| Node(*node).to_string()).collect(),
            replaced: Vec::new(),
            compactions: Vec::new(),
            no_quorum: None,
            evidence: None,
        };
        let nodes = names(&Node::first(5).collect::<Vec<_>>());
        let cut_off = |first, second| beside(fault(second), &fault(first), &nodes).cut_off.join(" ");
        assert_eq!(cut_off(&[1], &[2]), "n2");
        assert_eq!(cut_off(&[1], &[1, 2]), "n1 n2");
        assert_eq!(cut_off(&[3], &[1, 2]), "n1 n2 n3 n4 n5");
    }
}
