//! Cache of verified grants.

use std::{collections::HashMap, mem, sync::Arc};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use spine_core::access::{Governance, GrantRulesVersion, Reason};

use crate::{
    forged::ForgedGrants,
    limits,
    verify::{Grant, SignedGrant},
};

/// SHA-256 digest of a grant's text.
pub(crate) type TokenHash = [u8; 32];

/// Cache of verified grants, so that the signatures of a grant are checked once and not with each request.
///
/// It finds a grant by the digest of its text, and doesn't keep the text. Texts whose signatures are wrong
/// are remembered elsewhere, so a stranger can't displace the grants in use.
#[derive(Debug)]
pub struct GrantCache {
    generations: Mutex<Generations>,
    forged: Mutex<ForgedGrants>,
}

/// Cached grants in two generations. A grant moves to the recent generation when it is used. When that one is
/// full, it becomes the old one, and what was in the old one is dropped.
#[derive(Debug)]
struct Generations {
    recent: HashMap<TokenHash, CachedGrant>,
    old: HashMap<TokenHash, CachedGrant>,
    /// Length of the texts of the recent generation, in bytes.
    recent_bytes: usize,
    /// Limit for `recent_bytes`.
    bytes_max: usize,
}

#[derive(Clone, Debug)]
struct CachedGrant {
    signed: Arc<SignedGrant>,
    /// Version by which the grant was judged.
    version: GrantRulesVersion,
    judged: Result<Arc<Grant>, Reason>,
}

impl Default for GrantCache {
    /// Creates a cache with the limit [`CACHED_GRANTS_BYTES_MAX`](limits::CACHED_GRANTS_BYTES_MAX).
    fn default() -> Self {
        Self::new(limits::CACHED_GRANTS_BYTES_MAX)
    }
}

impl GrantCache {
    /// Creates a cache for texts of this length together, in bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            generations: Mutex::new(Generations {
                recent: HashMap::new(),
                old: HashMap::new(),
                recent_bytes: 0,
                bytes_max: bytes_max / 2,
            }),
            forged: Mutex::default(),
        }
    }

    /// Verifies a grant by everything but the time, which the
    /// [`Authorizer`](spine_core::access::Authorizer::check_time) judges with each request.
    ///
    /// # Errors
    /// The reason why the grant isn't accepted.
    pub fn verify(&self, token: &str, governance: &Governance) -> Result<Arc<Grant>, Reason> {
        self.verify_hashed(token, || Sha256::digest(token).into(), governance)
    }

    /// The same for a caller that may have the SHA-256 digest of `token` already.
    ///
    /// # Errors
    /// As there.
    pub fn verify_hashed(
        &self,
        token: &str,
        hash: impl FnOnce() -> TokenHash,
        governance: &Governance,
    ) -> Result<Arc<Grant>, Reason> {
        // Longer texts aren't hashed.
        if token.len() > limits::GRANT_TEXT_BYTES_MAX {
            return Err(Reason::Malformed);
        }
        let hash = hash();
        let cached = self.generations.lock().get(&hash, token.len());
        match cached {
            Some(cached) if cached.version == governance.grant_rules_version() => cached.judged,
            Some(cached) if cached.signed.is_current(governance) => {
                self.judge(hash, token.len(), cached.signed, governance)
            }
            Some(_) | None => {
                let signed = self.check(hash, token, governance)?;
                self.judge(hash, token.len(), Arc::new(signed), governance)
            }
        }
    }

    /// Checks the signatures of a grant, unless they are known to be wrong.
    fn check(&self, hash: TokenHash, token: &str, governance: &Governance) -> Result<SignedGrant, Reason> {
        let revision = governance.revision();
        if self.forged.lock().contains(&hash, revision) {
            return Err(Reason::BadSignature);
        }
        let checked = SignedGrant::check(token, governance);
        if matches!(checked, Err(Reason::BadSignature)) {
            self.forged.lock().insert(hash, revision);
        }
        checked
    }

    /// Judges a grant and caches the result.
    fn judge(
        &self,
        hash: TokenHash,
        bytes: usize,
        signed: Arc<SignedGrant>,
        governance: &Governance,
    ) -> Result<Arc<Grant>, Reason> {
        let judged = signed.judge(governance).map(Arc::new);
        let cached =
            CachedGrant { signed, version: governance.grant_rules_version(), judged: judged.clone() };
        self.generations.lock().insert(hash, bytes, cached);
        judged
    }
}

impl Generations {
    fn get(&mut self, hash: &TokenHash, bytes: usize) -> Option<CachedGrant> {
        if let Some(cached) = self.recent.get(hash) {
            return Some(cached.clone());
        }
        let cached = self.old.remove(hash)?;
        self.insert(*hash, bytes, cached.clone());
        Some(cached)
    }

    /// Adds a grant to the recent generation, or replaces it there.
    fn insert(&mut self, hash: TokenHash, bytes: usize, cached: CachedGrant) {
        if let Some(known) = self.recent.get_mut(&hash) {
            *known = cached;
            return;
        }
        if self.recent_bytes + bytes > self.bytes_max {
            self.old = mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        self.recent.insert(hash, cached);
        self.recent_bytes += bytes;
    }
}
