//! Parts of answers that need a right in the mode `writes`, too, in which everybody may read the rest.

use std::{cell::LazyCell, sync::Arc};

use spine_core::{
    Change, ConfigEntry, GovernanceTables, ProtectedRows, Query,
    access::{Access, Need, Resource},
};

use super::View;
use crate::{access::RightsId, registry::Context};

impl View {
    /// Hides the secrets of config entries that the sender may not write, and the headers of splitters that only public
    /// discovery shows it. Leaves out events with names that it may not list.
    pub(super) fn protect(&self, rows: ProtectedRows<'_>) {
        if self.shows_all_secrets() {
            return;
        }
        let allows = |need| self.explain(&need).allowed;
        match rows {
            ProtectedRows::None => {}
            ProtectedRows::ConfigEntries(rows) => {
                let is_shown = |entry: &ConfigEntry| match entry.key().read_need() {
                    Some(need) if entry.kind.has_headers_in_public() => self.has_right(&need),
                    Some(_) | None => allows(entry.key().write_need()),
                };
                for row in rows.iter_mut().filter(|row| !is_shown(&row.content)) {
                    #[cfg(feature = "dialects")]
                    let hidden = spine_model::config_entry::secrets::hidden(&row.content);
                    // Without the dialects there is no parser, so all fields are left out.
                    #[cfg(not(feature = "dialects"))]
                    let hidden = Some("{}");
                    if let Some(text) = hidden {
                        Arc::make_mut(row).content.text = text.into();
                    }
                }
            }
            ProtectedRows::Events(events) => {
                let reads_governance =
                    LazyCell::new(|| allows(Need::unnamed(Access::Read, Resource::Governance)));
                events.retain(|event| match &event.change {
                    Change::Governance(_) => *reads_governance,
                    Change::Secret(name) => allows(Need::named(Access::Read, Resource::Secret, name)),
                    // The mode decides about all other events.
                    _ => true,
                });
            }
        }
    }

    /// True if the sender gets all secrets of an answer, whatever its rights are.
    pub(super) fn shows_all_secrets(&self) -> bool {
        !self.access_settings().is_enforced() || self.cx.dialect.is_cluster()
    }

    /// Identity of the rights that decide which secrets an answer has, for an answer that no right to read
    /// restricts. `None` if all senders get the same.
    pub(super) fn rights_to_secrets<Q: Query>(&self, query: &Q) -> Option<RightsId> {
        let has_check_secrets = query.checks().is_some() && self.state.health().may_have_secrets();
        if !has_check_secrets && query.protected().is_none() {
            return None;
        }
        // Reading these tables needs rights in every mode in which secrets do.
        let id = |cx: &Context| {
            let rights = self.access.reading(&self.state, cx, GovernanceTables.secrecy())?;
            rights.check(&self.state).ok().map(|()| rights.id(&self.state))
        };
        // A credential that isn't valid may read in the mode `writes`, and is shown no secret.
        id(&self.cx).or_else(|| id(&Context::new(self.cx.dialect)))
    }
}
