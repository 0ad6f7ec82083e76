//! Links to other clusters, and the copies of their services.

use spine_proto::v1;

use crate::{
    Catalog, Client,
    error::{Kind, Result},
    pool::Caller,
};

/// Links by which this cluster imports services, and its exports to others.
#[derive(Clone, Debug)]
pub struct Links(Caller);

impl Client {
    /// Links and exports.
    pub fn links(&self) -> Links {
        Links(self.kv.caller().clone())
    }
}

impl Links {
    /// Uses an invitation of another cluster. The copy can be read once [`list`](Self::list) shows the link as `up`.
    pub async fn add(&self, request: v1::AddLinkRequest) -> Result<v1::AddLinkResponse> {
        self.0.pool.call(Kind::Write, request).await
    }

    /// Removes a link with its copy.
    pub async fn remove(&self, name: impl Into<String>) -> Result<()> {
        self.0.pool.call(Kind::Write, v1::RemoveLinkRequest { name: name.into() }).await.map(drop)
    }

    /// Lists the links, by name.
    pub async fn list(&self) -> Result<Vec<v1::Link>> {
        Ok(self.0.pool.call(Kind::Read, v1::ListLinksRequest {}).await?.links)
    }

    /// Replaces the services that another cluster gets: names, and prefixes with `*` at their end.
    pub async fn export(&self, cluster: impl Into<String>, services: Vec<String>) -> Result<()> {
        let request = v1::SetExportRequest { cluster: cluster.into(), services };
        self.0.pool.call(Kind::Write, request).await.map(drop)
    }
}

/// Services of a linked cluster, from [`Catalog::datacenter`]. This cluster's servers answer from their copy, so no call
/// waits for the other one.
///
/// Calls are refused with `unknown_link`, and with `link_unavailable` while there is no copy. The copy of a link that is
/// down is still read; the header of [`resolve`](Self::resolve) has its age.
#[derive(Clone, Debug)]
pub struct LinkedCatalog(pub(crate) Catalog);

impl LinkedCatalog {
    /// Lists the nodes that have an exported instance, by name.
    pub async fn nodes(&self) -> Result<Vec<v1::Node>> {
        self.0.nodes().await
    }

    /// Lists the exported services, by name.
    pub async fn services(&self) -> Result<Vec<v1::ServiceSummary>> {
        self.0.services().await
    }

    /// Reads all instances of a service with their nodes and the statuses of their checks.
    pub async fn instances(&self, service: &str) -> Result<Vec<v1::Endpoint>> {
        self.0.instances(service).await
    }

    /// Reads the passing instances of a service, with their weights.
    pub async fn resolve(&self, service: &str) -> Result<v1::ResolveResponse> {
        self.0.resolve(service).await
    }
}
