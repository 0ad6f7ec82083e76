//! `spine snapshot`: saves the state of a cluster in a file, and starts a new cluster from it.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

mod etcd;
mod export;

use std::{
    fs::File,
    io::{self, BufReader, BufWriter},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand, value_parser};
use serde::Serialize;
use spine_client::{SnapshotStream, proto::save_snapshot_response::Part};
use spine_core::{State, WallTime, identity::IdentityRole};
use spine_replica::{
    World,
    raft::{checkpoint::Step, recovery::NUMBERS_SKIPPED},
    world::clock::{Clock, OsClock},
};
use spine_server::backup::{
    self, LoadedSnapshot, RestoreError, Restored, SnapshotReadError,
    draft::Draft,
    file::{FileError, Head, Totals, Writer},
};

use super::{
    BINARY_OUTPUT, Connection, Printing, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
    grant,
    progress::ByteProgress,
};

/// File name that stands for the standard output.
const OUTPUT: &str = "-";
/// Time for a former server to say that it still runs.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// Save the state of the cluster in a file, or start a new cluster from one
#[derive(Args, Debug)]
pub struct Snapshot {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Save the state of the running cluster in a file. Writes continue in the meantime
    Save {
        /// File to create; it must not exist. - writes to the standard output
        file: PathBuf,
    },
    /// Create the data directory of a new cluster with the state in a file. Then start one server with it,
    /// without --initial-cluster
    ///
    /// The new cluster skips enough indexes and revisions that it never reuses a number of the old one, such
    /// as the fencing number of a lock. Watches from the old cluster get an error and must start again. Old
    /// versions of keys are not restored. Leases and TTLs start with their full time.
    ///
    /// From a file of etcd, the new cluster gets the keys with their revisions, the leases, the users and the
    /// roles. If etcd had authentication enabled, its mode is all.
    Restore(Restore),
    /// Print policies, roles, config entries and the like from a file, for `spine apply`
    Export(export::Export),
    /// Verify a file of Spine or of etcd, and show its content
    Inspect {
        /// Path of the file
        file: PathBuf,
    },
}

#[derive(Args, Debug)]
struct Restore {
    /// Path of the file: one of Spine, or one that `etcdctl snapshot save` got from etcd 3.4 to 3.7
    file: PathBuf,
    /// Directory to create; it must be empty or not exist. It may be a mount point
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Further indexes and revisions to skip, so that none is used twice: one billion for each `spine recover` since
    /// the file was saved. For a file of etcd, all that are skipped [default there: one billion]
    #[arg(long, value_name = "N",
          value_parser = value_parser!(u64).range(NUMBERS_SKIPPED..=backup::NUMBERS_SKIPPED_MAX))]
    skip_numbers: Option<u64>,
    /// Refuse all grants that were issued before this time, such as 2026-12-24T08:00:00Z. Revocations
    /// that were made after the snapshot are missing in it, so revoked grants would be valid again
    #[arg(long, value_parser = grant::time, value_name = "TIME")]
    refuse_grants_before: Option<WallTime>,
    /// For a file of etcd: skip no revisions and keep the history, so that watchers go on where they were.
    /// Only if all writers were stopped before the save. Otherwise revisions that clients have seen are given
    /// again, and watchers miss changes
    #[arg(long, conflicts_with = "skip_numbers")]
    continue_revisions: bool,
    /// For a file of etcd: accept one without a hash at its end, such as member/snap/db of a stopped etcd.
    /// Damage within keys and values goes unnoticed then
    #[arg(long)]
    without_hash: bool,
}

/// Content of a file.
enum Opened {
    /// A file of Spine, read to its end.
    Spine(Box<LoadedSnapshot>),
    /// A file of etcd, of which only the beginning was read.
    Etcd(File),
}

impl Snapshot {
    /// True for the subcommand that can print a snapshot.
    pub(super) fn saves(&self) -> bool {
        matches!(self.command, SnapshotCommand::Save { .. })
    }

    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        match self.command {
            SnapshotCommand::Save { file } => {
                let report = save(&self.connection, &file, streams).await?;
                if file == Path::new(OUTPUT) {
                    let SaveReport { index, bytes, sha256, .. } = report;
                    return Ok(writeln!(streams.err, "{bytes} bytes, up to index {index}; sha256 {sha256}")?);
                }
                print_report(streams, self.printing.output, &report)
            }
            SnapshotCommand::Restore(options) => match open(&options.file, streams)? {
                Opened::Spine(loaded) => {
                    let report = restore(&options, *loaded, streams).await?;
                    print_report(streams, self.printing.output, &report)
                }
                Opened::Etcd(file) => {
                    let report = etcd::restore(&options, &file, streams)?;
                    print_report(streams, self.printing.output, &report)
                }
            },
            SnapshotCommand::Export(export) => export.run(streams),
            SnapshotCommand::Inspect { file: path } => match open(&path, streams)? {
                Opened::Spine(loaded) => {
                    print_report(streams, self.printing.output, &InspectReport::of(&path, &loaded))
                }
                Opened::Etcd(file) => {
                    let report = etcd::inspect(&path, &file, streams)?;
                    print_report(streams, self.printing.output, &report)
                }
            },
        }
    }
}

/// Report of a saved snapshot.
#[derive(Debug, Serialize)]
struct SaveReport {
    file: String,
    cluster: String,
    server: String,
    index: u64,
    revision: u64,
    chunks: u64,
    bytes: u64,
    sha256: String,
}

impl Report for SaveReport {
    fn facts(&self) -> Vec<Fact> {
        vec![
            Fact::new("file", &self.file),
            Fact::new("cluster", &self.cluster),
            Fact::new("server", &self.server),
            Fact::new("index", &self.index),
            Fact::new("revision", &self.revision),
            Fact::new("chunks", &self.chunks),
            Fact::new("bytes", &self.bytes),
            Fact::new("sha256", &self.sha256),
        ]
    }
}

async fn save(
    connection: &Connection,
    file: &Path,
    streams: &mut Streams<'_>,
) -> Result<SaveReport, Failure> {
    let is_output = file == Path::new(OUTPUT);
    if is_output && streams.terminal {
        return Err(Failure::Other(BINARY_OUTPUT.into()));
    }
    if !is_output && file.exists() {
        let text = format!("{} is there already: name another file, or remove it", file.display());
        return Err(Failure::GuardFailed(text));
    }
    let mut snapshot = connection.client(streams).await?.admin.save_snapshot().await?;
    // The size of the state in memory is close to that of its chunks.
    let bar = ByteProgress::new(streams, snapshot.start().state_bytes).estimated();
    let write = |error: io::Error| io_failure("write", file, &error);
    let totals = if is_output {
        fetch(&mut snapshot, &mut *streams.out, &bar, write).await?
    } else {
        let draft = Draft::new(file).map_err(write)?;
        let totals = fetch(&mut snapshot, &draft.file, &bar, write).await?;
        draft.rename(file).map_err(write)?;
        totals
    };
    let start = snapshot.start();
    Ok(SaveReport {
        file: file.display().to_string(),
        cluster: start.cluster_id.clone(),
        server: start.server.clone(),
        index: start.index,
        revision: start.revision,
        chunks: totals.chunks,
        bytes: totals.file_bytes,
        sha256: hex::encode(totals.sha256),
    })
}

/// Writes the parts of the stream and verifies each one.
async fn fetch(
    snapshot: &mut SnapshotStream,
    out: impl io::Write,
    bar: &ByteProgress,
    write: impl Fn(io::Error) -> Failure + Copy,
) -> Result<Totals, Failure> {
    let start = snapshot.start();
    let head = Head {
        state: start.state.clone(),
        cluster: start.cluster_id.clone(),
        server: start.server.clone(),
        release: start.version.clone(),
    };
    let mut writer = Writer::new(BufWriter::new(out), &head).map_err(write)?;
    let mut chunks = 0;
    let mut bytes = 0;
    loop {
        match snapshot.next().await? {
            Part::Chunk(chunk) if crc32c::crc32c(&chunk.data) == chunk.crc32c => {
                writer.chunk(&chunk.data).map_err(write)?;
                chunks += 1;
                bytes += chunk.data.len() as u64;
                bar.set("saving", bytes);
            }
            Part::End(end) if (end.chunks, end.bytes) == (chunks, bytes) => break,
            Part::Chunk(_) => return Err(transfer_error("the checksum of a chunk is wrong")),
            Part::End(_) => return Err(transfer_error("chunks are missing")),
            Part::Start(_) => return Err(transfer_error("it started twice")),
        }
    }
    let (totals, buffered) = writer.finish().map_err(write)?;
    buffered.into_inner().map_err(|error| write(error.into_error()))?;
    Ok(totals)
}

fn transfer_error(what: &str) -> Failure {
    Failure::Other(format!("the transfer of the snapshot failed: {what}; try again"))
}

/// Report of a restore.
#[derive(Debug, Serialize)]
struct RestoreReport {
    data_dir: String,
    cluster: String,
    from_cluster: String,
    saved_index: u64,
    saved_revision: u64,
    /// Index at which the new cluster begins.
    index: u64,
    revision: u64,
    #[serde(skip)]
    has_identities: bool,
}

impl Report for RestoreReport {
    fn facts(&self) -> Vec<Fact> {
        let next = if self.has_identities {
            format!("spine init --data-dir {} --founding-secret-file RECOVERY-FILE", self.data_dir)
        } else {
            format!("spine serve --data-dir {} …, without --initial-cluster", self.data_dir)
        };
        vec![
            Fact::new("data directory", &self.data_dir),
            Fact::new("cluster", &self.cluster),
            Fact::new("from cluster", &self.from_cluster),
            Fact::new("saved index", &self.saved_index),
            Fact::new("saved revision", &self.saved_revision),
            Fact::new("index", &self.index),
            Fact::new("revision", &self.revision),
            Fact::new("next", &next),
        ]
    }
}

/// Restores a file of Spine.
async fn restore(
    options: &Restore,
    mut loaded: LoadedSnapshot,
    streams: &mut Streams<'_>,
) -> Result<RestoreReport, Failure> {
    let Restore { file, data_dir: directory, refuse_grants_before, .. } = options;
    if options.continue_revisions || options.without_hash {
        return Err(Failure::Usage(format!(
            "--continue-revisions and --without-hash are for files that etcd has written, and {} is one of Spine",
            file.display()
        )));
    }
    if let Some(time) = refuse_grants_before {
        loaded.state = loaded.state.refusing_grants_before(*time);
    }
    // A copy for tests is as common as a restore, so a cluster that still runs is no reason to refuse.
    let running = running_members(&loaded).await;
    let (resumed, warning) = backup::resume(&loaded.state, OsClock.wall(), options.skip_numbers.unwrap_or(0));
    if let Some(warning) = warning {
        writeln!(streams.err, "warning: {warning}")?;
    }
    let restored = write_directory(&resumed, loaded.totals.state_bytes, directory, streams)?;
    if !running.is_empty() {
        let remedy = "stop them before clients use the new one, or both clusters take writes";
        writeln!(
            streams.err,
            "warning: servers of the snapshot's cluster still answer: {}; {remedy}",
            running.join(", ")
        )?;
    }
    if loaded.state.identities().recovery().is_some() {
        let command = "spine restore BACKUP --recovery-file FILE --replace-data";
        writeln!(
            streams.err,
            "warning: this keeps the former keys, and works only if they were never rotated; use: {command}"
        )?;
    }
    if loaded.state.has_credentials() {
        writeln!(streams.err, "warning: {}", missing_revocations(*refuse_grants_before))?;
    }
    let void = loaded.state.identities().invitations().filter(|invitation| {
        let is_used = invitation.uses_max.is_some_and(|max| invitation.uses >= max);
        invitation.role != IdentityRole::Host && !(invitation.is_founding || invitation.is_revoked || is_used)
    });
    let void: Vec<_> =
        void.map(|invitation| format!("{} ({})", invitation.id, invitation.role.as_str())).collect();
    if !void.is_empty() {
        let remedy = "`spine invite` makes new ones. Those for hosts and the founding secret stay valid";
        writeln!(streams.err, "warning: these invitations are void: {}; {remedy}", void.join(", "))?;
    }
    Ok(RestoreReport {
        data_dir: directory.display().to_string(),
        cluster: restored.identity.cluster.to_string(),
        from_cluster: loaded.head.cluster,
        saved_index: loaded.header.index.0,
        saved_revision: loaded.header.revision.0,
        index: restored.index.0,
        revision: restored.revision.0,
        has_identities: loaded.state.identities().ca().is_some(),
    })
}

/// Members of a snapshot's cluster that still answer.
async fn running_members(loaded: &LoadedSnapshot) -> Vec<String> {
    if loaded.state.identities().ca().is_some() {
        let answering = spine_server::setup::answering_members(&loaded.state, None).await;
        return answering.into_iter().map(|(member, _)| member).collect();
    }
    let ask = async |member: &spine_core::Member| {
        let client =
            spine_client::Client::builder(&member.grpc_address).deadline(ASK_WITHIN).wait_for_server(false);
        let status = client.build().ok()?.members.server_status().await.ok()?;
        (status.cluster_id == loaded.head.cluster)
            .then(|| format!("{} ({})", status.name, member.grpc_address))
    };
    let asked: Vec<_> = loaded.state.members().map(|member| ask(member)).collect();
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Creates the data directory of a new cluster. `bytes` is about the size of the state's chunks.
fn write_directory(
    state: &State,
    bytes: u64,
    directory: &Path,
    streams: &Streams<'_>,
) -> Result<Restored, Failure> {
    let bar = ByteProgress::new(streams, bytes);
    let progress = |step, bytes| {
        let what = match step {
            Step::Written => "writing",
            Step::Checked => "checking",
        };
        bar.set(what, bytes);
    };
    backup::create_directory(&World::real(), state, directory, &progress).map_err(|error| match error {
        RestoreError::NotEmpty(_) | RestoreError::InUse(_) => Failure::GuardFailed(error.to_string()),
        other => Failure::Other(other.to_string()),
    })
}

/// Warning about the credentials of a restored cluster.
fn missing_revocations(refused_before: Option<WallTime>) -> String {
    match refused_before {
        Some(time) => format!(
            "tokens that were deleted after the save are valid again: check them. Grants that were issued before {time} are refused"
        ),
        None => "tokens and grants that were revoked after the save are valid again: check the tokens, and refuse older grants with \
                 `spine governance refuse-grants-before TIME`"
            .to_owned(),
    }
}

/// Report about a snapshot file.
#[derive(Debug, Serialize)]
struct InspectReport {
    file: String,
    cluster: String,
    server: String,
    release: String,
    format: u16,
    rules: u32,
    index: u64,
    revision: u64,
    compacted_revision: u64,
    time_ms: u64,
    rows: Vec<TableRows>,
    chunks: u64,
    state_bytes: u64,
    bytes: u64,
    digest: String,
    sha256: String,
}

#[derive(Debug, Serialize)]
struct TableRows {
    table: &'static str,
    rows: usize,
}

impl InspectReport {
    fn of(file: &Path, loaded: &LoadedSnapshot) -> Self {
        let LoadedSnapshot { head, header, totals, state } = loaded;
        let rows = state.counts().into_iter();
        Self {
            file: file.display().to_string(),
            cluster: head.cluster.clone(),
            server: head.server.clone(),
            release: head.release.clone(),
            format: header.format,
            rules: header.rules,
            index: header.index.0,
            revision: header.revision.0,
            compacted_revision: state.kv().compacted().0,
            time_ms: header.time.0,
            rows: rows.map(|(table, rows)| TableRows { table, rows }).collect(),
            chunks: totals.chunks,
            state_bytes: totals.state_bytes,
            bytes: totals.file_bytes,
            digest: format!("{:032x}", header.digest),
            sha256: hex::encode(totals.sha256),
        }
    }
}

impl Report for InspectReport {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![
            Fact::new("file", &self.file),
            Fact::new("cluster", &self.cluster),
            Fact::new("server", &self.server),
            Fact::new("release", &self.release),
            Fact::new("format, rules", &format!("{}, {}", self.format, self.rules)),
            Fact::new("index", &self.index),
            Fact::new("revision", &self.revision),
            Fact::new("compacted", &self.compacted_revision),
            Fact::new("cluster time", &humantime::format_duration(Duration::from_millis(self.time_ms))),
        ];
        facts.extend(self.rows.iter().map(|count| Fact::new(count.table, &count.rows)));
        facts.extend([
            Fact::new("chunks", &self.chunks),
            Fact::new("bytes of state", &self.state_bytes),
            Fact::new("bytes", &self.bytes),
            Fact::new("digest", &self.digest),
            Fact::new("sha256", &self.sha256),
        ]);
        facts
    }
}

/// Reads a file of Spine.
pub(crate) fn read_backup(path: &Path, streams: &Streams<'_>) -> Result<Box<LoadedSnapshot>, Failure> {
    match open(path, streams)? {
        Opened::Spine(loaded) => Ok(loaded),
        Opened::Etcd(_) => {
            Err(Failure::Usage(format!("{} is a file of etcd, and this needs one of Spine", path.display())))
        }
    }
}

fn open(path: &Path, streams: &Streams<'_>) -> Result<Opened, Failure> {
    // The image has no `ls`. And the newest backup may be from after the mistake, so none is chosen here.
    let backups = backups_in(path);
    if !backups.is_empty() {
        let text =
            format!("{} is a directory; name one of its backups:\n{}", path.display(), backups.join("\n"));
        return Err(Failure::Usage(text));
    }
    let open = || {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Ok((file, length))
    };
    let (file, length) = open().map_err(|error| io_failure("read", path, &error))?;
    let bar = ByteProgress::new(streams, length);
    match backup::read(BufReader::new(&file), &mut |bytes| bar.set("reading", bytes)) {
        Ok(loaded) => Ok(Opened::Spine(Box::new(loaded))),
        Err(SnapshotReadError::File(FileError::Etcd)) => Ok(Opened::Etcd(file)),
        Err(SnapshotReadError::File(FileError::Io(error))) => Err(io_failure("read", path, &error)),
        Err(other) => Err(Failure::Other(format!("{}: {other}", path.display()))),
    }
}

/// Sorted paths of the backups in a directory. Empty for anything else.
fn backups_in(directory: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let backups = paths.filter(|path| path.extension().is_some_and(|extension| extension == "snapshot"));
    let mut backups: Vec<_> = backups.map(|path| path.display().to_string()).collect();
    backups.sort();
    backups
}

fn io_failure(what: &str, path: &Path, error: &io::Error) -> Failure {
    let text = format!("can't {what} {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::NotFound if what == "read" => Failure::NotFound(text),
        _ => Failure::Other(text),
    }
}
