//! Services: each instance is copied from the registry at which it is registered to the other one.

pub(crate) mod copier;
mod guard;
pub(crate) mod plan;

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures::stream::BoxStream;
use spine_client::proto as v1;
use spine_core::access::{Access, Need, Resource};

use crate::{Result, pair::Pair};

/// Nodes and services of one registry.
#[async_trait]
pub(crate) trait Catalog: Send + Sync {
    /// Fails unless the rules of the credential meet these needs to read services and nodes.
    async fn check_reads(&self, needs: &[Need]) -> Result<()>;

    async fn services(&self) -> Result<Vec<String>>;

    async fn nodes(&self) -> Result<BTreeMap<String, v1::NodeDefinition>>;

    /// Reads the instances of a service, whose name may be in any case.
    async fn instances(&self, service: &str) -> Result<Vec<Instance>>;

    /// Follows the catalog. Each change after this call returns causes a hint, or the stream fails.
    async fn follow<'a>(&'a self) -> Result<BoxStream<'a, Result<Vec<Hint>>>>;

    /// Registers an instance with its node, and with one check that has its status.
    async fn register(&self, instance: &Instance) -> Result<()>;

    /// Removes an instance, or with `None` the node with everything on it.
    async fn deregister(&self, node: &str, id: Option<&str>) -> Result<()>;
}

pub(crate) type Catalogs<'a> = Pair<&'a dyn Catalog>;

impl Catalogs<'_> {
    /// Fails unless both credentials read all services and nodes.
    pub(crate) async fn check_reads(&self) -> Result<()> {
        let all = [Resource::Service, Resource::Node].map(|resource| Need::all(Access::Read, resource));
        tokio::try_join!(self.old.check_reads(&all), self.spine.check_reads(&all)).map(drop)
    }

    /// Names of the services on either side, in lower case.
    pub(crate) async fn services(&self) -> Result<BTreeSet<String>> {
        let (old, spine) = tokio::try_join!(self.old.services(), self.spine.services())?;
        Ok(old.iter().chain(&spine).map(|name| name.to_ascii_lowercase()).collect())
    }

    /// Instances of a service on both sides.
    pub(crate) async fn instances(&self, service: &str) -> Result<Pair<Vec<Instance>>> {
        let (old, spine) = tokio::try_join!(self.old.instances(service), self.spine.instances(service))?;
        Ok(Pair { old, spine })
    }
}

/// Instance with its node and its health.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Instance {
    pub(crate) node: String,
    pub(crate) host: v1::NodeDefinition,
    pub(crate) service: v1::Service,
    /// Worst status of its own checks and of those of its node.
    pub(crate) status: v1::Status,
}

/// Name of the one check that the mirror registers with each copied instance. It has the status of the
/// original.
pub(crate) const CHECK_NAME: &str = "Health in the other registry";

impl Instance {
    /// Id of the check that the mirror registers with this instance if it is a copy.
    pub(crate) fn check_id(&self) -> String {
        format!("mirror:{}", self.service.id)
    }
}

/// Part of a catalog that may have changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hint {
    Service(String),
    /// A node, or a check of the node itself.
    Node(String),
    /// An instance of a service that the registry doesn't name.
    AnyService,
}

impl Hint {
    /// Hint for a check. One without a service belongs to its node.
    pub(crate) fn of_check(node: String, service: String) -> Self {
        if service.is_empty() { Self::Node(node) } else { Self::Service(service) }
    }
}
