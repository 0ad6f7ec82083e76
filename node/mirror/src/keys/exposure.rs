//! Keys that a copy would publish: the old registry needs a credential for them, and Spine shows them to everybody.
//!
//! Both sides are asked by a read without a credential. Their modes don't tell, because rules may open or close any
//! single key. A registry refuses such a read also if the key doesn't exist.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use spine_core::Key;

use super::{KeyStore, OldKeyStore, probe, quoted};
use crate::{Error, Result};

/// Keys that are checked at the same time. For more, the old registry is first asked about their whole root.
const KEYS_AT_ONCE: usize = 32;

/// Reason why such a key isn't copied.
pub(super) const OBJECTION: &str = "the old registry needs a credential for it, and Spine would show it to everybody. \
    Restart the mirror once Spine needs a credential for it too, or with --public";

/// Refuses a prefix whose keys a copy would publish in general. Single keys are left to [`Exposure`].
pub(crate) async fn check_prefix(old: &dyn OldKeyStore, spine: &dyn KeyStore, prefix: &Key) -> Result<()> {
    let key = probe(prefix);
    if !spine.is_public(&key).await? || old.is_public(&key).await? {
        return Ok(());
    }
    let keys =
        if prefix.is_empty() { "its keys".to_owned() } else { format!("the keys under {}", quoted(prefix)) };
    Err(Error::Conflict(format!(
        "the old registry needs a credential to read {keys}, and Spine would show them to everybody. Protect them \
         first: found the cluster by `spine init`, or run `spine governance mode all --keep-discovery` and give the \
         mirror a token; the keys directly below services/ are public there too. Or add --public to publish them"
    )))
}

/// Check of the keys that one copier writes to Spine.
#[derive(Default)]
pub(super) struct Exposure {
    /// Keys that Spine was seen to protect. Their later values aren't checked, because each check is a refused
    /// request there. Whoever opens such a key in Spine publishes its copy on purpose.
    protected: BTreeSet<Key>,
}

impl Exposure {
    /// Returns those of the keys under a root that a copy would publish.
    pub(super) async fn find(
        &mut self,
        old: &dyn OldKeyStore,
        spine: &dyn KeyStore,
        root: &Key,
        mut keys: Vec<Key>,
    ) -> Result<BTreeSet<Key>> {
        keys.retain(|key| !self.protected.contains(key));
        if keys.len() > KEYS_AT_ONCE {
            keys = old.without_public(root, keys).await?;
        }
        let mut exposed = BTreeSet::new();
        for keys in keys.chunks(KEYS_AT_ONCE) {
            let mut shown = Vec::new();
            for (key, is_public) in
                keys.iter().zip(try_join_all(keys.iter().map(|key| spine.is_public(key))).await?)
            {
                if is_public {
                    shown.push(key);
                } else {
                    self.protected.insert(key.clone());
                }
            }
            let answers = try_join_all(shown.iter().map(|key| old.is_public(key))).await?;
            let protected = shown.into_iter().zip(answers).filter(|(_, is_public)| !is_public);
            exposed.extend(protected.map(|(key, _)| key.clone()));
        }
        Ok(exposed)
    }

    /// Forgets a key that Spine no longer has.
    pub(super) fn forget(&mut self, key: &Key) {
        self.protected.remove(key);
    }
}
