//! Format of prepared queries.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use spine_core::{
    CheckId, PreparedQuery, StoredRow,
    stored::{FailoverTarget, NameTemplate, QueryFailover, QueryTarget},
};

use crate::{duration::GoDuration, error::Failure, field_names::FieldNames, unsupported, wire::session_text};

/// Text in place of a token's secret, which is stored nowhere.
pub(super) const REDACTED: &str = "<hidden>";

/// The only type of a template.
const NAME_PREFIX_MATCH: &str = "name_prefix_match";

const NAMES: FieldNames = FieldNames {
    names: "ID Name Session Token Template Type Regexp RemoveEmptyTags Service SamenessGroup Peer Near Failover \
        NearestN Datacenters Targets Datacenter IgnoreCheckIDs OnlyPassing Tags NodeMeta ServiceMeta Connect \
        DNS TTL",
    opaque: &["NodeMeta", "ServiceMeta"],
    keyed: &[],
};

/// Prepared query, as clients send and get it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct PreparedQueryWire {
    #[serde(rename = "ID")]
    pub(super) id: String,
    name: String,
    pub(super) session: String,
    pub(super) token: String,
    template: TemplateWire,
    service: ServiceWire,
    #[serde(rename = "DNS")]
    dns: DnsWire,
    create_index: u64,
    modify_index: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TemplateWire {
    #[serde(rename = "Type")]
    kind: String,
    regexp: String,
    remove_empty_tags: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ServiceWire {
    service: String,
    #[serde(skip_serializing)]
    sameness_group: String,
    #[serde(skip_serializing)]
    peer: String,
    failover: FailoverWire,
    only_passing: bool,
    #[serde(rename = "IgnoreCheckIDs")]
    ignore_check_ids: Option<Vec<String>>,
    near: String,
    tags: Option<Vec<Arc<str>>>,
    node_meta: Option<BTreeMap<Arc<str>, Arc<str>>>,
    service_meta: Option<BTreeMap<Arc<str>, Arc<str>>>,
    connect: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct FailoverWire {
    nearest_n: i64,
    datacenters: Option<Vec<Arc<str>>>,
    targets: Option<Vec<TargetWire>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TargetWire {
    peer: Arc<str>,
    datacenter: Arc<str>,
}

/// Options for answers over DNS.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE", default)]
pub(super) struct DnsWire {
    ttl: String,
}

impl DnsWire {
    pub(super) fn of(query: &PreparedQuery) -> Self {
        Self { ttl: query.dns_ttl_text.to_string() }
    }
}

impl PreparedQueryWire {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Failure> {
        FieldNames::read(NAMES.parse(body)?)
    }

    /// Query as Consul shows it: with `null` for empty lists and maps.
    pub(super) fn shown(row: &StoredRow<PreparedQuery>) -> Self {
        let mut wire = Self::from(row);
        let service = &mut wire.service;
        service.ignore_check_ids.take_if(|ids| ids.is_empty());
        service.tags.take_if(|tags| tags.is_empty());
        service.node_meta.take_if(|meta| meta.is_empty());
        service.service_meta.take_if(|meta| meta.is_empty());
        service.failover.datacenters.take_if(|names| names.is_empty());
        service.failover.targets.take_if(|targets| targets.is_empty());
        wire
    }

    /// Name under which the query is found and protected. A template may have the empty name.
    pub(super) fn governed_name(&self) -> Option<&str> {
        (!self.name.is_empty() || !self.template.kind.is_empty()).then_some(self.name.as_str())
    }

    /// Converts everything but id, session and token.
    pub(super) fn definition(self) -> Result<PreparedQuery, Failure> {
        let mut query = PreparedQuery::default();
        query.name = self.name.into();
        query.template = self.template.definition()?;
        query.target = self.service.definition()?;
        let bad_ttl = || Failure::bad_request(format!("Bad DNS TTL '{}'", self.dns.ttl));
        if !self.dns.ttl.is_empty() {
            let ttl = GoDuration::parse(&self.dns.ttl).map_err(|_| bad_ttl())?;
            if ttl < GoDuration(0) {
                return Err(bad_ttl());
            }
            query.dns_ttl = ttl.ttl();
            query.dns_ttl_text = self.dns.ttl.into();
        }
        Ok(query)
    }
}

impl TemplateWire {
    fn definition(self) -> Result<Option<NameTemplate>, Failure> {
        match self.kind.as_str() {
            "" => Ok(None),
            NAME_PREFIX_MATCH => {
                let mut template = NameTemplate::default();
                template.regex = self.regexp.into();
                template.removes_empty_tags = self.remove_empty_tags;
                Ok(Some(template))
            }
            other => Err(Failure::bad_request(format!("Bad Template.Type '{other}'"))),
        }
    }
}

impl ServiceWire {
    fn definition(self) -> Result<QueryTarget, Failure> {
        if self.connect {
            return Err(unsupported::error("prepared queries for the service mesh (Connect)"));
        }
        if !(self.peer.is_empty() && self.sameness_group.is_empty()) {
            return Err(unsupported::error("prepared queries for other clusters (Peer, SamenessGroup)"));
        }
        let mut target = QueryTarget::default();
        target.service = self.service.into();
        target.near = self.near.into();
        target.tags = self.tags.unwrap_or_default();
        target.node_meta = self.node_meta.unwrap_or_default();
        target.service_meta = self.service_meta.unwrap_or_default();
        target.only_passing = self.only_passing;
        let ids = self.ignore_check_ids.iter().flatten();
        target.ignored_checks = ids.map(|id| CheckId::parse(id)).collect::<Result<_, _>>()?;
        target.failover = self.failover.definition()?;
        Ok(target)
    }
}

impl FailoverWire {
    fn definition(self) -> Result<QueryFailover, Failure> {
        let mut failover = QueryFailover::default();
        failover.nearest = u32::try_from(self.nearest_n)
            .map_err(|_| Failure::bad_request(format!("Bad NearestN '{}', must be >= 0", self.nearest_n)))?;
        failover.datacenters = self.datacenters.unwrap_or_default();
        let targets = self.targets.unwrap_or_default();
        if !targets.is_empty() && (failover.nearest > 0 || !failover.datacenters.is_empty()) {
            return Err(Failure::bad_request("Targets cannot be populated with NearestN or Datacenters"));
        }
        let targets = targets.into_iter();
        let targets = targets.map(|TargetWire { peer, datacenter }| FailoverTarget { datacenter, peer });
        failover.targets = targets.collect();
        Ok(failover)
    }
}

impl From<&StoredRow<PreparedQuery>> for PreparedQueryWire {
    fn from(row: &StoredRow<PreparedQuery>) -> Self {
        let query = &row.content;
        let template = query.template.as_ref();
        Self {
            id: query.id.to_string(),
            name: query.name.to_string(),
            session: query.session.map(session_text).unwrap_or_default(),
            token: query.token.map(|_| REDACTED.to_owned()).unwrap_or_default(),
            template: template.map(TemplateWire::from).unwrap_or_default(),
            service: ServiceWire::from(&query.target),
            dns: DnsWire::of(query),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

impl From<&NameTemplate> for TemplateWire {
    fn from(template: &NameTemplate) -> Self {
        Self {
            kind: NAME_PREFIX_MATCH.to_owned(),
            regexp: template.regex.to_string(),
            remove_empty_tags: template.removes_empty_tags,
        }
    }
}

impl From<&QueryTarget> for ServiceWire {
    fn from(target: &QueryTarget) -> Self {
        let failover = &target.failover;
        let targets = failover
            .targets
            .iter()
            .map(|target| TargetWire { peer: target.peer.clone(), datacenter: target.datacenter.clone() });
        Self {
            service: target.service.to_string(),
            failover: FailoverWire {
                nearest_n: failover.nearest.into(),
                datacenters: Some(failover.datacenters.clone()),
                targets: Some(targets.collect()),
            },
            only_passing: target.only_passing,
            ignore_check_ids: Some(target.ignored_checks.iter().map(ToString::to_string).collect()),
            near: target.near.to_string(),
            tags: Some(target.tags.clone()),
            node_meta: Some(target.node_meta.clone()),
            service_meta: Some(target.service_meta.clone()),
            ..Self::default()
        }
    }
}
