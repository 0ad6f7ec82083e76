//! Tests of services and resolvers with a server that has only a catalog.
#![cfg(feature = "resolver")]
#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{
    convert::Infallible,
    future::{Ready, ready},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use prost::Message;
use spine_client::{Client, Error, Registration, proto as v1};
use tokio::{
    net::{TcpListener, TcpSocket},
    sync::watch,
    time::{interval, timeout},
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Status, body::Body, server::NamedService, transport::Server};

const SOON: Duration = Duration::from_secs(20);

/// Catalog whose registrations have an unknown outcome.
#[derive(Clone)]
struct Catalog {
    /// Response to the first read. All others are refused.
    first: Option<Vec<v1::Endpoint>>,
    reads: watch::Sender<usize>,
}

impl NamedService for Catalog {
    const NAME: &'static str = "spine.v1.Catalog";
}

impl tower::Service<Request<Body>> for Catalog {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path().ends_with("/Register") {
            return ready(Ok(Status::unavailable("broken pipe").into_http()));
        }
        self.reads.send_modify(|reads| *reads += 1);
        let Some(endpoints) = self.first.clone().filter(|_| *self.reads.borrow() == 1) else {
            let mut status = Status::unauthenticated("the credential has expired");
            status.metadata_mut().insert("spine-code", "expired".parse().unwrap());
            status.metadata_mut().insert("spine-outcome", "not-applied".parse().unwrap());
            return ready(Ok(status.into_http()));
        };
        let message = v1::ServiceInstancesResponse { endpoints, ..Default::default() }.encode_to_vec();
        let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
        let mut trailers = HeaderMap::new();
        Status::ok("").add_header(&mut trailers).unwrap();
        let body = Full::new(Bytes::from(frame)).with_trailers(ready(Some(Ok(trailers))));
        ready(Ok(Response::new(Body::new(body))))
    }
}

/// Refuses the feed, so that a resolver reads the catalog.
#[derive(Clone)]
struct NoFeed;

impl NamedService for NoFeed {
    const NAME: &'static str = "spine.v1.Feed";
}

impl tower::Service<Request<Body>> for NoFeed {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        let mut status = Status::invalid_argument("the list is too large");
        status.metadata_mut().insert("spine-code", "too_large".parse().unwrap());
        ready(Ok(status.into_http()))
    }
}

/// Returns a client of a new server, and the number of reads.
async fn start(first: Option<Vec<v1::Endpoint>>) -> (Client, watch::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::builder(&listener.local_addr().unwrap().to_string());
    let (reads, counted) = watch::channel(0);
    let server = Server::builder().add_service(Catalog { first, reads }).add_service(NoFeed);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (client.exactly_once(false).deadline(Duration::from_secs(2)).build().unwrap(), counted)
}

#[tokio::test]
async fn a_failed_removal_is_retried() {
    let (client, mut reads) = start(None).await;
    client.serve(Registration::new("photo", "127.0.0.1", 8080)).await.unwrap_err();
    timeout(SOON, reads.wait_for(|reads| *reads >= 3)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_resolver_says_why_it_has_no_instances_and_cannot_follow() {
    let (client, _) = start(Some(Vec::new())).await;
    let photo = client.resolver("photo").start().await.unwrap();
    assert!(photo.pick().unwrap_err().to_string().contains("may not read"));
    let mut ticks = interval(Duration::from_millis(10));
    let told = async {
        while !matches!(photo.problem(), Some(Error::Refused(refusal)) if refusal.code == "expired") {
            ticks.tick().await;
        }
    };
    timeout(SOON, told).await.unwrap();
}

#[tokio::test]
async fn a_channel_names_the_instance_that_it_cannot_reach() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = closed.local_addr().unwrap();
    let service = v1::RegisterRequest::from(Registration::new("photo", "127.0.0.1", address.port())).service;
    let instance = Some(v1::Instance { service, ..Default::default() });
    let (client, _) = start(Some(vec![v1::Endpoint { instance, ..Default::default() }])).await;
    let channel = client.resolver("photo").start().await.unwrap().channel();
    let mut stub = v1::kv_client::KvClient::new(channel);
    let status = timeout(SOON, stub.get(v1::GetRequest::default())).await.unwrap().unwrap_err();
    assert!(status.message().starts_with(&format!("can't reach photo at {address}: ")), "{status}");
}
