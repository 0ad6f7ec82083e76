//! `spine snapshot restore` and `inspect` for a snapshot file that etcd has written.

use std::{fs::File, io, path::Path};

use serde::Serialize;
use spine_core::{
    access::Mode,
    state::etcd_import::{ImportSummary, Imported, ImportedHistory},
};
use spine_server::backup::etcd_file::{self, EtcdFileError, EtcdSnapshot, ReadOptions, ReadStep};

use super::{Restore, io_failure, write_directory};
use crate::{
    Streams,
    exit::Failure,
    facts::{Fact, Report},
    progress::ByteProgress,
};

/// Report of a restore.
#[derive(Debug, Serialize)]
pub(super) struct EtcdRestoreReport {
    data_dir: String,
    cluster: String,
    etcd_version: Option<String>,
    keys: usize,
    old_versions: usize,
    leases: usize,
    users: usize,
    roles: usize,
    mode: &'static str,
    saved_revision: u64,
    /// Index at which the new cluster begins.
    index: u64,
    revision: u64,
    compacted_revision: u64,
}

impl Report for EtcdRestoreReport {
    fn facts(&self) -> Vec<Fact> {
        let Self { data_dir, mode, .. } = self;
        let next = format!(
            "spine serve --data-dir {data_dir} --governance {mode} --etcd-addr …, without --initial-cluster"
        );
        vec![
            Fact::new("data directory", data_dir),
            Fact::new("cluster", &self.cluster),
            Fact::new("from", &origin(self.etcd_version.as_deref())),
            Fact::new("keys", &self.keys),
            Fact::new("old versions of keys", &self.old_versions),
            Fact::new("leases", &self.leases),
            Fact::new("users", &self.users),
            Fact::new("roles", &self.roles),
            Fact::new("mode", mode),
            Fact::new("saved revision", &self.saved_revision),
            Fact::new("index", &self.index),
            Fact::new("revision", &self.revision),
            Fact::new("compacted", &self.compacted_revision),
            Fact::new("next", &next),
        ]
    }
}

/// Restores a file. It is read and checked to its end before the directory is touched.
pub(super) fn restore(
    options: &Restore,
    file: &File,
    streams: &mut Streams<'_>,
) -> Result<EtcdRestoreReport, Failure> {
    let history = if options.continue_revisions { ImportedHistory::Kept } else { ImportedHistory::Dropped };
    let reading = ReadOptions { history, allows_missing_hash: options.without_hash };
    let EtcdSnapshot { version, content, .. } = read(&options.file, file, reading, streams)?;
    let Imported { summary, warnings, state } = content;
    let mut state = state.map_err(|obstacles| {
        let otherwise = match history {
            ImportedHistory::Kept => ". The history is left out without --continue-revisions, or after a compaction",
            ImportedHistory::Dropped => "",
        };
        Failure::GuardFailed(format!(
            "{} has what Spine can't hold, so nothing was restored:\n  {}\nChange or remove that in etcd, and save \
             another snapshot{otherwise}",
            options.file.display(),
            obstacles.lines().join("\n  ")
        ))
    })?;
    if let Some(time) = options.refuse_grants_before {
        state = state.refusing_grants_before(time);
    }
    if !options.continue_revisions {
        state = state.resumed(options.skip_numbers.unwrap_or(super::NUMBERS_SKIPPED));
    }
    let restored = write_directory(&state, state.bytes(), &options.data_dir, streams)?;
    warn(warnings.lines(), streams)?;
    if options.continue_revisions {
        writeln!(
            streams.err,
            "warning: if etcd has got beyond revision {}, its watchers will miss changes; then restore without \
             --continue-revisions",
            summary.revision
        )?;
    }
    Ok(EtcdRestoreReport {
        data_dir: options.data_dir.display().to_string(),
        cluster: restored.identity.cluster.to_string(),
        etcd_version: version,
        keys: summary.keys,
        old_versions: summary.old_versions,
        leases: summary.leases,
        users: summary.users,
        roles: summary.roles,
        mode: if summary.authentication { Mode::All } else { Mode::Open }.as_str(),
        saved_revision: summary.revision,
        index: restored.index.0,
        revision: restored.revision.0,
        compacted_revision: state.kv().compacted().0,
    })
}

/// Report about a file.
#[derive(Debug, Serialize)]
pub(super) struct EtcdInspectReport {
    file: String,
    etcd_version: Option<String>,
    #[serde(flatten)]
    summary: ImportSummary,
    bytes: u64,
    sha256: Option<String>,
    /// Content because of which a restore is refused. That of the history counts only if it is kept.
    obstacles: Vec<String>,
}

impl Report for EtcdInspectReport {
    fn facts(&self) -> Vec<Fact> {
        let summary = &self.summary;
        let mut facts = vec![
            Fact::new("file", &self.file),
            Fact::new("from", &origin(self.etcd_version.as_deref())),
            Fact::new("revision", &summary.revision),
            Fact::new("compacted", &summary.compacted_revision),
            Fact::new("keys", &summary.keys),
            Fact::new("old versions of keys", &summary.old_versions),
            Fact::new("leases", &summary.leases),
            Fact::new("users", &summary.users),
            Fact::new("roles", &summary.roles),
            Fact::new("authentication", if summary.authentication { "enabled" } else { "disabled" }),
            Fact::new("bytes of state", &summary.state_bytes),
            Fact::new("bytes", &self.bytes),
            Fact::new("sha256", self.sha256.as_deref().unwrap_or("none: a restore needs --without-hash")),
        ];
        facts.extend(self.obstacles.iter().map(|obstacle| Fact::new("prevents a restore", obstacle)));
        facts
    }
}

pub(super) fn inspect(
    path: &Path,
    file: &File,
    streams: &mut Streams<'_>,
) -> Result<EtcdInspectReport, Failure> {
    let reading = ReadOptions { history: ImportedHistory::Kept, allows_missing_hash: true };
    let EtcdSnapshot { version, file_bytes, sha256, content } = read(path, file, reading, streams)?;
    warn(content.warnings.lines(), streams)?;
    Ok(EtcdInspectReport {
        file: path.display().to_string(),
        etcd_version: version,
        summary: content.summary,
        bytes: file_bytes,
        sha256: sha256.map(hex::encode),
        obstacles: content.state.err().unwrap_or_default().lines(),
    })
}

fn read(
    path: &Path,
    file: &File,
    options: ReadOptions,
    streams: &Streams<'_>,
) -> Result<EtcdSnapshot, Failure> {
    let length = file.metadata().map_err(|error| io_failure("read", path, &error))?.len();
    let bar = ByteProgress::new(streams, length);
    let progress = |step, bytes| {
        let what = match step {
            ReadStep::Verifying => "verifying",
            ReadStep::Reading => "reading",
        };
        bar.set(what, bytes);
    };
    etcd_file::read(file, options, &progress).map_err(|error| match error {
        EtcdFileError::Io(error) if error.kind() == io::ErrorKind::NotSeekable => Failure::Other(format!(
            "{}: a snapshot of etcd can't be read from a pipe: write it to a file first",
            path.display()
        )),
        EtcdFileError::Io(error) => io_failure("read", path, &error),
        other => Failure::Other(format!("{}: {other}", path.display())),
    })
}

fn origin(version: Option<&str>) -> String {
    version.map_or_else(|| "etcd".to_owned(), |version| format!("etcd {version}"))
}

fn warn(warnings: Vec<String>, streams: &mut Streams<'_>) -> io::Result<()> {
    warnings.into_iter().try_for_each(|warning| writeln!(streams.err, "warning: {warning}"))
}
