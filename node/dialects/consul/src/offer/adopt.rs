//! Offers from rows of the catalog, for an agent that has no store of its own yet.

use spine_core::{Check, Instance};

use super::{CheckOffer, ServiceOffer};

impl ServiceOffer {
    /// Offer whose registration gives this row. `None` if an agent's routes can't register it.
    pub fn of_row(row: &Instance) -> Option<Self> {
        Self::of_service(&row.service, &row.details).ok()
    }
}

impl CheckOffer {
    /// Offer whose registration gives this row. `None` for the host's lease, for a check that a report has
    /// created, and for one that a server or an external monitor runs.
    pub fn of_row(row: &Check) -> Option<Self> {
        let offer = Self::of_definition(&row.definition, &row.details)?;
        (offer.is_maintenance() || offer.is_row(row)).then_some(offer)
    }

    /// True if the row has this offer's definition.
    pub fn is_row(&self, row: &Check) -> bool {
        let plain = spine_core::CheckDefinition { status: None, ..self.definition.clone() };
        plain == row.definition && self.details == row.details && !row.implicit
    }
}
