//! Command-line options.

use std::{ops::Range, time::Duration};

use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

pub(crate) const USAGE: &str = "\
usage: sim (--seed N | --seeds A..B,N,…) [--life] [--nodes N] [--seconds S | --minutes M] [--until-found] [--trace]
           [--trace-file FILE]
  --life adds changes of members, leadership transfers and snapshots
  --until-found stops at the first seed that fails, and fails if none does
  --trace prints the nodes' logs, --trace-file writes the events that the digest covers";

/// Seeds to simulate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seeds {
    /// One seed, in this process.
    One(u64),
    /// Several seeds, each in a process of its own.
    Many(Vec<u64>),
}

/// Options of a simulation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) seeds: Seeds,
    /// True if members are added and removed.
    pub(crate) life: bool,
    /// Number of nodes; `None` leaves it to the seed.
    pub(crate) nodes: Option<usize>,
    /// Length of the phase with faults.
    pub(crate) length: Duration,
    /// True if a failing seed is the wanted result.
    pub(crate) until_found: bool,
    pub(crate) trace: bool,
    pub(crate) trace_file: Option<String>,
}

impl Options {
    /// Reads the arguments.
    ///
    /// # Errors
    /// A description of the wrong argument.
    pub(crate) fn read(mut arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut seeds = None;
        let mut options = Self {
            seeds: Seeds::One(0),
            life: false,
            nodes: None,
            length: Duration::from_mins(1),
            until_found: false,
            trace: false,
            trace_file: None,
        };
        while let Some(name) = arguments.next() {
            match name.as_str() {
                "--trace" => {
                    options.trace = true;
                    continue;
                }
                "--life" => {
                    options.life = true;
                    continue;
                }
                "--until-found" => {
                    options.until_found = true;
                    continue;
                }
                _ => {}
            }
            let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
            match name.as_str() {
                "--seed" => seeds = Some(Seeds::One(number(&value)?)),
                "--seeds" => {
                    let spans = value.split(',').map(span).collect::<Result<Vec<_>, _>>()?;
                    seeds = Some(Seeds::Many(spans.into_iter().flatten().collect()));
                }
                "--nodes" => options.nodes = Some(number(&value)?),
                "--seconds" => options.length = Duration::from_secs(number(&value)?),
                "--minutes" => options.length = Duration::from_mins(number(&value)?),
                "--trace-file" => options.trace_file = Some(value),
                _ => return Err(format!("there is no {name}")),
            }
        }
        options.seeds = seeds.ok_or("no seed: give --seed N or --seeds A..B")?;
        Ok(options)
    }

    /// Arguments that simulate one of these seeds alone.
    pub(crate) fn again(&self, seed: u64) -> String {
        let nodes = self.nodes.map(|nodes| format!(" --nodes {nodes}"));
        format!(
            "--seed {seed} --seconds {}{}{}",
            self.length.as_secs(),
            nodes.unwrap_or_default(),
            if self.life { " --life" } else { "" }
        )
    }
}

/// `A..B`, or one number.
fn span(text: &str) -> Result<Range<u64>, String> {
    let Some((from, to)) = text.split_once("..") else {
        let one = number(text)?;
        return Ok(one..one + 1);
    };
    Ok(number(from)?..number(to)?)
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

/// Prints the nodes' log messages with simulated times. `RUST_LOG` selects them.
pub(crate) fn show_events() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info,spine=debug"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_timer(SimulatedTime)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
}

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        write!(writer, "{:>9.3}", now.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Options, String> {
        Options::read(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn arguments_are_read_and_given_again() {
        let options = read("--seeds 3..9 --nodes 5 --minutes 2").unwrap();
        assert_eq!(options.seeds, Seeds::Many((3..9).collect()));
        let options = read("--seeds 3..5,9").unwrap();
        assert_eq!(options.seeds, Seeds::Many(vec![3, 4, 9]));
        let options = read("--seeds 3..9 --nodes 5 --minutes 2").unwrap();
        assert_eq!(options.again(4), "--seed 4 --seconds 120 --nodes 5");
        assert_eq!(read(&options.again(4)).unwrap().seeds, Seeds::One(4));
        let lively = read("--seeds 3..9 --life").unwrap();
        assert!(lively.life && read(&lively.again(4)).unwrap().life);
        for wrong in ["", "--seed", "--seed x", "--seeds 3..", "--sed 3"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
