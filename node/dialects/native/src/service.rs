//! Entry of all calls: finds the gRPC service in a table, and adds what every call and every response gets.
//!
//! A router with a layer for each of these steps would take more time than a read itself.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{Router, body::Body, extract::Request, response::Response};
use futures::{FutureExt, future::BoxFuture};
use spine_proto::ReceivedMessage;
use tonic::{codegen::Service, server::NamedService, service::Routes};

use super::{Api, feed::FOLLOW, leader, unread};

/// Future of the services that tonic generates.
type Pending = BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>;

/// Service for all calls of the native API.
#[derive(Clone)]
pub struct NativeService(Arc<Services>);

/// The gRPC services of a [`NativeService`].
pub(super) struct Services {
    api: Api,
    by_name: HashMap<&'static str, Entry>,
    feed: Router,
    /// Services of other crates. It also answers the calls of unknown services.
    more: Router,
}

struct Entry {
    requests: Requests,
    call: Box<dyn Fn(Request) -> Pending + Send + Sync>,
}

/// Form of the requests of a service.
#[derive(Clone, Copy)]
pub(super) enum Requests {
    /// Each is one message, which [`unread::guard`] receives.
    Single,
    /// They are streams, in which the client may pause as long as it likes.
    Streams,
}

impl Services {
    pub(super) fn new(api: Api, feed: Router, more: Routes) -> Self {
        Self { api, by_name: HashMap::new(), feed, more: more.into_axum_router() }
    }

    /// Adds a service, which must always be ready.
    pub(super) fn add<S>(&mut self, requests: Requests, service: S)
    where
        S: Service<Request, Future = Pending> + NamedService + Clone + Send + Sync + 'static,
    {
        let call = Box::new(move |request| service.clone().call(request));
        self.by_name.insert(S::NAME, Entry { requests, call });
    }

    fn find(&self, path: &str) -> Option<&Entry> {
        let (service, _method) = path.strip_prefix('/')?.split_once('/')?;
        self.by_name.get(service)
    }

    async fn answer(&self, request: Request) -> Response {
        let path = request.uri().path();
        match self.find(path) {
            Some(Entry { requests: Requests::Single, call }) => {
                unread::guard(&self.api, request, |request| call(request).map(with_any_body)).await
            }
            Some(Entry { requests: Requests::Streams, call }) => with_any_body(call(request).await),
            // Boxed, so that the usual call isn't larger for these.
            None if path == FOLLOW => Box::pin(route(self.feed.clone(), request)).await,
            None => {
                let handle = |mut request: Request| {
                    // These services have limits of their own, which only the library knows.
                    request.extensions_mut().remove::<ReceivedMessage>();
                    route(self.more.clone(), request)
                };
                Box::pin(unread::guard(&self.api, request, handle)).await
            }
        }
    }
}

fn with_any_body(Ok(response): Result<http::Response<tonic::body::Body>, Infallible>) -> Response {
    response.map(Body::new)
}

async fn route(mut router: Router, request: Request) -> Response {
    let Ok(response) = router.call(request).await;
    response
}

impl From<Services> for NativeService {
    fn from(services: Services) -> Self {
        Self(Arc::new(services))
    }
}

impl NativeService {
    /// Returns true if the call with this path belongs to a service of this crate.
    pub fn has_service_for(&self, path: &str) -> bool {
        self.0.find(path).is_some()
    }

    /// Converts it to routes, to which further services can be added.
    pub fn into_routes(self) -> Routes {
        Router::new().fallback_service(self).into()
    }
}

impl Service<Request> for NativeService {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let services = self.0.clone();
        Box::pin(async move {
            let expects_no_leader = leader::expects_no_leader(request.headers());
            let mut response = services.answer(request).await;
            leader::direct_client(&services.api, expects_no_leader, response.headers_mut());
            Ok(response)
        })
    }
}
