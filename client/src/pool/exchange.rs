//! One call as the retry policy sees it: without the types of its messages.
//!
//! The policy is compiled once for all calls. What is generic is small.

use futures::future::BoxFuture;
use tonic::{Request, Status, metadata::MetadataMap, transport::Channel};

use super::Traffic;
use crate::rpc::Rpc;

/// Call with messages of any type.
pub(super) trait Exchange: Send {
    fn traffic(&self) -> Traffic;

    /// Sends the request to a server, with the metadata and the timeout of `options`. Keeps the response, and
    /// returns its metadata.
    fn send(&mut self, channel: Channel, options: Request<()>) -> BoxFuture<'_, Result<MetadataMap, Status>>;
}

/// Request that may be sent several times, and the response to it.
pub(super) struct Call<T: Rpc> {
    request: T,
    response: Option<T::Response>,
}

impl<T: Rpc> Call<T> {
    pub(super) fn new(request: T) -> Self {
        Self { request, response: None }
    }

    /// Response to a call that has succeeded.
    pub(super) fn into_response(self) -> T::Response {
        self.response.expect("a successful call has a response")
    }
}

impl<T: Rpc> Exchange for Call<T> {
    fn traffic(&self) -> Traffic {
        T::TRAFFIC
    }

    fn send(&mut self, channel: Channel, options: Request<()>) -> BoxFuture<'_, Result<MetadataMap, Status>> {
        let (metadata, extensions, ()) = options.into_parts();
        let answer = T::send(channel, Request::from_parts(metadata, extensions, self.request.clone()));
        Box::pin(async {
            let (metadata, response, _) = answer.await?.into_parts();
            self.response = Some(response);
            Ok(metadata)
        })
    }
}
