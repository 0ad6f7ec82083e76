//! The catalog: nodes and services.

use spine_proto::v1::{self, deregister_request::Target};

use crate::{
    error::{Kind, Result},
    pool::Caller,
    registration::strict,
};

/// Registers, lists and resolves nodes and services.
#[derive(Clone, Debug)]
pub struct Catalog(Caller);

impl Catalog {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Registers a node, an instance or checks: pass a [`Registration`](crate::Registration), or the complete
    /// request message. Repeating the same registration is a heartbeat.
    ///
    /// A server before 0.6 refuses a request with fields that it would ignore, such as a proxy.
    pub async fn register(&self, request: impl Into<v1::RegisterRequest>) -> Result<v1::RegisterResponse> {
        self.0.pool.call_numbered(strict::guard(request.into())).await.map_err(strict::explain)
    }

    /// Changes the weights, tags or metadata of an instance in one step, and keeps the rest: pass an
    /// [`InstanceUpdate`](crate::InstanceUpdate), or the complete request message. Needs servers of 0.6.
    pub async fn update(
        &self,
        request: impl Into<v1::UpdateInstanceRequest>,
    ) -> Result<v1::UpdateInstanceResponse> {
        self.0.pool.call_numbered(request.into()).await
    }

    /// Removes an instance with its checks. Without `node`, the instance is looked up on the nodes of all
    /// servers. Returns whether the instance existed.
    pub async fn deregister(&self, node: Option<&str>, instance: &str) -> Result<bool> {
        let node = node.unwrap_or_default().to_owned();
        let target = Some(Target::Instance(instance.to_owned()));
        Ok(self.deregister_with(v1::DeregisterRequest { node, target }).await?.found)
    }

    /// Removes a node, an instance or a check.
    pub async fn deregister_with(&self, request: v1::DeregisterRequest) -> Result<v1::DeregisterResponse> {
        self.0.pool.call_numbered(request).await
    }

    /// Lists all nodes, by name.
    pub async fn nodes(&self) -> Result<Vec<v1::Node>> {
        let mut all: Vec<v1::Node> = Vec::new();
        loop {
            let after = all.last().map(|node| node.name.clone()).unwrap_or_default();
            let request = v1::ListNodesRequest { limit: 0, after, consistency: self.0.consistency() };
            let page: v1::ListNodesResponse = self.0.pool.call(Kind::Read, request).await?;
            all.extend(page.nodes);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Lists all services, by name.
    pub async fn services(&self) -> Result<Vec<v1::ServiceSummary>> {
        let mut all: Vec<v1::ServiceSummary> = Vec::new();
        loop {
            let after = all.last().map(|service| service.name.clone()).unwrap_or_default();
            let request = v1::ListServicesRequest { limit: 0, after, consistency: self.0.consistency() };
            let page: v1::ListServicesResponse = self.0.pool.call(Kind::Read, request).await?;
            all.extend(page.services);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Reads all instances of a service with their nodes and checks, healthy or not.
    pub async fn instances(&self, service: &str) -> Result<Vec<v1::Endpoint>> {
        let mut request = v1::ServiceInstancesRequest {
            service: service.to_owned(),
            ..v1::ServiceInstancesRequest::default()
        };
        let mut all: Vec<v1::Endpoint> = Vec::new();
        loop {
            let page = self.instances_page(request.clone()).await?;
            all.extend(page.endpoints);
            if !page.more {
                return Ok(all);
            }
            request.after = all.last().and_then(key);
        }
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
        self.resolve_with(v1::ResolveRequest { service: service.to_owned(), ..v1::ResolveRequest::default() })
            .await
    }

    /// Resolves a service like [`resolve`](Self::resolve), filtered by version, tags and health. Uses the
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
