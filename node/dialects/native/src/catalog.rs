//! The catalog: registration, lists and resolution.

use spine_core::{
    AllEndpoints, Command, Endpoint, MeshEndpoints, NodeServices, Nodes, Outcome, Query, ServiceHealth,
    ServiceName, ServiceSummariesAfter, ServiceSummary, ServicesAfter, Status as Health,
};
use spine_proto::{
    split::VersionShares,
    v1::{self, catalog_server::Catalog},
    version::will_do,
};
use spine_registry::{Context, Error, Read, reach::is_out_of_reach, shares};
use tonic::{Request, Response, Status};

use super::{
    Api, HOST_ADDRESS, consistency, decode, encode,
    filter::{ENDPOINTS, INSTANCES, NODES, SERVICES},
    page, warning,
};
use crate::limits;

#[tonic::async_trait]
impl Catalog for Api {
    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        Ok(self.register_rows(&cx, request).await?)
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
        let deregister = decode::deregister(request, self.name.clone())?;
        let warning = self.deregistration_warning(&deregister);
        match self.propose(&cx, Command::Deregister(deregister)).await? {
            (index, Outcome::Deregistered { found }) => Ok(warning::response(
                v1::DeregisterResponse { index: index.0, found },
                warning.filter(|_| found),
            )),
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let v1::ListNodesRequest { limit, after, filter, datacenter, .. } = request;
        let response =
            self.answer_filtered(&cx, &datacenter, Nodes, &filter, NODES, move |nodes, filter, header| {
                let start = nodes.partition_point(|node| node.name.as_str() <= after.as_str());
                let wanted = nodes[start..].iter().filter(|node| filter.keeps(node));
                let (nodes, more) = page::cut(wanted.map(|node| encode::node(node)), page::limit(limit));
                v1::ListNodesResponse { header: Some(header), nodes, more, filtered: filter.is_set() }
            });
        Ok(Response::new(response.await?))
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
        if !request.filter.is_empty() {
            return Ok(Response::new(self.filtered_services(&cx, &request, after, limit).await?));
        }
        // One row more than requested shows whether more follow.
        let query = ServiceSummariesAfter(ServicesAfter { after, limit: limit + 1 });
        let response = self.answer_filtered(
            &cx,
            &request.datacenter,
            query,
            "",
            SERVICES,
            move |services, _, header| {
                let (services, more) = page::cut(services.iter().map(summary), limit);
                Response::new(v1::ListServicesResponse {
                    header: Some(header),
                    services,
                    more,
                    filtered: false,
                })
            },
        );
        Ok(response.await?)
    }

    async fn service_instances(
        &self,
        request: Request<v1::ServiceInstancesRequest>,
    ) -> Result<Response<v1::ServiceInstancesResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.endpoints(cx, ServiceHealth, request).await?))
    }

    async fn mesh_instances(
        &self,
        request: Request<v1::MeshInstancesRequest>,
    ) -> Result<Response<v1::ServiceInstancesResponse>, Status> {
        let (cx, request) = self.open(request);
        Ok(Response::new(self.endpoints(cx, MeshEndpoints, request.instances.unwrap_or_default()).await?))
    }

    async fn node_instances(
        &self,
        request: Request<v1::NodeInstancesRequest>,
    ) -> Result<Response<v1::NodeInstancesResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let v1::NodeInstancesRequest { node, filter, limit, after, datacenter, .. } = request;
        let query = NodeServices { node: decode::node_name(&node)?.as_str().into() };
        let response = self.answer_filtered(
            &cx,
            &datacenter,
            query,
            &filter,
            INSTANCES,
            move |found, filter, header| {
                let wanted = found.iter().flat_map(|found| &found.instances);
                let wanted =
                    wanted.filter(|row| row.service.id.as_str() > after.as_str() && filter.keeps(row));
                let (instances, more) =
                    page::cut(wanted.map(|row| encode::instance(row)), page::limit(limit));
                let node = found.map(|found| encode::node(&found.node));
                v1::NodeInstancesResponse { header: Some(header), node, instances, more }
            },
        );
        Ok(Response::new(response.await?))
    }

    async fn resolve(
        &self,
        request: Request<v1::ResolveRequest>,
    ) -> Result<Response<v1::ResolveResponse>, Status> {
        let caller = request.metadata().get(HOST_ADDRESS).and_then(|it| it.to_str().ok());
        let caller = caller.unwrap_or_default().to_owned();
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let service = decode::service_name(&request.service)?;
        let query = ServiceHealth(service.clone());
        let v1::ResolveRequest { version, tags, include_warning, filter, datacenter, .. } = request;
        // This cluster's split says nothing about the versions in another one.
        let is_split = version.is_empty()
            && (datacenter.is_empty() || *datacenter == *self.registry.status().datacenter);
        let (registry, sender) = (self.registry.clone(), cx.clone());
        let response = self.answer_filtered(
            &cx,
            &datacenter,
            query,
            &filter,
            ENDPOINTS,
            move |mut found, filter, header| {
                found.retain(|endpoint| !is_out_of_reach(endpoint, &caller));
                found.retain(|endpoint| matches(endpoint, &version, &tags) && filter.keeps(endpoint));
                let registered = u32::try_from(found.len()).unwrap_or(u32::MAX);
                let worst = if include_warning { Health::Warning } else { Health::Passing };
                let targets = found.iter().filter(|endpoint| endpoint.status() <= worst);
                let shares = if is_split {
                    shares::of_versions(&registry.newest_view(&sender), &service)
                } else {
                    VersionShares::default()
                };
                let targets =
                    targets.map(|endpoint| (encode::target(endpoint), &endpoint.instance.service.tags[..]));
                let others = found.iter().filter(|it| it.status() > worst).map(|it| &it.instance.service);
                let labels = others.flat_map(shares::labels);
                let (targets, more) = page::cut_at(
                    shares.apply_beside(targets.collect(), labels).into_iter(),
                    limits::TARGETS_MAX,
                    limits::TARGETS_BYTES_MAX,
                );
                v1::ResolveResponse {
                    header: Some(header),
                    targets,
                    registered,
                    more,
                    filtered: filter.is_set(),
                }
            },
        );
        Ok(Response::new(response.await?))
    }
}

impl Api {
    /// Page of the services that have an instance which a filter keeps. Only those instances count.
    async fn filtered_services(
        &self,
        cx: &Context,
        v1::ListServicesRequest { filter, datacenter, .. }: &v1::ListServicesRequest,
        after: Option<ServiceName>,
        limit: usize,
    ) -> Result<v1::ListServicesResponse, Error> {
        let after = after.map(|name| name.folded());
        let response = self.answer_filtered(
            cx,
            datacenter,
            AllEndpoints,
            filter,
            SERVICES,
            move |all, filter, header| {
                let name = |endpoint: &Endpoint| endpoint.instance.service.name.folded();
                let start = all.partition_point(|endpoint| Some(name(endpoint)) <= after);
                let services =
                    all[start..].chunk_by(|one, next| name(one) == name(next)).filter_map(|service| {
                        let kept: Vec<_> =
                            service.iter().filter(|endpoint| filter.keeps(endpoint)).cloned().collect();
                        ServiceSummary::of(&kept)
                    });
                let (services, more) = page::cut(services.map(|service| summary(&service)), limit);
                v1::ListServicesResponse { header: Some(header), services, more, filtered: true }
            },
        );
        response.await
    }

    /// Page of the instances that a query finds for a service.
    async fn endpoints<Q: Query<Value = Vec<Endpoint>> + 'static>(
        &self,
        mut cx: Context,
        query: fn(ServiceName) -> Q,
        request: v1::ServiceInstancesRequest,
    ) -> Result<v1::ServiceInstancesResponse, Error> {
        cx.consistency = consistency(request.consistency);
        let query = query(decode::service_name(&request.service)?);
        let v1::ServiceInstancesRequest {
            version, tags, passing_only, limit, after, filter, datacenter, ..
        } = request;
        let response = self.answer_filtered(
            &cx,
            &datacenter,
            query,
            &filter,
            ENDPOINTS,
            move |mut found, filter, header| {
                found.sort_by(|one, other| position(one).cmp(&position(other)));
                let wanted = found.iter().filter(|endpoint| {
                    after.as_ref().is_none_or(|after| position(endpoint) > (&after.node, &after.id))
                        && matches(endpoint, &version, &tags)
                        && (!passing_only || endpoint.status() == Health::Passing)
                        && filter.keeps(endpoint)
                });
                let (endpoints, more) = page::cut(wanted.map(encode::endpoint), page::limit(limit));
                v1::ServiceInstancesResponse {
                    header: Some(header),
                    endpoints,
                    more,
                    filtered: filter.is_set(),
                }
            },
        );
        response.await
    }
}

/// Node and id, by which the pages of instances are ordered.
fn position(endpoint: &Endpoint) -> (&str, &str) {
    (endpoint.node.name.as_str(), endpoint.instance.service.id.as_str())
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
