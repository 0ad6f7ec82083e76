//! Consul's notation in the configuration of auth methods and binding rules.

use spine_core::access::AuthMethodKind;
use spine_model::{
    duration::GoDuration,
    filter::{Filter, JWT_IDENTITY, KUBERNETES_IDENTITY},
};

use super::{Notation, Selector};

/// Selectors are filter expressions, and durations are those of Go.
pub const NOTATION: Notation = Notation {
    selector,
    duration: |value| {
        let duration: GoDuration = serde_json::from_value(value.clone()).ok()?;
        Some(duration.0)
    },
};

fn selector(text: &str, kind: AuthMethodKind) -> Result<Selector, String> {
    let filter = match kind {
        AuthMethodKind::Jwt | AuthMethodKind::Oidc => {
            Filter::compile_stored(text, &JWT_IDENTITY).map(Filter::with_missing_as_empty)
        }
        AuthMethodKind::Kubernetes => Filter::compile_stored(text, &KUBERNETES_IDENTITY),
    };
    let filter = filter.map_err(|error| error.to_string())?;
    Ok(Box::new(move |fields| filter.holds(fields)))
}
