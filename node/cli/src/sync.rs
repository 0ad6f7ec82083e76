//! `spine sync`: copies the services of Kubernetes into the catalog, and shows how that goes.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use rustix::process::Signal;
use serde::Serialize;
use spine_client::Client;
use spine_kubernetes::{AllowedName, Error, Location, Problem, Settings, Status, SyncName, parse_namespace};
use spine_server::{
    config::{LogFormat, LogLevel},
    telemetry,
};

use crate::{
    Connection, Format, Printing, Streams, duration,
    exit::Failure,
    link::age,
    print::{self, Row},
    signals::Signals,
};

/// Least `--keep`. A replica needs up to 10 s to replace another one, and then lists everything.
const KEEP_LEAST: Duration = Duration::from_secs(20);
/// Longest TTL of a check.
const KEEP_MOST: Duration = Duration::from_hours(365 * 24);

/// Copy the services of Kubernetes into the catalog
#[derive(Args, Debug)]
pub struct SyncCommand {
    #[command(subcommand)]
    command: Action,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Copy the Services of a Kubernetes cluster, until stopped
    Kubernetes(Kubernetes),
    /// Show each sync with its age, and the Services that it can't copy
    Status,
    /// Remove all instances of a sync that is stopped
    Remove {
        /// Name of the sync
        name: SyncName,
        /// Don't ask
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
struct Kubernetes {
    /// Name of the Kubernetes cluster. Its instances belong to the node k8s-NAME
    #[arg(long)]
    name: SyncName,
    /// Kubeconfig [default: the variable KUBECONFIG, the pod's service account, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig [default: its current one]
    #[arg(long, value_name = "NAME")]
    kube_context: Option<String>,
    /// Also copy Services without the annotation, except in kube-system and kube-public
    #[arg(long)]
    all: bool,
    /// Copy only from these namespaces
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = parse_namespace)]
    namespaces: Vec<String>,
    /// Let the Services of a namespace take this name, or any with this prefix if it ends with *. Repeatable
    #[arg(long, value_name = "NAMESPACE=NAME", value_delimiter = ',')]
    allow_name: Vec<AllowedName>,
    /// Time without a sync after which all its instances are critical, or `never`
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = keep)]
    keep: Keep,
    /// Print the changes, and make none
    #[arg(long)]
    dry_run: bool,
    /// Print the rules that its token needs, and end
    #[arg(long, conflicts_with = "dry_run")]
    print_policy: bool,
}

#[derive(Clone, Copy, Debug)]
struct Keep(Option<Duration>);

fn keep(text: &str) -> Result<Keep, &'static str> {
    if text == "never" {
        return Ok(Keep(None));
    }
    let time = duration(text).ok().filter(|time| (KEEP_LEAST..=KEEP_MOST).contains(time));
    time.map(|time| Keep(Some(time))).ok_or("give a time from 20s to a year, such as 10m, or `never`")
}

impl SyncCommand {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        match self.command {
            Action::Kubernetes(options) if options.print_policy => {
                Ok(write!(streams.out, "{}", options.name.policy())?)
            }
            Action::Kubernetes(options) => options.run(&self.connection, streams).await,
            Action::Status => {
                status(&self.connection.client(streams).await?, self.printing.output, streams).await
            }
            Action::Remove { name, yes } => {
                remove(&self.connection.client(streams).await?, &name, yes, streams).await
            }
        }
    }
}

impl Kubernetes {
    async fn run(self, connection: &Connection, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let location = Location::find(self.kubeconfig, self.kube_context)?;
        let settings = Settings {
            name: self.name,
            all: self.all,
            namespaces: self.namespaces,
            allowed_names: self.allow_name,
            keep: self.keep.0,
        };
        let client = connection.lasting_client(streams).await?;
        if self.dry_run {
            let preview = spine_kubernetes::preview(&client, location, &settings).await?;
            for Problem { service, reason } in preview.problems {
                writeln!(streams.err, "warning: {service}: {reason}")?;
            }
            if preview.changes.is_empty() {
                writeln!(streams.err, "note: nothing would change")?;
            }
            return Ok(preview.changes.iter().try_for_each(|change| writeln!(streams.out, "{change}"))?);
        }
        // This fails if the process has a log already, which works as well.
        let _ = telemetry::init_logging(LogLevel::default(), LogFormat::default());
        let mut signals = Signals::of(&[Signal::TERM, Signal::INT, Signal::HUP])?;
        Ok(spine_kubernetes::run(&client, location, &settings, signals.next()).await?)
    }
}

async fn status(client: &Client, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let rows: Vec<_> = spine_kubernetes::statuses(client).await?.into_iter().map(SyncRow::from).collect();
    print::rows(streams, format, &rows)?;
    for SyncRow { name, problems, problems_total, .. } in rows.iter().filter(|_| format == Format::Table) {
        for Problem { service, reason } in problems {
            writeln!(streams.out, "{name}: {}", print::sanitize(&format!("{service}: {reason}")))?;
        }
        let more = problems_total.saturating_sub(problems.len() as u64);
        if more > 0 {
            writeln!(streams.out, "{name}: {more} more Services; the sync's log names all")?;
        }
    }
    Ok(())
}

async fn remove(
    client: &Client,
    name: &SyncName,
    yes: bool,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let instances = client.catalog.node_instances(&name.node(), "").await?;
    let status = spine_kubernetes::statuses(client).await?.into_iter().find(|status| status.name == *name);
    if instances.is_none() && status.is_none() {
        return Err(Failure::NotFound(format!("no sync {name}; `spine sync status` lists all")));
    }
    let count = instances.map(|all| all.len()).filter(|count| *count > 0);
    if let Some(count) = count.filter(|_| status.is_none_or(|status| !status.is_running)) {
        streams
            .announce(&[format!("callers no longer find the {count} instances of {}", name.node())], yes)?;
    }
    spine_kubernetes::remove(client, name).await?;
    Ok(writeln!(streams.out, "removed the sync {name}")?)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Spine(error) => error.into(),
            Error::Config(text) => Self::Usage(text),
            Error::NodeTaken(text) => Self::GuardFailed(text),
            other => Self::Other(other.to_string()),
        }
    }
}

/// State of a sync in one word.
pub(crate) fn state(status: &Status) -> &'static str {
    match (status.is_running, status.outage().is_none()) {
        (false, _) => "stopped",
        (true, false) => "down",
        (true, true) => "up",
    }
}

pub(crate) fn age_ms(status: &Status) -> Option<u64> {
    status.age().map(|age| age.as_millis().try_into().unwrap_or(u64::MAX))
}

#[derive(Serialize)]
struct SyncRow {
    name: String,
    status: &'static str,
    age_ms: Option<u64>,
    instances: u64,
    outage: String,
    problems: Vec<Problem>,
    problems_total: u64,
}

impl From<Status> for SyncRow {
    fn from(sync: Status) -> Self {
        Self {
            name: sync.name.to_string(),
            status: state(&sync),
            age_ms: age_ms(&sync),
            instances: sync.report.instances,
            outage: sync.outage().unwrap_or_default().to_owned(),
            problems: sync.report.problems,
            problems_total: sync.report.problems_total,
        }
    }
}

impl Row for SyncRow {
    const HEADER: &'static [&'static str] = &["SYNC", "STATUS", "AGE", "INSTANCES", "PROBLEM"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.status.into(),
            age(self.age_ms),
            self.instances.to_string(),
            self.outage.clone(),
        ]
    }
}
