//! Files that people write for the commands, and files that get a secret.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use spine_identity::PrivateDraft;
use spine_registry::limits::BODY_BYTES_MAX;

use crate::{Streams, exit::Failure};

/// Reads a text in UTF-8 or UTF-16, without its byte order mark. `-` is the standard input.
pub(super) fn read_text(path: &Path, streams: &mut Streams<'_>) -> Result<String, Failure> {
    let bytes_max = BODY_BYTES_MAX as u64;
    let text = if path == Path::new("-") {
        spine_file::decode(&read_input(streams, bytes_max)?)
    } else {
        spine_file::read_text(path, bytes_max)
    };
    text.map_err(|error| Failure::Other(format!("can't read {}: {error}", path.display())))
}

/// Reads the standard input to its end.
pub(crate) fn read_input(streams: &mut Streams<'_>, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    spine_file::read_from(&mut *streams.input, bytes_max)
        .map_err(|error| Failure::Other(format!("can't read the standard input: {error}")))
}

/// Text of an argument, or of the file that it names as `@FILE` or `-`.
pub(super) fn text_or_file(argument: String, streams: &mut Streams<'_>) -> Result<String, Failure> {
    match argument.strip_prefix('@').or((argument == "-").then_some("-")) {
        Some(path) => read_text(Path::new(path), streams),
        None => Ok(argument),
    }
}

/// File that only its owner can read. It is opened before the secret is made, so that a wrong path doesn't
/// lose one. An existing file is replaced as a whole, so that a program that reads it again never sees a part.
pub(crate) struct SecretFile {
    path: PathBuf,
    draft: PrivateDraft,
}

impl SecretFile {
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(unwritable(path, &io::Error::other("it exists, and is no ordinary file")));
        }
        Self::replacing(path)
    }

    /// Like [`open`](Self::open), but it also replaces a link.
    pub(crate) fn replacing(path: &Path) -> Result<Self, Failure> {
        // The library's error would name the temporary file.
        let reason = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::other("its directory doesn't exist"),
            kind => kind.into(),
        };
        let draft = PrivateDraft::open(path).map_err(|error| unwritable(path, &reason(error)))?;
        Ok(Self { path: path.to_owned(), draft })
    }

    pub(crate) fn write(self, secret: &str) -> Result<(), Failure> {
        self.draft.commit(format!("{secret}\n").as_bytes()).map_err(|error| unwritable(&self.path, &error))
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::Usage(format!("can't write {}: {error}", path.display()))
}
