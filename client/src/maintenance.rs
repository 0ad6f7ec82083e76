//! Maintenance mode of instances and nodes.

use spine_proto::v1::{self, set_maintenance_request::Target};

use crate::{Catalog, error::Result, pool::Pool};

/// Maintenance mode of an instance or a node: it stays registered, and gets no traffic.
///
/// ```no_run
/// # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
/// let maintenance = client.catalog.maintenance(None, "photo-1");
/// maintenance.begin("new disk").await?;
/// maintenance.end().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a maintenance is started by begin"]
pub struct Maintenance {
    pool: Pool,
    node: String,
    target: Target,
}

impl Catalog {
    /// Maintenance mode of an instance. Without `node`, the instance is looked up as for
    /// [`deregister`](Self::deregister).
    pub fn maintenance(&self, node: Option<&str>, instance: &str) -> Maintenance {
        self.maintenance_of(node, Target::Instance(instance.to_owned()))
    }

    /// Maintenance mode of a node, with all instances on it. Without `node` it is that of the recipient, so
    /// name the node unless the client speaks to the agent of its host.
    pub fn node_maintenance(&self, node: Option<&str>) -> Maintenance {
        self.maintenance_of(node, Target::WholeNode(v1::WholeNode {}))
    }

    fn maintenance_of(&self, node: Option<&str>, target: Target) -> Maintenance {
        Maintenance { pool: self.0.pool.clone(), node: node.unwrap_or_default().to_owned(), target }
    }
}

impl Maintenance {
    /// Begins the maintenance, or changes its reason.
    pub async fn begin(&self, reason: &str) -> Result<v1::SetMaintenanceResponse> {
        self.set(true, reason).await
    }

    /// Ends the maintenance. If there was none, `changed` is false in the response.
    pub async fn end(&self) -> Result<v1::SetMaintenanceResponse> {
        self.set(false, "").await
    }

    async fn set(&self, enable: bool, reason: &str) -> Result<v1::SetMaintenanceResponse> {
        let (node, target) = (self.node.clone(), Some(self.target.clone()));
        let request = v1::SetMaintenanceRequest { node, target, enable, reason: reason.to_owned() };
        self.pool.for_node(&self.node).call_numbered(request).await
    }
}
