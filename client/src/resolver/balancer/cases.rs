//! Runs the cases for circuit breakers that the Python client runs too. Their file explains the lines.

use std::collections::{BTreeSet, VecDeque};

use rand::{SeedableRng, rngs::StdRng};

use super::*;

const CASES: &str = include_str!("../../../tests/breaker.txt");

type Call = (Arc<ResolvedTarget>, Generation);

struct Play {
    balancer: Balancer,
    rng: StdRng,
    now: Instant,
    hanging: VecDeque<Call>,
}

impl Play {
    fn begin(&mut self) -> Option<Call> {
        self.balancer.pick(self.now, &mut self.rng).ok()
    }

    /// Ends a call, and returns its instance.
    fn end(&mut self, call: Call, result: &str) -> String {
        let id = call.0.id.clone();
        let outcome = match result {
            "succeeds" => RequestOutcome::Success(Duration::ZERO),
            "fails" => RequestOutcome::Failure,
            "dropped" => RequestOutcome::Unknown,
            "hangs" => {
                self.hanging.push_back(call);
                return id;
            }
            other => panic!("{other} is no result"),
        };
        self.balancer.ended(&call.0, call.1, outcome, self.now);
        id
    }

    /// Takes a step, and returns true if it went as written.
    fn step(&mut self, words: &[&str]) -> bool {
        match *words {
            ["listed", ref listed @ ..] => {
                let passing = listed.iter().filter(|id| !id.ends_with("=critical"));
                self.balancer.replace(passing.map(|id| ResolvedTarget {
                    id: id.trim_end_matches("=0").into(),
                    weight: (!id.ends_with("=0")).into(),
                    ..ResolvedTarget::default()
                }));
                true
            }
            ["opens", id] => {
                let mut failures = 0;
                (0..100).any(|_| {
                    let Some(call) = self.begin() else { return false };
                    let result = if call.0.id == id { "fails" } else { "succeeds" };
                    failures += u32::from(self.end(call, result) == id);
                    failures == self.balancer.policy.failures
                })
            }
            ["call", id, result] => self.begin().is_some_and(|call| self.end(call, result) == id),
            ["late", result] => self.hanging.pop_front().map(|call| self.end(call, result)).is_some(),
            ["serving", ref ids @ ..] => {
                let reached = (0..100).filter_map(|_| self.begin().map(|call| self.end(call, "succeeds")));
                reached.collect::<BTreeSet<_>>().iter().eq(ids)
            }
            _ => panic!("{words:?} is no step"),
        }
    }
}

fn seconds(text: &str) -> Duration {
    Duration::from_secs_f64(text.parse().unwrap())
}

/// Title of a case with its first step that goes otherwise.
fn first_deviation(case: &str) -> Option<String> {
    let mut lines = case.lines().filter(|line| !line.is_empty());
    let head: Vec<_> = lines.next().unwrap().splitn(3, ' ').collect();
    let policy = BreakerPolicy { failures: head[0].parse().unwrap(), pause: seconds(head[1]) };
    let (start, rng) = (Instant::now(), StdRng::seed_from_u64(7));
    let mut play = Play { balancer: Balancer::new(policy), rng, now: start, hanging: VecDeque::new() };
    let wrong = lines.find(|line| {
        let words: Vec<_> = line.split(' ').collect();
        play.now = start + seconds(words[0]);
        !play.step(&words[1..])
    });
    wrong.map(|line| format!("{}: {line}", head[2]))
}

#[test]
fn breakers_follow_the_cases_of_both_clients() {
    let cases: Vec<_> = CASES.split("\ncase ").skip(1).collect();
    let deviations: Vec<_> = cases.iter().copied().filter_map(first_deviation).collect();
    assert!(!cases.is_empty() && deviations.is_empty(), "{deviations:#?}");
}
