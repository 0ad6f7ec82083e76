//! Content of an export: which services, and which parts of their rows.

use std::{cmp::Reverse, sync::Arc};

use crate::{
    catalog::Instance,
    command::{CheckDefinition, CheckDetails, CheckKind, ServiceDetails, Thresholds},
    health::Check,
    id::{NameError, ServiceName},
    limits,
    outcome::Rejection,
    query::Endpoint,
    validate::check_count,
};

/// Services that an export names, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServicePattern {
    /// `NAME`: one service.
    Name(ServiceName),
    /// `PREFIX*`: all services whose names begin like this.
    Prefix(ServiceName),
}

impl ServicePattern {
    /// Reads patterns, and leaves out those that others cover.
    ///
    /// # Errors
    /// One is no name of a service.
    pub fn disjoint(texts: &[Arc<str>]) -> Result<Vec<Self>, NameError> {
        let mut all = texts.iter().map(|text| Self::parse(text)).collect::<Result<Vec<_>, _>>()?;
        all.sort();
        all.dedup();
        let is_covered = |one: &Self| all.iter().any(|other| other != one && other.covers(one));
        Ok(all.iter().filter(|one| !is_covered(one)).cloned().collect())
    }

    /// True if it names the service with this name in lower case.
    pub fn matches(&self, service: &ServiceName) -> bool {
        match self {
            Self::Name(name) => name == service,
            Self::Prefix(prefix) => service.as_str().starts_with(prefix.as_str()),
        }
    }

    fn parse(text: &str) -> Result<Self, NameError> {
        Ok(match text.strip_suffix('*') {
            Some("") => Self::Prefix(ServiceName::least()),
            Some(prefix) => Self::Prefix(ServiceName::parse(prefix)?.folded()),
            None => Self::Name(ServiceName::parse(text)?.folded()),
        })
    }

    fn covers(&self, (Self::Name(other) | Self::Prefix(other)): &Self) -> bool {
        matches!(self, Self::Prefix(prefix) if other.as_str().starts_with(prefix.as_str()))
    }
}

pub(crate) fn check_patterns(texts: &[Arc<str>]) -> Result<(), Rejection> {
    check_count("patterns of an export", texts.len(), limits::EXPORT_PATTERNS_MAX)?;
    if texts.iter().any(|text| text.strip_suffix('*').unwrap_or(text).contains('*')) {
        return Err(Rejection::invalid("a pattern of services has `*` only at its end"));
    }
    let patterns = ServicePattern::disjoint(texts)?;
    let prefixes = patterns.iter().filter(|pattern| matches!(pattern, ServicePattern::Prefix(_)));
    check_count("prefixes of an export", prefixes.count(), limits::EXPORT_PREFIXES_MAX)
}

/// Instance as another cluster gets it: of its checks only ids, names and statuses. `None` for a proxy, because the
/// mesh ends at its cluster.
///
/// Nothing in the result changes with the output of a check, so a link stays idle meanwhile.
pub fn exported(endpoint: &Endpoint) -> Option<Endpoint> {
    let Endpoint { node, instance, checks, held } = endpoint;
    if !instance.service.kind.is_empty() || instance.details.proxy.is_some() {
        return None;
    }
    let details = ServiceDetails {
        ports: instance.details.ports.clone(),
        locality: instance.details.locality.clone(),
        ..ServiceDetails::default()
    };
    let instance = Instance { content: 0, details, ..Instance::clone(instance) };
    let mut checks: Vec<_> = checks.iter().collect();
    if checks.len() > limits::EXPORTED_CHECKS_MAX {
        // The worst ones decide on the instance's health.
        checks.sort_by_key(|check| Reverse(check.status));
        checks.truncate(limits::EXPORTED_CHECKS_MAX);
    }
    let checks = checks.into_iter().map(|check| status_of(check).into()).collect();
    Some(Endpoint { node: node.clone(), instance: instance.into(), checks, held: *held })
}

fn status_of(check: &Check) -> Check {
    let CheckDefinition { id, name, service, .. } = &check.definition;
    let definition = CheckDefinition {
        id: id.clone(),
        name: name[..name.floor_char_boundary(limits::NAME_BYTES_MAX)].into(),
        notes: Arc::default(),
        service: service.clone(),
        status: None,
        output: Arc::default(),
        kind: CheckKind::External,
        deregister_after: None,
        thresholds: Thresholds::default(),
    };
    Check {
        node: check.node.clone(),
        definition,
        details: CheckDetails::default(),
        definition_index: check.create_index,
        status: check.status,
        output: Arc::default(),
        critical_since: None,
        implicit: false,
        create_index: check.create_index,
        modify_index: check.create_index,
    }
}
