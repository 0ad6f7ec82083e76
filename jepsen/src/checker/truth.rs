//! Checker of the workload `truth`: lookups are wrong only briefly after an event, and no longer than those of Consul.
//!
//! | rule | bound |
//! |---|---|
//! | a lookup is wrong or fails | `WRONG_MAX` for each event, unless a hold serves a service that has no other instance |
//! | a lookup of Spine is wrong for longer than one of Consul | Spine's median is at most Consul's worst figure and `RESOLUTION`. Those of silent hosts are exempt |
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
        record::{Api, EventRecord, Registry, TrialRecord, View, WrongTime},
        week::Event,
    },
};

/// Longest time of wrong lookups after an event: the interval and the timeout of a check, and the time to replace a
/// server. Unoptimized servers get more.
const WRONG_MAX: Duration = Duration::from_secs(if cfg!(debug_assertions) { 15 } else { 10 });
/// Inexactness of a figure: the callers look once a second.
const RESOLUTION: Duration = Duration::from_secs(1);

/// Kind of wrong lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measure {
    Dead,
    DeadInsteadOfNone,
    Missing,
    Unanswered,
}

impl Measure {
    const ALL: [Self; 4] = [Self::Dead, Self::DeadInsteadOfNone, Self::Missing, Self::Unanswered];

    fn title(self) -> &'static str {
        match self {
            Self::Dead => "dead listed",
            Self::DeadInsteadOfNone => "dead instead of none",
            Self::Missing => "living missing",
            Self::Unanswered => "no answer",
        }
    }

    /// Returns the worst view of an event, with its figure.
    fn worst(self, record: &EventRecord) -> (Duration, Option<View>) {
        let figure = |wrong: &WrongTime| match self {
            Self::Dead => wrong.dead,
            Self::DeadInsteadOfNone => wrong.dead_instead_of_none,
            Self::Missing => wrong.missing,
            Self::Unanswered => wrong.unanswered,
        };
        // An agent without servers answers only Consul's API and DNS, as `docs/agent.md` says.
        let is_promised = |view: &View| {
            (record.event, self, *view)
                != (Event::HostsCutOff, Self::Unanswered, View { api: Api::Grpc, is_at_agent: true })
        };
        let views = record.views.iter().filter(|(view, _)| is_promised(view));
        views.map(|(view, wrong)| (figure(wrong), Some(*view))).max().unwrap_or_default()
    }

    /// True if the time in which silent hosts leave the lookups decides the figure.
    fn awaits_silence(self, event: Event) -> bool {
        match self {
            Self::Dead | Self::DeadInsteadOfNone => matches!(event, Event::PowerLoss | Event::ZoneLoss),
            // The hosts leave one by one, and the hold serves the living instances only once most have left.
            Self::Missing => event == Event::HostsCutOff,
            Self::Unanswered => false,
        }
    }
}

/// Figures of all trials, and the broken rules.
#[derive(Debug)]
pub struct TruthReport {
    records: BTreeMap<(Event, Registry), Vec<EventRecord>>,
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
            for record in events {
                report.records.entry((record.event, trial.target)).or_default().push(record.clone());
                if trial.target == judged {
                    let named = |broken| format!("{trial}, {}: {broken}", name(&record.event));
                    report.violations.extend(broken_bounds(record).into_iter().map(named));
                }
            }
        }
        for event in report.events() {
            report.violations.extend(report.worse_than_consul(event));
        }
        report
    }

    /// True if no rule is broken.
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }

    fn events(&self) -> BTreeSet<Event> {
        self.records.keys().map(|(event, _)| *event).collect()
    }

    /// Returns the median and the worst figure of a registry's trials.
    fn spread(&self, event: Event, registry: Registry, measure: Measure) -> Option<(Duration, Duration)> {
        let records = self.records.get(&(event, registry))?;
        let mut figures: Vec<_> = records.iter().map(|record| measure.worst(record).0).collect();
        figures.sort();
        Some((figures[figures.len() / 2], *figures.last()?))
    }

    fn worse_than_consul(&self, event: Event) -> Vec<String> {
        let compare = |measure: Measure| {
            let (spine, _) = self.spread(event, self.judged, measure)?;
            let (_, consul) = self.spread(event, Registry::Consul, measure)?;
            (spine > consul + RESOLUTION).then(|| {
                format!(
                    "{}: {} for {spine:.0?}, and on Consul for at most {consul:.0?}",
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

fn broken_bounds(record: &EventRecord) -> Vec<String> {
    let mut broken = Vec::new();
    for measure in Measure::ALL {
        // A hold serves a service that has lost all its instances with the zone.
        let is_held = (record.event, measure) == (Event::ZoneLoss, Measure::DeadInsteadOfNone);
        if let (figure, Some(view)) = measure.worst(record)
            && figure > WRONG_MAX
            && !is_held
        {
            broken
                .push(format!("{} for {figure:.0?} by {view}, which exceeds {WRONG_MAX:?}", measure.title()));
        }
    }
    if record.calls == 0 || record.failed_calls > failed_calls_max(record.event) {
        broken.push(format!("{} of {} calls through Envoy failed", record.failed_calls, record.calls));
    }
    broken
}

/// Number of calls through Envoy that may fail. Five begin in each second, one after the other.
fn failed_calls_max(event: Event) -> u32 {
    match event {
        // Until a silent host has left, a call to it waits for the caller's timeout of 2 s.
        Event::PowerLoss | Event::ZoneLoss => 8,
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
            "| event | registry | trials | {} | failed calls |",
            Measure::ALL.map(Measure::title).join(" | ")
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|")?;
        for (&(event, registry), records) in &self.records {
            write!(f, "| {} | {} | {} |", name(&event), name(&registry), records.len())?;
            for (median, worst) in
                Measure::ALL.into_iter().filter_map(|measure| self.spread(event, registry, measure))
            {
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
    use crate::truth::record::Trial;

    /// Trial with one event, after which a dead instance is listed for some seconds.
    fn trial(target: Registry, event: Event, dead: u64, failed_calls: u32) -> TrialRecord {
        let wrong = WrongTime { dead: Duration::from_secs(dead), ..WrongTime::default() };
        let view = |api| View { api, is_at_agent: true };
        let views = vec![(view(Api::Http), WrongTime::default()), (view(Api::Dns), wrong)];
        TrialRecord {
            trial: Trial { target, seed: 1 },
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
            "crash: dead listed for 5s, and on Consul for at most 3s"
        );
        assert!(violations(Event::Crash, 18, 0, 18).contains("dead listed for 18s by DNS at an agent"));
        assert!(violations(Event::Rollout, 0, 1, 0).contains("1 of 50 calls"));
        assert_eq!(violations(Event::PowerLoss, 9, 1, 6), "");
        assert!(violations(Event::PowerLoss, 22, 0, 6).contains("exceeds"));
    }

    #[test]
    fn the_previous_release_is_judged_in_a_run_without_this_build() {
        let previous = || trial(Registry::Previous, Event::Drain, 18, 0);
        assert!(!TruthReport::of(&[previous()]).is_ok());
        assert!(TruthReport::of(&[previous(), trial(Registry::Spine, Event::Drain, 3, 0)]).is_ok());
    }
}
