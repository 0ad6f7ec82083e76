//! Reasons why a node can't start. The texts say what to do.

use std::{io, path::PathBuf};

use spine_storage::{checkpoint::CheckpointError, log::LogError};

use super::{founders::FoundersError, identity::Identity, old_disk::OldDisk, refusal::StartRefusal};
use crate::tls::TlsError;

/// Safe instructions for a directory that can't be started.
const SAFE_RECOVERY: &str = "if this server is the whole cluster, restore its data directory from a copy taken while it was \
                        stopped, or move the directory away and start over, which loses the data that was only here; if \
                        it is one of several servers, restore its own newest directory, or move the directory away and \
                        replace this server in the cluster by one with an empty directory: `spine join` with the peer \
                        address of a server that runs, or in a secure cluster with an invitation from \
                        `spine invite server --name NAME --replace`";

/// Reason why a node can't start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// Another process, or another node in this process, uses the data directory.
    #[error(
        "{} is in use by another process, or by another node in this process: stop it, or give this node \
         its own directory", .0.display()
    )]
    InUse(PathBuf),
    /// There are checkpoints, but the log that belongs to them is missing.
    #[error(
        "{}: there is checkpoint generation {generation}, but its log is missing; this node has lost its vote, and the \
         entries that it acknowledged after the checkpoint: {SAFE_RECOVERY}", .directory.display()
    )]
    LogGone {
        /// The data directory.
        directory: PathBuf,
        /// Generation of the checkpoint that was found.
        generation: u64,
    },
    /// The directory belongs to a member of a cluster, but its log is missing.
    #[error(
        "{}: this is the directory of {identity}, and its log is gone, and with it what this server acknowledged and \
         voted: {SAFE_RECOVERY}", .directory.display()
    )]
    LogLost {
        /// The data directory.
        directory: PathBuf,
        /// Identity of the member.
        identity: Identity,
    },
    /// There is a log, but no checkpoint that it could continue.
    #[error(
        "{}: there is a log, and no checkpoint that can be loaded ({reason}); the log alone does not hold the whole \
         state: {SAFE_RECOVERY}", .directory.display()
    )]
    NoCheckpoint {
        /// The data directory.
        directory: PathBuf,
        /// Problem with the checkpoints.
        reason: String,
    },
    /// The log and the checkpoint belong to different nodes.
    #[error(
        "{}: the log belongs to {log}, but the checkpoint belongs to {checkpoint}: files of two nodes were mixed; \
         {SAFE_RECOVERY}",
        .directory.display()
    )]
    IdentitiesDiffer {
        /// The data directory.
        directory: PathBuf,
        /// Identity in the log.
        log: String,
        /// Identity in the checkpoint.
        checkpoint: Identity,
    },
    /// The founding record and the checkpoint belong to different nodes.
    #[error(
        "{}: the founding record belongs to {record}, but the checkpoint belongs to {checkpoint}: files of two nodes \
         were mixed; {SAFE_RECOVERY}", .directory.display()
    )]
    RecordDiffers {
        /// The data directory.
        directory: PathBuf,
        /// Identity in the founding record.
        record: String,
        /// Identity in the checkpoint.
        checkpoint: Identity,
    },
    /// The cluster has several members, but this server has no port for the others.
    #[error(
        "{}: this is a member of a cluster of {members}; it needs --initial-cluster with these, or --peer-addr, so that \
         the others can reach it", .directory.display()
    )]
    NoPeerPort {
        /// The data directory.
        directory: PathBuf,
        /// The cluster's members.
        members: String,
    },
    /// A restored directory was started together with other founders, which don't have its state.
    #[error(
        "{}: this directory was restored from a snapshot, which the other servers don't have: start it alone, without \
         --initial-cluster and --join; the others come with empty directories once it runs", .0.display()
    )]
    RestoredAmongOthers(PathBuf),
    /// An interrupted restore has left the directory incomplete.
    #[error(
        "{}: restoring a snapshot into this directory was interrupted: run `spine snapshot restore` again", .0.display()
    )]
    HalfRestored(PathBuf),
    /// The list of founders is invalid.
    #[error("the list of founders {0}")]
    Founders(#[from] FoundersError),
    /// This server can't create a cluster, or take part in one.
    #[error(transparent)]
    Refused(#[from] StartRefusal),
    /// Another server remembers newer data of this one, so its disk is an old copy.
    #[error(transparent)]
    OldDisk(#[from] OldDisk),
    /// There is a gap between the checkpoint and the log. This happens if the newest checkpoint is damaged
    /// and holds a state that another server sent, because the log before such a state is purged.
    #[error(
        "{}: {passed_over}the newest checkpoint that can be loaded ends at log position {checkpoint}, and the log begins after \
         {purged}: what lies between is gone; {SAFE_RECOVERY}", .directory.display()
    )]
    Gap {
        /// The data directory.
        directory: PathBuf,
        /// Position at which the checkpoint ends.
        checkpoint: String,
        /// Last purged index. The log begins after it.
        purged: u64,
        /// Newer checkpoints, with the problem of each.
        passed_over: String,
    },
    /// This release can't apply an entry of the log. The text names the entry, the reason, and what to do.
    #[error("{0}")]
    Entry(String),
    /// The log can't be opened.
    #[error("opening the log: {0}")]
    Log(#[from] LogError),
    /// A checkpoint can't be read or written.
    #[error("opening the checkpoints: {0}")]
    Checkpoint(#[from] CheckpointError),
    /// The data directory doesn't exist and can't be created.
    #[error("can't make the data directory {}: {source}", .directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The disk failed, or a thread couldn't be started.
    #[error("{what}: {source}")]
    Io {
        /// Operation that failed.
        what: &'static str,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The certificates for TLS between servers are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Raft did not start.
    #[error("starting Raft: {0}")]
    Raft(String),
}

impl StartError {
    /// Returns true if the directory or the configured servers don't fit, so that another start won't help.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::LogGone { .. }
            | Self::LogLost { .. }
            | Self::NoCheckpoint { .. }
            | Self::IdentitiesDiffer { .. }
            | Self::RecordDiffers { .. }
            | Self::NoPeerPort { .. }
            | Self::RestoredAmongOthers(_)
            | Self::HalfRestored(_)
            | Self::Founders(_)
            | Self::Refused(_)
            | Self::OldDisk(_)
            | Self::Gap { .. }
            | Self::Entry(_) => true,
            Self::Log(error) => matches!(error, LogError::OtherEngine { .. }),
            Self::InUse(_)
            | Self::Checkpoint(_)
            | Self::Directory { .. }
            | Self::Io { .. }
            | Self::Tls(_)
            | Self::Raft(_) => false,
        }
    }

    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}
