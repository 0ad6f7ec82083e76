//! Directed graphs with labelled edges: strongly connected components (Tarjan's algorithm) and shortest
//! paths.

use std::collections::VecDeque;

/// Directed graph. Its nodes are numbered from 0, and `E` is the label of an edge.
#[derive(Clone, Debug)]
pub struct Graph<E> {
    edges: Vec<Vec<(usize, E)>>,
}

/// Path through a graph: each node with the edge that leaves it.
pub type GraphPath<E> = Vec<(usize, E)>;

impl<E: Clone> Graph<E> {
    /// Creates a graph with `nodes` nodes and no edges.
    pub fn new(nodes: usize) -> Self {
        Self { edges: vec![Vec::new(); nodes] }
    }

    /// Adds an edge. An edge from a node to itself is ignored.
    pub fn add(&mut self, from: usize, to: usize, edge: E) {
        if from != to {
            self.edges[from].push((to, edge));
        }
    }

    /// Returns the edges that leave a node.
    pub fn leaving(&self, node: usize) -> &[(usize, E)] {
        &self.edges[node]
    }

    /// Returns the strongly connected components with more than one node, using only the edges that `takes`
    /// accepts.
    pub fn components(&self, takes: impl Fn(&E) -> bool) -> Vec<Vec<usize>> {
        let mut search = Tarjan {
            graph: self,
            takes,
            marks: vec![None; self.edges.len()],
            next: 0,
            stack: Vec::new(),
            found: Vec::new(),
        };
        for node in 0..self.edges.len() {
            if search.marks[node].is_none() {
                search.visit(node);
            }
        }
        search.found
    }

    /// Finds a shortest path from one node to another, using only accepted edges and nodes. From a node to
    /// itself it is a cycle.
    pub fn shortest_path(
        &self,
        from: usize,
        to: usize,
        takes: impl Fn(&E) -> bool,
        within: impl Fn(usize) -> bool,
    ) -> Option<GraphPath<E>> {
        // Previous node and edge on the path to each node.
        let mut reached: Vec<Option<(usize, &E)>> = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            for (next, edge) in &self.edges[node] {
                if !takes(edge) || !within(*next) || reached[*next].is_some() {
                    continue;
                }
                reached[*next] = Some((node, edge));
                if *next == to {
                    return Some(path_to(&reached, from, to));
                }
                queue.push_back(*next);
            }
        }
        None
    }

    /// Finds a short cycle within a component.
    pub fn cycle(&self, component: &[usize], takes: impl Fn(&E) -> bool) -> Option<GraphPath<E>> {
        let is_inside = self.inside(component);
        let cycles = component
            .iter()
            .take(STARTS)
            .filter_map(|node| self.shortest_path(*node, *node, &takes, |node| is_inside[node]));
        cycles.min_by_key(Vec::len)
    }

    /// Returns for each node of the graph whether it is one of `nodes`.
    pub fn inside(&self, nodes: &[usize]) -> Vec<bool> {
        let mut inside = vec![false; self.edges.len()];
        for node in nodes {
            inside[*node] = true;
        }
        inside
    }
}

/// Start nodes that the search for a short cycle tries. A large component is usually one error seen many
/// times.
const STARTS: usize = 50;

fn path_to<E: Clone>(reached: &[Option<(usize, &E)>], from: usize, to: usize) -> GraphPath<E> {
    let mut shortest_path = Vec::new();
    let mut at = to;
    while let Some((before, edge)) = reached[at] {
        shortest_path.push((before, edge.clone()));
        if before == from {
            break;
        }
        at = before;
    }
    shortest_path.reverse();
    shortest_path
}

/// Tarjan's algorithm with its own stack. Recursion over a long history would overflow the thread's stack.
struct Tarjan<'a, E, F> {
    graph: &'a Graph<E>,
    takes: F,
    marks: Vec<Option<Mark>>,
    next: usize,
    stack: Vec<usize>,
    found: Vec<Vec<usize>>,
}

#[derive(Clone, Copy)]
struct Mark {
    /// Number in the order of visits.
    number: usize,
    /// Lowest number that can be reached from the node.
    low: usize,
    is_on_stack: bool,
}

impl<E, F: Fn(&E) -> bool> Tarjan<'_, E, F> {
    fn visit(&mut self, root: usize) {
        // Nodes on the current path, each with the position of its next edge.
        let mut path = vec![(root, 0)];
        self.enter(root);
        while let Some((node, edge)) = path.last_mut() {
            let node = *node;
            let next = self.graph.edges[node].get(*edge);
            *edge += 1;
            match next {
                Some((_, kind)) if !(self.takes)(kind) => {}
                Some((next, _)) => match self.marks[*next] {
                    None => {
                        self.enter(*next);
                        path.push((*next, 0));
                    }
                    Some(mark) if mark.is_on_stack => self.lower(node, mark.number),
                    Some(_) => {}
                },
                None => {
                    path.pop();
                    let mark = self.mark(node);
                    if let Some((parent, _)) = path.last() {
                        self.lower(*parent, mark.low);
                    }
                    if mark.low == mark.number {
                        self.leave(node);
                    }
                }
            }
        }
    }

    fn enter(&mut self, node: usize) {
        self.marks[node] = Some(Mark { number: self.next, low: self.next, is_on_stack: true });
        self.next += 1;
        self.stack.push(node);
    }

    fn mark(&self, node: usize) -> Mark {
        self.marks[node].expect("a node on the path was entered")
    }

    fn lower(&mut self, node: usize, low: usize) {
        if let Some(mark) = &mut self.marks[node] {
            mark.low = mark.low.min(low);
        }
    }

    /// Takes the component whose first node is `first` from the stack.
    fn leave(&mut self, first: usize) {
        let mut component = Vec::new();
        while let Some(node) = self.stack.pop() {
            if let Some(mark) = &mut self.marks[node] {
                mark.is_on_stack = false;
            }
            component.push(node);
            if node == first {
                break;
            }
        }
        if component.len() > 1 {
            component.sort_unstable();
            self.found.push(component);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Graph;

    fn graph(edges: &[(usize, usize, char)]) -> Graph<char> {
        let mut graph = Graph::new(8);
        for (from, to, edge) in edges {
            graph.add(*from, *to, *edge);
        }
        graph
    }

    #[test]
    fn finds_what_is_connected_both_ways() {
        let graph = graph(&[
            (0, 1, 'a'),
            (1, 2, 'a'),
            (2, 0, 'a'),
            (2, 3, 'a'),
            (3, 4, 'a'),
            (4, 3, 'b'),
            (5, 5, 'a'),
            (6, 7, 'a'),
        ]);
        assert_eq!(graph.components(|_| true), [vec![3, 4], vec![0, 1, 2]]);
        assert_eq!(graph.components(|edge| *edge == 'a'), [vec![0, 1, 2]]);
    }

    #[test]
    fn finds_the_shortest_way_and_no_other() {
        let graph = graph(&[(0, 1, 'a'), (1, 2, 'a'), (2, 0, 'a'), (0, 3, 'b'), (3, 0, 'b'), (1, 4, 'a')]);
        let cycle = graph.cycle(&[0, 1, 2, 3], |_| true).unwrap();
        assert_eq!(cycle, [(0, 'b'), (3, 'b')]);
        let cycle = graph.cycle(&[0, 1, 2], |edge| *edge == 'a').unwrap();
        assert_eq!(cycle.len(), 3);
        assert!(graph.shortest_path(4, 0, |_| true, |_| true).is_none());
        assert!(graph.shortest_path(0, 2, |_| true, |node| node != 1).is_none());
    }

    /// Compares the components with reachability by brute force.
    #[test]
    fn components_are_those_who_reach_each_other() {
        for seed in 0..200_usize {
            let mut graph = Graph::new(7);
            let mut reach = [[false; 7]; 7];
            let mut noise = seed * 7_919 + 1;
            for _ in 0..9 {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
                let (from, to) = (noise / 65_536 % 7, noise / 16_777_216 % 7);
                graph.add(from, to, ());
                reach[from][to] |= from != to;
            }
            for (by, from, to) in (0..343).map(|at| (at / 49, at / 7 % 7, at % 7)) {
                reach[from][to] |= reach[from][by] && reach[by][to];
            }
            let mut components = graph.components(|()| true);
            components.sort();
            let mut expected: Vec<Vec<usize>> = Vec::new();
            for (node, reached) in reach.iter().enumerate() {
                let mates: Vec<usize> = (0..7)
                    .filter(|other| *other == node || (reached[*other] && reach[*other][node]))
                    .collect();
                if mates.len() > 1 && mates[0] == node {
                    expected.push(mates);
                }
            }
            assert_eq!(components, expected, "seed {seed}");
        }
    }
}
