//! Intentions as rules of Envoy's access control.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::mesh::{ANY_SERVICE, Callers};
use spine_registry::mesh::permissions;

use super::{
    common::{escaped, exact},
    permissions::{allowed_requests, any},
    tls::TrustDomain,
};
use crate::envoy::{Authenticated, Policy, Principal, PrincipalSet, RbacRules};

/// Intentions with one destination.
pub(crate) struct Intentions {
    /// Decisions about all calls of a source. Sources with permissions are denied here.
    pub callers: Callers,
    /// Permissions by their source in lower case.
    pub permissions: BTreeMap<String, Vec<permissions::Permission>>,
    /// Decision about a request that no permission of its source matches.
    pub default: bool,
}

impl Intentions {
    /// Rules that admit the callers whose calls are all allowed. Rules without a policy admit nobody.
    pub(super) fn connection_rules(&self, domain: &TrustDomain) -> RbacRules {
        let Callers { named, others } = &self.callers;
        let exceptions = named.iter().filter(|(_, is_allowed)| *is_allowed != others);
        let exceptions = exceptions.map(|(service, _)| service);
        admitting(if *others {
            vec![all_except(exceptions, domain)]
        } else {
            exceptions.map(|service| one(service, domain)).collect()
        })
    }

    /// Rules that also admit the requests that permissions allow.
    pub(super) fn request_rules(&self, domain: &TrustDomain) -> RbacRules {
        let mut rules = self.connection_rules(domain);
        for (source, permissions) in &self.permissions {
            let Some(allowed) = allowed_requests(permissions, self.default) else {
                continue;
            };
            let principal = if source == ANY_SERVICE {
                all_except(self.callers.named.keys(), domain)
            } else {
                one(source, domain)
            };
            let policy = Policy { permissions: vec![allowed], principals: vec![principal] };
            rules.policies.insert(format!("permissions-{}", escaped(source)), policy);
        }
        rules
    }
}

/// Rules that admit one service.
pub(super) fn only(service: &str, domain: &TrustDomain) -> RbacRules {
    admitting(vec![one(service, domain)])
}

fn admitting(principals: Vec<Principal>) -> RbacRules {
    if principals.is_empty() {
        return RbacRules::default();
    }
    RbacRules { policies: [("intentions".into(), Policy { permissions: vec![any()], principals })].into() }
}

fn one(service: &str, domain: &TrustDomain) -> Principal {
    Principal {
        authenticated: Some(Authenticated { principal_name: Some(exact(domain.id_of(service))) }),
        ..Default::default()
    }
}

fn all_except<'a>(services: impl Iterator<Item = &'a Arc<str>>, domain: &TrustDomain) -> Principal {
    let ids: Vec<_> = services.map(|service| one(service, domain)).collect();
    if ids.is_empty() {
        return Principal { any: Some(true), ..Default::default() };
    }
    let excepted = Principal { or_ids: Some(PrincipalSet { ids }), ..Default::default() };
    Principal { not_id: Some(excepted.into()), ..Default::default() }
}
