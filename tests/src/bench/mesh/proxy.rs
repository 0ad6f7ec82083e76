//! Simulated proxy: a delta stream that subscribes to what Envoy would, and acknowledges everything.

use std::error::Error;

use futures::channel::mpsc::unbounded;
use prost::Message;
use spine_xds::{
    Identity, ResourceType,
    envoy::{
        Cluster, DeltaDiscoveryRequest, HttpConnectionManager, Listener, Packed, Resource,
        aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
    },
};
use tokio::sync::mpsc::UnboundedSender;

pub(super) type StreamError = Box<dyn Error + Send + Sync>;

/// Response that a proxy has acknowledged.
pub(super) struct Acknowledgement {
    pub(super) kind: ResourceType,
    pub(super) resources: usize,
    /// Encoded size of the response, without the frames of gRPC and HTTP/2.
    pub(super) bytes: u32,
}

/// Follows a server until the stream ends.
pub(super) async fn follow(
    server: String,
    identity: Identity,
    report: UnboundedSender<Acknowledgement>,
) -> Result<(), StreamError> {
    let (requests, outgoing) = unbounded();
    let request = |kind: ResourceType, names| DeltaDiscoveryRequest {
        type_url: kind.url().into(),
        resource_names_subscribe: names,
        ..DeltaDiscoveryRequest::default()
    };
    requests.unbounded_send(DeltaDiscoveryRequest {
        node: Some(identity.to_node()),
        ..request(ResourceType::Cluster, Vec::new())
    })?;
    requests.unbounded_send(request(ResourceType::Secret, vec!["leaf".into(), "roots".into()]))?;
    requests.unbounded_send(request(ResourceType::Listener, Vec::new()))?;
    let channel = tonic::transport::Endpoint::new(format!("http://{server}"))?.connect().await?;
    let mut client = AggregatedDiscoveryServiceClient::new(channel);
    let mut responses = client.delta_aggregated_resources(outgoing).await?.into_inner();
    while let Some(response) = responses.message().await? {
        let kind = ResourceType::from_url(&response.type_url).ok_or("a response has an unknown type")?;
        let resources = response.resources.iter();
        if kind == ResourceType::Cluster {
            let clusters = resources
                .filter_map(decode::<Cluster>)
                .filter(|cluster| cluster.eds_cluster_config.is_some());
            requests.unbounded_send(request(
                ResourceType::Endpoints,
                clusters.map(|cluster| cluster.name).collect(),
            ))?;
        } else if kind == ResourceType::Listener {
            requests.unbounded_send(request(
                ResourceType::Routes,
                resources.filter_map(decode).flat_map(routes).collect(),
            ))?;
        }
        let (resources, bytes) = (response.resources.len(), response.encoded_len().try_into()?);
        requests.unbounded_send(DeltaDiscoveryRequest {
            response_nonce: response.nonce,
            ..request(kind, Vec::new())
        })?;
        report.send(Acknowledgement { kind, resources, bytes })?;
    }
    Ok(())
}

fn decode<M: Message + Default>(resource: &Resource) -> Option<M> {
    M::decode(&*resource.resource.as_ref()?.value).ok()
}

/// Names of the routes that a listener refers to.
fn routes(listener: Listener) -> impl Iterator<Item = String> {
    let filters = listener.filter_chains.into_iter().flat_map(|chain| chain.filters);
    filters.filter_map(|filter| {
        let config =
            filter.typed_config.filter(|config| config.type_url == HttpConnectionManager::TYPE_URL)?;
        Some(HttpConnectionManager::decode(&*config.value).ok()?.rds?.route_config_name)
    })
}
