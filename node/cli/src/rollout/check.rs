//! The user's command that judges a step of a rollout.

use std::{process::Stdio, time::Duration};

use clap::Args;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{process::Command, time::timeout};

use super::plan::Progress;
use crate::{duration, lock::status_code};

/// Exit code for "no data yet". It is `EX_TEMPFAIL`.
const NO_DATA: u8 = 75;
/// Longest pause between two runs.
const INTERVAL: Duration = Duration::from_secs(10);
/// Shortest one, so that a short step without data doesn't spin.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Time after which a run is killed.
const END_WITHIN: Duration = Duration::from_mins(1);

/// Options of the check.
#[derive(Args, Debug)]
pub(super) struct Check {
    /// Shell command that judges the new version every 10s, and at the end of each step. Its exit code is 0 for
    /// good, 75 for no data yet, and any other for a failure. It gets `SPINE_ROLLOUT_SERVICE`, `SPINE_ROLLOUT_VERSION`,
    /// `SPINE_ROLLOUT_PERCENT`, and the age of the step in `SPINE_ROLLOUT_SECONDS`
    #[arg(id = "check", long = "check", value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    command: Option<String>,
    /// Time beyond a step after which a check without data counts as a failure
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration, requires = "check")]
    pub(super) data_within: Duration,
}

/// Result of one run.
pub(super) enum Verdict {
    Passed,
    NoData,
    Failed(String),
}

/// Processes of a run. They are killed when this is dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl Check {
    pub(super) fn is_given(&self) -> bool {
        self.command.is_some()
    }

    /// Pause between two runs in a step of this length.
    pub(super) fn interval(step: Duration) -> Duration {
        step.clamp(INTERVAL_MIN, INTERVAL)
    }

    /// Runs the command, if there is one. Its output goes to the standard error.
    pub(super) async fn run(&self, service: &str, step: &Progress, age: Duration) -> Verdict {
        let Some(line) = &self.command else { return Verdict::Passed };
        let mut command = Command::new("sh");
        command.args(["-c", line]).stdin(Stdio::null()).stdout(std::io::stderr());
        command.env("SPINE_ROLLOUT_SERVICE", service).env("SPINE_ROLLOUT_VERSION", &step.to);
        command.env("SPINE_ROLLOUT_PERCENT", step.percent.to_string());
        command.env("SPINE_ROLLOUT_SECONDS", age.as_secs().max(1).to_string());
        let running = async {
            // In a group of its own it misses Ctrl-C, which would look like its failure.
            let mut child = command.process_group(0).spawn()?;
            let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
            let status = child.wait().await;
            // The number may belong to another process from now on.
            group.0.take();
            status.map(status_code)
        };
        match timeout(END_WITHIN, running).await {
            Ok(Ok(0)) => Verdict::Passed,
            Ok(Ok(NO_DATA)) => Verdict::NoData,
            Ok(Ok(code @ (126 | 127))) => {
                Verdict::Failed(format!("the check can't be run (exit code {code})"))
            }
            Ok(Ok(code)) => {
                Verdict::Failed(format!("the check has failed at {} % (exit code {code})", step.percent))
            }
            Ok(Err(error)) => Verdict::Failed(format!("the check can't be run: {error}")),
            Err(_) => Verdict::Failed(format!("the check hasn't ended within {END_WITHIN:?}")),
        }
    }
}
