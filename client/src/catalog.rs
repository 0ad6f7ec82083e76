//! The catalog: nodes and services.

use spine_proto::v1::{self, deregister_request::Target};

use crate::{
    error::{Kind, Result},
    links::LinkedCatalog,
    pool::{Caller, RegisteredInstance},
    rpc::WithWarning,
};

/// Registers, lists and resolves nodes and services.
///
/// The methods that end in `_where` take a filter, with the syntax and the selectors of `?filter` in Consul's
/// API. The servers evaluate it.
#[derive(Clone, Debug)]
pub struct Catalog(
    pub(crate) Caller,
    /// Data centre of the reads. Empty, except in a [`LinkedCatalog`].
    String,
);

impl Catalog {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller, String::new())
    }

    /// Returns the reads of the services that a linked cluster exports, by the name of its link.
    pub fn datacenter(&self, name: impl Into<String>) -> LinkedCatalog {
        LinkedCatalog(Self(self.0.clone(), name.into()))
    }

    /// Returns the same catalog with linearizable reads, also for a stale client.
    pub(crate) fn consistent(&self) -> Self {
        Self::new(Caller { consistency: v1::Consistency::Linearizable, ..self.0.clone() })
    }

    /// Registers a node, an instance or checks: pass a [`Registration`](crate::Registration), or the complete
    /// request message. Repeating the same registration changes nothing. It is a heartbeat only for an instance
    /// without checks: a TTL check still needs its reports.
    pub async fn register(&self, request: impl Into<v1::RegisterRequest>) -> Result<v1::RegisterResponse> {
        Ok(self.register_with_warning(request.into()).await?.0)
    }

    /// Like [`register`](Self::register), and also returns the server's warning that a host's agent may undo it.
    pub async fn register_with_warning(
        &self,
        request: v1::RegisterRequest,
    ) -> Result<(v1::RegisterResponse, Option<String>)> {
        let (instance, known) = (RegisteredInstance::of(&request), self.0.pool.server_instances());
        let is_on_server = instance.as_ref().is_some_and(|instance| known.includes(instance));
        let pool = self.0.pool.for_instance(&request.node, is_on_server);
        let (response, warning) = pool.call_numbered(WithWarning(request)).await?;
        if let Some((instance, host)) = instance.zip(pool.host()) {
            known.record(instance, !response.node.eq_ignore_ascii_case(host));
        }
        Ok((response, warning))
    }

    /// Changes the weights, tags or metadata of an instance in one step, and keeps the rest: pass an
    /// [`InstanceUpdate`](crate::InstanceUpdate), or the complete request message. Needs servers of 0.6.
    pub async fn update(
        &self,
        request: impl Into<v1::UpdateInstanceRequest>,
    ) -> Result<v1::UpdateInstanceResponse> {
        let request = request.into();
        let is_on_server = self.0.pool.server_instances().has_instance(&request.instance);
        self.0.pool.for_instance(&request.node, is_on_server).call_numbered(request).await
    }

    /// Removes an instance with its checks. Without `node`, the instance is looked up on the agent's host, and
    /// on the nodes of all servers. Returns whether the instance existed.
    pub async fn deregister(&self, node: Option<&str>, instance: &str) -> Result<bool> {
        let node = node.unwrap_or_default().to_owned();
        let target = Some(Target::Instance(instance.to_owned()));
        Ok(self.deregister_with(v1::DeregisterRequest { node, target }).await?.found)
    }

    /// Removes a node, an instance or a check.
    pub async fn deregister_with(&self, request: v1::DeregisterRequest) -> Result<v1::DeregisterResponse> {
        Ok(self.deregister_with_warning(request).await?.0)
    }

    /// Like [`deregister_with`](Self::deregister_with), and also returns the server's warning that a host's agent
    /// may undo it.
    pub async fn deregister_with_warning(
        &self,
        request: v1::DeregisterRequest,
    ) -> Result<(v1::DeregisterResponse, Option<String>)> {
        let known = self.0.pool.server_instances();
        let (is_on_server, instance) = match &request.target {
            Some(Target::Instance(id)) => (known.has_instance(id), Some(id.clone())),
            Some(Target::Check(id)) => (known.has_check(id), None),
            _ => (false, None),
        };
        let response =
            self.0.pool.for_instance(&request.node, is_on_server).call_numbered(WithWarning(request)).await?;
        if let Some(id) = instance {
            known.forget(&id);
        }
        Ok(response)
    }

    /// Lists all nodes, by name.
    pub async fn nodes(&self) -> Result<Vec<v1::Node>> {
        self.nodes_where("").await
    }

    /// Lists the nodes that match a filter, such as `Meta.rack == "a"`.
    pub async fn nodes_where(&self, filter: &str) -> Result<Vec<v1::Node>> {
        let mut all: Vec<v1::Node> = Vec::new();
        loop {
            let after = all.last().map_or_default(|node| node.name.clone());
            let consistency = self.0.consistency();
            let request = v1::ListNodesRequest {
                limit: 0,
                after,
                consistency,
                filter: filter.to_owned(),
                datacenter: self.1.clone(),
            };
            let page: v1::ListNodesResponse = self.0.pool.call(Kind::Read, request).await?;
            all.extend(page.nodes);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Lists all services, by name.
    pub async fn services(&self) -> Result<Vec<v1::ServiceSummary>> {
        self.services_where("").await
    }

    /// Lists the services that have instances which match a filter, such as `"canary" in ServiceTags`. The
    /// summaries count only these instances.
    pub async fn services_where(&self, filter: &str) -> Result<Vec<v1::ServiceSummary>> {
        let mut all: Vec<v1::ServiceSummary> = Vec::new();
        loop {
            let after = all.last().map_or_default(|service| service.name.clone());
            let consistency = self.0.consistency();
            let request = v1::ListServicesRequest {
                limit: 0,
                after,
                consistency,
                filter: filter.to_owned(),
                datacenter: self.1.clone(),
            };
            let page: v1::ListServicesResponse = self.0.pool.call(Kind::Read, request).await?;
            all.extend(page.services);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Reads all instances of a service with their nodes and checks, healthy or not.
    pub async fn instances(&self, service: &str) -> Result<Vec<v1::Endpoint>> {
        self.instances_where(service, "").await
    }

    /// Reads the instances of a service that match a filter, such as `Node.Meta.rack == "a"`.
    pub async fn instances_where(&self, service: &str, filter: &str) -> Result<Vec<v1::Endpoint>> {
        let mut all: Vec<v1::Endpoint> = Vec::new();
        loop {
            let page = self.instances_page(self.next_page(service, filter, &all)).await?;
            all.extend(page.endpoints);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Reads the instances that take the service mesh's connections for a service: its proxies, and its
    /// instances that need none. `filter` is that of [`instances_where`](Self::instances_where), or empty.
    pub async fn mesh_instances(&self, service: &str, filter: &str) -> Result<Vec<v1::Endpoint>> {
        let mut all: Vec<v1::Endpoint> = Vec::new();
        loop {
            let request = v1::MeshInstancesRequest { instances: Some(self.next_page(service, filter, &all)) };
            let page = self.0.pool.call(Kind::Read, request).await?;
            all.extend(page.endpoints);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Request for the instances of a service after those that were read.
    fn next_page(&self, service: &str, filter: &str, read: &[v1::Endpoint]) -> v1::ServiceInstancesRequest {
        v1::ServiceInstancesRequest {
            service: service.to_owned(),
            filter: filter.to_owned(),
            after: read.last().and_then(key),
            datacenter: self.1.clone(),
            consistency: self.0.consistency(),
            ..v1::ServiceInstancesRequest::default()
        }
    }

    /// Reads the instances on a node, by id. `filter` selects some, such as `"canary" in Tags`, or is empty.
    /// `None` if there is no such node.
    pub async fn node_instances(&self, node: &str, filter: &str) -> Result<Option<Vec<v1::Instance>>> {
        let mut all: Vec<v1::Instance> = Vec::new();
        loop {
            let last = all.last().and_then(|instance| instance.service.as_ref());
            let request = v1::NodeInstancesRequest {
                node: node.to_owned(),
                filter: filter.to_owned(),
                limit: 0,
                after: last.map_or_default(|service| service.id.clone()),
                consistency: self.0.consistency(),
                datacenter: String::new(),
            };
            let page = self.node_instances_page(request).await?;
            all.extend(page.instances);
            if !page.more {
                return Ok(page.node.map(|_| all));
            }
        }
    }

    /// Reads one page of a node's instances.
    #[doc(hidden)]
    pub async fn node_instances_page(
        &self,
        request: v1::NodeInstancesRequest,
    ) -> Result<v1::NodeInstancesResponse> {
        self.0.pool.call(Kind::Read, request).await
    }

    /// Reads one page of a service's instances. Uses the client's consistency unless the request sets one.
    pub async fn instances_page(
        &self,
        mut request: v1::ServiceInstancesRequest,
    ) -> Result<v1::ServiceInstancesResponse> {
        if request.consistency == 0 {
            request.consistency = self.0.consistency();
        }
        self.0.pool.call(Kind::Read, request).await
    }

    /// Reads the instances that may receive requests for a service: the passing ones, with their weights.
    pub async fn resolve(&self, service: &str) -> Result<v1::ResolveResponse> {
        self.resolve_with(v1::ResolveRequest {
            service: service.to_owned(),
            datacenter: self.1.clone(),
            ..v1::ResolveRequest::default()
        })
        .await
    }

    /// Resolves a service like [`resolve`](Self::resolve), selected by version, tags, health and a filter. Uses the
    /// client's consistency unless the request sets one.
    pub async fn resolve_with(&self, mut request: v1::ResolveRequest) -> Result<v1::ResolveResponse> {
        if request.consistency == 0 {
            request.consistency = self.0.consistency();
        }
        self.0.pool.call(Kind::Read, request).await
    }
}

pub(crate) fn key(endpoint: &v1::Endpoint) -> Option<v1::InstanceKey> {
    let instance = endpoint.instance.as_ref()?;
    Some(v1::InstanceKey { node: instance.node.clone(), id: instance.service.as_ref()?.id.clone() })
}
