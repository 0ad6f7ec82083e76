//! Export of one side's keys, in the format of `consul kv export`.

use std::{
    io,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use serde::Serialize;
use spine_core::{Key, mirror::Side};
use tokio::{
    fs::{File, OpenOptions},
    io::AsyncWriteExt,
};

use super::{Entry, Keys, rule_name};
use crate::{Error, Result, http::to_base64, pair};

/// Place for exports.
#[async_trait]
pub(crate) trait Exports: Send + Sync {
    /// Writes one side's keys under a root durably to a new file, and returns its path.
    async fn write(&self, side: Side, root: &Key, keys: &Keys) -> Result<PathBuf>;
}

/// Directory that the operator has chosen. `None`: the current one, or the temporary one if that can't be
/// written.
pub(crate) struct ExportDirectory(pub(crate) Option<PathBuf>);

#[derive(Serialize)]
struct ExportedKey {
    key: String,
    /// Exact name of one of etcd's keys that isn't text.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    flags: u64,
    value: String,
}

#[async_trait]
impl Exports for ExportDirectory {
    async fn write(&self, side: Side, root: &Key, keys: &Keys) -> Result<PathBuf> {
        let mut name = rule_name(&root[..root.len().min(80)]);
        if side == Side::Spine {
            name.push_str("-from-spine");
        }
        let text = encode(keys);
        let mut directory = self.0.clone().unwrap_or_else(|| ".".into());
        let mut written = write_new(&directory, &name, &text).await;
        if written.is_err() && self.0.is_none() {
            directory = std::env::temp_dir();
            written = write_new(&directory, &name, &text).await;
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

/// Encodes all keys but the locked and leased ones, whose values the mirror doesn't keep.
fn encode(keys: &Keys) -> Vec<u8> {
    let exported = keys.iter().filter_map(|(key, entry)| match entry {
        Entry::Held => None,
        Entry::Plain(content) => Some(ExportedKey {
            key: String::from_utf8_lossy(key).into(),
            key_base64: str::from_utf8(key).is_err().then(|| to_base64(key)),
            flags: content.flags,
            value: to_base64(&content.value),
        }),
    });
    serde_json::to_vec_pretty(&exported.collect::<Vec<_>>()).expect("texts and numbers are JSON")
}

/// Writes a file with the first free number. Only its owner may read it, because values may be secrets.
async fn write_new(directory: &Path, name: &str, text: &[u8]) -> io::Result<PathBuf> {
    let mut number = 0_u64;
    let (path, mut file) = loop {
        number += 1;
        let path = std::path::absolute(directory.join(format!("{name}-export-{number}.json")))?;
        match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).await {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            opened => break (path, opened?),
        }
    };
    let written = async {
        file.write_all(text).await?;
        file.flush().await?;
        file.sync_all().await?;
        File::open(directory).await?.sync_all().await
    };
    if let Err(error) = written.await {
        // A part must not pass for an export.
        let _ = tokio::fs::remove_file(&path).await;
        return Err(error);
    }
    Ok(path)
}
