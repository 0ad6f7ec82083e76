//! Credential of a client: a token, or a file that holds one.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tonic::metadata::{Ascii, MetadataValue};

use crate::{
    error::{Error, Result},
    runtime,
};

/// Interval between two reads of a token file.
const READ_EVERY: Duration = Duration::from_secs(1);
/// Time for which calls wait for a read. The file system may hang, and the last token is most likely still valid.
const READ_WITHIN: Duration = Duration::from_millis(500);

/// Origin of a client's token.
#[derive(Clone)]
pub(crate) enum TokenSource {
    /// The token itself.
    Given(String),
    /// File with the token. It may be replaced while the client runs.
    File(PathBuf),
}

/// Value of the metadata `authorization` that a client sends.
pub(crate) enum Authorization {
    Fixed(MetadataValue<Ascii>),
    File(TokenFile),
}

/// File with a token, which is read again once a second while the client makes calls.
pub(crate) struct TokenFile {
    path: PathBuf,
    newest: watch::Sender<NewestToken>,
}

struct NewestToken {
    value: MetadataValue<Ascii>,
    /// Start of the last read.
    read_at: Instant,
    is_reading: bool,
}

impl Authorization {
    pub(crate) fn new(source: &TokenSource) -> Result<Self> {
        match source {
            TokenSource::Given(token) => Ok(Self::Fixed(bearer(token)?)),
            TokenSource::File(path) => {
                let value = bearer(&read_token_file(path)?)?;
                let newest = NewestToken { value, read_at: Instant::now(), is_reading: false };
                Ok(Self::File(TokenFile { path: path.clone(), newest: watch::Sender::new(newest) }))
            }
        }
    }

    /// Present value, for an attempt that ends at `end`.
    pub(crate) async fn value(&self, end: Instant) -> MetadataValue<Ascii> {
        match self {
            Self::Fixed(value) => value.clone(),
            Self::File(file) => file.value(end).await,
        }
    }
}

impl TokenFile {
    /// Present token. While the file can't be read, or is being written, the last one is used.
    async fn value(&self, end: Instant) -> MetadataValue<Ascii> {
        let now = Instant::now();
        let (mut starts, mut reading_since) = (false, None);
        self.newest.send_if_modified(|newest| {
            starts = !newest.is_reading && now >= newest.read_at + READ_EVERY;
            if starts {
                (newest.read_at, newest.is_reading) = (now, true);
            }
            reading_since = newest.is_reading.then_some(newest.read_at);
            false
        });
        if starts {
            self.read_in_background();
        }
        if let Some(since) = reading_since {
            // The attempt needs a part of its time for the server.
            let until = (since + READ_WITHIN).min(now + end.saturating_duration_since(now) / 2);
            let _ = timeout_at(until, self.newest.subscribe().wait_for(|newest| !newest.is_reading)).await;
        }
        self.newest.borrow().value.clone()
    }

    fn read_in_background(&self) {
        let (path, newest) = (self.path.clone(), self.newest.clone());
        let read = move || {
            let value = usable_token(&path);
            newest.send_modify(|newest| {
                newest.is_reading = false;
                if let Some(value) = value {
                    newest.value = value;
                }
            });
        };
        match runtime::background() {
            Ok(background) => drop(background.spawn_blocking(read)),
            Err(_) => read(),
        }
    }
}

fn usable_token(path: &Path) -> Option<MetadataValue<Ascii>> {
    bearer(&read_token_file(path).ok().filter(|token| !token.is_empty())?).ok()
}

/// Reads the token in a file. A byte-order mark, blanks and line ends around it are ignored. An empty file
/// is no error, because another program may fill it later.
///
/// # Errors
/// [`Error::Config`] if the file can't be read, or is no text in UTF-8.
pub fn read_token_file(path: &Path) -> Result<String> {
    let file = path.display();
    let text = spine_file::read_text(path, SMALL_FILE_BYTES_MAX)
        .map_err(|error| Error::Config(format!("can't read the token file {file}: {error}")))?;
    Ok(text.trim().to_owned())
}

fn bearer(token: &str) -> Result<MetadataValue<Ascii>> {
    let mut value = MetadataValue::try_from(format!("Bearer {token}"))
        .map_err(|_| Error::Config("the token contains characters that gRPC metadata can't have".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_token_file_has_a_size_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut token = "a".repeat(usize::try_from(SMALL_FILE_BYTES_MAX).unwrap());
        fs::write(&file, &token).unwrap();
        assert!(read_token_file(file.path()).is_ok());
        token.push('a');
        fs::write(&file, &token).unwrap();
        assert!(read_token_file(file.path()).unwrap_err().to_string().contains("limit of 1 MiB"));
    }

    /// Value for the first call after the interval between two reads.
    async fn next_value(authorization: &Authorization, within: Duration) -> MetadataValue<Ascii> {
        tokio::time::pause();
        tokio::time::advance(READ_EVERY).await;
        tokio::time::resume();
        authorization.value(Instant::now() + within).await
    }

    #[tokio::test]
    async fn a_replaced_token_file_is_read_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let source = TokenSource::File(file.path().into());
        let authorization = Authorization::new(&source).unwrap();
        let Authorization::File(TokenFile { newest, .. }) = &authorization else { unreachable!() };
        // An empty file is being written.
        for (content, value) in
            [("first\n", "Bearer first"), ("second\n", "Bearer second"), ("", "Bearer second")]
        {
            fs::write(&file, content).unwrap();
            let (began, used) = (std::time::Instant::now(), next_value(&authorization, READ_EVERY * 9).await);
            assert!(used == value || began.elapsed() >= READ_WITHIN, "{content:?}");
            assert_eq!(newest.subscribe().wait_for(|newest| !newest.is_reading).await.unwrap().value, value);
        }
        drop(file);
        assert!(matches!(Authorization::new(&source), Err(Error::Config(_))));
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_token_file_that_hangs_holds_no_call() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        fs::write(&file, "first").unwrap();
        let authorization = Authorization::new(&TokenSource::File(file.clone())).unwrap();
        fs::remove_file(&file).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(&file).status().unwrap().success());
        for within in [Duration::from_millis(20), Duration::from_hours(1)] {
            assert_eq!(next_value(&authorization, within).await, "Bearer first");
        }
        // Ends the read.
        fs::write(&file, "second").unwrap();
    }
}
