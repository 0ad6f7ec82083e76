//! The catalog: registration, lists and resolution.

use spine_core::{
    Command, Endpoint, Nodes, Outcome, ServiceHealth, ServiceSummariesAfter, ServiceSummary, ServicesAfter,
    Status as Health,
};
use spine_proto::{
    v1::{self, catalog_server::Catalog},
    version::will_do,
};
use spine_registry::Error;
use tonic::{Request, Response, Status};

use super::{Api, consistency, decode, encode, page};
use crate::limits;

#[tonic::async_trait]
impl Catalog for Api {
    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        Ok(Response::new(self.register_rows(&cx, request).await?))
    }

    async fn update_instance(
        &self,
        request: Request<v1::UpdateInstanceRequest>,
    ) -> Result<Response<v1::UpdateInstanceResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        Ok(Response::new(self.update_row(&cx, request).await?))
    }

    async fn deregister(
        &self,
        request: Request<v1::DeregisterRequest>,
    ) -> Result<Response<v1::DeregisterResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let deregister = decode::deregister(request, self.name())?;
        match self.propose(&cx, Command::Deregister(deregister)).await? {
            (index, Outcome::Deregistered { found }) => {
                Ok(Response::new(v1::DeregisterResponse { index: index.0, found }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let response = self.answer(&cx, Nodes, move |nodes, header| {
            let start = nodes.partition_point(|node| node.name.as_str() <= request.after.as_str());
            let (nodes, more) =
                page::cut(nodes[start..].iter().map(|node| encode::node(node)), page::limit(request.limit));
            Response::new(v1::ListNodesResponse { header: Some(header), nodes, more })
        });
        Ok(response.await?)
    }

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> Result<Response<v1::ListServicesResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let limit = page::limit(request.limit);
        let after = match request.after.as_str() {
            "" => None,
            after => Some(decode::service_name(after)?),
        };
        // One row more than requested shows whether more follow.
        let query = ServiceSummariesAfter(ServicesAfter { after, limit: limit + 1 });
        let response = self.answer(&cx, query, move |services, header| {
            let (services, more) = page::cut(services.iter().map(summary), limit);
            Response::new(v1::ListServicesResponse { header: Some(header), services, more })
        });
        Ok(response.await?)
    }

    async fn service_instances(
        &self,
        request: Request<v1::ServiceInstancesRequest>,
    ) -> Result<Response<v1::ServiceInstancesResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let query = ServiceHealth(decode::service_name(&request.service)?);
        let response = self.answer(&cx, query, move |endpoints, header| {
            let after = request.after.map(|after| (after.node, after.id));
            let is_after = |endpoint: &Endpoint| {
                let service = &endpoint.instance.service;
                after.as_ref().is_none_or(|(node, id)| {
                    (endpoint.node.name.as_str(), service.id.as_str()) > (node.as_str(), id.as_str())
                })
            };
            let wanted = endpoints.iter().filter(|endpoint| {
                is_after(endpoint)
                    && matches(endpoint, &request.version, &request.tags)
                    && (!request.passing_only || endpoint.status() == Health::Passing)
            });
            let (endpoints, more) = page::cut(wanted.map(encode::endpoint), page::limit(request.limit));
            Response::new(v1::ServiceInstancesResponse { header: Some(header), endpoints, more })
        });
        Ok(response.await?)
    }

    async fn resolve(
        &self,
        request: Request<v1::ResolveRequest>,
    ) -> Result<Response<v1::ResolveResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let query = ServiceHealth(decode::service_name(&request.service)?);
        let response = self.answer(&cx, query, move |mut endpoints, header| {
            endpoints.retain(|endpoint| matches(endpoint, &request.version, &request.tags));
            let registered = u32::try_from(endpoints.len()).unwrap_or(u32::MAX);
            let worst = if request.include_warning { Health::Warning } else { Health::Passing };
            let targets = endpoints.iter().filter(|endpoint| endpoint.status() <= worst);
            let (targets, more) =
                page::cut_at(targets.map(encode::target), limits::TARGETS_MAX, limits::TARGETS_BYTES_MAX);
            Response::new(v1::ResolveResponse { header: Some(header), targets, registered, more })
        });
        Ok(response.await?)
    }
}

fn summary(service: &ServiceSummary) -> v1::ServiceSummary {
    let count = |status| u32::try_from(service.count(status)).unwrap_or(u32::MAX);
    v1::ServiceSummary {
        name: service.name.to_string(),
        tags: page::cut(service.tags.iter().map(ToString::to_string), usize::MAX).0,
        passing: count(Health::Passing),
        warning: count(Health::Warning),
        critical: count(Health::Critical),
    }
}

/// Returns true if an instance has this version (any, if it is empty) and all of these tags.
fn matches(endpoint: &Endpoint, version: &str, tags: &[String]) -> bool {
    let service = &endpoint.instance.service;
    let has_tag = |wanted: &str| service.tags.iter().any(|tag| &**tag == wanted);
    let mut versions = service.meta.get("version").into_iter().chain(&service.tags);
    let is_version = version.is_empty() || versions.any(|is| will_do(is, version));
    is_version && tags.iter().all(|tag| has_tag(tag))
}
