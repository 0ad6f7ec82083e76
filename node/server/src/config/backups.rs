//! Options of the scheduled backups.

use std::{fmt, path::PathBuf, str::FromStr, time::Duration};

use serde::Deserialize;

use super::{ConfigError, Malformed, Options, Span, at_home, invalid};

/// Shortest interval. With a shorter one, the server would write backups all the time.
const INTERVAL_MIN: Duration = Duration::from_mins(1);
const INTERVAL_DEFAULT: Duration = Duration::from_hours(1);
/// Two days of hourly backups.
const KEEP_DEFAULT: usize = 48;
/// The same in the data directory, where space is scarcer.
const LOCAL_KEEP_DEFAULT: usize = 6;
/// Folder of the data directory for the backups of a server without a destination.
pub(crate) const LOCAL_BACKUPS: &str = "backups";

/// Scheduled backups of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backups {
    /// Destination.
    pub to: BackupTo,
    /// Interval between two backups.
    pub every: Duration,
    /// Number of backups to keep.
    pub keep: usize,
    /// True if no destination was given. Each server then writes into its own data directory. Otherwise only the
    /// leader writes.
    pub is_local: bool,
}

/// Destination of backups.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum BackupTo {
    /// A directory.
    Directory(PathBuf),
    /// An S3 bucket.
    Bucket {
        /// Name of the bucket.
        bucket: String,
        /// Prefix of the backups' names, without the `/` after it. May be empty.
        prefix: String,
    },
}

impl fmt::Display for BackupTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

impl FromStr for BackupTo {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = || Malformed::new(text, "a directory, or s3://BUCKET/PREFIX");
        match text.split_once("://") {
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
                if bucket.is_empty() || !bucket.chars().all(plain) {
                    return Err(malformed());
                }
                Ok(Self::Bucket { bucket: bucket.to_owned(), prefix: prefix.trim_matches('/').to_owned() })
            }
            None if !text.is_empty() => Ok(Self::Directory(text.into())),
            _ => Err(malformed()),
        }
    }
}

impl TryFrom<String> for BackupTo {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        text.parse()
    }
}

impl Backups {
    /// A server with an identity has backups by default.
    pub(super) fn resolve(options: &Options, has_identity: bool) -> Result<Option<Self>, ConfigError> {
        let to = match (&options.backup_to, options.data_dir.as_ref().filter(|_| has_identity)) {
            (Some(BackupTo::Directory(path)), _) => BackupTo::Directory(at_home(path)),
            (Some(bucket @ BackupTo::Bucket { .. }), _) => bucket.clone(),
            (None, Some(data_dir)) => BackupTo::Directory(data_dir.join(LOCAL_BACKUPS)),
            (None, None) => {
                let every = options.backup_every.map(|_| "--backup-every");
                let given = every.or(options.backup_keep.filter(|keep| *keep > 0).map(|_| "--backup-keep"));
                return given.map_or(Ok(None), |option| {
                    Err(invalid(option, "--backup-to must say where backups are written to"))
                });
            }
        };
        let every = options.backup_every.map_or(INTERVAL_DEFAULT, |Span(every)| every);
        if every < INTERVAL_MIN {
            return Err(invalid("--backup-every", format!("{every:?} is too short; the least is 1m")));
        }
        let is_local = options.backup_to.is_none();
        match options.backup_keep.unwrap_or(if is_local { LOCAL_KEEP_DEFAULT } else { KEEP_DEFAULT }) {
            0 if is_local => Ok(None),
            0 => Err(invalid("--backup-keep", "at least one is kept")),
            keep => Ok(Some(Self { to, every, keep, is_local })),
        }
    }
}
