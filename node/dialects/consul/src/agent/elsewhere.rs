//! Instances on the nodes of other servers. An instance that is registered through several servers is on the
//! node of one, but its client expects it on each of them.

use spine_core::{Endpoint, FindInstance, InstanceId, InstanceKey, RegisteredThrough, Scope};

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
