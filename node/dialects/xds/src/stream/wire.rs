//! Messages of the two protocols.

use super::{Protocol, Request, RequestedNames, Response};
use crate::{
    envoy, limits,
    resource::{ResourceType, Version},
};

/// Request of one protocol.
pub(crate) trait WireRequest: Send + 'static {
    type Response: From<Response> + Send + 'static;
    const PROTOCOL: Protocol;

    fn node(&self) -> Option<&envoy::Node>;

    /// Decodes the request. `None` for a type of resource that this server doesn't have.
    fn into_request(self) -> Option<Request>;
}

impl WireRequest for envoy::DeltaDiscoveryRequest {
    type Response = envoy::DeltaDiscoveryResponse;
    const PROTOCOL: Protocol = Protocol::Delta;

    fn node(&self) -> Option<&envoy::Node> {
        self.node.as_ref()
    }

    fn into_request(self) -> Option<Request> {
        Some(Request {
            kind: ResourceType::from_url(&self.type_url)?,
            names: RequestedNames::Changed {
                added: self.resource_names_subscribe,
                removed: self.resource_names_unsubscribe,
                versions: self.initial_resource_versions,
            },
            nonce: self.response_nonce.parse().ok(),
            error: self.error_detail.as_ref().map(reason),
        })
    }
}

impl From<Response> for envoy::DeltaDiscoveryResponse {
    fn from(response: Response) -> Self {
        let resources = response.resources.iter().map(|resource| envoy::Resource {
            name: resource.name.to_string(),
            version: resource.version.to_string(),
            resource: Some(resource.pack()),
        });
        Self {
            type_url: response.kind.url().into(),
            nonce: response.nonce.to_string(),
            resources: resources.collect(),
            removed_resources: response.removed.iter().map(ToString::to_string).collect(),
        }
    }
}

impl WireRequest for envoy::DiscoveryRequest {
    type Response = envoy::DiscoveryResponse;
    const PROTOCOL: Protocol = Protocol::StateOfTheWorld;

    fn node(&self) -> Option<&envoy::Node> {
        self.node.as_ref()
    }

    fn into_request(self) -> Option<Request> {
        Some(Request {
            kind: ResourceType::from_url(&self.type_url)?,
            names: RequestedNames::All {
                names: self.resource_names,
                version: Version::parse(&self.version_info),
            },
            nonce: self.response_nonce.parse().ok(),
            error: self.error_detail.as_ref().map(reason),
        })
    }
}

impl From<Response> for envoy::DiscoveryResponse {
    fn from(response: Response) -> Self {
        Self {
            type_url: response.kind.url().into(),
            nonce: response.nonce.to_string(),
            version_info: response.version.to_string(),
            resources: response.resources.iter().map(|resource| resource.pack()).collect(),
        }
    }
}

/// Text of a rejection, shortened and on one line. It ends up in logs and terminals.
fn reason(envoy::ErrorDetail { message }: &envoy::ErrorDetail) -> String {
    message[..message.floor_char_boundary(limits::REJECTION_BYTES_MAX)].replace(char::is_control, " ")
}
