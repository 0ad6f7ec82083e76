//! `spine rollout`: moves the traffic of a service to a new version in steps, and back if that fails.
//!
//! ```text
//!  for each step:  store the shares ──► proxies acknowledge ──► watch health and check ──► passed
//!                                                 └── failure, Ctrl-C ──┴──► store the first shares
//! ```
//!
//! The servers know nothing of rollouts. The command keeps its [progress](plan::Progress) in the split's metadata, so
//! it can go on after a kill, and sees when somebody else has taken over.
//!
//! *Invariant: a step passes only on evidence. What can't be read or measured is waited for, and then is a failure.*

mod capacity;
mod check;
mod cluster;
mod plan;

use std::{collections::BTreeSet, convert::Infallible, pin::pin, time::Duration};

use clap::Args;
use rustix::process::Signal;
use spine_client::Error;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) use self::plan::PROGRESS;
use self::{
    check::{Check, Verdict},
    cluster::{Cluster, patiently},
    plan::Progress,
};
use crate::{
    Connection, Streams, duration,
    exit::Failure,
    signals::Signals,
    split::entries::{self, Share},
};

/// Interval in which the new version's health and the split are read.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Move a service's traffic to a new version in steps, and back if it fails.
#[derive(Args, Debug)]
pub struct Rollout {
    /// Name of the service
    service: String,
    /// New version: a tag or the metadata `version` of its instances
    #[arg(long, value_name = "VERSION", value_parser = entries::version)]
    to: String,
    /// Its shares, in rising order
    #[arg(long, value_name = "PERCENT,…", value_delimiter = ',', default_value = "20,50,100", value_parser = entries::percent)]
    steps: Vec<f64>,
    /// Time for which each step is watched
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    every: Duration,
    /// Part of a version's instances that calls must reach before it gains traffic. It refers to the most that the
    /// version has had during the rollout, without those in maintenance
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(..=100))]
    min_healthy: u8,
    /// Time for which the rollout waits for that
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    ready_within: Duration,
    #[command(flatten)]
    check: Check,
    /// Set the protocol of the service. One with sidecars needs one of these
    #[arg(long, value_parser = ["http", "http2", "grpc"])]
    protocol: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Reason for which the steps end early.
enum Stop {
    /// The first shares are restored.
    Failed(String),
    /// The same without any wait, because a person has asked for it.
    Interrupted,
    /// The split stays as it is.
    Left(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        match failure {
            // Somebody else has changed the split.
            Failure::GuardFailed(_) => Self::Left(failure),
            other => Self::Failed(other.line().unwrap_or_default()),
        }
    }
}

impl From<Signal> for Stop {
    fn from(signal: Signal) -> Self {
        if signal == Signal::INT {
            return Self::Interrupted;
        }
        Self::Left(Failure::Other(
            "the rollout was stopped, and the shares stay; run it again to go on".into(),
        ))
    }
}

impl Rollout {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if !self.steps.is_sorted_by(|a, b| a < b) || self.steps.contains(&0.0) {
            return Err(Failure::Usage(
                "--steps: give shares above 0 in rising order, such as 20,50,100".into(),
            ));
        }
        let connection = self.connection.clone().consistent();
        let client = connection.lasting_client(streams).await?;
        let (cluster, progress) = Cluster::prepare(&self, &connection, client, streams).await?;
        let steps = progress.remaining(&self.steps);
        let Some(last) = steps.last().copied() else {
            return Ok(writeln!(streams.out, "{} has {} % already", progress.to, progress.percent)?);
        };
        let mut signals = Signals::of(&[Signal::INT, Signal::TERM, Signal::HUP])?;
        let outcome = self.advance(&cluster, &progress, &steps, &mut signals, streams).await;
        let ending = async {
            match outcome {
                Ok(()) => {
                    cluster.finish(&progress, &progress.at(last).shares()).await?;
                    say(streams.out, &format!("{} has {last} % of {}", progress.to, self.service));
                    Ok(())
                }
                Err(Stop::Failed(reason)) => {
                    Err(self.roll_back(&cluster, &progress, &reason, self.ready_within, streams).await)
                }
                Err(Stop::Interrupted) => Err(self
                    .roll_back(&cluster, &progress, "it was interrupted", Duration::ZERO, streams)
                    .await),
                Err(Stop::Left(failure)) => {
                    cluster.record_stop(&progress).await;
                    Err(failure)
                }
            }
        };
        tokio::select! {
            ended = ending => ended,
            _ = signals.next() => {
                cluster.record_stop(&progress).await;
                Err(self.abandoned())
            }
        }
    }

    /// Longest time of a step by the options. It may wait for the new version, and then for the old one.
    fn step_time_max(&self) -> Duration {
        let for_data = if self.check.is_given() { self.check.data_within } else { Duration::ZERO };
        self.every.saturating_add(for_data).saturating_add(self.ready_within.saturating_mul(2))
    }

    /// Error after a second signal, which waits for no rollback.
    fn abandoned(&self) -> Failure {
        Failure::Other(format!("it was stopped; `spine split {}` shows the shares", self.service))
    }

    async fn advance(
        &self,
        cluster: &Cluster,
        progress: &Progress,
        steps: &[f64],
        signals: &mut Signals,
        streams: &mut Streams<'_>,
    ) -> Result<(), Stop> {
        let mut observer = Observer {
            cluster,
            progress,
            ready_within: self.ready_within,
            has_served: BTreeSet::new(),
            short_since: None,
        };
        for (number, percent) in (1..).zip(steps) {
            until_signal(signals, observer.await_enough(streams)).await?;
            let step = progress.at(*percent);
            let mut storing = pin!(cluster.store(&step));
            let index = tokio::select! {
                stored = &mut storing => match stored {
                    // Nothing has changed.
                    Err(refusal @ Failure::Client(Error::Refused(_))) if number == 1 => return Err(Stop::Left(refusal)),
                    stored => stored?,
                },
                // A write that is dropped could be applied after the rollback.
                signal = signals.next() => tokio::select! {
                    _ = storing => return Err(signal.into()),
                    _ = signals.next() => return Err(Stop::Left(self.abandoned())),
                },
            };
            say(streams.out, &format!("step {number} of {}: {}", steps.len(), listed(&step.shares())));
            let judging = async {
                cluster.await_proxies(index, streams).await?;
                self.await_verdict(&step, streams).await
            };
            tokio::select! {
                Err(stop) = observer.watch() => return Err(stop),
                judged = until_signal(signals, judging) => judged?,
            }
        }
        until_signal(signals, observer.await_enough(streams)).await
    }

    /// Restores the first shares, if their versions can take the calls `within` some time. Returns the command's error.
    async fn roll_back(
        &self,
        cluster: &Cluster,
        progress: &Progress,
        reason: &str,
        within: Duration,
        streams: &mut Streams<'_>,
    ) -> Failure {
        let (first, began) = (listed(&progress.first), Instant::now());
        say(streams.out, &format!("going back to {first}"));
        let restoring = async {
            let mut has_told = false;
            while let Some(problem) = cluster.obstacle_to_rollback(progress).await? {
                if began.elapsed() >= within {
                    return Err(Failure::Other(problem));
                }
                if !std::mem::replace(&mut has_told, true) {
                    say(streams.out, &format!("waiting, because {problem}"));
                }
                sleep(LOOK_EVERY).await;
                cluster.check_is_own(progress).await?;
            }
            cluster.finish(progress, &progress.first).await
        };
        match restoring.await {
            Ok(index) => {
                if let Err(failure) = cluster.await_proxies(index, streams).await {
                    say(streams.err, &format!("warning: {}", failure.line().unwrap_or_default()));
                }
                Failure::Other(format!("rolled back to {first}, because {reason}"))
            }
            Err(failure) => {
                cluster.record_stop(progress).await;
                Failure::Other(format!(
                    "the rollout has stopped, because {reason}. It is not rolled back to {first}: {}. To go back all the \
                     same, run `spine split {} {first}`; to go on, run the rollout again",
                    failure.line().unwrap_or_default(),
                    self.service
                ))
            }
        }
    }

    /// Waits for the time of a step, and for a check at its end that passes.
    async fn await_verdict(&self, step: &Progress, streams: &mut Streams<'_>) -> Result<(), Stop> {
        let began = Instant::now();
        let end = began + self.every;
        let mut has_told = false;
        loop {
            let next = Instant::now() + Check::interval(self.every);
            sleep_until(if Instant::now() < end { next.min(end) } else { next }).await;
            let is_last = Instant::now() >= end;
            match self.check.run(&self.service, step, began.elapsed()).await {
                Verdict::Passed if is_last => return Ok(()),
                Verdict::Failed(reason) => return Err(Stop::Failed(reason)),
                Verdict::NoData if is_last && end.elapsed() >= self.check.data_within => {
                    let time = humantime::format_duration(self.check.data_within);
                    return Err(Stop::Failed(format!(
                        "the check has had no data for {time} beyond the step"
                    )));
                }
                Verdict::NoData if is_last && !std::mem::replace(&mut has_told, true) => {
                    say(streams.out, "the check has no data yet, so the step goes on");
                }
                Verdict::Passed | Verdict::NoData => {}
            }
        }
    }
}

async fn until_signal(
    signals: &mut Signals,
    work: impl Future<Output = Result<(), Stop>>,
) -> Result<(), Stop> {
    tokio::select! {
        result = work => result,
        signal = signals.next() => Err(signal.into()),
    }
}

/// Watches the split and the health of the new version.
struct Observer<'a> {
    cluster: &'a Cluster,
    progress: &'a Progress,
    ready_within: Duration,
    /// Instances that were healthy. One that is only starting is critical too.
    has_served: BTreeSet<String>,
    /// Time since which the version has too few instances.
    short_since: Option<Instant>,
}

impl Observer<'_> {
    async fn watch(&mut self) -> Result<Infallible, Stop> {
        loop {
            sleep(LOOK_EVERY).await;
            self.look().await?;
        }
    }

    async fn await_enough(&mut self, streams: &mut Streams<'_>) -> Result<(), Stop> {
        let Some(shortage) = self.look().await? else { return Ok(()) };
        say(streams.out, &format!("waiting, because {shortage}"));
        while self.look().await?.is_some() {
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Returns the reason why the new version may not gain traffic yet. Fails if the split is somebody else's, if that
    /// reason has lasted too long, or if it is a failure.
    async fn look(&mut self) -> Result<Option<String>, Stop> {
        let Self { cluster, progress, .. } = *self;
        cluster.check_is_own(progress).await?;
        let health = patiently(|| cluster.health(&progress.to)).await?;
        let shortage = health.check_has_enough(&progress.to, cluster.min_healthy).err();
        let failed = health.failing.intersection(&self.has_served).next().cloned();
        self.has_served.extend(health.serving.iter().cloned());
        let Some(shortage) = shortage else {
            self.short_since = None;
            return Ok(None);
        };
        if let Some(instance) = failed {
            return Err(Stop::Failed(format!(
                "the instance {instance} of {} has turned critical, and {shortage}",
                progress.to
            )));
        }
        // Without any instance the others get its calls, and a check would judge those.
        health.check_serves(&progress.to).map_err(Stop::Failed)?;
        if self.short_since.get_or_insert_with(Instant::now).elapsed() >= self.ready_within {
            return Err(Stop::Failed(format!(
                "after {} {shortage}",
                humantime::format_duration(self.ready_within)
            )));
        }
        Ok(Some(shortage))
    }
}

fn listed(shares: &[Share]) -> String {
    shares.iter().map(Share::to_string).collect::<Vec<_>>().join(" ")
}

/// A closed pipe must not leave a rollout unwatched.
fn say(stream: &mut (dyn std::io::Write + Send), line: &str) {
    let _ = writeln!(stream, "{line}").and_then(|()| stream.flush());
}
