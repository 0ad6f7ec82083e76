//! `spine mirror`: moves from Consul or etcd while both run. The crate `spine-mirror` does the work.

mod import;
mod old;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand, ValueEnum};
use futures::FutureExt;
use rustls::AlertDescription;
use serde::Serialize;
use spine_client::{Client, proto as v1};
use spine_core::mirror::Side;
use spine_mirror::{EndOutcome, Finding, OldRegistry, Settings};
use spine_server::{
    config::{LogFormat, LogLevel},
    telemetry,
};
use tokio::signal::unix::{SignalKind, signal};

use self::old::{OldKind, OldOptions};
use super::{
    Connection, Format, Printing, Streams,
    exit::{Failure, tls_error},
    facts::{Fact, Report, print_report},
    print::{self, Row},
    progress,
};

/// Copy keys and services between Spine and the registry that it replaces, so that clients can move one by
/// one.
#[derive(Args, Debug)]
pub struct Mirror {
    #[command(subcommand)]
    command: MirrorCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum MirrorCommand {
    /// Mirror the keys and services of Consul, until this command is stopped
    Consul(MirrorRun),
    /// Mirror the keys of etcd, until this command is stopped
    Etcd(MirrorRun),
    /// Show whether the mirror runs, the age of the copies, the owner of each prefix, and held changes
    Status,
    /// Move the ownership of a prefix to Spine, or with --to old back to the old registry
    Cutover {
        /// Prefix of the keys, such as app/
        prefix: String,
        /// New owner. Without it, a prefix that Spine owns already is refused [default: spine]
        #[arg(long, value_enum)]
        to: Option<KeyOwner>,
        /// Change the owner even if keys are missing or held
        #[arg(long)]
        force: bool,
    },
    /// Confirm the changes that the mirror has held back
    Confirm {
        /// Id of the plan, as `spine mirror status` shows it
        plan: String,
    },
    /// Compare both sides, and list what isn't copied. The exit code is 1 if they differ
    Compare {
        /// Kind of the old registry
        kind: OldKind,
        /// Address of the old registry [default: the one in the variables of its own command line]
        url: Option<String>,
        #[command(flatten)]
        old: OldOptions,
    },
    /// Copy once what the mirror doesn't: Consul's access rules, config entries and prepared queries. The
    /// exit code is 1 if something is left out
    Import(import::Import),
    /// After the move: let clients write all keys in Spine, and remove the copies of services
    End {
        /// Kind of the old registry, if the keys are to be compared, and the copies there to be removed, too
        kind: Option<OldKind>,
        /// Address of the old registry [default: the one in the variables of its own command line]
        url: Option<String>,
        /// End even if keys are missing or held
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        old: OldOptions,
    },
}

#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
struct MirrorRun {
    /// Address of the old registry: HOST, HOST:PORT or a URL [default: the one in the variables of its own
    /// command line]
    url: Option<String>,
    /// Prefix of the keys to mirror; may be repeated [default: all keys at the first start, later the same as
    /// before]
    #[arg(long)]
    prefix: Vec<String>,
    /// Add no prefix: at the first start, only services are mirrored
    #[arg(long, conflicts_with_all = ["prefix", "no_services"])]
    no_keys: bool,
    /// Replace the keys that Spine has under a new prefix (only in the first minute after the start), or that
    /// were copied from another address
    #[arg(long)]
    overwrite: bool,
    /// Let --overwrite replace keys although a migration into this cluster has ended
    #[arg(long, requires = "overwrite")]
    again: bool,
    /// Copy keys that need a credential in the old registry, although everybody may read them in Spine
    #[arg(long)]
    public: bool,
    /// Accept this cluster in the place of the one from which the copies are. The refusal of a start gives
    /// its name
    #[arg(long, value_name = "NAME")]
    old_cluster: Option<String>,
    /// Directory for the export of the old registry's keys [default: the current one, or else the temporary
    /// one]
    #[arg(long, value_name = "DIRECTORY")]
    export_dir: Option<PathBuf>,
    #[command(flatten)]
    old: OldOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum KeyOwner {
    Spine,
    #[value(aliases = ["consul", "etcd"])]
    Old,
}

impl Mirror {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let connection = self.connection;
        let format = self.printing.output;
        match self.command {
            MirrorCommand::Consul(run) => run.run(OldKind::Consul, &connection, streams).await,
            MirrorCommand::Etcd(run) => run.run(OldKind::Etcd, &connection, streams).await,
            MirrorCommand::Status => {
                let client = connection.client(streams).await?;
                let status = client.admin.mirror().await?;
                let status = status.ok_or_else(|| Failure::NotFound("no registry is mirrored".into()))?;
                let cluster_id = client.members.server_status().await?.cluster_id;
                print_report(streams, format, &MirrorReport::of(status, &cluster_id))
            }
            MirrorCommand::Cutover { prefix, to, force } => {
                cut_over(connection.lasting_client(streams).await?, prefix, to, force, streams).await
            }
            MirrorCommand::Confirm { plan } => {
                let summary = spine_mirror::confirm(connection.client(streams).await?, plan).await?;
                Ok(print::line(streams, &[format!("confirmed: {summary}")])?)
            }
            MirrorCommand::Compare { kind, url, old } => {
                compare(connection.client(streams).await?, old.open(kind, url)?, format, streams).await
            }
            MirrorCommand::Import(import) => import.run(&connection, format, streams).await,
            MirrorCommand::End { kind, url, force, old } => {
                let old = kind.map(|kind| old.open(kind, url)).transpose()?;
                let client = connection.lasting_client(streams).await?;
                let EndOutcome { removed, warnings, .. } = spine_mirror::end(client, old, force).await?;
                for warning in warnings {
                    writeln!(streams.err, "warning: {warning}")?;
                }
                Ok(writeln!(streams.out, "Spine owns all keys; copies of instances removed: {removed}")?)
            }
        }
    }
}

impl MirrorRun {
    async fn run(
        self,
        kind: OldKind,
        connection: &Connection,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        if self.no_keys && matches!(kind, OldKind::Etcd) {
            return Err(Failure::Usage("etcd has only keys: leave out --no-keys".into()));
        }
        self.export_dir.as_deref().map_or(Ok(()), check_export_dir)?;
        let client = connection.lasting_client(streams).await?;
        let old = self.old.open(kind, self.url)?;
        let old = old.accepting(self.old_cluster).exporting_to(self.export_dir).migrated_again(self.again);
        let is_chosen = self.no_keys || !self.prefix.is_empty();
        let settings = Settings {
            prefixes: is_chosen.then(|| self.prefix.into_iter().map(Into::into).collect()),
            overwrite: self.overwrite,
            is_public_allowed: self.public || demands_certificate(connection, &client).await?,
        };
        telemetry::init_logging(LogLevel::default(), LogFormat::default())
            .map_err(|error| Failure::Usage(error.to_string()))?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let stop = async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        Ok(spine_mirror::run(client, old, settings, stop.boxed()).await?)
    }
}

/// True if Spine refuses clients without a certificate. Its keys are then protected, also where they need no token.
async fn demands_certificate(connection: &Connection, client: &Client) -> Result<bool, Failure> {
    /// The connection may end before the client has read the server's alert.
    const ATTEMPTS: usize = 5;
    if connection.tls.certificate.is_none() || !connection.has_tls() {
        return Ok(false);
    }
    let mut stranger = connection.clone().anonymous();
    (stranger.tls.certificate, stranger.tls.key) = (None, None);
    let addresses = format!("https://{}", client.servers().join(","));
    for _ in 0..ATTEMPTS {
        let Err(error) = stranger.client_for(&addresses)?.members.server_status().await else { break };
        if tls_error(&error) == Some(&rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks that files can be created in the directory. The first export may come weeks after the start, in a
/// cutover for which the writers are already stopped.
fn check_export_dir(directory: &Path) -> Result<(), Failure> {
    // Only a directory has the entry `.`.
    rustix::fs::access(directory.join("."), rustix::fs::Access::WRITE_OK).map_err(|error| {
        Failure::Usage(format!(
            "can't write to {}: {error}. Give --export-dir a directory that exists and is writable",
            directory.display()
        ))
    })
}

async fn cut_over(
    client: Client,
    prefix: String,
    to: Option<KeyOwner>,
    force: bool,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    // A repeated command may be a retry, or be meant to give the prefix back.
    if to.is_none() && client.admin.mirror().await?.is_some_and(|status| spine_owns(&status, &prefix)) {
        return Err(Failure::GuardFailed(format!(
            "Spine owns {prefix:?} already, and nothing was changed. Add --to old to give it back, or --to spine \
             to take the steps again"
        )));
    }
    let to = match to {
        None | Some(KeyOwner::Spine) => Side::Spine,
        Some(KeyOwner::Old) => Side::Old,
    };
    let outcome = progress::during(
        streams,
        "waiting for the mirror; the cutover goes on if you interrupt this",
        spine_mirror::cut_over(client, prefix.clone().into(), Some(to), force),
    )
    .await?;
    for note in outcome.notes {
        print::line(streams, &[note])?;
    }
    match outcome.owner {
        Some(Side::Spine) => {
            writeln!(streams.out, "Spine owns {prefix:?} now, and the old registry gets copies")?;
        }
        Some(Side::Old) => {
            writeln!(streams.out, "the old registry owns {prefix:?} now, and Spine gets copies")?;
        }
        None => {
            return Err(Failure::GuardFailed(format!("{prefix:?} keeps its owner: see above")));
        }
    }
    Ok(())
}

/// True if Spine owns the longest mirrored prefix that includes this one.
fn spine_owns(status: &v1::MirrorStatus, prefix: &str) -> bool {
    let outer = status.owners.iter().filter(|row| prefix.as_bytes().starts_with(&row.prefix));
    outer.max_by_key(|row| row.prefix.len()).is_some_and(|row| row.spine)
}

async fn compare(
    client: Client,
    old: OldRegistry,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    let comparison = progress::during(streams, "comparing", spine_mirror::compare(client, old)).await?;
    let count = comparison.differences.len();
    if format == Format::Table {
        let findings = [comparison.differences, comparison.not_copied].concat();
        if !findings.is_empty() {
            print::rows(streams, format, &findings)?;
        }
        writeln!(
            streams.out,
            "keys: {}, instances: {}, differences: {count}",
            comparison.keys, comparison.instances
        )?;
    } else {
        print::data(streams, format, &comparison)?;
    }
    if count > 0 {
        return Err(Failure::Other(
            "the registries differ; a change of this moment may not be copied yet".into(),
        ));
    }
    Ok(())
}

impl Row for Finding {
    const HEADER: &'static [&'static str] = &["KIND", "NAME", "STATE"];

    fn cells(&self) -> Vec<String> {
        vec![self.kind.to_owned(), self.name.clone(), self.state.clone()]
    }
}

/// Output of `spine mirror status`.
#[derive(Serialize)]
struct MirrorReport {
    origin: String,
    running: bool,
    age_ms: Option<u64>,
    /// `spine` or `old`, by prefix.
    owners: std::collections::BTreeMap<String, &'static str>,
    cutover: Option<String>,
    problems: Vec<String>,
    /// Name of the cluster from which the copies are.
    old_cluster: Option<String>,
    held: Vec<HeldPlan>,
    /// Warning after a restore of Spine.
    restore: Option<String>,
}

/// Changes that wait for a confirmation.
#[derive(Serialize)]
pub(super) struct HeldPlan {
    plan: String,
    summary: String,
    confirmed: bool,
}

impl HeldPlan {
    pub(super) fn all(status: &v1::MirrorStatus) -> Vec<Self> {
        let held = status.safeguards.iter().filter(|held| !held.plan.is_empty());
        held.map(|held| Self {
            plan: held.plan.clone(),
            summary: held.summary.clone(),
            confirmed: held.confirmed,
        })
        .collect()
    }

    pub(super) fn describe(&self) -> String {
        let Self { plan, summary, confirmed } = self;
        if *confirmed {
            format!("{summary}; confirmed, and waiting for the mirror")
        } else {
            format!("{summary}; to confirm, run `spine mirror confirm {plan}`")
        }
    }
}

impl MirrorReport {
    fn of(status: v1::MirrorStatus, cluster_id: &str) -> Self {
        let prefix = |row: &v1::PrefixOwner| String::from_utf8_lossy(&row.prefix).into_owned();
        let owners = status.owners.iter();
        let is_cluster = |row: &&v1::MirrorSafeguard| {
            matches!(row.subject, Some(v1::mirror_safeguard::Subject::Cluster(_)))
        };
        Self {
            old_cluster: status.safeguards.iter().find(is_cluster).map(|row| row.summary.clone()),
            held: HeldPlan::all(&status),
            restore: spine_mirror::restore_problem(&status, cluster_id),
            owners: owners.map(|row| (prefix(row), if row.spine { "spine" } else { "old" })).collect(),
            cutover: status.cutover.as_ref().map(prefix),
            origin: status.origin,
            running: status.running,
            age_ms: status.age_ms,
            problems: status.notes,
        }
    }
}

impl Report for MirrorReport {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![
            Fact::new("old registry", &self.origin),
            Fact::new("mirror", if self.running { "runs" } else { "stopped" }),
            Fact::new("copies", &age_of_copies(self.age_ms)),
        ];
        facts.extend(
            self.owners.iter().map(|(prefix, owner)| Fact::new(&format!("owner of {prefix:?}"), owner)),
        );
        facts
            .extend(self.cutover.iter().map(|prefix| Fact::new("cutover under way", &format!("{prefix:?}"))));
        facts.extend(self.old_cluster.iter().map(|name| Fact::new("old cluster", name)));
        facts.extend(self.restore.iter().map(|warning| Fact::new("restore", warning)));
        facts.extend(self.held.iter().map(|held| Fact::new("held", &held.describe())));
        // Nobody updates the report of a stopped mirror.
        let name = if self.running { "problem" } else { "problem before it stopped" };
        facts.extend(self.problems.iter().map(|problem| Fact::new(name, problem)));
        facts
    }
}

/// Describes the time since the copies were reported as up to date.
pub(super) fn age_of_copies(age_ms: Option<u64>) -> String {
    match age_ms {
        Some(age) => {
            format!("up to date {} ago", humantime::format_duration(Duration::from_secs(age / 1_000)))
        }
        None => "not complete yet".to_owned(),
    }
}

impl From<spine_mirror::Error> for Failure {
    fn from(error: spine_mirror::Error) -> Self {
        use spine_mirror::Error;
        match error {
            Error::Spine(error) => Self::Client(error),
            Error::Conflict(text) => Self::GuardFailed(text),
            Error::Usage(text) => Self::Usage(text),
            Error::Refused { .. } | Error::Unusable(_) => Self::Other(error.to_string()),
        }
    }
}
