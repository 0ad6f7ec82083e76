//! Hashes of passwords, with Argon2id. A user from a snapshot of etcd has a hash of bcrypt until its next
//! login.

use std::sync::Arc;

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use spine_registry::Error;
use tokio::sync::{Mutex, Semaphore};

use crate::{
    limits,
    status::{self, Result},
};

/// Bytes of a password that bcrypt looks at.
const BCRYPT_PASSWORD_BYTES: usize = 72;
/// Lowest cost that bcrypt has.
const BCRYPT_COST_MIN: u32 = 4;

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
        self.run(move || hash_password(&password, salt)).await
    }

    /// True if the hash is that of the password. Without a hash it takes as long as with one of Argon2id, so
    /// that nobody learns which users exist. Only those with a hash of bcrypt stand out.
    pub(super) async fn verify(&self, password: String, hash: Option<Arc<str>>) -> Result<bool> {
        if let Some(hash) = hash.clone().filter(|hash| check_bcrypt(hash).is_ok()) {
            return self.run(move || bcrypt::verify(password, &hash).unwrap_or(false)).await;
        }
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

/// Hashes a password. That takes a processor for a moment.
pub fn hash_password(password: &str, salt: u128) -> Arc<str> {
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt.to_le_bytes());
    hash.expect("salt and password have valid lengths").to_string().into()
}

/// Checks that a hash is one of bcrypt that a server verifies. The error continues a sentence about the
/// password.
pub(crate) fn check_bcrypt(hash: &str) -> std::result::Result<(), String> {
    let limit = limits::BCRYPT_COST_MAX;
    match hash.parse::<bcrypt::HashParts>().map(|parts| parts.get_cost()) {
        Ok(cost) if cost > limit => {
            Err(format!("has the bcrypt cost {cost}, and at most {limit} is allowed"))
        }
        Ok(BCRYPT_COST_MIN..) => Ok(()),
        Ok(_) | Err(_) => Err("has no valid hash of bcrypt".into()),
    }
}

/// True if a hash that matched this password should be replaced. For bcrypt, passwords are equal if they
/// begin with the same 72 bytes, or repeat each other with zero bytes in between. A new hash of one of them
/// would lock out the clients that send another.
pub(super) fn is_replaceable(hash: &str, password: &str) -> bool {
    check_bcrypt(hash).is_ok() && password.len() < BCRYPT_PASSWORD_BYTES && !password.contains('\0')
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
