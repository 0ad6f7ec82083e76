//! gRPC services: the aggregated discovery service, and the list of its clients.

mod connection;
mod proxies;
mod refusal;

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use spine_core::{
    ConfigEntriesOfKind, Dialect,
    access::{Access, Need, Resource},
    stored::ConfigKind,
};
use spine_proto::v1::{
    self,
    proxies_server::{Proxies, ProxiesServer},
};
use spine_registry::{
    Consistency, Context, Error, Read, Registry, View,
    access::{Demand, precheck},
};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming, service::Routes};

use self::{connection::Connection, proxies::ConnectedProxies, refusal::RefusedStreams};
use crate::{
    Identity,
    envoy::{
        self,
        aggregated_discovery_service_server::{AggregatedDiscoveryService, AggregatedDiscoveryServiceServer},
    },
    identity, limits,
    read::{ClientReader, ReadError, Source},
    resource::ResourceType,
    stream::{StreamError, wire::WireRequest},
};

/// Receives the events of the server, for metrics. Methods must not wait.
pub trait Observer: Send + Sync {
    /// The number of open streams has changed.
    fn streams(&self, open: usize);
    /// The resources of a called service were built.
    fn built(&self);
    /// A response was sent, with resources of this number and size.
    fn sent(&self, kind: ResourceType, resources: usize, bytes: usize);
    /// A client has acknowledged a response after this time.
    fn acknowledged(&self, kind: ResourceType, took: Duration);
    /// A client has rejected a response.
    fn rejected(&self, kind: ResourceType);
}

/// Adds the xDS server to the services of a gRPC port.
pub fn add_services(routes: Routes, registry: Arc<dyn Registry>, observer: Arc<dyn Observer>) -> Routes {
    let server = Server {
        source: Arc::new(Source::new(registry.clone(), observer.clone())),
        registry,
        proxies: Arc::new(ConnectedProxies::new(observer)),
        refused: Arc::new(RefusedStreams::new()),
    };
    let limit = limits::XDS_REQUEST_BYTES_MAX;
    routes
        .add_service(AggregatedDiscoveryServiceServer::new(server.clone()).max_decoding_message_size(limit))
        .add_service(ProxiesServer::new(server).max_decoding_message_size(limit))
}

/// Memory of a stream: its subscriptions, and the buffer of its longest response.
const STREAM_BYTES: u64 = 64 << 10;

type Responses<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Clone)]
struct Server {
    registry: Arc<dyn Registry>,
    source: Arc<Source>,
    proxies: Arc<ConnectedProxies>,
    refused: Arc<RefusedStreams>,
}

impl Server {
    /// Serves a stream. It has no task of its own: it runs while the client reads, and ends with the call.
    async fn serve<R: WireRequest>(
        &self,
        call: Request<Streaming<R>>,
    ) -> Result<Response<Responses<R::Response>>, Status> {
        let cx = context(&call);
        let mut requests = call.into_inner();
        // A sender who may do nothing gets no place among the streams.
        if let Err(error) = precheck(&*self.registry, &cx, &Demand::AnyAccess).await {
            return self.refuse(error, None, requests).await;
        }
        let row = self.proxies.add()?;
        let mut memory = self.registry.memory().try_reserve_waiter()?;
        memory.try_resize(STREAM_BYTES)?;
        let first =
            timeout(limits::XDS_SILENCE_MAX, requests.message()).await.map_err(|_| StreamError::Silent)??;
        let first = first.ok_or_else(|| Status::invalid_argument("the stream has no request"))?;
        let identity =
            Identity::from_node(first.node()).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut reader = ClientReader::new(identity, identity::is_drained(first.node()));
        let view = match self.authorize(&mut reader, &cx).await {
            Ok(view) => view,
            Err(ReadError::Registry(error)) => {
                drop(row);
                return self.refuse(error, Some(first), requests).await;
            }
            Err(error) => return Err(error.into()),
        };
        let mut connection = Connection::new(self.source.clone(), cx, row, reader, requests);
        connection.read(&view)?;
        connection.receive(first)?;
        let responses = stream::try_unfold(Box::new(connection), |mut connection| async move {
            let response = connection.next().await?;
            Ok(response.map(|response| (response.into(), connection)))
        });
        Ok(Response::new(responses.inspect(move |_| _ = &memory).boxed()))
    }

    /// Returns a view in which the client may have its configuration.
    async fn authorize(&self, reader: &mut ClientReader, cx: &Context) -> Result<View, ReadError> {
        let mut view = self.registry.consistent_view(&cx.with_default_deadline()).await?;
        match reader.read(&self.source, &view).map(drop) {
            // A refusal closes a sidecar's port, so it must not rest on an old state.
            Err(ReadError::Registry(error)) if refusal::is_final(&error) => {
                let newest = Context { consistency: Consistency::Linearizable, ..cx.with_default_deadline() };
                view = self.registry.consistent_view(&newest).await?;
                reader.read(&self.source, &view)?;
            }
            other => other?,
        }
        Ok(view)
    }

    /// Ends a stream with an error. `first` is its first request, if that was read.
    async fn refuse<R: WireRequest>(
        &self,
        error: Error,
        first: Option<R>,
        requests: Streaming<R>,
    ) -> Result<Response<Responses<R::Response>>, Status> {
        if refusal::is_final(&error)
            && let Some(closing) = self.refused.closing(first, requests).await
        {
            let responses = [Ok(R::Response::from(closing)), Err(Status::from(error))];
            return Ok(Response::new(stream::iter(responses).boxed()));
        }
        Err(error.into())
    }
}

#[tonic::async_trait]
impl AggregatedDiscoveryService for Server {
    type StreamAggregatedResourcesStream = Responses<envoy::DiscoveryResponse>;
    type DeltaAggregatedResourcesStream = Responses<envoy::DeltaDiscoveryResponse>;

    async fn stream_aggregated_resources(
        &self,
        call: Request<Streaming<envoy::DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        self.serve(call).await
    }

    async fn delta_aggregated_resources(
        &self,
        call: Request<Streaming<envoy::DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        self.serve(call).await
    }
}

#[tonic::async_trait]
impl Proxies for Server {
    async fn list_proxies(
        &self,
        call: Request<v1::ListProxiesRequest>,
    ) -> Result<Response<v1::ListProxiesResponse>, Status> {
        let view = self.source.registry.consistent_view(&context(&call)).await?;
        let need = Need::unnamed(Access::Read, Resource::Mesh);
        // Whoever changes a split waits for the proxies of its callers.
        let only_waits = !view.has_right(&need) && view.is_service_writer();
        if !only_waits {
            view.require(need)?;
        }
        // All kinds share one index.
        let configured = view.head(&ConfigEntriesOfKind(ConfigKind::ServiceSplitter))?.index;
        let mut page = self.proxies.page(call.get_ref().from, configured);
        for proxy in page.proxies.iter_mut().filter(|_| only_waits) {
            // Both may quote the routes of other services.
            proxy.warnings.clear();
            if !proxy.last_rejection.is_empty() {
                "<hidden>".clone_into(&mut proxy.last_rejection);
            }
        }
        Ok(Response::new(page))
    }
}

fn context<T>(call: &Request<T>) -> Context {
    Context {
        credential: spine_registry::bearer::credential_of(call.metadata().as_ref()),
        peer: call.remote_addr().map(|address| address.to_string().into()),
        consistency: Consistency::Stale,
        ..Context::new(Dialect::Native)
    }
}
