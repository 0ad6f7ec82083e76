//! Copies that Consul has accepted only without some of their fields.
//!
//! Such a copy always differs from its original. Without this memory, each comparison would write it again.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::services::Instance;

/// Reduced copies, by their node and id.
#[derive(Default)]
pub(crate) struct ReducedCopies(Mutex<BTreeMap<(String, String), ReducedCopy>>);

struct ReducedCopy {
    wanted: Instance,
    stored: Instance,
}

impl ReducedCopies {
    /// Records the form in which Consul has accepted a copy.
    pub(super) fn record(&self, wanted: &Instance, stored: Instance) {
        if *wanted == stored {
            self.0.lock().remove(&key(wanted));
        } else {
            let before = self.0.lock().insert(key(wanted), ReducedCopy { wanted: wanted.clone(), stored });
            if before.is_none() {
                let id = &wanted.service.id;
                tracing::warn!(?id, "Consul refuses Ports or Locality, so this copy is made without them");
            }
        }
    }

    /// Returns an instance of Consul with the refused fields, if it is a reduced copy that hasn't changed.
    pub(super) fn as_wanted(&self, found: Instance) -> Instance {
        match self.0.lock().get(&key(&found)) {
            Some(copy) if copy.stored == found => copy.wanted.clone(),
            Some(_) | None => found,
        }
    }

    /// Forgets one copy, or all on a node.
    pub(super) fn forget(&self, node: &str, id: Option<&str>) {
        self.0.lock().retain(|copy, _| copy.0 != node || id.is_some_and(|id| copy.1 != id));
    }
}

fn key(instance: &Instance) -> (String, String) {
    (instance.node.clone(), instance.service.id.clone())
}

#[cfg(test)]
mod tests {
    use spine_client::proto as v1;

    use super::*;

    #[test]
    fn a_reduced_copy_counts_as_complete_until_it_changes() {
        let stored = Instance {
            node: "n".into(),
            host: v1::NodeDefinition::default(),
            service: v1::Service { id: "db".into(), ..v1::Service::default() },
            status: v1::Status::Passing,
        };
        let mut wanted = stored.clone();
        wanted.service.locality = Some(v1::Locality::default());
        let copies = ReducedCopies::default();
        copies.record(&wanted, stored.clone());
        assert_eq!(copies.as_wanted(stored.clone()), wanted);

        let changed = Instance { status: v1::Status::Critical, ..stored.clone() };
        assert_eq!(copies.as_wanted(changed.clone()), changed);
        copies.forget("n", Some("other"));
        assert_eq!(copies.as_wanted(stored.clone()), wanted);
        copies.forget("n", None);
        assert_eq!(copies.as_wanted(stored.clone()), stored);
    }
}
