//! Rights to `/v1/connect/intentions/match`. Clients decide on calls by its list, so it must lack no deny.

use spine_core::{
    Answer, MatchingIntentions, Query, State,
    access::{Access, Need, Reader, Resource},
    mesh::{ANY_SERVICE, Intention},
};

/// Matching intentions, for a reader who may see all that deny.
pub(super) struct WholeMatch(pub(super) MatchingIntentions);

impl Query for WholeMatch {
    type Value = <MatchingIntentions as Query>::Value;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.0.ask(state)
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.0.head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        self.0.is_large(state)
    }

    fn restrict(&self, rows: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let need = |service: &str| Need::named(Access::Read, Resource::Intention, service);
        let (MatchingIntentions::Source(service) | MatchingIntentions::Destination(service)) = &self.0;
        reader.require(need(service))?;
        let denies = |intention: &Intention| {
            let source = &*intention.source;
            !intention.allows && (source == ANY_SERVICE || source.eq_ignore_ascii_case(service))
        };
        let mut shown = Vec::new();
        for row in rows {
            // The intentions for all destinations are also those of this service.
            let destination = &*row.content.name;
            if reader.sees(destination == ANY_SERVICE || reader.require(need(destination)).is_ok()) {
                shown.push(row);
            } else if row.content.intentions.iter().any(denies) {
                // The refusal must not name the hidden destination.
                return Err(Need::all(Access::Read, Resource::Intention));
            }
        }
        Ok(shown)
    }
}
