//! Calls with one request and one response, compiled once for all methods.
//!
//! tonic's client and server are generic over the messages, so each method would get its own copy of their
//! framing, compression and error handling. The generated code calls the functions here instead (see
//! `build.rs`). They give tonic the same two types for every method, and leave only the decoding to each.

#[cfg(feature = "server")]
mod answer;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::{
    Request, Response, Status,
    body::Body,
    client::{self, GrpcService},
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::{Body as HttpBody, StdError, http},
};

#[cfg(feature = "server")]
pub use self::answer::ReceivedMessage;
#[cfg(feature = "server")]
pub(crate) use self::answer::answer;

/// Sends a request, and decodes the response.
pub(crate) async fn call<T, Q, A>(
    client: &mut client::Grpc<T>,
    request: Request<Q>,
    path: http::uri::PathAndQuery,
    codec: AnyCodec,
) -> Result<Response<A>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
    Q: Message + 'static,
    A: Message + Default,
{
    let response = client.unary(request.map(boxed), path, codec).await?;
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// Decodes a message. The error is that of tonic's own codec.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

fn boxed(message: impl Message + 'static) -> Box<dyn AnyMessage> {
    Box::new(message)
}

/// Message of any type that is ready to be sent.
pub(crate) trait AnyMessage: Send + Sync {
    /// Length of its encoding.
    fn length(&self) -> usize;

    /// Appends its encoding. Each type of buffer would be compiled for all messages, so tonic's gets a copy.
    fn append_to(&self, bytes: &mut Vec<u8>);
}

impl<M: Message> AnyMessage for M {
    fn length(&self) -> usize {
        self.encoded_len()
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.encode_raw(bytes);
    }
}

/// Codec that sends any message, and receives a message as its bytes.
pub(crate) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = Box<dyn AnyMessage>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = Box<dyn AnyMessage>;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = Vec::with_capacity(message.length());
        message.append_to(&mut bytes);
        buffer.put_slice(&bytes);
        Ok(())
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    /// `build.rs` finds the calls by their text, which a new version of tonic may change.
    #[test]
    fn all_generated_unary_calls_use_this_module() {
        for generated in [
            include_str!(concat!(env!("OUT_DIR"), "/spine.v1.rs")),
            include_str!(concat!(env!("OUT_DIR"), "/spine.internal.v1.rs")),
        ] {
            assert!(generated.contains("crate::unary::call(") && generated.contains("crate::unary::answer("));
            assert!(!generated.contains(".unary("));
        }
    }
}
