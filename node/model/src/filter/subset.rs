//! Filters of the subsets in a `service-resolver`, for the service mesh.

use spine_core::Endpoint;

use super::{ENDPOINT, Filter};
use crate::wire::EndpointWire;

/// Filter of a subset. It sees an instance as `/v1/health/service` lists it.
#[derive(Debug)]
pub struct SubsetFilter(Option<Filter>);

impl SubsetFilter {
    /// Compiles an expression. An empty one matches all instances.
    pub fn compile(text: &str) -> Result<Self, String> {
        let filter = (!text.is_empty()).then(|| Filter::compile_stored(text, &ENDPOINT));
        filter.transpose().map(Self).map_err(|error| error.0)
    }

    /// True if an instance belongs to the subset.
    pub fn matches(&self, endpoint: &Endpoint, datacenter: &str) -> bool {
        self.0.as_ref().is_none_or(|filter| filter.holds(&EndpointWire::of(endpoint, datacenter)))
    }
}
