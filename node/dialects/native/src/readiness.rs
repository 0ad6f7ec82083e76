//! The standard health service, `grpc.health.v1`, which reports whether this server is ready.
//! `spine.v1.Health` reports the health of registered services. The status is read from the registry for each
//! request, so it is never outdated.

use std::{pin::Pin, sync::LazyLock, time::Duration};

use futures::{Stream, stream};
use prost::Message;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};

use super::{Api, COMPILED, DEFINITIONS};

/// Interval at which a watch compares the status, and so the longest delay of a change.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Services of the port whose definitions reflection doesn't have. A server adds xDS to those of this crate.
const UNDESCRIBED: [&str; 3] = [
    tonic_reflection::pb::v1::server_reflection_server::SERVICE_NAME,
    tonic_reflection::pb::v1alpha::server_reflection_server::SERVICE_NAME,
    "envoy.service.discovery.v3.AggregatedDiscoveryService",
];

/// Names of the port's services.
static SERVICES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let files = DEFINITIONS.into_iter().flat_map(|encoded| FileSet::decode(encoded).expect(COMPILED).files);
    let described = files.flat_map(|File { package, services }| {
        services.into_iter().map(move |service| format!("{package}.{}", service.name))
    });
    described.chain(UNDESCRIBED.map(str::to_owned)).collect()
});

/// The part of protobuf's `FileDescriptorSet` that names services. The whole would take 1 MiB.
#[derive(Message)]
struct FileSet {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "6")]
    services: Vec<Service>,
}

#[derive(Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
}

pub(super) fn service(api: Api) -> HealthServer<Readiness> {
    HealthServer::new(Readiness(api))
}

/// Reports the readiness of this server as the registry knows it.
#[derive(Clone)]
pub(super) struct Readiness(Api);

impl Readiness {
    fn look(&self, service: &str) -> ServingStatus {
        // The empty name stands for the whole server.
        if !service.is_empty() && !SERVICES.iter().any(|known| known == service) {
            ServingStatus::ServiceUnknown
        } else if self.0.registry.status().ready {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Readiness {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match self.look(&service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found(format!("unknown service {service:?}"))),
            status => Ok(Response::new(response(status))),
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        let this = self.clone();
        let changes = stream::unfold(None, move |last| {
            let this = this.clone();
            let service = service.clone();
            async move {
                loop {
                    let now = this.look(&service);
                    if last != Some(now) {
                        return Some((Ok(response(now)), Some(now)));
                    }
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            }
        });
        Ok(Response::new(Box::pin(changes)))
    }
}
