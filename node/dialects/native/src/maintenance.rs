//! Maintenance mode of instances and nodes.

use spine_core::{FindInstance, InstanceId, InstanceKey, NodeServices, Rejection, Scope};
use spine_proto::v1::{self, maintenance_server, set_maintenance_request::Target};
use spine_registry::{Context, Error, Read, maintenance::Maintenance, workers};
use tonic::{Request, Response, Status};

use super::{Api, decode};

#[tonic::async_trait]
impl maintenance_server::Maintenance for Api {
    async fn set_maintenance(
        &self,
        request: Request<v1::SetMaintenanceRequest>,
    ) -> Result<Response<v1::SetMaintenanceResponse>, Status> {
        let (cx, v1::SetMaintenanceRequest { node, target, enable, reason }) = self.open_numbered(request);
        let maintenance = self.find_maintenance(&cx, &node, target).await?;
        workers::return_to_task().await;
        let set = if enable {
            let reason = Some(&*reason).filter(|reason| !reason.is_empty());
            let output = maintenance.output_at_server(&*self.registry)?;
            maintenance.begin(&*self.registry, &cx, reason, output).await?
        } else {
            let ended = maintenance.end(&*self.registry, &cx, Scope::Node).await?;
            if !ended.changed {
                self.check_node_exists(&maintenance)?;
            }
            ended
        };
        let node = maintenance.node.to_string();
        Ok(Response::new(v1::SetMaintenanceResponse { index: set.index.0, node, changed: set.changed }))
    }
}

impl Api {
    /// Finds the instance or the node that a request means.
    async fn find_maintenance(
        &self,
        cx: &Context,
        node: &str,
        target: Option<Target>,
    ) -> Result<Maintenance, Error> {
        let (node, scope) = decode::node_and_scope(node, self.name.clone())?;
        let id = match target {
            Some(Target::Instance(id)) => InstanceId::parse(&id)?,
            Some(Target::WholeNode(v1::WholeNode {})) => return Ok(Maintenance { node, instance: None }),
            None => return decode::invalid("target must be an instance or the whole node"),
        };
        let mut key = InstanceKey { node, id };
        if scope == Scope::Servers {
            // The instance may just have been registered through another server.
            let (found, _) = self.ask(cx, &FindInstance(key.clone())).await?;
            key = found?.unwrap_or(key);
        }
        Ok(Maintenance { node: key.node, instance: Some(key.id) })
    }

    /// Fails for a misspelt node, whose maintenance would seem to have ended.
    fn check_node_exists(&self, maintenance: &Maintenance) -> Result<(), Error> {
        let own = self.registry.newest_view(&Context::new(spine_core::Dialect::Internal));
        match own.ask(&NodeServices { node: maintenance.node.as_str().into() })?.value {
            Some(_) => Ok(()),
            None => Err(Rejection::UnknownNode(maintenance.node.clone()).into()),
        }
    }
}
