//! Changes of the weights, tags and metadata of a registered instance.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Scope, Service};
use crate::{
    id::{InstanceId, NodeName},
    tagged::tagged_fields,
};

/// Change some fields of an instance. Its other fields, its checks and its deadlines stay. Since level 9.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceUpdate {
    /// Node of the instance.
    pub node: NodeName,
    /// Id of the instance.
    pub id: InstanceId,
    /// Nodes on which the id is looked up.
    pub scope: Scope,
    /// Change to make.
    pub change: ServiceChange,
    /// True to change an instance although a host's agent or a server's definition file may undo that.
    pub ignores_agent: bool,
}

tagged_fields! {
    /// Change of a service. The fields take effect in their order. The default changes nothing.
    pub ServiceChange encoded as ServiceChangeField {
        /// New weight while all checks pass.
        passing_weight: Option<u16> => PassingWeight,
        /// New weight while the worst check is in status warning.
        warning_weight: Option<u16> => WarningWeight,
        /// Tags that replace all present ones.
        tags: Option<Vec<Arc<str>>> => Tags,
        /// Tags to remove.
        remove_tags: Vec<Arc<str>> => RemoveTags,
        /// Tags to append, unless the service has them.
        add_tags: Vec<Arc<str>> => AddTags,
        /// Keys of metadata to remove.
        remove_meta: Vec<Arc<str>> => RemoveMeta,
        /// Metadata to add or replace.
        set_meta: BTreeMap<Arc<str>, Arc<str>> => SetMeta,
    }
}

impl ServiceChange {
    /// Returns the changed service. It may exceed the limits of a registration.
    pub fn apply(&self, service: &Service) -> Service {
        let Self { passing_weight, warning_weight, tags, remove_tags, add_tags, remove_meta, set_meta } =
            self;
        let mut service = service.clone();
        service.weights.passing = passing_weight.unwrap_or(service.weights.passing);
        service.weights.warning = warning_weight.unwrap_or(service.weights.warning);
        if let Some(tags) = tags {
            service.tags.clone_from(tags);
        }
        service.tags.retain(|tag| !remove_tags.contains(tag));
        for tag in add_tags {
            if !service.tags.contains(tag) {
                service.tags.push(tag.clone());
            }
        }
        service.meta.retain(|key, _| !remove_meta.contains(key));
        service.meta.extend(set_meta.clone());
        service
    }

    /// True if it can make the service larger.
    pub(super) fn grows(&self) -> bool {
        self.tags.is_some() || !self.add_tags.is_empty() || !self.set_meta.is_empty()
    }

    /// True if it changes nothing but tags.
    pub(crate) fn is_of_tags(&self) -> bool {
        Self { tags: None, remove_tags: Vec::new(), add_tags: Vec::new(), ..self.clone() }.is_empty()
    }
}
