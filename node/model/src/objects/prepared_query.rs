//! Prepared queries.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Object;
use crate::Ignored;

/// Stored search for the healthy instances of a service.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PreparedQuery {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name, or the prefix of the names to which a template answers.
    pub name: String,
    /// Id of a session with which it ends.
    pub session: String,
    /// Secret of the token with whose rights it is executed. [`HIDDEN`](super::HIDDEN) stands for the stored one.
    pub token: String,
    /// Settings of a template.
    pub template: QueryTemplate,
    /// Instances that it finds.
    pub service: QueryService,
    /// Options for answers over DNS.
    #[serde(rename = "DNS")]
    pub dns: QueryDns,
}

/// Makes a query answer to all names that begin with its own.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryTemplate {
    /// [`Self::NAME_PREFIX_MATCH`]. Empty if the query is no template.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Regular expression for the name, to whose groups other fields refer.
    pub regexp: String,
    /// True if tags are dropped that are empty after the references are replaced.
    pub remove_empty_tags: bool,
}

/// Instances that a query finds. Consul writes an empty list or map as `null`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryService {
    /// Name of the service.
    pub service: String,
    /// Group of other clusters. It is refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub sameness_group: String,
    /// Other cluster. It is refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub peer: String,
    /// Other clusters to ask.
    pub failover: Failover,
    /// True if instances with a warning are left out.
    pub only_passing: bool,
    /// Checks whose status doesn't count.
    #[serde(rename = "IgnoreCheckIDs")]
    pub ignore_check_ids: Option<Vec<String>>,
    /// Node whose instances come first.
    pub near: String,
    /// Tags that an instance must have, or with `!` must not have.
    pub tags: Option<Vec<String>>,
    /// Metadata that its node must have.
    pub node_meta: Option<BTreeMap<String, String>>,
    /// Metadata that an instance must have.
    pub service_meta: Option<BTreeMap<String, String>>,
    /// True for the instances of the mesh. It is refused.
    pub connect: bool,
}

/// Other clusters that Consul asks if it finds no healthy instance.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Failover {
    /// Number of the nearest datacenters.
    pub nearest_n: i64,
    /// Further datacenters.
    pub datacenters: Option<Vec<String>>,
    /// Clusters, instead of both other fields.
    pub targets: Option<Vec<FailoverTarget>>,
}

/// Other cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FailoverTarget {
    /// Name of a peer.
    pub peer: String,
    /// Name of a datacenter.
    pub datacenter: String,
}

/// Options for answers over DNS.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "UPPERCASE")]
pub struct QueryDns {
    /// Time for which clients may keep an answer, as it was written.
    pub ttl: String,
}

impl PreparedQuery {
    /// Name under which the query is found and protected. A template may have the empty name.
    pub fn governed_name(&self) -> Option<&str> {
        (!self.name.is_empty() || !self.template.kind.is_empty()).then_some(self.name.as_str())
    }
}

impl QueryTemplate {
    /// The only type of a template.
    pub const NAME_PREFIX_MATCH: &str = "name_prefix_match";
}

impl Failover {
    /// True if it names no other cluster.
    pub fn is_empty(&self) -> bool {
        self.nearest_n == 0
            && self.datacenters.as_ref().is_none_or(Vec::is_empty)
            && self.targets.as_ref().is_none_or(Vec::is_empty)
    }
}

impl Object for PreparedQuery {
    fn id_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.id)
    }

    fn name_mut(&mut self) -> Option<&mut String> {
        Some(&mut self.name)
    }

    fn add_ignored_fields(&self, _: &str, ignored: &mut Ignored) {
        let QueryTemplate { kind, regexp, remove_empty_tags } = &self.template;
        if kind.is_empty() && (!regexp.is_empty() || *remove_empty_tags) {
            ignored.add("Template");
        }
    }
}

impl PreparedQuery {
    /// Names the parts of the failover that lead to none of these links. A template's references may lead to any.
    pub fn add_idle_failover(&self, links: &[std::sync::Arc<str>], ignored: &mut Ignored) {
        let Failover { datacenters, targets, .. } = &self.service.failover;
        if links.is_empty() {
            if !self.service.failover.is_empty() {
                ignored.add("Service.Failover");
            }
            return;
        }
        let targets = targets.iter().flatten().flat_map(|target| [&target.datacenter, &target.peer]);
        for name in datacenters.iter().flatten().chain(targets).filter(|name| !name.is_empty()) {
            if !name.contains("${") && links.iter().all(|link| **link != **name) {
                ignored.add(&format!("Service.Failover.{name}"));
            }
        }
    }
}
