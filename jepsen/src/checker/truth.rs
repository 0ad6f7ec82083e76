//! Checker of the workload `truth`: lookups are wrong only briefly after an event, and no longer than those of Consul.
//!
//! | rule | bound |
//! |---|---|
//! | a lookup is wrong or fails | `WRONG_MAX` for each event, or what `Measure::bound` says |
//! | a repeated outage costs more than the first | each view at the agent lacks an answer for at most `GIVEN_UP` longer |
//! | a lookup of Spine is wrong for longer than one of Consul | Spine's median is at most Consul's worst figure and `RESOLUTION`. Those of silent machines are exempt |
//! | a call through Envoy fails | never, or briefly where `failed_calls_max` says why |
//!
//! Each figure is that of the worst view. The previous release is judged only in a run without this build.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use crate::{
    holders::record::name,
    truth::{
        record::{Api, EventRecord, Registry, Shape, Trial, TrialRecord, View, WrongTime},
        week::Event,
    },
};

/// Longest time of wrong lookups after an event: the interval and the timeout of a check, and the time to replace a
/// server. Unoptimized servers get more.
const WRONG_MAX: Duration = Duration::from_secs(if cfg!(debug_assertions) { 15 } else { 10 });
/// Inexactness of a figure: the callers look once a second.
const RESOLUTION: Duration = Duration::from_secs(1);
/// Figure of one lookup that its caller gives up, with its inexactness.
const GIVEN_UP: Duration = Duration::from_secs(3);
/// Time for which Spine bears silence: of a host, of heartbeats, and of the only server that can run a check.
const LEASE: Duration = Duration::from_secs(30);
/// Longest outage in which no lease ends: agents renew each 10 s, and may need 5 s to find a server again.
const OUTAGE_WITHIN_LEASE: Duration = Duration::from_secs(15);

/// Kind of wrong lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measure {
    Dead,
    DeadInsteadOfNone,
    Missing,
    Empty,
    Unanswered,
}

impl Measure {
    const ALL: [Self; 5] =
        [Self::Dead, Self::DeadInsteadOfNone, Self::Missing, Self::Empty, Self::Unanswered];

    fn title(self) -> &'static str {
        match self {
            Self::Dead => "dead listed",
            Self::DeadInsteadOfNone => "dead instead of none",
            Self::Missing => "living missing",
            Self::Empty => "service empty",
            Self::Unanswered => "no answer",
        }
    }

    /// Returns the worst view of an event, with its figure.
    fn worst(self, record: &EventRecord) -> (Duration, Option<View>) {
        let figure = |wrong: &WrongTime| match self {
            Self::Dead => wrong.dead,
            Self::DeadInsteadOfNone => wrong.dead_instead_of_none,
            Self::Missing => wrong.missing,
            Self::Empty => wrong.empty,
            Self::Unanswered => wrong.unanswered,
        };
        let views = record.views.iter();
        let views =
            views.filter(|(view, _)| self != Self::Unanswered || is_answer_promised(record.event, *view));
        views.map(|(view, wrong)| (figure(wrong), Some(*view))).max().unwrap_or_default()
    }

    /// Returns the median and the worst figure of an event's trials.
    fn spread(self, records: &[EventRecord]) -> Option<(Duration, Duration)> {
        let mut figures: Vec<_> = records.iter().map(|record| self.worst(record).0).collect();
        figures.sort();
        Some((*figures.get(figures.len() / 2)?, *figures.last()?))
    }

    /// Returns the longest time for which a view may be wrong in this way. `None`: a hold decides.
    fn bound(self, event: Event, trial: Trial) -> Option<Duration> {
        let past_lease = LEASE + WRONG_MAX;
        Some(match (self, event) {
            // Until its lease ends, a silent host leaves only the services that have another instance.
            (Self::Empty, _) if is_outage(event) => time_without_lease(trial),
            (Self::Missing, _) if is_outage(event) => trial.outage().max(WRONG_MAX),
            (Self::DeadInsteadOfNone, _) if silences_hosts(event) && trial.shape == Shape::Small => {
                past_lease
            }
            // A hold serves a service that has lost all its instances with the zone.
            (Self::DeadInsteadOfNone, Event::ZoneLoss) => return None,
            // An agent that starts at a new address might be a clone, and waits for the end of the old lease.
            (Self::Missing, Event::RebootWithNewAddress)
            | (
                Self::Dead | Self::DeadInsteadOfNone,
                Event::ServerMachineDies
                | Event::HeartbeatsStop
                | Event::Restore
                | Event::HostReceivesNothing,
            ) => past_lease,
            (Self::Missing, Event::RollingRestart | Event::SlowClock) => Duration::ZERO,
            _ => WRONG_MAX,
        })
    }

    /// True if the time in which silent machines leave the lookups decides the figure.
    fn awaits_silence(self, event: Event) -> bool {
        match self {
            Self::Dead | Self::DeadInsteadOfNone => {
                silences_hosts(event) || matches!(event, Event::ServerMachineDies | Event::Restore)
            }
            // Consul's hosts vouch for each other. Spine's leave if no server hears them.
            Self::Missing | Self::Empty => {
                is_outage(event) || matches!(event, Event::HostsCutOff | Event::RebootWithNewAddress)
            }
            Self::Unanswered => false,
        }
    }
}

fn is_outage(event: Event) -> bool {
    matches!(event, Event::Outage | Event::RepeatedOutage | Event::PartialOutage)
}

/// Longest time for which a host may be without its lease because of an outage.
fn time_without_lease(trial: Trial) -> Duration {
    trial.outage().saturating_sub(OUTAGE_WITHIN_LEASE)
}

/// True if hosts are lost without a word to the servers.
fn silences_hosts(event: Event) -> bool {
    matches!(event, Event::PowerLoss | Event::ZoneLoss | Event::HostReceivesNothing | Event::HostSendsNothing)
}

/// False for gRPC at an agent without servers, which answers only Consul's API and DNS, as `docs/services.md` says.
fn is_answer_promised(event: Event, view: View) -> bool {
    let is_cut_off = matches!(event, Event::HostsCutOff | Event::Outage | Event::RepeatedOutage);
    !is_cut_off || view != View { api: Api::Grpc, is_at_agent: true }
}

/// Figures of all trials, and the broken rules.
#[derive(Debug)]
pub struct TruthReport {
    records: BTreeMap<(Shape, Event, Registry), Vec<EventRecord>>,
    judged: Registry,
    violations: Vec<String>,
}

impl TruthReport {
    /// Checks the records of trials.
    pub fn of(trials: &[TrialRecord]) -> Self {
        let has_this_build = trials.iter().any(|record| record.trial.target == Registry::Spine);
        let judged = if has_this_build { Registry::Spine } else { Registry::Previous };
        let mut report = Self { records: BTreeMap::new(), judged, violations: Vec::new() };
        for TrialRecord { trial, events } in trials {
            for (at, record) in events.iter().enumerate() {
                report
                    .records
                    .entry((trial.shape, record.event, trial.target))
                    .or_default()
                    .push(record.clone());
                if trial.target == judged {
                    let mut broken = broken_bounds(*trial, record);
                    broken.extend(events[..at].last().and_then(|first| costlier_repeat(first, record)));
                    let named = |broken| format!("{trial}, {}: {broken}", name(&record.event));
                    report.violations.extend(broken.into_iter().map(named));
                }
            }
        }
        for (shape, event) in report.events() {
            report.violations.extend(report.worse_than_consul(shape, event));
        }
        report
    }

    /// True if no rule is broken.
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }

    fn events(&self) -> BTreeSet<(Shape, Event)> {
        self.records.keys().map(|(shape, event, _)| (*shape, *event)).collect()
    }

    fn worse_than_consul(&self, shape: Shape, event: Event) -> Vec<String> {
        let compare = |measure: Measure| {
            let (spine, _) = measure.spread(self.records.get(&(shape, event, self.judged))?)?;
            let (_, consul) = measure.spread(self.records.get(&(shape, event, Registry::Consul))?)?;
            (spine > consul + RESOLUTION).then(|| {
                format!(
                    "{}, {}: {} for {spine:.0?}, and on Consul for at most {consul:.0?}",
                    name(&shape),
                    name(&event),
                    measure.title()
                )
            })
        };
        Measure::ALL
            .into_iter()
            .filter(|measure| !measure.awaits_silence(event))
            .filter_map(compare)
            .collect()
    }
}

fn broken_bounds(trial: Trial, record: &EventRecord) -> Vec<String> {
    let mut broken = Vec::new();
    for measure in Measure::ALL {
        if let (figure, Some(view)) = measure.worst(record)
            && let Some(bound) = measure.bound(record.event, trial)
            && figure > bound
        {
            broken.push(format!(
                "{} for {figure:.0?} by {view}, which exceeds {}s",
                measure.title(),
                bound.as_secs()
            ));
        }
    }
    if record.calls == 0 || u64::from(record.failed_calls) > failed_calls_max(record.event, trial) {
        broken.push(format!("{} of {} calls through Envoy failed", record.failed_calls, record.calls));
    }
    broken
}

/// Describes a view that lacks answers for longer in a repeated outage than in the first one.
fn costlier_repeat(first: &EventRecord, second: &EventRecord) -> Option<String> {
    if (first.event, second.event) != (Event::Outage, Event::RepeatedOutage) {
        return None;
    }
    first.views.iter().zip(&second.views).find_map(|((view, before), (_, after))| {
        let (before, after) = (before.unanswered, after.unanswered);
        (is_answer_promised(second.event, *view) && after > before + GIVEN_UP)
            .then(|| format!("no answer for {after:.0?} by {view}, and in the first outage for {before:.0?}"))
    })
}

/// Number of calls through Envoy that may fail. Five begin in each second, one after the other.
fn failed_calls_max(event: Event, trial: Trial) -> u64 {
    match event {
        _ if is_outage(event) => 5 * time_without_lease(trial).as_secs(),
        // The agent closes its connections, so no server watches its machine, and the lease decides.
        Event::HostReceivesNothing => 20,
        // Until a silent host has left, a call to it waits for the caller's timeout of 2 s.
        _ if silences_hosts(event) => 8,
        // The same for the lease of the hosts that a restore brings back.
        Event::Restore => 20,
        // The instances end before their agent tells the servers.
        Event::Shutdown => 5,
        // A sidecar accepts calls for its failed instance until the next check.
        Event::Crash | Event::Hang => 10,
        _ => 0,
    }
}

impl fmt::Display for TruthReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Seconds of the worst view: the median of the trials, and their worst.\n")?;
        writeln!(
            f,
            "| shape | event | registry | trials | {} | failed calls |",
            Measure::ALL.map(Measure::title).join(" | ")
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|---|---|")?;
        for (&(shape, event, registry), records) in &self.records {
            write!(f, "| {} | {} | {} | {} |", name(&shape), name(&event), name(&registry), records.len())?;
            for (median, worst) in Measure::ALL.into_iter().filter_map(|measure| measure.spread(records)) {
                write!(f, " {:.0} ({:.0}) |", median.as_secs_f64(), worst.as_secs_f64())?;
            }
            match records.iter().map(|record| record.calls).sum::<u32>() {
                0 => writeln!(f, " |")?,
                calls => writeln!(
                    f,
                    " {} of {calls} |",
                    records.iter().map(|record| record.failed_calls).sum::<u32>()
                )?,
            }
        }
        writeln!(f)?;
        self.violations.iter().try_for_each(|violation| writeln!(f, "FAIL: {violation}"))?;
        if self.is_ok() { writeln!(f, "ok") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Trial with one event, after which a dead instance is listed for some seconds.
    fn trial(target: Registry, event: Event, dead: u64, failed_calls: u32) -> TrialRecord {
        let wrong = WrongTime { dead: Duration::from_secs(dead), ..WrongTime::default() };
        let view = |api| View { api, is_at_agent: true };
        let views = vec![(view(Api::Http), WrongTime::default()), (view(Api::Dns), wrong)];
        TrialRecord {
            trial: Trial { target, shape: Shape::Small, seed: 1 },
            events: vec![EventRecord { event, views, calls: 50, failed_calls }],
        }
    }

    #[test]
    fn each_rule_finds_its_error() {
        let violations = |event, spine, failed_calls, consul| {
            let trials = [
                trial(Registry::Spine, event, spine, failed_calls),
                trial(Registry::Consul, event, consul, 0),
            ];
            TruthReport::of(&trials).violations.join("\n")
        };
        assert_eq!(violations(Event::Crash, 4, 0, 3), "");
        assert_eq!(
            violations(Event::Crash, 5, 0, 3),
            "small, crash: dead listed for 5s, and on Consul for at most 3s"
        );
        assert!(violations(Event::Crash, 18, 0, 18).contains("dead listed for 18s by DNS at an agent"));
        assert!(violations(Event::Rollout, 0, 1, 0).contains("1 of 50 calls"));
        assert_eq!(violations(Event::PowerLoss, 9, 1, 6), "");
        assert!(violations(Event::PowerLoss, 22, 0, 6).contains("exceeds"));
    }

    /// Violations of a trial in which DNS at an agent is wrong in these events.
    fn violations_of(seed: u64, events: &[(Event, WrongTime)]) -> String {
        let view = View { api: Api::Dns, is_at_agent: true };
        let record =
            |&(event, wrong)| EventRecord { event, views: vec![(view, wrong)], calls: 50, failed_calls: 0 };
        let trial = Trial { target: Registry::Spine, shape: Shape::Small, seed };
        TruthReport::of(&[TrialRecord { trial, events: events.iter().map(record).collect() }])
            .violations
            .join("\n")
    }

    #[test]
    fn an_outage_empties_no_service_before_a_lease_can_end() {
        let empty = [(Event::Outage, WrongTime { empty: Duration::from_secs(1), ..WrongTime::default() })];
        assert!(violations_of(1, &empty).contains("service empty for 1s"), "an outage of 12 s");
        assert_eq!(violations_of(5, &empty), "", "an outage of 25 s");
    }

    #[test]
    fn a_repeated_outage_may_cost_one_more_lookup() {
        let silent = |seconds| WrongTime { unanswered: Duration::from_secs(seconds), ..WrongTime::default() };
        let after =
            |second| violations_of(1, &[(Event::Outage, silent(2)), (Event::RepeatedOutage, silent(second))]);
        assert_eq!(after(4), "");
        assert!(after(6).ends_with("no answer for 6s by DNS at an agent, and in the first outage for 2s"));
    }

    #[test]
    fn a_lease_bounds_what_no_check_can_find() {
        for event in [Event::ServerMachineDies, Event::HeartbeatsStop, Event::Restore] {
            let is_ok = |dead| TruthReport::of(&[trial(Registry::Spine, event, dead, 0)]).is_ok();
            assert!(is_ok(35) && !is_ok(46), "{event:?}");
        }
    }

    #[test]
    fn the_previous_release_is_judged_in_a_run_without_this_build() {
        let previous = || trial(Registry::Previous, Event::Drain, 18, 0);
        assert!(!TruthReport::of(&[previous()]).is_ok());
        assert!(TruthReport::of(&[previous(), trial(Registry::Spine, Event::Drain, 3, 0)]).is_ok());
    }
}
