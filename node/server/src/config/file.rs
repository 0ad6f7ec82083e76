//! The file of `--config`.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
    sync::Arc,
};

use parking_lot::Mutex;
use spine_file::limits::DOCUMENT_BYTES_MAX;

use super::{ConfigError, Options, at_home};
use crate::unquoted::toml_error;

/// Text of a pipe, or the reason why it has none.
type PipeText = Result<String, Arc<io::Error>>;

/// Pipes that this process has read, by device and inode. The file is read several times at a start, and again at each
/// reload. A second read of a pipe such as `<(envsubst < spine.toml)` returns no text, which is a valid configuration.
static PIPES: Mutex<BTreeMap<(u64, u64), PipeText>> = Mutex::new(BTreeMap::new());

/// True if the path of `--config` names a pipe, which can't be shared with another process.
pub fn is_pipe(path: &Path) -> bool {
    fs::metadata(at_home(path)).is_ok_and(|found| found.file_type().is_fifo())
}

pub(super) fn read(path: &Path) -> Result<Options, ConfigError> {
    let text = read_text(path).map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
    toml::from_str(&text).map_err(|problem| ConfigError::File {
        path: path.to_owned(),
        problem: Box::new(toml_error(&text, &problem)),
    })
}

fn read_text(path: &Path) -> io::Result<String> {
    let found = fs::metadata(path)?;
    if !found.file_type().is_fifo() {
        return spine_file::read_text(path, DOCUMENT_BYTES_MAX);
    }
    let mut pipes = PIPES.lock();
    let text = pipes
        .entry((found.dev(), found.ino()))
        .or_insert_with(|| Ok(spine_file::read_text(path, DOCUMENT_BYTES_MAX)?));
    text.clone().map_err(|error| io::Error::new(error.kind(), error))
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::fd::AsRawFd};

    use super::*;

    /// Reads a pipe twice, and returns the name that it sets, or the error.
    fn read_twice(content: &[u8]) -> [String; 2] {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(content).unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        [(); 2].map(|()| match read(path.as_ref()) {
            Ok(options) => options.name.unwrap_or_default(),
            Err(error) => error.to_string(),
        })
    }

    #[test]
    fn each_pipe_keeps_its_text_or_its_error() {
        assert_eq!(read_twice(b"name = 'a'"), ["a", "a"]);
        assert_eq!(read_twice(b"name = 'b'"), ["b", "b"]);
        let errors = read_twice(b"name = '\xff'");
        assert!(errors.iter().all(|error| error.contains("UTF-8")), "{errors:?}");
    }
}
