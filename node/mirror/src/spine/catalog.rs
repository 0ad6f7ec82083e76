//! Nodes and services in Spine.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use spine_client::{
    Batch, Topic,
    proto::{self as v1, deregister_request::Target, event::Change},
};
use spine_core::access::Need;

use super::Spine;
use crate::{
    Result,
    services::{CHECK_NAME, Catalog, Hint, Instance},
};

#[async_trait]
impl Catalog for Spine {
    async fn check_reads(&self, _: &[Need]) -> Result<()> {
        Ok(self.client.admin.check_mirror_rights().await?)
    }

    async fn services(&self) -> Result<Vec<String>> {
        let services = self.client.catalog.services().await?;
        Ok(services.into_iter().map(|service| service.name).collect())
    }

    async fn nodes(&self) -> Result<BTreeMap<String, v1::NodeDefinition>> {
        let nodes = self.client.catalog.nodes().await?.into_iter();
        Ok(nodes.map(|node| (node.name, node.definition.unwrap_or_default())).collect())
    }

    async fn instances(&self, service: &str) -> Result<Vec<Instance>> {
        let endpoints = self.client.catalog.instances(service).await?;
        Ok(endpoints.into_iter().filter_map(instance).collect())
    }

    async fn follow<'a>(&'a self) -> Result<BoxStream<'a, Result<Vec<Hint>>>> {
        let watch = self.client.watch.topics([Topic::Nodes, Topic::Instances, Topic::Checks]);
        let batches = watch.with_before().start().await?.into_stream();
        Ok(batches.map_ok(hints).err_into().boxed())
    }

    async fn register(&self, instance: &Instance) -> Result<()> {
        let check = v1::CheckDefinition {
            id: instance.check_id(),
            name: CHECK_NAME.to_owned(),
            status: instance.status.into(),
            ..Default::default()
        };
        let request = v1::RegisterRequest {
            node: instance.node.clone(),
            node_definition: Some(instance.host.clone()),
            service: Some(instance.service.clone()),
            checks: vec![check],
            existing_checks: v1::ExistingChecks::Overwrite.into(),
            heartbeat_ms: Some(0),
            sidecar: None,
        };
        self.client.catalog.register(request).await?;
        Ok(())
    }

    async fn deregister(&self, node: &str, id: Option<&str>) -> Result<()> {
        let target = id.map_or(Target::WholeNode(v1::WholeNode {}), |id| Target::Instance(id.to_owned()));
        let request = v1::DeregisterRequest { node: node.to_owned(), target: Some(target) };
        self.client.catalog.deregister_with(request).await?;
        Ok(())
    }
}

fn instance(endpoint: v1::Endpoint) -> Option<Instance> {
    let status = endpoint.status();
    let node = endpoint.node?;
    // These fields aren't copied, so they must not count as a difference.
    let service = v1::Service {
        proxy: None,
        is_mesh_native: None,
        enable_tag_override: None,
        ..endpoint.instance?.service?
    };
    Some(Instance { node: node.name, host: node.definition?, service, status })
}

fn hints(batch: Batch) -> Vec<Hint> {
    let mut hints = Vec::new();
    for change in batch.events.into_iter().filter_map(|event| event.change) {
        match change {
            Change::Node(node) => hints.push(Hint::Node(node.name)),
            Change::Check(check) => hints.push(Hint::of_check(check.node, check.service)),
            Change::Hold(hold) => hints.push(Hint::Service(hold.service)),
            Change::Instance(instance) => {
                // The id may belong to another service now.
                let rows = instance.before.into_iter().chain(instance.after);
                hints.extend(rows.filter_map(|row| Some(Hint::Service(row.service?.name))));
            }
            _ => {}
        }
    }
    hints
}
