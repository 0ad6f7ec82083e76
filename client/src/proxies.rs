//! Clients of the xDS server: sidecars, gateways and gRPC clients.

use spine_proto::v1;
use tonic::{Status, body::Body, codegen::http};

use crate::{
    error::{Kind, Result},
    pool::Caller,
};

/// Clients of the xDS server: sidecars, gateways and gRPC clients.
#[derive(Clone, Debug)]
pub struct Proxies(Caller);

impl Proxies {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Passes a stream of xDS on to the client's first server, with the client's credential. Nothing is decoded.
    #[doc(hidden)]
    pub async fn relay(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        self.0.pool.relay(request).await
    }

    /// Lists those that are connected to one server. Each server knows only its own, so use a client with one
    /// address. Needs no leader.
    pub async fn list(&self) -> Result<Vec<v1::ProxyStatus>> {
        let mut proxies = Vec::new();
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self.0.pool.call(Kind::Read, v1::ListProxiesRequest { from }).await?;
            proxies.extend(page.proxies);
            next = page.next.filter(|next| *next > from);
        }
        Ok(proxies)
    }
}
