//! `spine governance init`: makes the keys with which grants are signed.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use spine_grant::{KeyFileError, PUBLIC_KEY_FILE, SIGNING_KEY_FILE, SigningKey};

use crate::{
    Format, Streams,
    exit::Failure,
    print::{self, Row},
};

/// Options of `spine governance init`.
#[derive(Args, Debug)]
pub(super) struct Init {
    /// Directory for the files. root.key gets the mode 0600
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

impl Init {
    /// Makes a key pair. Asks no server.
    pub(super) fn run(self, streams: &mut Streams<'_>, output: Format) -> Result<(), Failure> {
        let key = SigningKey::generate();
        key.write(&self.out).map_err(failed)?;
        let file = |name| self.out.join(name).display().to_string();
        let files = [
            KeyFileRow {
                file: file(SIGNING_KEY_FILE),
                content: "signing key: issues grants; keep it away from the servers".to_owned(),
            },
            KeyFileRow {
                file: file(PUBLIC_KEY_FILE),
                content: format!("public key {}: verifies grants", key.public().id()),
            },
        ];
        Ok(print::rows(streams, output, &files)?)
    }
}

/// Converts an error with a key's file.
#[expect(clippy::needless_pass_by_value, reason = "as `map_err` passes it")]
pub(crate) fn failed(error: KeyFileError) -> Failure {
    match error {
        KeyFileError::Exists { .. } | KeyFileError::Accessible { .. } => {
            Failure::GuardFailed(error.to_string())
        }
        KeyFileError::Unreadable { .. }
        | KeyFileError::Malformed { .. }
        | KeyFileError::Unwritable { .. } => Failure::Other(error.to_string()),
    }
}

/// File of a key.
#[derive(Serialize)]
struct KeyFileRow {
    file: String,
    content: String,
}

impl Row for KeyFileRow {
    const HEADER: &'static [&'static str] = &["FILE", "CONTENT"];

    fn cells(&self) -> Vec<String> {
        vec![self.file.clone(), self.content.clone()]
    }
}
