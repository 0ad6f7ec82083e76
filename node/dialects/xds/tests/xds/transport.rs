//! Client's side of a stream, in either protocol.

use std::collections::{BTreeMap, BTreeSet};

use futures::{
    StreamExt, TryFutureExt, TryStreamExt,
    channel::mpsc::{self, UnboundedSender},
    stream::LocalBoxStream,
};
use serde_json::Value;
use spine_xds::{
    ResourceType,
    envoy::{
        DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, ErrorDetail,
        Node, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
    },
};
use tonic::Status;

use crate::{json::unpack, server::TestServer};

pub(crate) struct Transport {
    requests: UnboundedSender<Request>,
    responses: LocalBoxStream<'static, Result<Response, Status>>,
}

/// Content of a request for both protocols.
#[derive(Default)]
pub(crate) struct Request {
    pub node: Option<Node>,
    pub type_url: &'static str,
    pub names: BTreeSet<String>,
    pub names_before: BTreeSet<String>,
    pub version: String,
    pub versions: BTreeMap<String, String>,
    pub nonce: String,
    pub error: Option<String>,
}

pub(crate) struct Response {
    pub kind: ResourceType,
    pub nonce: String,
    pub version: String,
    pub resources: BTreeMap<String, Resource>,
    pub removed: Vec<String>,
}

pub(crate) struct Resource {
    pub version: String,
    pub content: Value,
}

impl Transport {
    pub(crate) fn open(server: &TestServer, is_delta: bool, token: &str) -> Self {
        let mut client = AggregatedDiscoveryServiceClient::new(server.routes.clone());
        let (requests, sent) = mpsc::unbounded();
        let call = with_token(sent, token);
        let responses = async move {
            Ok(if is_delta {
                let responses =
                    client.delta_aggregated_resources(call.map(|sent| sent.map(Request::delta))).await?;
                responses.into_inner().map_ok(Response::delta).boxed()
            } else {
                let responses =
                    client.stream_aggregated_resources(call.map(|sent| sent.map(Request::sotw))).await?;
                responses.into_inner().map_ok(Response::sotw).boxed()
            })
        };
        Self { requests, responses: responses.try_flatten_stream().fuse().boxed_local() }
    }

    /// Sends a request. If the stream has ended, [`Self::receive`] says why.
    pub(crate) fn send(&self, request: Request) {
        let _ = self.requests.unbounded_send(request);
    }

    /// Next response, if the server has one now.
    pub(crate) fn receive(&mut self, server: &TestServer) -> Result<Option<Response>, Status> {
        server.poll(self.responses.next()).flatten().transpose()
    }
}

pub(crate) fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", token.parse().unwrap());
    request
}

impl Request {
    fn delta(self) -> DeltaDiscoveryRequest {
        DeltaDiscoveryRequest {
            node: self.node,
            type_url: self.type_url.into(),
            resource_names_subscribe: self.names.difference(&self.names_before).cloned().collect(),
            resource_names_unsubscribe: self.names_before.difference(&self.names).cloned().collect(),
            initial_resource_versions: self.versions,
            response_nonce: self.nonce,
            error_detail: self.error.map(|message| ErrorDetail { message }),
        }
    }

    fn sotw(self) -> DiscoveryRequest {
        DiscoveryRequest {
            node: self.node,
            type_url: self.type_url.into(),
            resource_names: self.names.into_iter().collect(),
            version_info: self.version,
            response_nonce: self.nonce,
            error_detail: self.error.map(|message| ErrorDetail { message }),
        }
    }
}

impl Response {
    fn delta(response: DeltaDiscoveryResponse) -> Self {
        let resources = response
            .resources
            .into_iter()
            .map(|it| (it.name, Resource { version: it.version, content: unpack(&it.resource.unwrap()) }));
        Self {
            kind: ResourceType::from_url(&response.type_url).unwrap(),
            nonce: response.nonce,
            version: String::new(),
            resources: resources.collect(),
            removed: response.removed_resources,
        }
    }

    fn sotw(response: DiscoveryResponse) -> Self {
        let resources = response.resources.iter().map(unpack).map(|content| {
            let name = content["name"].as_str().or(content["cluster_name"].as_str()).unwrap();
            (name.to_owned(), Resource { version: String::new(), content })
        });
        Self {
            kind: ResourceType::from_url(&response.type_url).unwrap(),
            resources: resources.collect(),
            nonce: response.nonce,
            version: response.version_info,
            removed: Vec::new(),
        }
    }
}
