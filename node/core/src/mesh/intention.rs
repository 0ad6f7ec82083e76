//! Intentions: which services may call a service. Those of one destination are a config entry
//! `service-intentions`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    id::check_name,
    outcome::Rejection,
    stored::{ConfigEntries, ConfigEntry, ConfigKey, ConfigKind},
    tagged::tagged_fields,
};

/// Source or destination of an intention that stands for every service.
pub const ANY_SERVICE: &str = "*";

tagged_fields! {
    /// Decision about the calls from one source.
    pub Intention encoded as IntentionField {
        /// Name of the calling service, or [`ANY_SERVICE`].
        source: Arc<str> => Source,
        /// True if all its calls are allowed. False for a source with `Permissions`, which are only in the
        /// entry's text: whatever doesn't evaluate them denies, also release 0.4.0.
        allows: bool => Allows,
    }
}

impl Intention {
    /// Rank among the intentions that match a call, with Consul's numbers. The highest decides.
    pub fn precedence(&self, destination: &str) -> u8 {
        match (destination == ANY_SERVICE, *self.source == *ANY_SERVICE) {
            (false, false) => 9,
            (false, true) => 8,
            (true, false) => 6,
            (true, true) => 5,
        }
    }
}

/// Services that may call one destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Callers {
    /// Decisions by the caller's name in lower case. True if it is allowed.
    pub named: BTreeMap<Arc<str>, bool>,
    /// True if all other services are allowed.
    pub others: bool,
}

impl Callers {
    /// True if a service may call the destination.
    pub fn allows(&self, source: &str) -> bool {
        let named = self.named.get(&*source.to_ascii_lowercase());
        named.copied().unwrap_or(self.others)
    }
}

impl ConfigEntries {
    /// Services that may call a destination. `default` decides the calls that no intention matches.
    pub(crate) fn callers(&self, destination: &str, default: bool) -> Callers {
        let mut named = BTreeMap::new();
        for name in [destination, ANY_SERVICE] {
            let row = self.get(&ConfigKey::new(ConfigKind::ServiceIntentions, name));
            for intention in row.iter().flat_map(|row| &row.content.intentions) {
                let source = Arc::<str>::from(intention.source.to_ascii_lowercase());
                named.entry(source).or_insert(intention.allows);
            }
            // An intention for all sources hides those of lower precedence.
            if let Some(others) = named.remove(ANY_SERVICE) {
                return Callers { named, others };
            }
        }
        Callers { named, others: default }
    }
}

impl ConfigEntry {
    /// Validates the intentions of the entry.
    pub(crate) fn check_intentions(&self) -> Result<(), Rejection> {
        let mut seen = BTreeSet::new();
        for Intention { source, .. } in &self.intentions {
            check_name("source of an intention", source)?;
            let is_partial = |name: &str| name != ANY_SERVICE && name.contains(ANY_SERVICE);
            if is_partial(source) || is_partial(&self.name) {
                return Err(Rejection::invalid("the wildcard '*' can't be a part of a name: write it alone"));
            }
            if !seen.insert(source.to_ascii_lowercase()) {
                return Err(Rejection::invalid(format!("the source {source:?} is defined more than once")));
            }
        }
        Ok(())
    }
}
