//! Hashes of passwords, with Argon2id.

use std::sync::Arc;

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use spine_registry::Error;
use tokio::sync::{Mutex, Semaphore};

use crate::{
    limits,
    status::{self, Result},
};

/// Hashes one password at a time on another thread, so that a flood of logins takes one core at most.
pub(super) struct Hasher {
    waiting: Semaphore,
    turn: Arc<Mutex<()>>,
}

impl Default for Hasher {
    fn default() -> Self {
        Self { waiting: Semaphore::new(limits::PASSWORDS_WAITING_MAX), turn: Arc::default() }
    }
}

impl Hasher {
    /// Hash with its parameters and its salt.
    pub(super) async fn hash(&self, password: String, salt: u128) -> Result<Arc<str>> {
        let hash = self
            .run(move || Argon2::default().hash_password_with_salt(password.as_bytes(), &salt.to_le_bytes()));
        Ok(hash.await?.expect("salt and password have valid lengths").to_string().into())
    }

    /// True if the hash is that of the password. Without a hash it takes as long, so that nobody learns which
    /// users exist.
    pub(super) async fn verify(&self, password: String, hash: Option<Arc<str>>) -> Result<bool> {
        let Some(hash) = hash.and_then(|hash| PasswordHash::new(&hash).ok()) else {
            return self.hash(password, 0).await.map(|_| false);
        };
        self.run(move || Argon2::default().verify_password(password.as_bytes(), &hash).is_ok()).await
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        let _room = self.waiting.try_acquire().map_err(|_| status::too_many_requests())?;
        // The thread keeps the turn even if the client gives up.
        let turn = self.turn.clone().lock_owned().await;
        let working = tokio::task::spawn_blocking(move || (work(), turn).0);
        Ok(working.await.map_err(|_| Error::ShuttingDown)?)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_a_limited_number_of_passwords_wait() {
        let hasher = Hasher::default();
        let _busy = hasher.turn.lock().await;
        let mut waiting: Vec<_> =
            (0..limits::PASSWORDS_WAITING_MAX).map(|_| hasher.run(|| ()).boxed()).collect();
        assert!(waiting.iter_mut().all(|hashing| hashing.now_or_never().is_none()));
        let refused = hasher.verify("secret".into(), None).await.unwrap_err();
        assert_eq!(refused.0.message(), "etcdserver: too many requests");
    }
}
