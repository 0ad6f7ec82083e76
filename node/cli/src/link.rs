//! `spine link`: copies the services of other clusters into this one, and says which services others get.

use std::{env, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::{Client, proto as v1};
use spine_core::span;
use spine_identity::{Invitation, Role};
use tokio::time::{Instant, sleep};

use crate::{
    Connection, Format, Printing, Streams, duration,
    effects::{Consent, Planned},
    exit::Failure,
    print::{self, Row},
};

/// Time for the enrollment. Each server of the exporter that hangs takes 3 s of it.
const ADD_WITHIN: Duration = Duration::from_secs(30);
/// Time for which `add` waits for the first snapshot.
const UP_WITHIN: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Find the services of other clusters in this one
#[derive(Args, Debug)]
pub struct Link {
    #[command(subcommand)]
    command: LinkCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum LinkCommand {
    /// Begin to copy what another cluster exports
    Add(Add),
    /// List the links, with their status and age
    List,
    /// Remove a link with its copy
    Remove {
        /// Name of the link
        name: String,
        /// Don't ask if its copy has instances
        #[arg(long)]
        yes: bool,
    },
    /// Show or replace the services that other clusters get from this one
    Export {
        /// Name of the importing cluster, as in its invitation [default: all]
        cluster: Option<String>,
        /// Names of services, and prefixes with * at their end, that replace the present ones
        #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = pattern, requires = "cluster")]
        services: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args, Debug)]
struct Add {
    /// Name under which callers find its services, as in api.service.NAME.consul and ?dc=NAME
    name: String,
    /// Line that `spine invite cluster` has printed there [default: the variable `SPINE_INVITATION`]
    #[arg(conflicts_with = "invitation_file")]
    invitation: Option<String>,
    /// File with the invitation
    #[arg(long, value_name = "FILE")]
    invitation_file: Option<PathBuf>,
    /// Reach the other cluster only through this TCP load balancer in front of its gRPC ports
    #[arg(long, value_name = "HOST:PORT")]
    via: Option<String>,
    /// Time for which the copy is still served after the link has gone down
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    keep: Duration,
    /// Give instances and nodes their tagged address `wan` as their address
    #[arg(long)]
    wan_addresses: bool,
    /// Allow that everybody may read here what needs a credential there
    #[arg(long)]
    public: bool,
    /// Replace the link with this name, with all its options. Its copy is served meanwhile
    #[arg(long)]
    replace: bool,
}

impl Link {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let (client, format) = (self.connection.client(streams).await?, self.printing.output);
        match self.command {
            LinkCommand::Add(add) => add.run(&client, format, streams).await,
            LinkCommand::List => {
                let rows: Vec<_> = client.links().list().await?.into_iter().map(LinkRow::from).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            LinkCommand::Remove { name, yes } => {
                let copied = find(&client, &name).await?.filter(|link| link.instances > 0);
                let effect = copied.map(|link| {
                    format!("lookups and failovers no longer find the {} instances of {name}", link.instances)
                });
                streams.announce(effect.as_slice(), yes)?;
                client.links().remove(&name).await.map_err(Failure::or_not_found)?;
                writeln!(streams.out, "removed the link {name}")?;
                Ok(writeln!(
                    streams.err,
                    "note: its identity at the other cluster ends with `spine identity revoke cluster` there"
                )?)
            }
            LinkCommand::Export { cluster, services, consent } => {
                let changed = cluster.clone().filter(|_| !services.is_empty());
                let planned =
                    changed.map(|cluster| v1::SetExportRequest { cluster, services: services.clone() });
                consent.ask(&client, streams, planned.map(Planned::SetExport)).await?;
                export(&client, cluster, services, format, streams).await
            }
        }
    }
}

impl Add {
    async fn run(self, client: &Client, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if self.keep.is_zero() {
            return Err(Failure::Usage("--keep: give a time above 0, such as 10m".into()));
        }
        let request = v1::AddLinkRequest {
            name: self.name.clone(),
            invitation: self.invitation()?.expect_role(Role::Cluster)?.expose(),
            via: self.via.clone().unwrap_or_default(),
            keep_ms: self.keep.as_millis().max(1).try_into().unwrap_or(u64::MAX),
            wan_addresses: self.wan_addresses,
            allow_public: self.public,
            replace: self.replace,
        };
        let before = if self.replace { find(client, &self.name).await? } else { None };
        if before.as_ref().is_some_and(|link| link.wan_addresses) && !self.wan_addresses {
            writeln!(
                streams.err,
                "warning: the link had --wan-addresses; without it, its instances get other addresses"
            )?;
        }
        let added = client.within(ADD_WITHIN).links().add(request).await?;
        if added.failover_queries_total > 0 {
            let mut names = added.failover_queries;
            let others = added.failover_queries_total.saturating_sub(names.len() as u64);
            names.extend((others > 0).then(|| format!("{others} others")));
            writeln!(
                streams.err,
                "note: these prepared queries now fail over to {}: {}",
                self.name,
                names.join(", ")
            )?;
        }
        let link = self.await_up(client, before.map_or_default(|link| link.problem)).await?;
        Ok(print::rows(streams, format, &[LinkRow::from(link)])?)
    }

    fn invitation(&self) -> Result<Invitation, Failure> {
        if let Some(file) = &self.invitation_file {
            return Ok(Invitation::read(file)?);
        }
        let text = self.invitation.clone().or_else(|| env::var("SPINE_INVITATION").ok());
        let missing = || {
            Failure::Usage(
                "give a name, and the line that `spine invite cluster` prints at the other cluster".into(),
            )
        };
        Ok(text.ok_or_else(missing)?.parse()?)
    }

    /// Waits for the first snapshot. `old_problem` is that of the link that this one has replaced.
    async fn await_up(&self, client: &Client, old_problem: String) -> Result<v1::Link, Failure> {
        let (name, end) = (&self.name, Instant::now() + UP_WITHIN);
        loop {
            let link = find(client, name).await?.unwrap_or_default();
            let has_failed =
                !link.problem.is_empty() && (link.problem != old_problem || Instant::now() >= end);
            if has_failed {
                return Err(Failure::Other(format!(
                    "the link {name} is stored and keeps trying, but it is down: {}",
                    link.problem
                )));
            }
            // The round trip comes with the first report of the leader.
            if link.status == "up" && link.round_trip_ms > 0 || Instant::now() >= end {
                return Ok(link);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn find(client: &Client, name: &str) -> Result<Option<v1::Link>, Failure> {
    Ok(client.links().list().await?.into_iter().find(|link| link.name == name))
}

async fn export(
    client: &Client,
    cluster: Option<String>,
    services: Vec<String>,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    if let Some(cluster) = cluster.as_ref().filter(|_| !services.is_empty()) {
        client.links().export(cluster, services.clone()).await.map_err(Failure::or_not_found)?;
        warn_of_unused(client, &services, streams).await?;
    }
    let is_meant = |identity: &v1::Identity| {
        let is_named = cluster.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(&identity.name));
        identity.role() == v1::IdentityRole::Cluster && !identity.revoked && is_named
    };
    let importers = client.identities().list().await?.into_iter().filter(is_meant);
    let rows: Vec<_> =
        importers.map(|identity| ExportRow { cluster: identity.name, services: identity.exports }).collect();
    if let Some(name) = cluster.filter(|_| rows.is_empty()) {
        return Err(Failure::NotFound(format!(
            "no cluster {name:?} imports from this one; `spine link export` lists those that do"
        )));
    }
    Ok(print::rows(streams, format, &rows)?)
}

/// Parses a name or a prefix of services.
pub(crate) fn pattern(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned())
        .filter(|text| !text.is_empty())
        .ok_or("give names such as api,pay-*, or '*' for all services")
}

/// Names the patterns that export nothing now. That is no error, because an export may come before its service.
pub(crate) async fn warn_of_unused(
    client: &Client,
    patterns: &[String],
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let Ok(services) = client.catalog.services().await else { return Ok(()) };
    for pattern in patterns {
        let lower = pattern.to_ascii_lowercase();
        let matches =
            |name: &str| lower.strip_suffix('*').map_or(name == lower, |prefix| name.starts_with(prefix));
        if !services.iter().any(|service| matches(&service.name.to_ascii_lowercase())) {
            writeln!(streams.err, "warning: no registered service matches {pattern:?}")?;
        }
    }
    Ok(())
}

/// Age of a link's copy, for people.
pub(crate) fn age(age_ms: Option<u64>) -> String {
    age_ms.map_or_else(|| "-".to_owned(), |age| span(Duration::from_secs(age / 1_000)))
}

/// Says so if an answer is from the copy of a link that is down.
pub(crate) fn warn_if_old(streams: &mut Streams<'_>, header: Option<v1::ReadHeader>) -> std::io::Result<()> {
    match header.and_then(|header| header.link_age_ms) {
        None | Some(0) => Ok(()),
        old => writeln!(streams.err, "warning: the link is down, and this copy was current {} ago", age(old)),
    }
}

#[derive(Serialize)]
struct LinkRow {
    name: String,
    status: String,
    age_ms: Option<u64>,
    round_trip_ms: u64,
    instances: u64,
    keep_ms: u64,
    wan_addresses: bool,
    problem: String,
}

impl From<v1::Link> for LinkRow {
    fn from(link: v1::Link) -> Self {
        let v1::Link { name, status, age_ms, round_trip_ms, instances, problem, keep_ms, wan_addresses } =
            link;
        Self { name, status, age_ms, round_trip_ms, instances, keep_ms, wan_addresses, problem }
    }
}

impl Row for LinkRow {
    const HEADER: &'static [&'static str] = &["LINK", "STATUS", "AGE", "ROUND TRIP", "INSTANCES", "PROBLEM"];
    const OPTIONAL: &'static [&'static str] = &["ROUND TRIP", "INSTANCES"];

    fn cells(&self) -> Vec<String> {
        let round_trip =
            if self.round_trip_ms == 0 { "-".into() } else { format!("{}ms", self.round_trip_ms) };
        vec![
            self.name.clone(),
            self.status.clone(),
            age(self.age_ms),
            round_trip,
            self.instances.to_string(),
            self.problem.clone(),
        ]
    }
}

#[derive(Serialize)]
struct ExportRow {
    cluster: String,
    services: Vec<String>,
}

impl Row for ExportRow {
    const HEADER: &'static [&'static str] = &["CLUSTER", "SERVICES"];

    fn cells(&self) -> Vec<String> {
        vec![self.cluster.clone(), self.services.join(",")]
    }
}
