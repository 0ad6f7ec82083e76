//! Verdict on the samples of a soak. `jepsen/docs/soak.md` gives the method and its reasons.

use std::fmt;

use super::{
    churn::{RoundCounts, RoundKind},
    sample::{Sample, Usage},
};

/// Shortest run that is judged. Its first half fills the histories; request sessions need the whole hour.
const SECONDS_MIN: u64 = 2 * 3600;
/// Fewest samples in each of the compared parts: half of those of an undisturbed run.
const SAMPLES_MIN: usize = 120;
/// Percentile that counts as the floor of a part. It ignores a few odd samples. A higher one would depend on
/// the phase of a sawtooth.
const FLOOR_PERCENTILE: usize = 2;
/// The same for memory. That of an agent dips by a tenth now and then, in more than a few samples.
const MEMORY_FLOOR_PERCENTILE: usize = 25;
const GROWTH_PERCENT_MAX: f64 = 5.0;
/// Ratio of the second half to the distance between its first and last third.
const TO_WHOLE_HALF: f64 = 1.5;
/// Share of the rounds of a kind that may fail. One more may, so that a rare kind has room for a failure.
const FAILED_PERCENT_MAX: u64 = 2;

/// Resource that is judged.
#[derive(Debug)]
struct Measure {
    name: &'static str,
    of: fn(&Usage) -> u32,
    /// Growth that is accepted whatever its share.
    slack: u32,
    /// Percentile that counts as its floor.
    floor: usize,
}

static MEASURES: [Measure; 5] = [
    Measure {
        name: "anonymous KiB",
        of: |usage| usage.anonymous_kib,
        slack: 0,
        floor: MEMORY_FLOOR_PERCENTILE,
    },
    Measure { name: "open files", of: |usage| usage.open_files, slack: 2, floor: FLOOR_PERCENTILE },
    Measure { name: "threads", of: |usage| usage.threads, slack: 2, floor: FLOOR_PERCENTILE },
    // One segment, and the blocks in which the file system describes the files.
    Measure { name: "log KiB", of: |usage| usage.log_kib, slack: 65 << 10, floor: FLOOR_PERCENTILE },
    Measure { name: "disk KiB", of: |usage| usage.disk_kib, slack: 0, floor: FLOOR_PERCENTILE },
];

/// Result of a soak. It is displayed as tables and a verdict.
#[derive(Debug, Default)]
pub struct SoakReport {
    trends: Vec<Trend>,
    /// Rounds in the second half.
    rounds: Vec<(RoundKind, RoundCounts)>,
    /// Reasons why the run has failed.
    failures: Vec<String>,
    /// Reasons why the run proves nothing.
    gaps: Vec<String>,
}

/// Course of one measure of one process in the second half.
#[derive(Debug)]
struct Trend {
    process: String,
    measure: &'static Measure,
    /// Floor of the first third.
    early: u32,
    /// Floor of the last third.
    late: u32,
    peak: u32,
}

/// Judges a run. `incidents` is `None` if it was interrupted, or still goes on.
pub(super) fn judge(samples: &[Sample], incidents: Option<&[String]>) -> SoakReport {
    let mut report = SoakReport::default();
    match incidents {
        Some(incidents) => report.failures.extend_from_slice(incidents),
        None => report.gaps.push("the run has not reached its end".to_owned()),
    }
    let end = samples.last().map_or(0, |last| last.seconds);
    let from_sixth = |sixth: u64| samples.partition_point(|sample| sample.seconds < end * sixth / 6);
    let half = &samples[from_sixth(3)..];
    let (early, late) = (&samples[from_sixth(3)..from_sixth(4)], &samples[from_sixth(5)..]);
    let is_long_enough = end >= SECONDS_MIN && early.len().min(late.len()) >= SAMPLES_MIN;
    if !is_long_enough {
        report.gaps.push(format!("{} samples in {end} s are too few: run it for two hours", samples.len()));
    }
    let (Some(first), Some(last)) = (half.first(), half.last()) else { return report };

    for process in first.usage.keys() {
        for measure in &MEASURES {
            let percentile = |part: &[Sample], percent: usize| {
                let usages = part.iter().filter_map(|sample| sample.usage.get(process));
                let mut values: Vec<u32> = usages.map(measure.of).collect();
                values.sort_unstable();
                values.get(values.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default()
            };
            let [early, late] = [early, late].map(|part| percentile(part, measure.floor));
            let peak = percentile(half, 100);
            let trend = Trend { process: process.clone(), measure, early, late, peak };
            // In a short run the histories still fill.
            if is_long_enough && trend.grows() {
                report.failures.push(format!("{process} grows: {}", measure.name));
            }
            report.trends.push(trend);
        }
    }
    for (kind, rate) in RoundKind::RATES {
        let [before, after] =
            [first, last].map(|sample| sample.rounds.get(&kind).copied().unwrap_or_default());
        let (ok, failed) = (after.ok - before.ok, after.failed - before.failed);
        let planned = (last.seconds - first.seconds) * u64::from(rate) / 60;
        if failed > 1 + (ok + failed) * FAILED_PERCENT_MAX / 100 {
            report.failures.push(format!("{failed} rounds {kind:?} have failed: see failures.log"));
        } else if ok < planned / 2 {
            report.gaps.push(format!("only {ok} of {planned} rounds {kind:?} have succeeded"));
        }
        report.rounds.push((kind, RoundCounts { ok, failed }));
    }
    report
}

impl Trend {
    /// Returns the growth over the whole second half.
    fn percent(&self) -> f64 {
        (f64::from(self.late) - f64::from(self.early)) * TO_WHOLE_HALF * 100.0 / f64::from(self.early.max(1))
    }

    fn grows(&self) -> bool {
        self.late > self.early + self.measure.slack && self.percent() > GROWTH_PERCENT_MAX
    }
}

impl SoakReport {
    /// Returns whether the run has shown that nothing leaks.
    pub fn is_ok(&self) -> bool {
        self.verdict() == "ok"
    }

    fn verdict(&self) -> &'static str {
        match (&self.failures[..], &self.gaps[..]) {
            ([], []) => "ok",
            ([], _) => "void",
            _ => "FAIL",
        }
    }
}

impl fmt::Display for SoakReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "process  measure        early floor  late floor        peak    change  verdict")?;
        for trend in &self.trends {
            let Trend { process, measure: Measure { name, .. }, early, late, peak } = trend;
            let (percent, verdict) = (trend.percent(), if trend.grows() { "grows" } else { "ok" });
            writeln!(f, "{process:8} {name:14} {early:11} {late:11} {peak:11} {percent:+7.1} %  {verdict}")?;
        }
        writeln!(f, "\nrounds of the second half       ok  failed")?;
        for (kind, RoundCounts { ok, failed }) in &self.rounds {
            writeln!(f, "{:26} {ok:7} {failed:7}", format!("{kind:?}"))?;
        }
        writeln!(f, "\nsoak: {}", self.verdict())?;
        self.failures.iter().chain(&self.gaps).try_for_each(|reason| writeln!(f, "  {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::{RoundCounts, RoundKind, Sample, Usage, judge};

    /// Returns two hours of samples of one process, in which all planned rounds succeed.
    fn run(usage: impl Fn(u32) -> Usage) -> Vec<Sample> {
        let sample = |seconds: u32| {
            let done = |(kind, rate)| (kind, RoundCounts { ok: u64::from(seconds * rate / 60), failed: 0 });
            let usage = [("n1".to_owned(), usage(seconds))].into();
            Sample { seconds: seconds.into(), usage, rounds: RoundKind::RATES.map(done).into() }
        };
        (5..=7200).step_by(5).map(sample).collect()
    }

    fn disk(kib: impl Fn(u32) -> u32) -> Vec<Sample> {
        run(|seconds| Usage { disk_kib: kib(seconds), ..Usage::default() })
    }

    fn verdict(samples: &[Sample]) -> &'static str {
        judge(samples, Some(&[])).verdict()
    }

    #[test]
    fn flat_falling_and_filled_series_are_ok() {
        assert_eq!(verdict(&disk(|_| 100_000)), "ok");
        assert_eq!(verdict(&disk(|seconds| 100_000 - 10 * seconds)), "ok");
        assert_eq!(verdict(&disk(|seconds| 100 * seconds.min(3600))), "ok");
    }

    #[test]
    fn a_slow_leak_counts_for_the_whole_half() {
        // By 4.4 % and by 5.7 % in an hour.
        assert_eq!(verdict(&disk(|seconds| 78_000 + seconds)), "ok");
        let report = judge(&disk(|seconds| 59_000 + seconds), Some(&[]));
        assert_eq!(report.failures, ["n1 grows: disk KiB"]);
    }

    #[test]
    fn a_sawtooth_is_no_leak_and_hides_none() {
        for period in [60, 290, 700, 1100] {
            for phase in (0..period).step_by(50) {
                let tooth = |seconds| 100_000 + (seconds + phase) % period * 40_000 / period;
                assert_eq!(verdict(&disk(tooth)), "ok", "{period} {phase}");
                assert_eq!(
                    verdict(&disk(|seconds| tooth(seconds) + 3 * seconds)),
                    "FAIL",
                    "{period} {phase}"
                );
            }
        }
    }

    #[test]
    fn only_anonymous_memory_is_a_leak() {
        let memory = |at: u32, anonymous_kib: u32| Usage {
            resident_kib: anonymous_kib + 13_000 + at,
            anonymous_kib,
            ..Usage::default()
        };
        assert_eq!(verdict(&run(|at| memory(at, 12_000))), "ok");
        let report = judge(&run(|at| memory(at, 12_000 + at)), Some(&[]));
        assert_eq!(report.failures, ["n1 grows: anonymous KiB"]);
    }

    #[test]
    fn a_dip_of_memory_now_and_then_is_no_leak_and_hides_none() {
        // For 40 s every five minutes, in only one of the compared thirds.
        let memory = |third: Range<u32>, leak: u32| {
            run(|at| {
                let freed = if third.contains(&at) && at % 300 < 40 { 3_000 } else { 0 };
                Usage { anonymous_kib: 25_000 + leak * at / 3600 - freed, ..Usage::default() }
            })
        };
        assert_eq!(verdict(&memory(3600..4800, 0)), "ok");
        assert_eq!(verdict(&memory(6000..7200, 2_000)), "FAIL");
    }

    #[test]
    fn a_small_count_may_grow_by_two() {
        let files =
            |more| run(|at| Usage { open_files: 30 + more * u32::from(at > 5000), ..Usage::default() });
        assert_eq!(verdict(&files(2)), "ok");
        assert_eq!(verdict(&files(3)), "FAIL");
    }

    #[test]
    fn the_log_may_grow_by_one_segment() {
        let log =
            |more| run(|at| Usage { log_kib: (3 + more * u32::from(at > 5000)) << 16, ..Usage::default() });
        assert_eq!(verdict(&log(1)), "ok");
        assert_eq!(verdict(&log(2)), "FAIL");
    }

    #[test]
    fn a_short_sparse_or_interrupted_run_is_void() {
        let leak = disk(|seconds| seconds);
        assert_eq!(verdict(&leak[..1000]), "void");
        assert_eq!(verdict(&leak.into_iter().skip(9).step_by(10).collect::<Vec<_>>()), "void");
        assert_eq!(verdict(&[]), "void");
        assert_eq!(judge(&disk(|_| 1), None).verdict(), "void");
    }

    #[test]
    fn an_incident_fails_a_run_of_any_length() {
        assert_eq!(judge(&[], Some(&["n1 panicked".to_owned()])).verdict(), "FAIL");
    }

    #[test]
    fn each_kind_of_round_must_succeed_often_and_fail_seldom() {
        let with_logouts = |ok, failed| {
            let mut samples = disk(|_| 1);
            samples.last_mut().unwrap().rounds.insert(RoundKind::Logout, RoundCounts { ok, failed });
            verdict(&samples)
        };
        // Each half has 1,800 planned rounds.
        assert_eq!(with_logouts(3570, 30), "ok");
        assert_eq!(with_logouts(3550, 50), "FAIL");
        assert_eq!(with_logouts(2600, 0), "void");
    }
}
