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
            return Self::Failed("it was interrupted".into());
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
        say(streams.err, &format!("note: {}", entries::unsteered(true)));
        let mut signals = Signals::of(&[Signal::INT, Signal::TERM, Signal::HUP])?;
        let outcome = self.advance(&cluster, &progress, &steps, &mut signals, streams).await;
        let ending = async {
            match outcome {
                Ok(()) => {
                    cluster.finish(&progress, &progress.at(last).shares()).await?;
                    say(streams.out, &format!("{} has {last} % of {}", progress.to, self.service));
                    Ok(())
                }
                Err(Stop::Failed(reason)) => Err(roll_back(&cluster, &progress, &reason, streams).await),
                Err(Stop::Left(failure)) => Err(failure),
            }
        };
        tokio::select! {
            ended = ending => ended,
            _ = signals.next() => Err(self.abandoned()),
        }
    }

    /// Error after a second signal, which waits for nothing.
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
        let mut has_passed = BTreeSet::new();
        for (number, percent) in (1..).zip(steps) {
            until_signal(signals, look(cluster, progress, &mut has_passed)).await?;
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
                Err(stop) = watch(cluster, progress, &mut has_passed) => return Err(stop),
                judged = until_signal(signals, judging) => judged?,
            }
        }
        until_signal(signals, look(cluster, progress, &mut has_passed)).await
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

async fn watch(
    cluster: &Cluster,
    progress: &Progress,
    has_passed: &mut BTreeSet<String>,
) -> Result<Infallible, Stop> {
    loop {
        sleep(LOOK_EVERY).await;
        look(cluster, progress, has_passed).await?;
    }
}

/// Fails if the split is somebody else's, or the new version is ill. `has_passed` collects its instances that were
/// healthy, because one that is only starting is critical too.
async fn look(cluster: &Cluster, progress: &Progress, has_passed: &mut BTreeSet<String>) -> Result<(), Stop> {
    cluster.check_is_own(progress).await?;
    let health = patiently(|| cluster.health(&progress.to)).await?;
    if let Some(instance) = health.failing.intersection(has_passed).next() {
        return Err(Stop::Failed(format!("the instance {instance} of {} has turned critical", progress.to)));
    }
    health.check_serves(&progress.to).map_err(Stop::Failed)?;
    has_passed.extend(health.passing);
    Ok(())
}

/// Restores the first shares, if that is safe. Returns the error of the command.
async fn roll_back(
    cluster: &Cluster,
    progress: &Progress,
    reason: &str,
    streams: &mut Streams<'_>,
) -> Failure {
    let first = listed(&progress.first);
    say(streams.out, &format!("going back to {first}"));
    let restoring = async {
        match cluster.obstacle_to_rollback(progress).await? {
            Some(problem) => Err(Failure::Other(problem)),
            None => cluster.finish(progress, &progress.first).await,
        }
    };
    match restoring.await {
        Ok(index) => {
            if let Err(failure) = cluster.await_proxies(index, streams).await {
                say(streams.err, &format!("warning: {}", failure.line().unwrap_or_default()));
            }
            Failure::Other(format!("rolled back to {first}, because {reason}"))
        }
        Err(failure) => Failure::Other(format!(
            "the rollout has stopped, because {reason}. It is not rolled back to {first}: {}. Set the shares with `spine \
             split`, or run it again to go on",
            failure.line().unwrap_or_default()
        )),
    }
}

fn listed(shares: &[Share]) -> String {
    shares.iter().map(Share::to_string).collect::<Vec<_>>().join(" ")
}

/// A closed pipe must not leave a rollout unwatched.
fn say(stream: &mut (dyn std::io::Write + Send), line: &str) {
    let _ = writeln!(stream, "{line}").and_then(|()| stream.flush());
}
