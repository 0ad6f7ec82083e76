//! `spine doctor`: checks a cluster for problems and says how to solve them.
//!
//! ```text
//!  gather ──► ClusterFacts ──► diagnose ──► findings ──► report
//! ```
//!
//! [`mod@gather`] asks the leader for the members, and then every member for its own view. [`mod@diagnose`]
//! derives the findings from these facts, without any I/O. [`local`] checks a data directory without a
//! server.
//!
//! *Invariant: a check that couldn't measure is `unknown`. A server that this machine can't ask is not down
//! for that reason: only the other servers can say so.*

mod cluster_facts;
mod diagnose;
mod finding;
mod gather;
mod local;
mod obstacle;
mod report;

use std::{collections::BTreeSet, path::PathBuf};

use clap::Args;

use self::finding::Verdict;
pub(super) use self::{
    cluster_facts::{ClusterFacts, ServerFacts},
    diagnose::{diagnose, future_refusals, memory_warnings},
    finding::FindingRow,
    gather::{gather, gather_with},
};
use super::{Connection, Format, Printing, Streams, exit::Failure, print};

/// Remedy for a cluster whose servers report that they have no quorum.
const RESTORE_QUORUM: &str = "nothing can be written: start the servers that are down; if they are lost permanently, spine \
                              recover starts a new cluster from the data of one that is left: see deploy/runbooks/lost-quorum.md";

/// Check a cluster for problems and say how to solve them. The exit code is 1 if a check fails.
#[derive(Args, Debug)]
pub struct Doctor {
    /// Check this data directory and its disk instead, without any server
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Show every check, also those without a problem. JSON and YAML always have all
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

impl Doctor {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let findings = match &self.data_dir {
            Some(directory) => local::diagnose(&local::collect(directory).await),
            None => diagnose(&gather(&self.connection, streams).await?),
        };
        match self.printing.output {
            format @ (Format::Json | Format::Yaml) => {
                print::data(streams, format, &Vec::from_iter(findings.iter().map(FindingRow::from)))?;
            }
            Format::Table => {
                let lines = if self.all || self.data_dir.is_some() {
                    report::full(&findings, streams.width)
                } else {
                    report::summary(&findings, streams.width)
                };
                let is_coloured = print::colour::is_wanted(streams);
                for line in lines {
                    writeln!(streams.out, "{}", line.render(is_coloured))?;
                }
            }
        }
        let failed = findings.iter().filter(|finding| Verdict::of(finding) == Verdict::Fail);
        match failed.map(|finding| finding.subject).collect::<BTreeSet<_>>().len() {
            0 => Ok(()),
            1 => Err(Failure::Other("1 check failed: see above".to_owned())),
            failed => Err(Failure::Other(format!("{failed} checks failed: see above"))),
        }
    }
}
