//! Credential of a client: a token, or a file that holds one.

use std::{
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};

use crate::{
    error::{Error, Result},
    text_file,
};

/// Interval between two reads of a token file.
const READ_EVERY: Duration = Duration::from_secs(1);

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
    newest: Mutex<(MetadataValue<Ascii>, Instant)>,
}

impl Authorization {
    pub(crate) fn new(source: &TokenSource) -> Result<Self> {
        match source {
            TokenSource::Given(token) => Ok(Self::Fixed(bearer(token)?)),
            TokenSource::File(path) => {
                let newest = (bearer(&read_token_file(path)?)?, Instant::now());
                Ok(Self::File(TokenFile { path: path.clone(), newest: Mutex::new(newest) }))
            }
        }
    }

    /// Present value.
    pub(crate) fn value(&self) -> MetadataValue<Ascii> {
        match self {
            Self::Fixed(value) => value.clone(),
            Self::File(file) => file.value(),
        }
    }
}

impl TokenFile {
    /// Present token. While the file can't be read, or is being written, the last one is used.
    fn value(&self) -> MetadataValue<Ascii> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        if newest.1.elapsed() >= READ_EVERY {
            newest.1 = Instant::now();
            let token = read_token_file(&self.path).ok().filter(|token| !token.is_empty());
            if let Some(value) = token.and_then(|token| bearer(&token).ok()) {
                newest.0 = value;
            }
        }
        newest.0.clone()
    }
}

/// Reads the token in a file. A byte-order mark, blanks and line ends around it are ignored. An empty file
/// is no error, because another program may fill it later.
///
/// # Errors
/// [`Error::Config`] if the file can't be read, or is no text in UTF-8.
pub fn read_token_file(path: &Path) -> Result<String> {
    let file = path.display();
    let text = text_file::read(path)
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
    use crate::limits;

    #[test]
    fn a_token_file_has_a_size_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut token = "a".repeat(usize::try_from(limits::TEXT_FILE_BYTES_MAX).unwrap());
        fs::write(&file, &token).unwrap();
        assert!(read_token_file(file.path()).is_ok());
        token.push('a');
        fs::write(&file, &token).unwrap();
        assert!(read_token_file(file.path()).unwrap_err().to_string().contains("larger than 1024 KiB"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_replaced_token_file_is_read_again() {
        let file = std::env::temp_dir().join(format!("spine-token-{}", std::process::id()));
        fs::write(&file, "").unwrap();
        let authorization = Authorization::new(&TokenSource::File(file.clone())).unwrap();
        fs::write(&file, "first\n").unwrap();
        tokio::time::advance(READ_EVERY).await;
        assert_eq!(authorization.value(), "Bearer first");
        fs::write(&file, "second\n").unwrap();
        tokio::time::advance(READ_EVERY).await;
        assert_eq!(authorization.value(), "Bearer second");
        fs::write(&file, "").unwrap();
        tokio::time::advance(READ_EVERY).await;
        assert_eq!(authorization.value(), "Bearer second", "it is being written");
        fs::remove_file(&file).unwrap();
        assert!(matches!(Authorization::new(&TokenSource::File(file)), Err(Error::Config(_))));
    }
}
