//! Intentions as rules of Envoy's access control.

use spine_core::mesh::Callers;

use super::{common::exact, tls::TrustDomain};
use crate::envoy::{Authenticated, Permission, Policy, Principal, PrincipalSet, RbacRules};

/// Rules that admit these callers. Rules without a policy admit nobody.
pub(super) fn rules(callers: &Callers, domain: &TrustDomain) -> RbacRules {
    let exceptions = callers.named.iter().filter(|(_, is_allowed)| **is_allowed != callers.others);
    let exceptions: Vec<_> = exceptions
        .map(|(service, _)| Principal {
            authenticated: Some(Authenticated { principal_name: Some(exact(domain.id_of(service))) }),
            ..Default::default()
        })
        .collect();
    let principals = match (callers.others, exceptions.is_empty()) {
        (false, true) => return RbacRules::default(),
        (false, false) => exceptions,
        (true, true) => vec![Principal { any: Some(true), ..Default::default() }],
        (true, false) => {
            let denied = Principal { or_ids: Some(PrincipalSet { ids: exceptions }), ..Default::default() };
            vec![Principal { not_id: Some(denied.into()), ..Default::default() }]
        }
    };
    let policy = Policy { permissions: vec![Permission { any: Some(true) }], principals };
    RbacRules { policies: [("intentions".into(), policy)].into() }
}
