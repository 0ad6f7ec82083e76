//! Items that were deleted in Spine, which a repeated import must not bring back.
//!
//! The audit trail tells them. A record in keys couldn't: Spine refuses all writes of keys while the old registry
//! owns them.

use std::collections::BTreeSet;

use spine_client::{Client, Error, proto as v1};
use spine_core::audit::ItemKind;
use spine_model::objects::Definition;

use super::item::Item;

const GOVERNANCE: &str = ItemKind::Governance.as_str();
const QUERY: &str = ItemKind::Query.as_str();
const CONFIG_ENTRY: &str = ItemKind::ConfigEntry.as_str();
/// Kinds of the trail's items that an import writes.
const KINDS: [&str; 3] = [GOVERNANCE, QUERY, CONFIG_ENTRY];

/// Deletions in Spine's audit trail.
#[derive(Default)]
pub(super) struct Deletions {
    /// Kinds and names as the trail has them, the names in lower case.
    items: BTreeSet<(String, Vec<u8>)>,
    /// True if the trail still begins with its first record.
    pub(super) is_complete: bool,
}

impl Deletions {
    /// Reads the whole trail. There are none if the cluster refuses that.
    pub(super) async fn read(client: &Client) -> Result<Self, Error> {
        let mut items = BTreeSet::new();
        let (mut from, mut is_complete) = (0, None);
        loop {
            let page = match client.audit.page(v1::AuditFilter::default(), from).await {
                Err(Error::Refused(refusal)) if !refusal.retry => return Ok(Self::default()),
                Ok(page) if page.restricted => return Ok(Self::default()),
                page => page?,
            };
            for record in page.records {
                is_complete.get_or_insert_with(|| record.previous_hash.iter().all(|byte| *byte == 0));
                let removed = record.items.into_iter().filter(|item| item.is_removed);
                let removed = removed.filter(|item| KINDS.contains(&item.kind.as_str()));
                items.extend(removed.map(|item| (item.kind, item.name.to_ascii_lowercase())));
            }
            if !page.more {
                return Ok(Self { items, is_complete: is_complete.unwrap_or_default() });
            }
            from = page.next_index;
        }
    }

    pub(super) fn contains(&self, item: &Item) -> bool {
        let row = |table: &str, object: &Definition| (GOVERNANCE, format!("{table}/{}", object.id()));
        let (kind, name) = match &item.object {
            Some(object @ Definition::Policy(_)) => row("policy", object),
            Some(object @ Definition::Role(_)) => row("role", object),
            Some(object @ Definition::Team(_)) => row("team", object),
            Some(object @ Definition::Token(_)) => row("token", object),
            Some(object @ Definition::AuthMethod(_)) => row("auth method", object),
            Some(object @ Definition::BindingRule(_)) => row("binding rule", object),
            Some(Definition::PreparedQuery(query)) if query.name.is_empty() => (QUERY, query.id.clone()),
            Some(Definition::PreparedQuery(query)) => (QUERY, query.name.clone()),
            None => (CONFIG_ENTRY, format!("{}/{}", item.id.kind.as_str(), item.id.name)),
        };
        self.items.contains(&(kind.to_owned(), name.to_ascii_lowercase().into_bytes()))
    }
}
