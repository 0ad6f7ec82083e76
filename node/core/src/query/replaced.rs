//! Rows that a registration replaces, for a server that prepares the registration. No client gets them.

use super::{Answer, CheckVisitor, HoldsChecks, Query, VisitChecks};
use crate::{
    access::{Access, Need, Reader, Resource},
    command::Registration,
    event::Topic,
    state::{ReplacedRows, State},
};

/// Rows that a registration replaces.
#[derive(Clone, Copy, Debug)]
pub struct ReplacedBy<'a>(pub &'a Registration);

impl Query for ReplacedBy<'_> {
    type Value = ReplacedRows;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let interest = vec![Topic::Instances, Topic::Checks, Topic::Nodes, Topic::Members];
        Answer::new(state, interest, state.replaced_rows(self.0))
    }

    fn restrict(&self, rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        // With rows left out, the registration would clear their fields. It is authorized when it is proposed.
        if let Some(service) = &self.0.register.service {
            reader.require(Need::named(Access::Write, Resource::Service, service.name.as_str()))?;
        }
        Ok(rows)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }
}

impl HoldsChecks for ReplacedRows {
    fn visit_checks(&mut self, visit: &mut CheckVisitor<'_>) {
        self.checks.visit_checks(visit);
    }
}
