//! Option `--node-meta`.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::limits::{META_KEY_BYTES_MAX, META_PAIRS_MAX, META_VALUE_BYTES_MAX};

use super::{ConfigError, invalid};

/// Reads pairs of the form `KEY=VALUE`, within the limits of the catalog.
pub(super) fn resolve(pairs: Option<&[String]>) -> Result<BTreeMap<Arc<str>, Arc<str>>, ConfigError> {
    let wrong = |problem: String| invalid("--node-meta", problem);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let mut meta = BTreeMap::new();
    for pair in pairs.unwrap_or_default() {
        let (key, value) = pair.split_once('=').ok_or_else(|| wrong(format!("{pair:?} is not KEY=VALUE")))?;
        if key.is_empty() || !key.chars().all(is_plain) || key.len() > META_KEY_BYTES_MAX {
            return Err(wrong(format!(
                "the key {key:?} is not 1 to {META_KEY_BYTES_MAX} of A-Z, a-z, 0-9, - and _"
            )));
        }
        if value.len() > META_VALUE_BYTES_MAX {
            return Err(wrong(format!("the value of {key} is longer than {META_VALUE_BYTES_MAX} bytes")));
        }
        meta.insert(key.into(), value.into());
    }
    if meta.len() > META_PAIRS_MAX {
        return Err(wrong(format!("there are more than {META_PAIRS_MAX} pairs")));
    }
    Ok(meta)
}
