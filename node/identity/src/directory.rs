//! Files of one identity. Only their owner may read them, and each is replaced as a whole.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_grant::SigningKey;

use crate::{Enrolled, Error, IdentityKey, random, trimmed, wrapping::WrappingKey, write_private};

/// Directory with the identity of a server, a host or an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityDirectory(PathBuf);

impl IdentityDirectory {
    /// Names a directory. It is created with its first file.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Names the directory `identity` in the data directory of a server or an agent.
    pub fn within(data_dir: &Path) -> Self {
        Self(data_dir.join("identity"))
    }

    /// Path of the directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// File with the private key.
    pub fn key_file(&self) -> PathBuf {
        self.0.join("key.pem")
    }

    /// File with the certificate and its chain. Operators have none.
    pub fn certificate_file(&self) -> PathBuf {
        self.0.join("certificate.pem")
    }

    /// File with the CAs to trust.
    pub fn ca_file(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    /// File with the secret of the token.
    pub fn token_file(&self) -> PathBuf {
        self.0.join("token")
    }

    /// File with the key with which an operator signs grants.
    pub fn signing_key_file(&self) -> PathBuf {
        self.0.join("authority.key")
    }

    /// Reads what a host or an operator knows of its cluster. `None` if it hasn't joined one.
    ///
    /// # Errors
    /// The file can't be read, or is damaged.
    pub fn enrolled(&self) -> Result<Option<Enrolled>, Error> {
        self.read(&self.cluster_file(), |text| serde_json::from_str(text).ok())
    }

    pub(crate) fn set_enrolled(&self, enrolled: &Enrolled) -> Result<(), Error> {
        let text = serde_json::to_string_pretty(enrolled).expect("texts have a JSON form");
        write_private(&self.cluster_file(), text.as_bytes())
    }

    /// Reads the private key, or creates it.
    ///
    /// # Errors
    /// Its file can't be used, or is damaged.
    pub fn key(&self) -> Result<IdentityKey, Error> {
        self.read_or_create(&self.key_file(), IdentityKey::from_pem, || Ok(IdentityKey::generate()?.to_pem()))
    }

    /// Reads the secret of the token, or creates it. It has the form of Consul's.
    ///
    /// # Errors
    /// Its file can't be used, or is damaged.
    pub fn token(&self) -> Result<String, Error> {
        // The cluster records whichever token an identity shows, and the rest of a cut one could be guessed.
        let parse =
            |text: &str| Some(trimmed(text).to_owned()).filter(|it| uuid::Uuid::try_parse(it).is_ok());
        let create = || Ok(format!("{}\n", uuid::Builder::from_random_bytes(random()).into_uuid()));
        self.read_or_create(&self.token_file(), parse, create)
    }

    /// Reads the key for which a server's sealing keys are wrapped, or creates it.
    ///
    /// # Errors
    /// Its file can't be used, or is damaged.
    pub fn wrapping_key(&self) -> Result<WrappingKey, Error> {
        let parse =
            |text: &str| Some(WrappingKey::from_seed(hex::decode(trimmed(text)).ok()?.try_into().ok()?));
        self.read_or_create(&self.0.join("wrapping.key"), parse, || Ok(hex::encode(random::<32>())))
    }

    /// Time since a host or an operator has last renewed. `None` if that isn't known.
    pub fn age(&self) -> Option<Duration> {
        self.cluster_file().metadata().ok()?.modified().ok()?.elapsed().ok()
    }

    pub(crate) fn lineage_file(&self) -> PathBuf {
        self.0.join("recovery.json")
    }

    pub(crate) fn signing_key(&self) -> Result<SigningKey, Error> {
        let parse = |text: &str| SigningKey::from_pem(text).ok();
        self.read_or_create(&self.signing_key_file(), parse, || Ok(SigningKey::generate().to_pem()))
    }

    /// Reads and parses a file. `None` if there is none.
    ///
    /// # Errors
    /// It can't be read, or `parse` doesn't take it.
    pub fn read<T>(&self, path: &Path, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, Error> {
        match read_text(path) {
            Ok(text) => parse(&text).map(Some).ok_or_else(|| self.damaged(path)),
            Err(Error::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(Error::File { source, .. }) if source.kind() == io::ErrorKind::InvalidData => {
                Err(self.damaged(path))
            }
            Err(error) => Err(error),
        }
    }

    fn read_or_create<T>(
        &self,
        path: &Path,
        parse: impl Fn(&str) -> Option<T>,
        create: impl FnOnce() -> Result<String, Error>,
    ) -> Result<T, Error> {
        if let Some(found) = self.read(path, &parse)? {
            return Ok(found);
        }
        let text = create()?;
        write_private(path, text.as_bytes())?;
        parse(&text).ok_or_else(|| self.damaged(path))
    }

    fn damaged(&self, path: &Path) -> Error {
        Error::Malformed(format!(
            "{} is damaged; put it back, or remove {} and join again with a new invitation; a server needs an \
             empty data directory for that",
            path.display(),
            self.0.display()
        ))
    }

    fn cluster_file(&self) -> PathBuf {
        self.0.join("cluster.json")
    }
}

pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    spine_file::read_text(path, SMALL_FILE_BYTES_MAX)
        .map_err(|source| Error::File { path: path.to_owned(), source })
}
