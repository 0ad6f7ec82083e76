//! Choice of the instance for a request. Pure: time and randomness are arguments.
//!
//! Instances whose breaker is closed share the requests by weight. An instance of weight 0 gets none, even if
//! no other one is available; only if no instance has a weight do all of them share evenly. An instance whose
//! breaker is due for a probe gets the next request, which shows whether it has recovered.
//!
//! A request that its caller gives up may mean a hung instance, or an impatient caller. It counts as a failure
//! only if it has waited twice as long as the slow responses of the service take, and the instance has answered
//! nothing meanwhile. It never opens the last closed breaker.

use std::{
    cmp::Ordering,
    sync::Arc,
    time::{Duration, Instant},
};

use rand::{
    Rng, RngExt,
    distr::{Distribution, weighted::WeightedIndex},
    seq::IndexedRandom,
};
use spine_proto::v1::{ResolvedTarget, Status};

use super::{
    breaker::{Breaker, BreakerPolicy, Generation},
    feed::TargetChange,
};

/// Shortest wait without a response that may count as a failure. A busy machine causes shorter ones.
const SILENCE_MIN: Duration = Duration::from_millis(50);

/// Instances with their breakers.
#[derive(Debug)]
pub(crate) struct Balancer {
    policy: BreakerPolicy,
    /// Ordered by node and id.
    candidates: Vec<Candidate>,
    /// Instances that have a share and whose breaker is closed, as indexes into `candidates`. `chances`
    /// selects one of them by weight.
    closed: Vec<usize>,
    chances: Option<WeightedIndex<u64>>,
    /// Earliest time at which one of the other instances may be probed.
    probe_at: Option<Instant>,
    /// Longest recent time to a response of any instance. Each faster response takes an eighth off it.
    slow_response: Option<Duration>,
}

#[derive(Debug)]
struct Candidate {
    target: Arc<ResolvedTarget>,
    breaker: Breaker,
    /// False for weight 0, if another instance has a weight.
    has_share: bool,
    answered_at: Option<Instant>,
}

/// Reason for which no instance can get a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoCandidate {
    /// No instances are known.
    Empty,
    /// All breakers are open. The first probe is due at this time.
    Open(Instant),
}

/// Treatment of a request that finds no closed breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AllOpen {
    Fail,
    /// It is sent anyway, as a probe.
    GoOn,
}

/// Outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    /// A response arrived after this time.
    Success(Duration),
    Failure,
    /// The caller's deadline passed, or it cancelled the request, after this time without a response.
    Unanswered(Duration),
    Unknown,
}

impl Balancer {
    pub(crate) fn new(policy: BreakerPolicy) -> Self {
        Self {
            policy,
            candidates: Vec::new(),
            closed: Vec::new(),
            chances: None,
            probe_at: None,
            slow_response: None,
        }
    }

    /// Replaces the instances. One that was there before at the same address keeps its breaker, unless its checks
    /// have recovered.
    pub(crate) fn replace(&mut self, targets: impl IntoIterator<Item = ResolvedTarget>) {
        let mut before = std::mem::take(&mut self.candidates);
        let mut candidates: Vec<Candidate> = targets.into_iter().map(Candidate::new).collect();
        candidates.sort_by(|a, b| order(&a.target, &b.target));
        candidates.dedup_by(|a, b| order(&a.target, &b.target).is_eq());
        for candidate in &mut candidates {
            if let Some(known) = find_unrecovered(&before, &candidate.target) {
                candidate.breaker = std::mem::take(&mut before[known].breaker);
                candidate.answered_at = before[known].answered_at;
            }
        }
        self.candidates = candidates;
        self.assign_shares();
    }

    /// The same for a few instances. The others are neither copied nor compared.
    pub(super) fn change(&mut self, changes: Vec<TargetChange>) {
        for TargetChange { before, after } in changes {
            let Some(target) = after.as_ref().or(before.as_ref()) else { continue };
            let place = self.candidates.binary_search_by(|candidate| order(&candidate.target, target));
            match (place, after) {
                (Ok(at), Some(after)) if find_unrecovered(&self.candidates, &after).is_some() => {
                    self.candidates[at].target = after.into();
                }
                (Ok(at), Some(after)) => self.candidates[at] = Candidate::new(after),
                (Ok(at), None) => drop(self.candidates.remove(at)),
                (Err(at), Some(after)) => self.candidates.insert(at, Candidate::new(after)),
                (Err(_), None) => {}
            }
        }
        self.assign_shares();
    }

    fn assign_shares(&mut self) {
        let weighted = self.candidates.iter().any(|candidate| candidate.target.weight > 0);
        for candidate in &mut self.candidates {
            candidate.has_share = candidate.target.weight > 0 || !weighted;
        }
        self.arrange();
    }

    /// Chooses the instance for a request that starts now.
    pub(crate) fn pick(
        &mut self,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Result<(Arc<ResolvedTarget>, Generation), NoCandidate> {
        if let Some(probe) = self.probe(now) {
            return Ok(probe);
        }
        let at = match (&self.chances, self.closed.len(), self.probe_at) {
            (Some(chances), ..) => self.closed[chances.sample(rng)],
            (None, 0, None) => return Err(NoCandidate::Empty),
            (None, 0, Some(probe_at)) => return Err(NoCandidate::Open(probe_at)),
            (None, several, _) => self.closed[rng.random_range(0..several)],
        };
        let Candidate { target, breaker, .. } = &self.candidates[at];
        Ok((target.clone(), breaker.generation()))
    }

    /// Chooses an instance that is not in `tried`, with a closed breaker if there is one.
    pub(crate) fn pick_other(
        &self,
        tried: &[Arc<ResolvedTarget>],
        all_open: AllOpen,
        rng: &mut impl Rng,
    ) -> Option<(Arc<ResolvedTarget>, Generation)> {
        let tried: Vec<_> = tried.iter().filter_map(|target| find(&self.candidates, target)).collect();
        let mut choose = |is_eligible: fn(&Candidate) -> bool| {
            let others = self.candidates.iter().enumerate().filter(|(at, _)| !tried.contains(at));
            let others: Vec<_> = others
                .map(|(_, other)| other)
                .filter(|other| other.has_share && is_eligible(other))
                .collect();
            let chosen = others.choose_weighted(rng, |other| u64::from(other.target.weight.max(1))).ok()?;
            Some((chosen.target.clone(), chosen.breaker.generation()))
        };
        choose(|other| other.breaker.is_closed()).or_else(|| match all_open {
            AllOpen::Fail => None,
            AllOpen::GoOn => choose(|_| true),
        })
    }

    /// Records the outcome of a request to the instance that was picked for it.
    pub(crate) fn ended(
        &mut self,
        target: &ResolvedTarget,
        generation: Generation,
        outcome: RequestOutcome,
        now: Instant,
    ) {
        let Some(at) = find(&self.candidates, target) else {
            return;
        };
        let is_hung =
            matches!(outcome, RequestOutcome::Unanswered(waited) if self.seems_hung(at, waited, now));
        if is_hung && self.closed == [at] {
            // One of the others may have recovered, or may have been skipped by mistake.
            for candidate in &mut self.candidates {
                candidate.breaker.end_pause();
            }
            return self.arrange();
        }
        let Candidate { breaker, answered_at, .. } = &mut self.candidates[at];
        let before = breaker.probe_at(false);
        match outcome {
            RequestOutcome::Success(took) => {
                *answered_at = Some(now);
                self.slow_response = Some(took.max(self.slow_response.unwrap_or_default() / 8 * 7));
                breaker.succeeded(generation);
            }
            RequestOutcome::Failure => breaker.failed(generation, now, self.policy),
            RequestOutcome::Unanswered(_) if is_hung => breaker.failed(generation, now, self.policy),
            // If this ended the pause, each request of an impatient caller would be a probe of this instance.
            RequestOutcome::Unanswered(_) => {}
            RequestOutcome::Unknown => breaker.abandoned(generation),
        }
        if before != breaker.probe_at(false) {
            self.arrange();
        }
    }

    /// Returns true if a request that has waited this long for an instance speaks against it.
    fn seems_hung(&self, at: usize, waited: Duration, now: Instant) -> bool {
        self.slow_response.is_some_and(|slow| waited >= slow.saturating_mul(2).max(SILENCE_MIN))
            && self.candidates[at].answered_at.is_none_or(|answered| now.duration_since(answered) >= waited)
    }

    /// All instances, ordered by node and id.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Arc<ResolvedTarget>> {
        self.candidates.iter().map(|candidate| &candidate.target)
    }

    /// Starts the probe that has been due longest, so that rare requests probe each instance in turn.
    fn probe(&mut self, now: Instant) -> Option<(Arc<ResolvedTarget>, Generation)> {
        let due = self.probe_at.filter(|due| *due <= now)?;
        let all_open = self.closed.is_empty();
        let Candidate { target, breaker, .. } =
            self.candidates.iter_mut().find(|candidate| candidate.probe_at(all_open) == Some(due))?;
        breaker.probe(now, all_open, self.policy);
        let probe = (target.clone(), breaker.generation());
        self.arrange();
        Some(probe)
    }

    /// Recomputes the derived fields after a breaker or the instances have changed.
    fn arrange(&mut self) {
        let closed = |(at, candidate): (usize, &Candidate)| {
            (candidate.has_share && candidate.breaker.is_closed()).then_some(at)
        };
        self.closed = self.candidates.iter().enumerate().filter_map(closed).collect();
        let weights = self.closed.iter().map(|&at| u64::from(self.candidates[at].target.weight));
        // `None` if there are no instances, or none with a weight.
        self.chances = WeightedIndex::new(weights).ok();
        let all_open = self.closed.is_empty();
        self.probe_at = self.candidates.iter().filter_map(|candidate| candidate.probe_at(all_open)).min();
    }
}

impl Candidate {
    fn new(target: ResolvedTarget) -> Self {
        Self { target: Arc::new(target), breaker: Breaker::default(), has_share: false, answered_at: None }
    }

    /// Time of the next probe; `None` while requests pass, and for an instance without a share.
    fn probe_at(&self, all_open: bool) -> Option<Instant> {
        self.breaker.probe_at(all_open).filter(|_| self.has_share)
    }
}

fn order(a: &ResolvedTarget, b: &ResolvedTarget) -> Ordering {
    (&a.node, &a.id).cmp(&(&b.node, &b.id))
}

/// Finds the entry of the same instance at the same address.
fn find(candidates: &[Candidate], target: &ResolvedTarget) -> Option<usize> {
    let at = candidates.binary_search_by(|candidate| order(&candidate.target, target)).ok()?;
    let there = &candidates[at].target;
    (there.address == target.address && there.port == target.port).then_some(at)
}

/// The same, unless the instance has gone from warning to passing. A critical one has no entry.
fn find_unrecovered(candidates: &[Candidate], target: &ResolvedTarget) -> Option<usize> {
    find(candidates, target)
        .filter(|&at| candidates[at].target.status == target.status || target.status() != Status::Passing)
}

#[cfg(test)]
mod cases;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    fn target(id: &str, weight: u32) -> ResolvedTarget {
        ResolvedTarget {
            node: "n1".into(),
            id: id.into(),
            address: "10.0.0.1".into(),
            port: 80,
            weight,
            ..ResolvedTarget::default()
        }
    }

    fn of(targets: &[(&str, u32)]) -> Balancer {
        let mut balancer = Balancer::new(BreakerPolicy::default());
        balancer.replace(targets.iter().map(|(id, weight)| target(id, *weight)));
        balancer
    }

    fn shares(balancer: &mut Balancer, picks: u32) -> BTreeMap<String, u32> {
        let (now, mut rng) = (Instant::now(), StdRng::seed_from_u64(7));
        let mut shares = BTreeMap::new();
        for _ in 0..picks {
            let (target, _) = balancer.pick(now, &mut rng).unwrap();
            *shares.entry(target.id.clone()).or_default() += 1;
        }
        shares
    }

    fn fail(balancer: &mut Balancer, now: Instant, times: u32) -> Vec<String> {
        let mut rng = StdRng::seed_from_u64(7);
        let mut failed = Vec::new();
        for _ in 0..times {
            let (target, generation) = balancer.pick(now, &mut rng).unwrap();
            balancer.ended(&target, generation, RequestOutcome::Failure, now);
            failed.push(target.id.clone());
        }
        failed
    }

    #[test]
    fn requests_are_shared_by_weight() {
        let shares = shares(&mut of(&[("a", 80), ("b", 20), ("c", 0)]), 10_000);
        assert!((7_800..8_200).contains(&shares["a"]), "{shares:?}");
        assert_eq!(shares.get("c"), None);
    }

    #[test]
    fn requests_are_shared_evenly_without_weights() {
        let shares = shares(&mut of(&[("a", 0), ("b", 0)]), 10_000);
        assert!((4_700..5_300).contains(&shares["a"]), "{shares:?}");
    }

    #[test]
    fn with_all_breakers_open_the_time_of_the_next_probe_is_returned() {
        let mut balancer = of(&[("a", 1), ("idle", 0)]);
        let (now, mut rng) = (Instant::now(), StdRng::seed_from_u64(7));
        fail(&mut balancer, now, 3);
        assert_eq!(balancer.pick(now, &mut rng).unwrap_err(), NoCandidate::Open(now + millis(1_000)));
        assert_eq!(of(&[]).pick(now, &mut rng).unwrap_err(), NoCandidate::Empty);
    }

    #[test]
    fn a_request_that_goes_on_prefers_closed_breakers_and_is_a_probe_otherwise() {
        let mut balancer = of(&[("a", 1_000), ("b", 1), ("idle", 0)]);
        let (now, mut rng) = (Instant::now(), StdRng::seed_from_u64(7));
        fail(&mut balancer, now, 3);
        let tried = [balancer.pick_other(&[], AllOpen::GoOn, &mut rng).unwrap().0];
        assert_eq!(tried[0].id, "b");
        assert!(balancer.pick_other(&tried, AllOpen::Fail, &mut rng).is_none());
        for outcome in [RequestOutcome::Failure, RequestOutcome::Success(Duration::ZERO)] {
            assert_eq!(balancer.probe_at, Some(now + millis(1_000)));
            let (probed, generation) = balancer.pick_other(&tried, AllOpen::GoOn, &mut rng).unwrap();
            assert_eq!(probed.id, "a");
            balancer.ended(&probed, generation, outcome, now);
        }
        assert_eq!(balancer.closed, [0, 1]);
    }

    /// Ends `times` requests to an instance whose breaker has never opened.
    fn end(balancer: &mut Balancer, id: &str, outcome: RequestOutcome, now: Instant, times: u32) {
        for _ in 0..times {
            balancer.ended(&target(id, 1), Generation::default(), outcome, now);
        }
    }

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn only_a_long_wait_at_a_silent_instance_counts_and_never_against_the_last_one() {
        let (mut balancer, start) = (of(&[("a", 1), ("b", 1)]), Instant::now());
        let unanswered = |waited| RequestOutcome::Unanswered(millis(waited));
        end(&mut balancer, "a", unanswered(5_000), start, 9);
        assert_eq!(balancer.closed, [0, 1], "no instance is known to be faster");
        end(&mut balancer, "a", RequestOutcome::Success(millis(100)), start, 1);
        let now = start + millis(1_000);
        end(&mut balancer, "a", unanswered(199), now, 9);
        assert_eq!(balancer.closed, [0, 1], "the caller is impatient");
        end(&mut balancer, "a", unanswered(1_001), now, 9);
        assert_eq!(balancer.closed, [0, 1], "it has answered another request meanwhile");
        end(&mut balancer, "a", unanswered(200), now, 3);
        assert_eq!((&*balancer.closed, balancer.probe_at), (&[1][..], Some(now + millis(1_000))));
        end(&mut balancer, "b", unanswered(200), now, 9);
        assert_eq!((&*balancer.closed, balancer.probe_at), (&[1][..], Some(now)));

        let mut rng = StdRng::seed_from_u64(7);
        let (probed, generation) = balancer.pick(now, &mut rng).unwrap();
        balancer.ended(&probed, generation, unanswered(1), now);
        assert_eq!(balancer.probe_at, Some(now + millis(1_000)));
    }

    #[test]
    fn a_warning_that_ends_closes_the_breaker() {
        let with = |status: Status| ResolvedTarget { status: status.into(), ..target("a", 1) };
        let updates: [fn(&mut Balancer, ResolvedTarget); 2] = [
            |balancer, target| balancer.replace([target]),
            |balancer, target| balancer.change(vec![TargetChange { before: None, after: Some(target) }]),
        ];
        for update in updates {
            let mut balancer = of(&[("a", 1)]);
            fail(&mut balancer, Instant::now(), 3);
            update(&mut balancer, with(Status::Warning));
            assert!(balancer.closed.is_empty());
            update(&mut balancer, with(Status::Passing));
            assert_eq!(balancer.closed, [0]);
        }
    }

    #[test]
    fn an_instance_keeps_its_breaker_unless_its_address_changes() {
        let mut balancer = of(&[("a", 1)]);
        let now = Instant::now();
        let mut rng = StdRng::seed_from_u64(7);
        fail(&mut balancer, now, 3);
        balancer.replace([target("0", 1), target("a", 5)]);
        assert_eq!(shares(&mut balancer, 10), BTreeMap::from([("0".into(), 10)]));
        let moved = ResolvedTarget { port: 81, ..target("a", 5) };
        balancer.replace([moved]);
        assert!(balancer.pick(now, &mut rng).is_ok());
        assert_eq!(balancer.targets().count(), 1);
    }
}
