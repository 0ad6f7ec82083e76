//! Report about a grant.

use serde::Serialize;
use spine_core::{WallTime, access::Reason};
use spine_grant::{Contents, Networks};

use crate::facts::{Fact, Report};

/// Rights and restrictions of a grant. Lists that are `None` restrict nothing.
#[derive(Debug, Serialize)]
pub(super) struct GrantReport {
    subject: String,
    /// Beginning of the authority's public key.
    authority_key: Option<String>,
    /// True if the signatures were checked.
    signature_checked: bool,
    issued: String,
    valid_from: String,
    expires: String,
    /// `valid`, `expired` or `not yet valid`, by the clock of this machine.
    state: &'static str,
    rights: Vec<String>,
    addresses: Option<Vec<String>>,
    sources: Option<Vec<String>>,
    dialects: Option<Vec<&'static str>>,
    /// IDs of the blocks. Revoking one revokes the grants that were narrowed from it.
    ids: Vec<String>,
}

impl GrantReport {
    /// Creates the report.
    ///
    /// # Errors
    /// [`Reason::TooManyRules`].
    pub(super) fn new(contents: &Contents, signature_checked: bool, now: WallTime) -> Result<Self, Reason> {
        let valid_from = contents.valid_from();
        let expires = contents.expires();
        let caveats = contents.caveats();
        let ranges = |networks: Networks| networks.ranges().iter().map(ToString::to_string).collect();
        Ok(Self {
            subject: contents.subject.to_string(),
            authority_key: contents.key_id.map(|id| id.to_string()),
            signature_checked,
            issued: contents.issued.to_string(),
            valid_from: valid_from.to_string(),
            expires: expires.to_string(),
            state: if expires <= now {
                "expired"
            } else if valid_from > now {
                "not yet valid"
            } else {
                "valid"
            },
            rights: contents.rules()?.rules().iter().map(ToString::to_string).collect(),
            addresses: caveats.addresses.map(ranges),
            sources: caveats.sources.map(ranges),
            dialects: caveats
                .dialects
                .map(|dialects| dialects.into_iter().map(spine_core::Dialect::as_str).collect()),
            ids: contents.blocks.iter().map(|block| hex::encode(&block.id)).collect(),
        })
    }
}

impl Report for GrantReport {
    fn facts(&self) -> Vec<Fact> {
        let key = self.authority_key.as_deref().unwrap_or("unknown");
        let signature = if self.signature_checked {
            "valid"
        } else {
            "not checked; name the public key with --authority"
        };
        let mut facts = vec![
            Fact::new("subject", &self.subject),
            Fact::new("key", key),
            Fact::new("signature", signature),
            Fact::new("issued", &self.issued),
            Fact::new("valid", &format!("{} to {}", self.valid_from, self.expires)),
            Fact::new("state", self.state),
        ];
        facts.extend(self.rights.iter().map(|right| Fact::new("right", right)));
        if self.rights.is_empty() {
            facts.push(Fact::new("right", "none"));
        }
        let dialects = self.dialects.as_ref().map(|dialects| dialects.join(", "));
        let lists = [
            ("instances in", self.addresses.as_ref().map(|ranges| ranges.join(", "))),
            ("requests from", self.sources.as_ref().map(|ranges| ranges.join(", "))),
            ("requests through", dialects),
        ];
        let restricted = lists.into_iter().filter_map(|(what, list)| Some((what, list?)));
        facts.extend(restricted.map(|(what, list)| {
            let list = if list.is_empty() { "nowhere" } else { &list };
            Fact::new(what, list)
        }));
        facts.extend(self.ids.iter().map(|id| Fact::new("ID", id)));
        facts
    }
}
