//! Conversion between the definitions of prepared queries and their rows.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::{
    CheckId, PreparedQuery, StoredRow,
    stored::{FailoverTarget, NameTemplate, QueryFailover, QueryTarget},
};
use spine_model::{
    duration::GoDuration,
    objects::{self as model, Failover, HIDDEN, QueryDns, QueryService, QueryTemplate, Stored},
};
use uuid::Uuid;

use crate::{
    execution::check_name,
    objects::{ObjectError, shared, shown::texts},
};

/// Converts everything but id, session and token.
pub(super) fn stored(given: model::PreparedQuery) -> Result<PreparedQuery, ObjectError> {
    let mut query = PreparedQuery::default();
    query.name = given.name.into();
    query.template = template(given.template)?;
    query.target = target(given.service)?;
    let text = given.dns.ttl;
    if !text.is_empty() {
        let ttl = GoDuration::parse(&text).ok().filter(|ttl| *ttl >= GoDuration(0));
        query.dns_ttl = ttl.ok_or_else(|| ObjectError::Malformed(format!("Bad DNS TTL '{text}'")))?.ttl();
        query.dns_ttl_text = text.into();
    }
    check_name(&query.name)?;
    Ok(query)
}

fn template(given: QueryTemplate) -> Result<Option<NameTemplate>, ObjectError> {
    match given.kind.as_str() {
        "" => Ok(None),
        QueryTemplate::NAME_PREFIX_MATCH => {
            let mut template = NameTemplate::default();
            template.regex = given.regexp.into();
            template.removes_empty_tags = given.remove_empty_tags;
            Ok(Some(template))
        }
        other => Err(ObjectError::Malformed(format!("Bad Template.Type '{other}'"))),
    }
}

fn target(given: QueryService) -> Result<QueryTarget, ObjectError> {
    if given.connect {
        return Err(ObjectError::unsupported("prepared queries for the service mesh (Connect)"));
    }
    if !(given.peer.is_empty() && given.sameness_group.is_empty()) {
        return Err(ObjectError::unsupported("prepared queries for other clusters (Peer, SamenessGroup)"));
    }
    let meta = |meta: Option<BTreeMap<String, String>>| {
        meta.into_iter().flatten().map(|(key, value)| (key.into(), value.into())).collect()
    };
    let mut target = QueryTarget::default();
    target.service = given.service.into();
    target.near = given.near.into();
    target.tags = shared(&given.tags.unwrap_or_default());
    target.node_meta = meta(given.node_meta);
    target.service_meta = meta(given.service_meta);
    target.only_passing = given.only_passing;
    let ids = given.ignore_check_ids.iter().flatten();
    target.ignored_checks = ids.map(|id| CheckId::parse(id)).collect::<Result<_, _>>()?;
    target.failover = failover(given.failover)?;
    Ok(target)
}

fn failover(given: Failover) -> Result<QueryFailover, ObjectError> {
    let negative = |_| ObjectError::Malformed(format!("Bad NearestN '{}', must be >= 0", given.nearest_n));
    let mut failover = QueryFailover::default();
    failover.nearest = u32::try_from(given.nearest_n).map_err(negative)?;
    failover.datacenters = shared(&given.datacenters.unwrap_or_default());
    let targets = given.targets.into_iter().flatten();
    let targets =
        targets.map(|given| FailoverTarget { datacenter: given.datacenter.into(), peer: given.peer.into() });
    failover.targets = targets.collect();
    if !failover.targets.is_empty() && (failover.nearest > 0 || !failover.datacenters.is_empty()) {
        return Err(ObjectError::Malformed(
            "Targets cannot be populated with NearestN or Datacenters".into(),
        ));
    }
    Ok(failover)
}

/// Converts a row to the query that clients get.
pub fn shown(row: &StoredRow<PreparedQuery>) -> Stored<model::PreparedQuery> {
    let query = &row.content;
    let template = query.template.as_ref().map(|template| QueryTemplate {
        kind: QueryTemplate::NAME_PREFIX_MATCH.to_owned(),
        regexp: template.regex.to_string(),
        remove_empty_tags: template.removes_empty_tags,
    });
    let object = model::PreparedQuery {
        id: query.id.to_string(),
        name: query.name.to_string(),
        session: query.session.map_or_default(|lease| Uuid::from_u128(lease.0).to_string()),
        token: query.token.map_or_default(|_| HIDDEN.to_owned()),
        template: template.unwrap_or_default(),
        service: shown_service(&query.target),
        dns: QueryDns { ttl: query.dns_ttl_text.to_string() },
    };
    Stored { object, hash: None, create_index: row.create_index.0, modify_index: row.modify_index.0 }
}

fn shown_service(target: &QueryTarget) -> QueryService {
    let meta = |meta: &BTreeMap<Arc<str>, Arc<str>>| {
        Some(meta.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    };
    let failover = &target.failover;
    let targets = failover.targets.iter().map(|target| model::FailoverTarget {
        peer: target.peer.to_string(),
        datacenter: target.datacenter.to_string(),
    });
    QueryService {
        service: target.service.to_string(),
        failover: Failover {
            nearest_n: failover.nearest.into(),
            datacenters: Some(texts(&failover.datacenters)),
            targets: Some(targets.collect()),
        },
        only_passing: target.only_passing,
        ignore_check_ids: Some(target.ignored_checks.iter().map(ToString::to_string).collect()),
        near: target.near.to_string(),
        tags: Some(texts(&target.tags)),
        node_meta: meta(&target.node_meta),
        service_meta: meta(&target.service_meta),
        ..QueryService::default()
    }
}
