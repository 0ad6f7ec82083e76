//! Engine and sizes of a log.

use std::{fmt, str::FromStr, time::Duration};

/// Storage engine of a log. A data directory keeps the engine that it was created with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogEngine {
    /// Pre-zeroed segment files: [`segment`](crate::segment).
    #[default]
    Segment,
    /// Database of sled: [`sled_log`](crate::sled_log).
    Sled,
}

impl fmt::Display for LogEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Segment => "segment",
            Self::Sled => "sled",
        })
    }
}

/// Error for a text that isn't the name of an engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no log engine: segment or sled is wanted")]
pub struct UnknownEngine(String);

impl FromStr for LogEngine {
    type Err = UnknownEngine;

    fn from_str(text: &str) -> Result<Self, UnknownEngine> {
        match text {
            "segment" => Ok(Self::Segment),
            "sled" => Ok(Self::Sled),
            _ => Err(UnknownEngine(text.to_owned())),
        }
    }
}

/// Options of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Storage engine. Code that opens a log with a specific engine ignores it.
    pub engine: LogEngine,
    /// Length of a segment file in bytes: a multiple of 4 KiB, from 64 KiB to 1 GiB. Default: 64 MiB. So new
    /// segments are rare, and filling one with zeros takes well below a second. The sled engine has no
    /// segment files. It only derives the maximum length of an entry from this value.
    pub segment_bytes: u64,
    /// Number of old segments that are kept as spare files for new ones. A log that has more segments than
    /// that keeps as many spares as it has segments, because it needs them until its next purge. With 0, there
    /// are no spares.
    pub spares: usize,
    /// Limit of the payload bytes that are kept in memory for reads. Default: 32 MiB. Committed entries are
    /// dropped from 1 MiB on. Entries that aren't flushed are kept even beyond the limit.
    pub tail_bytes: usize,
    /// Limit of the bytes in the queue. Default: 32 MiB, far more than one flush takes.
    pub queue_bytes: usize,
    /// Maximum bytes of one group of writes. Default: 4 MiB, so that a flush stays short for those who wait
    /// for it. At most a quarter of a segment, and at most 1 MiB in sled.
    pub group_bytes: usize,
    /// Idle time after which the last group is confirmed.
    pub confirm_after: Duration,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            engine: LogEngine::default(),
            segment_bytes: 64 * 1024 * 1024,
            spares: 2,
            tail_bytes: 32 * 1024 * 1024,
            queue_bytes: 32 * 1024 * 1024,
            group_bytes: 4 * 1024 * 1024,
            confirm_after: Duration::from_millis(50),
        }
    }
}

impl LogOptions {
    /// Maximum length of an entry's payload in bytes. It is a quarter of a segment, so that no segment is
    /// left half empty because of one entry.
    pub fn payload_bytes_max(&self) -> usize {
        self.segment_quarter() - 1024
    }

    pub(crate) fn segment_quarter(&self) -> usize {
        usize::try_from(self.segment_bytes / 4).unwrap_or(usize::MAX)
    }
}
