//! A gRPC service that begins later than its port.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use http::{Request, Response};
use tonic::{Status, body::Body, server::NamedService};
use tower::Service;

/// A service that answers UNAVAILABLE until it has begun. Clones share it.
#[derive(Debug)]
pub struct LateService<S>(Arc<OnceLock<S>>);

impl<S> Clone for LateService<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> Default for LateService<S> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<S> LateService<S> {
    /// Begins to answer with `service`. A second service is dropped: the first one stays.
    pub fn begin(&self, service: S) {
        let _ = self.0.set(service);
    }
}

impl<S: NamedService> NamedService for LateService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for LateService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Like tonic's own services, which are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.0.get() {
            Some(service) => Box::pin(service.clone().call(request)),
            None => Box::pin(async { Ok(Status::unavailable("this server is still starting").into_http()) }),
        }
    }
}
