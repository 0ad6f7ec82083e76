//! A gRPC service that is built at its first call.

use std::{
    sync::{Arc, LazyLock},
    task::{Context, Poll},
};

use tonic::{codegen::Service, server::NamedService};

/// Service that takes no memory until it is called. It must always be ready, as tonic's generated ones are.
#[derive(Clone)]
pub(crate) struct OnDemand<S>(Arc<LazyLock<S>>);

impl<S> OnDemand<S> {
    pub(crate) fn new(build: fn() -> S) -> Self {
        Self(Arc::new(LazyLock::new(build)))
    }
}

impl<S: NamedService> NamedService for OnDemand<S> {
    const NAME: &'static str = S::NAME;
}

impl<R, S: Service<R> + Clone> Service<R> for OnDemand<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> Self::Future {
        S::clone(&self.0).call(request)
    }
}
