//! Limits of `--overwrite`, which a service's definition repeats at each restart.
//!
//! The mirror's record ends with the migration, so an ordinary key remembers that there was one.

use spine_client::{KeyRange, proto as v1};
use spine_core::Key;

use crate::{Error, OldRegistry, Result, keys::quoted};

/// Key that exists once a migration has ended.
pub(crate) const END_MARKER: &str = "spine/mirror/ended";

/// Refuses a start with `--overwrite` that may replace keys by mistake. `prefixes` are those that it adds.
pub(crate) async fn check(
    client: &spine_client::Client,
    old: &OldRegistry,
    status: Option<&v1::MirrorStatus>,
    prefixes: &[Key],
) -> Result<()> {
    let mut with_keys = None;
    for prefix in prefixes {
        if client.kv.count(KeyRange::Prefix(prefix.clone())).await? > 0 {
            with_keys = Some(prefix);
        }
    }
    if let Some((status, prefix)) = status.zip(with_keys)
        && status.origin != old.origin
    {
        return Err(new_prefix_at_new_address(status, prefix));
    }
    let Some(prefix) = with_keys.or(prefixes.first()).filter(|_| !old.is_migrated_again) else {
        return Ok(());
    };
    let reason = match client.kv.get(END_MARKER).await {
        Ok(Some(_)) => "a migration into this cluster has ended".to_owned(),
        Err(spine_client::Error::Refused(_)) if with_keys.is_some() => {
            format!("this credential may not read the key {END_MARKER}, which tells if a migration has ended")
        }
        Ok(None) | Err(spine_client::Error::Refused(_)) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    Err(Error::Conflict(format!(
        "{reason}, and --overwrite would replace what clients have written in Spine under {}. Remove this \
         mirror if the migration is over. To replace these keys, add --again for one start",
        quoted(prefix)
    )))
}

/// Refusal of a start in which `--overwrite` would both accept an address and replace keys.
pub(crate) fn new_prefix_at_new_address(status: &v1::MirrorStatus, prefix: &Key) -> Error {
    Error::Conflict(format!(
        "this cluster has copies from {}. If that registry is at the new address now, start once with \
         --overwrite and without --prefix: --overwrite would also replace Spine's keys under {}",
        status.origin,
        quoted(prefix)
    ))
}
