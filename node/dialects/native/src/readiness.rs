//! The standard health service, `grpc.health.v1`, which reports whether this server is ready.
//! `spine.v1.Health` reports the health of registered services. The status is read from the registry for each
//! request, so it is never outdated.

use std::{pin::Pin, time::Duration};

use futures::{Stream, stream};
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};

use super::Api;

/// Interval at which a watch compares the status, and so the longest delay of a change.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Names that a request may contain: empty for the whole server, or one service.
const SERVICES: [&str; 11] = [
    "",
    "spine.v1.KV",
    "spine.v1.Catalog",
    "spine.v1.Health",
    "spine.v1.Lease",
    "spine.v1.Lock",
    "spine.v1.Election",
    "spine.v1.Members",
    "spine.v1.Sessions",
    "spine.v1.Watch",
    "spine.v1.Admin",
];

pub(super) fn service(api: Api) -> HealthServer<Readiness> {
    HealthServer::new(Readiness(api))
}

/// Reports the readiness of this server as the registry knows it.
#[derive(Clone)]
pub(super) struct Readiness(Api);

impl Readiness {
    fn look(&self, service: &str) -> ServingStatus {
        if !SERVICES.contains(&service) {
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
