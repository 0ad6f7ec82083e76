//! Small files that are replaced atomically, such as the boot number, the founding record, and the remembered
//! state of the peers.
//!
//! A new version is written to a temporary file, flushed, and renamed over the old one. So a crash leaves
//! either the old or the new version, never a part of one. A file that can't be read is therefore damaged.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};

use crate::files::{Files, Open};

/// Maximum length of the content in bytes.
const CONTENT_BYTES_MAX: usize = 1 << 20;
/// First bytes of each file.
const MAGIC: &[u8; 8] = b"spineNT1";
/// Length of the magic bytes and the content length before the content, in bytes.
const HEAD_BYTES: usize = 12;
/// Length of the CRC-32C at the end, in bytes. It covers everything before it.
const SUM_BYTES: usize = 4;

/// Small file with a checksum that is replaced atomically.
#[derive(Clone, Debug)]
pub struct AtomicFile {
    files: Arc<dyn Files>,
    directory: PathBuf,
    name: &'static str,
}

impl AtomicFile {
    /// Creates access to the file `name`, which may not exist yet.
    pub fn new(files: Arc<dyn Files>, directory: &Path, name: &'static str) -> Self {
        Self { files, directory: directory.to_owned(), name }
    }

    /// Path of the file.
    pub fn path(&self) -> PathBuf {
        self.directory.join(self.name)
    }

    /// Reads the content. `None` if there is no file.
    pub fn read(&self) -> io::Result<Option<Bytes>> {
        let names = self.files.list(&self.directory)?;
        if !names.iter().any(|name| name == self.name) {
            return Ok(None);
        }
        let file = self.files.open(&self.path(), Open::Existing)?;
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        if length > HEAD_BYTES + CONTENT_BYTES_MAX + SUM_BYTES {
            return Err(self.damaged());
        }
        let mut bytes = vec![0; length];
        let there = file.read_at(&mut bytes, 0)?;
        bytes.truncate(there);
        content(bytes.into()).map(Some).ok_or_else(|| self.damaged())
    }

    /// Replaces the content. Durable on return.
    pub fn write(&self, content: &[u8]) -> io::Result<()> {
        let length = u32::try_from(content.len()).ok().filter(|_| content.len() <= CONTENT_BYTES_MAX);
        let length = length.ok_or_else(|| {
            let text = format!("{} can't hold {} bytes", self.name, content.len());
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })?;
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + content.len() + SUM_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(length);
        bytes.put_slice(content);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        replace(&*self.files, &self.directory, self.name, &bytes)
    }

    /// Removes the file, if there is one. Durable on return.
    pub fn remove(&self) -> io::Result<()> {
        if self.files.list(&self.directory)?.iter().all(|name| name != self.name) {
            return Ok(());
        }
        self.files.remove(&self.path())?;
        self.files.sync_dir(&self.directory)
    }

    /// Error for a file that can't be decoded.
    pub fn damaged(&self) -> io::Error {
        let text = format!("{} is damaged", self.path().display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

fn content(mut bytes: Bytes) -> Option<Bytes> {
    let body = bytes.len().checked_sub(HEAD_BYTES + SUM_BYTES)?;
    let sum = bytes.split_off(HEAD_BYTES + body);
    let sound = bytes.starts_with(MAGIC)
        && bytes[MAGIC.len()..HEAD_BYTES] == u32::try_from(body).ok()?.to_le_bytes()
        && sum[..] == crc32c::crc32c(&bytes).to_le_bytes();
    sound.then(|| bytes.split_off(HEAD_BYTES))
}

/// Replaces the file `name` in `directory` atomically. Durable on return.
pub fn replace(files: &dyn Files, directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let draft_name = format!("{name}.new");
    let draft = directory.join(&draft_name);
    if files.list(directory)?.contains(&draft_name) {
        // A crash before the rename has left it.
        files.remove(&draft)?;
    }
    let file = files.open(&draft, Open::New)?;
    file.write_at(bytes, 0)?;
    file.sync_data()?;
    files.rename(&draft, &directory.join(name))?;
    files.sync_dir(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::OsFiles;

    #[test]
    fn the_last_written_content_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let file = AtomicFile::new(Arc::new(OsFiles), directory.path(), "note");
        assert_eq!(file.read().unwrap(), None);
        for content in [&b"first"[..], b"", b"a longer one than before"] {
            file.write(content).unwrap();
            assert_eq!(file.read().unwrap().as_deref(), Some(content));
        }
        // A crash before the rename leaves a temporary file.
        OsFiles.open(&directory.path().join("note.new"), Open::New).unwrap();
        file.write(b"after").unwrap();
        assert_eq!(file.read().unwrap().as_deref(), Some(&b"after"[..]));
        assert!(file.write(&vec![0; CONTENT_BYTES_MAX + 1]).is_err());
    }

    #[test]
    fn every_flipped_or_missing_byte_is_damage() {
        let directory = tempfile::tempdir().unwrap();
        let file = AtomicFile::new(Arc::new(OsFiles), directory.path(), "note");
        file.write(b"content").unwrap();
        let good = std::fs::read(file.path()).unwrap();
        for place in 0..good.len() {
            let mut bad = good.clone();
            bad[place] ^= 1;
            std::fs::write(file.path(), &bad).unwrap();
            assert_eq!(file.read().unwrap_err().kind(), io::ErrorKind::InvalidData, "{place}");
            std::fs::write(file.path(), &good[..place]).unwrap();
            assert_eq!(file.read().unwrap_err().kind(), io::ErrorKind::InvalidData, "{place}");
        }
    }
}
