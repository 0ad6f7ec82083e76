//! Lifetime of a session: twice its TTL, as in Consul.
//!
//! Consul promises only the TTL, but programs rely on the factor. Patroni asks for half of the time that it
//! needs. So the lease of a session has the doubled time, and its stored text has the given one.

use spine_core::{LeaseView, Ttl, TtlTexts};

/// Name of the sessions of Spine's Python client, which computes with the time that it asks for.
const EXACT_NAME: &str = "hms_spine";

/// Time for which a session with this name and TTL lasts after a renewal.
pub(super) fn of(name: &str, ttl: Ttl) -> Ttl {
    if name == EXACT_NAME { ttl } else { Ttl(ttl.0.saturating_mul(2)) }
}

/// True if the lease of a session has only the TTL that it shows. Such a session was created by release 0.5.0
/// or older, or below feature level 8.
///
/// A native lease with a node and such a TTL can't be told from it. That is harmless, because only a renewal
/// through Consul's API asks.
pub(super) fn is_short_session(lease: &LeaseView, texts: &TtlTexts) -> bool {
    let (Some(lasts), Some(terms)) = (lease.ttl, &lease.terms) else {
        return false;
    };
    let shown = texts.of(lease).map_or(Some(lasts), |text| super::ttl(text).ok().flatten());
    let is_allowed = |shown: &Ttl| (super::TTL_MIN..=super::TTL_MAX).contains(shown);
    terms.node.is_some() && shown.filter(is_allowed).is_some_and(|shown| lasts < of(&terms.name, shown))
}
