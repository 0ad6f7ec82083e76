//! `spine health`: shows and controls the hold of a mass failure. When many instances fall silent at once,
//! Spine suspects its own network and holds them: none is deregistered, and a service without a healthy instance
//! is served as if they were passing.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use super::{
    Connection, Printing, Streams,
    exit::Failure,
    facts::{self, Fact, Report},
};

/// Explanation of a hold, for the help.
pub(super) const HOLD_HELP: &str = "If many instances fall silent at once, the network may be at \
    fault. The cluster then holds them for a limited time: it deregisters none of these instances, \
    and lookups still return them if their service has no healthy one.";

/// Show whether a mass failure is held, end the hold, or limit its duration.
#[derive(Args, Debug)]
pub struct Health {
    #[command(subcommand)]
    command: Option<HealthCommand>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum HealthCommand {
    /// End the hold: lookups stop returning the instances that failed together
    Release,
    /// Set the longest duration of a hold; "off" disables holds
    Limit {
        /// Duration such as 10m, or off
        #[arg(value_parser = limit)]
        time: Duration,
    },
}

/// Status of the hold of a mass failure.
#[derive(Serialize)]
struct HoldReport {
    held: bool,
    suspects: u64,
    held_seconds: u64,
    limit_seconds: u64,
}

impl Report for HoldReport {
    fn facts(&self) -> Vec<Fact> {
        let limit = match self.limit_seconds {
            0 => "off: mass failures are not held".to_owned(),
            seconds => format!("{seconds} s"),
        };
        let held = if self.held {
            format!("{} instances, for {} s; end it: spine health release", self.suspects, self.held_seconds)
        } else {
            "no".to_owned()
        };
        vec![Fact::new("mass failure held", &held), Fact::new("limit", &limit)]
    }
}

impl Health {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let health = self.connection.client(streams).await?.health;
        match self.command {
            None => {
                let hold = health.hold().await?;
                let report = HoldReport {
                    held: hold.suspects.is_some(),
                    suspects: hold.suspects.unwrap_or_default(),
                    held_seconds: hold.held_ms / 1_000,
                    limit_seconds: hold.limit_ms / 1_000,
                };
                facts::print_report(streams, self.printing.output, &report)
            }
            Some(HealthCommand::Release) => {
                let suspects = health.release_hold().await?;
                Ok(writeln!(streams.out, "{suspects} instances are no longer held")?)
            }
            Some(HealthCommand::Limit { time }) => {
                health.set_hold_limit(time).await?;
                let said = match time {
                    Duration::ZERO => "mass failures are not held".to_owned(),
                    time => format!("mass failures are held for at most {} s", time.as_secs()),
                };
                Ok(writeln!(streams.out, "{said}")?)
            }
        }
    }
}

fn limit(text: &str) -> Result<Duration, String> {
    if text == "off" { Ok(Duration::ZERO) } else { super::duration(text).map_err(|error| error.to_string()) }
}
