//! Exports of one side's keys, and of late writes, in the format of `consul kv export`.

use std::{
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use serde::Serialize;
use spine_core::{Key, mirror::Side};
use tokio::{
    fs::{File, OpenOptions},
    io::AsyncWriteExt,
    sync::Mutex,
};

use super::{Entry, Keys, rule_name};
use crate::{Error, Result, http::to_base64, pair};

/// Size at which a new file for late writes begins. The one before it stays, and older ones of this process go.
const LATE_FILE_BYTES: u64 = 64 << 20;

/// Place for exports.
#[async_trait]
pub(crate) trait Exports: Send + Sync {
    /// Writes one side's keys under a root durably to a new file, and returns its path.
    async fn write(&self, side: Side, root: &Key, keys: &Keys) -> Result<PathBuf>;

    /// Appends keys of the old registry durably to the file of late writes, as one line. Returns its path.
    async fn append_late_writes(&self, keys: &Keys) -> Result<PathBuf>;
}

/// Directory for exports.
pub(crate) struct ExportDirectory {
    /// `None`: the current one, or the temporary one if that can't be written.
    chosen: Option<PathBuf>,
    late: Mutex<LateFiles>,
}

/// Files of late writes that this process has written.
#[derive(Default)]
struct LateFiles {
    open: Option<ExportFile>,
    full: Option<PathBuf>,
}

/// File that only its owner may read, because values may be secrets.
struct ExportFile {
    file: File,
    path: PathBuf,
}

#[derive(Serialize)]
struct ExportedKey {
    key: String,
    /// Exact name of one of etcd's keys that isn't text.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    flags: u64,
    value: String,
}

impl ExportDirectory {
    pub(crate) fn new(chosen: Option<PathBuf>) -> Self {
        Self { chosen, late: Mutex::default() }
    }

    /// Writes a new file, which is named `NAME-NUMBER.EXTENSION`.
    async fn create(&self, side: Side, name: &str, extension: &str, text: &[u8]) -> Result<ExportFile> {
        let mut directory = self.chosen.clone().unwrap_or_else(|| ".".into());
        let mut written = ExportFile::create(&directory, name, extension, text).await;
        if written.is_err() && self.chosen.is_none() {
            directory = std::env::temp_dir();
            written = ExportFile::create(&directory, name, extension, text).await;
        }
        written.map_err(|error| {
            Error::Conflict(format!(
                "can't export {}'s keys to {}: {error}; start the mirror with another --export-dir",
                pair::name(side),
                directory.display()
            ))
        })
    }
}

#[async_trait]
impl Exports for ExportDirectory {
    async fn write(&self, side: Side, root: &Key, keys: &Keys) -> Result<PathBuf> {
        let origin = if side == Side::Spine { "-from-spine" } else { "" };
        let name = format!("{}{origin}-export", rule_name(&root[..root.len().min(80)]));
        let text = serde_json::to_vec_pretty(&exported(keys)).expect("texts and numbers are JSON");
        Ok(self.create(side, &name, "json", &text).await?.path)
    }

    async fn append_late_writes(&self, keys: &Keys) -> Result<PathBuf> {
        let mut line = serde_json::to_vec(&exported(keys)).expect("texts and numbers are JSON");
        line.push(b'\n');
        let mut late = self.late.lock().await;
        let mut full = None;
        // A file that was deleted, or may end with a part of a line, is given up.
        if let Some(mut open) = late.open.take()
            && let Ok(metadata) = open.file.metadata().await
            && metadata.nlink() > 0
        {
            if metadata.len() >= LATE_FILE_BYTES {
                full = Some(open.path);
            } else if open.append(&line).await.is_ok() {
                return Ok(late.open.insert(open).path.clone());
            }
        }
        if let Some(older) = full.and_then(|full| late.full.replace(full)) {
            // The operator may have removed it.
            let _ = tokio::fs::remove_file(older).await;
        }
        let new = self.create(Side::Old, "spine-mirror-late-writes", "jsonl", &line).await?;
        // The operator has removed the full file if its name was free.
        late.full.take_if(|full| *full == new.path);
        Ok(late.open.insert(new).path.clone())
    }
}

/// All keys but the locked and leased ones, whose values the mirror doesn't keep.
fn exported(keys: &Keys) -> Vec<ExportedKey> {
    let exported = keys.iter().filter_map(|(key, entry)| match entry {
        Entry::Held => None,
        Entry::Plain(content) => Some(ExportedKey {
            key: String::from_utf8_lossy(key).into(),
            key_base64: str::from_utf8(key).is_err().then(|| to_base64(key)),
            flags: content.flags,
            value: to_base64(&content.value),
        }),
    });
    exported.collect()
}

impl ExportFile {
    /// Writes a file with the first free number.
    async fn create(directory: &Path, name: &str, extension: &str, text: &[u8]) -> io::Result<Self> {
        let mut number = 0_u64;
        let mut new = loop {
            number += 1;
            let path = std::path::absolute(directory.join(format!("{name}-{number}.{extension}")))?;
            match OpenOptions::new().append(true).create_new(true).mode(0o600).open(&path).await {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                opened => break Self { file: opened?, path },
            }
        };
        let written = async {
            new.append(text).await?;
            File::open(directory).await?.sync_all().await
        };
        if let Err(error) = written.await {
            // A part must not pass for an export.
            let _ = tokio::fs::remove_file(&new.path).await;
            return Err(error);
        }
        Ok(new)
    }

    async fn append(&mut self, text: &[u8]) -> io::Result<()> {
        self.file.write_all(text).await?;
        self.file.flush().await?;
        self.file.sync_all().await
    }
}
