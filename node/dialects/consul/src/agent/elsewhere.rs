//! Instances on the nodes of other servers. An instance that is registered through several servers is on the
//! node of one, but its client expects it on each of them.

use spine_core::{
    CheckId, CheckKey, Endpoint, FindInstance, InstanceId, InstanceKey, NodeName, NodeOfInstanceCheck,
    RegisteredThrough, Scope, ServiceHealth, ServiceName, ServiceThrough,
};

use crate::{call::Call, error::Failure};

impl Call {
    /// Instances that were registered through this server and are on the node of another one.
    ///
    /// Those of all servers aren't listed: tools such as Registrator remove what they find on their agent and
    /// don't know.
    pub(crate) async fn registered_here(&self) -> Result<Vec<Endpoint>, Failure> {
        if self.scope() != Scope::Servers {
            return Ok(Vec::new());
        }
        self.query_local(&RegisteredThrough(self.node()?)).await
    }

    /// Instances of a service that are on the client's node, or were registered through this server.
    pub(super) async fn instances_here(&self, service: ServiceName) -> Result<Vec<Endpoint>, Failure> {
        let (all, node) = (ServiceHealth(service), self.node()?);
        if self.scope() == Scope::Servers {
            return self.query_local(&ServiceThrough { all, server: node }).await;
        }
        let mut endpoints = self.query_local(&all).await?;
        endpoints.retain(|endpoint| endpoint.node.name == node);
        Ok(endpoints)
    }

    /// Node of the server that has an instance's check with this ID. This server comes first.
    pub(crate) async fn node_of_check(&self, id: CheckId) -> Result<Option<NodeName>, Failure> {
        if self.scope() != Scope::Servers {
            return Ok(None);
        }
        let query = NodeOfInstanceCheck(CheckKey { node: self.node()?, id });
        self.query_local(&query).await
    }

    /// Instance that a call by ID means. It is on the client's own node if no other has it, or several do.
    pub(super) async fn instance_called(&self, id: InstanceId) -> Result<InstanceKey, Failure> {
        let own = InstanceKey { node: self.node()?, id };
        if self.scope() != Scope::Servers {
            return Ok(own);
        }
        let found = self.query_local(&FindInstance(own.clone())).await?;
        Ok(found.ok().flatten().unwrap_or(own))
    }
}
