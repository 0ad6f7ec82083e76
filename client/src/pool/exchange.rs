//! One call as the retry policy sees it: without the types of its messages.
//!
//! The policy is compiled once for all calls. What is generic is small.

use std::sync::{Mutex, PoisonError};

use futures::future::BoxFuture;
use tonic::{Request, Status, metadata::MetadataMap, transport::Channel};

use super::Traffic;
use crate::rpc::Rpc;

/// Call with messages of any type.
pub(super) trait Exchange: Sync {
    fn traffic(&self) -> Traffic;

    /// Sends the request to a server, with the metadata and the timeout of `options`. Keeps the response, and
    /// returns its metadata.
    fn send(&self, channel: Channel, options: Request<()>) -> BoxFuture<'_, Result<MetadataMap, Status>>;
}

/// Request that may be sent several times, also at once, and the response to it.
pub(super) struct Call<T: Rpc> {
    request: T,
    response: Mutex<Option<T::Response>>,
}

impl<T: Rpc> Call<T> {
    pub(super) fn new(request: T) -> Self {
        Self { request, response: Mutex::new(None) }
    }

    /// Response to a call that has succeeded.
    pub(super) fn into_response(self) -> T::Response {
        let response = self.response.into_inner().unwrap_or_else(PoisonError::into_inner);
        response.expect("a successful call has a response")
    }
}

impl<T: Rpc> Exchange for Call<T> {
    fn traffic(&self) -> Traffic {
        T::TRAFFIC
    }

    fn send(&self, channel: Channel, options: Request<()>) -> BoxFuture<'_, Result<MetadataMap, Status>> {
        let (metadata, extensions, ()) = options.into_parts();
        let answer = T::send(channel, Request::from_parts(metadata, extensions, self.request.clone()));
        Box::pin(async {
            let (metadata, response, _) = answer.await?.into_parts();
            *self.response.lock().unwrap_or_else(PoisonError::into_inner) = Some(response);
            Ok(metadata)
        })
    }
}
