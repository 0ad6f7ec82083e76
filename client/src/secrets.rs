//! Secrets for services, and the sealing keys that protect them.

use bytes::Bytes;
use spine_proto::v1;

use crate::{
    error::{Error, Kind, Result},
    into_bytes::IntoBytes,
    pool::Caller,
    watch::{Topic, Watch, WatchStream},
};

/// Attempts to write a secret while others write it.
const WRITE_ATTEMPTS: usize = 10;

/// Secrets: encrypted values with numbered versions.
#[derive(Clone, Debug)]
pub struct Secrets(Caller);

/// Value of a secret. Its `Debug` output doesn't contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretValue {
    /// Value.
    pub value: Bytes,
    /// Number of the version, from 1.
    pub version: u64,
}

impl std::fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretValue").field("version", &self.version).finish_non_exhaustive()
    }
}

/// Values of a secret; see [`Secrets::follow`].
#[derive(Debug)]
pub struct SecretUpdates {
    secrets: Secrets,
    name: String,
    /// `None` if changes may have been missed.
    watch: Option<WatchStream>,
    /// True until a change was read and returned.
    is_changed: bool,
}

impl SecretUpdates {
    /// Waits for the next value. The first call returns the current one. `None` means that there is no such secret.
    /// Versions in between may be skipped, and one may be repeated after an interruption. Dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// Those of every read. The next call tries again.
    pub async fn next(&mut self) -> Result<Option<SecretValue>> {
        while !self.is_changed {
            let Some(watch) = &mut self.watch else {
                let watch = Watch::new(self.secrets.0.clone()).topics([Topic::Secret(self.name.clone())]);
                (self.watch, self.is_changed) = (Some(watch.start().await?), true);
                break;
            };
            match watch.next().await {
                Ok(batch) => self.is_changed = !batch.events.is_empty(),
                Err(Error::Compacted { .. }) => self.watch = None,
                Err(error) => {
                    self.watch = None;
                    return Err(error);
                }
            }
        }
        let value = self.secrets.get(&self.name, None).await?;
        self.is_changed = false;
        Ok(value)
    }
}

impl Secrets {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Reads the newest version of a secret, or the one with this number. `None` if there is none.
    pub async fn get(&self, name: impl Into<String>, version: Option<u64>) -> Result<Option<SecretValue>> {
        let found = self.get_with(name, version).await?;
        Ok(found.version.map(|version| SecretValue { value: found.value, version: version.number }))
    }

    /// Like [`get`](Self::get), and also returns when and at which index the version was written.
    pub async fn get_with(
        &self,
        name: impl Into<String>,
        version: Option<u64>,
    ) -> Result<v1::GetSecretResponse> {
        let request = v1::GetSecretRequest { name: name.into(), version, consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Follows a secret. If the server fails, it continues at another one.
    ///
    /// ```no_run
    /// # async fn example(client: spine_client::Client) -> spine_client::Result<()> {
    /// let mut passwords = client.secrets.follow("photo/db");
    /// while let Some(password) = passwords.next().await? {
    ///     println!("connecting with version {}", password.version);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn follow(&self, name: impl Into<String>) -> SecretUpdates {
        // A stale read could return the version before the one that the watch has reported.
        let secrets = Self(Caller { consistency: v1::Consistency::Linearizable, ..self.0.clone() });
        SecretUpdates { secrets, name: name.into(), watch: None, is_changed: false }
    }

    /// Stores the next version of a secret, and returns its number.
    pub async fn put<M>(&self, name: impl Into<String>, value: impl IntoBytes<M>) -> Result<u64> {
        let name = name.into();
        let value = value.convert();
        for _ in 0..WRITE_ATTEMPTS {
            if let Ok(version) = self.put_after(name.clone(), value.clone(), None).await? {
                return Ok(version);
            }
        }
        Err(contended(&name))
    }

    /// Stores the next version of a secret if `expected` is the newest one. 0 stands for a new secret.
    /// Returns the number of the version, or as an error that of the newest version if it is another one.
    pub async fn put_if<M>(
        &self,
        name: impl Into<String>,
        value: impl IntoBytes<M>,
        expected: u64,
    ) -> Result<std::result::Result<u64, u64>> {
        self.put_after(name.into(), value.convert(), Some(expected)).await
    }

    async fn put_after(
        &self,
        name: String,
        value: Bytes,
        expected_version: Option<u64>,
    ) -> Result<std::result::Result<u64, u64>> {
        let request = v1::PutSecretRequest { name, value, expected_version };
        let put: v1::PutSecretResponse = self.0.pool.call_numbered(request).await?;
        Ok(if put.stored { Ok(put.version) } else { Err(put.version) })
    }

    /// Stores a random value as the next version of a secret, and returns its number. `None` if there is no
    /// such secret.
    pub async fn rotate(&self, name: impl Into<String>) -> Result<Option<u64>> {
        let name = name.into();
        for _ in 0..WRITE_ATTEMPTS {
            let request = v1::RotateSecretRequest { name: name.clone() };
            let done: v1::RotateSecretResponse = self.0.pool.call_numbered(request).await?;
            if done.stored || done.version == 0 {
                return Ok(done.stored.then_some(done.version));
            }
        }
        Err(contended(&name))
    }

    /// Lists the secrets whose names begin with a prefix, without their values, as far as this client may
    /// read them.
    pub async fn list(&self, prefix: impl Into<String>) -> Result<Vec<v1::SecretSummary>> {
        let mut request = v1::ListSecretsRequest {
            prefix: prefix.into(),
            consistency: self.0.consistency(),
            ..v1::ListSecretsRequest::default()
        };
        let mut all = Vec::new();
        loop {
            let page: v1::ListSecretsResponse = self.0.pool.call(Kind::Read, request.clone()).await?;
            all.extend(page.secrets);
            match all.last() {
                Some(last) if page.more => request.after.clone_from(&last.name),
                _ => return Ok(all),
            }
        }
    }

    /// Deletes a secret with all its versions. Returns false if there is none.
    pub async fn delete(&self, name: impl Into<String>) -> Result<bool> {
        let request = v1::DeleteSecretRequest { name: name.into(), expected_version: None };
        let done: v1::DeleteSecretResponse = self.0.pool.call_numbered(request).await?;
        Ok(done.deleted)
    }

    /// Destroys one version of a secret, other than the newest. Returns false if there is no such version.
    pub async fn destroy(&self, name: impl Into<String>, version: u64) -> Result<bool> {
        let request = v1::DestroySecretVersionRequest { name: name.into(), version };
        let done: v1::DestroySecretVersionResponse = self.0.pool.call_numbered(request).await?;
        Ok(done.destroyed)
    }

    /// Returns which server has which sealing keys, and what is sealed with which.
    pub async fn seal_status(&self) -> Result<v1::SealStatusResponse> {
        let request = v1::SealStatusRequest {};
        self.0.pool.call(Kind::Read, request).await
    }

    /// Seals everything with the newest sealing key of the server that answers.
    pub async fn rotate_seal(&self) -> Result<v1::RotateSealResponse> {
        let request = v1::RotateSealRequest {};
        self.0.pool.call(Kind::Write, request).await
    }
}

/// Error for a secret that others write all the time.
fn contended(name: &str) -> Error {
    Error::Overloaded(format!("others write the secret {name:?} at the same time").into())
}
