//! Encodings of responses: protobuf in the framing of gRPC, or JSON for the gateway.

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use spine_etcd_proto::etcdserverpb as pb;
use tonic::Status;

use crate::{limits, messages, status::Result};

/// Encoding of the only response of a call.
#[derive(Clone)]
pub(crate) enum Encoding {
    Protobuf,
    /// JSON, by this definition of the response.
    Json(MessageDescriptor),
}

impl Encoding {
    /// True if a message of this size is too long to be encoded on a serving thread.
    pub(crate) fn is_long(&self, bytes: usize) -> bool {
        match self {
            Self::Protobuf => bytes > limits::INLINE_PROTOBUF_BYTES_MAX,
            Self::Json(_) => bytes > limits::INLINE_JSON_BYTES_MAX,
        }
    }

    /// Memory that encoding a whole message of this size takes. JSON goes through a tree of values.
    pub(crate) fn memory(&self, bytes: usize) -> u64 {
        match self {
            Self::Protobuf => bytes as u64,
            Self::Json(_) => 8 * bytes as u64,
        }
    }

    /// Bytes that precede a message of this size. Fails if the message is too long.
    pub(crate) fn prefix(&self, bytes: usize) -> Result<Vec<u8>> {
        match self {
            Self::Protobuf => Ok(messages::prefix(bytes)?.into()),
            Self::Json(_) => {
                messages::check_length(bytes, limits::JSON_RESPONSE_BYTES_MAX).map(|()| Vec::new())
            }
        }
    }

    /// Encodes a whole response.
    pub(crate) fn whole(&self, message: &impl Message) -> Result<Bytes> {
        match self {
            Self::Protobuf => {
                let mut bytes = Vec::new();
                messages::append(message, &[], &mut bytes)?;
                Ok(bytes.into())
            }
            Self::Json(definition) => {
                messages::check_length(message.encoded_len(), limits::JSON_RESPONSE_BYTES_MAX)?;
                Ok(to_json(definition, message.encode_to_vec().into())?.into())
            }
        }
    }

    /// Encodes one of several pieces of a range, so that they form one message. Each has rows, the first one
    /// has the header, and the last one has the count.
    pub(crate) fn range_piece(&self, piece: &pb::RangeResponse) -> Result<Vec<u8>> {
        let bytes = piece.encode_to_vec();
        let Self::Json(definition) = self else {
            return Ok(bytes);
        };
        let text = to_json(definition, bytes.into())?;
        // The list of rows stays open until the count follows it, and further pieces continue it.
        let text = text.strip_suffix(b"]}").unwrap_or(&text);
        Ok(text.strip_prefix(b"{\"kvs\":[").map_or_else(|| text.to_vec(), |rows| [b",", rows].concat()))
    }
}

pub(crate) fn to_json(definition: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>> {
    // The response to a transaction that is nested very deeply may be too deep.
    let message = DynamicMessage::decode(definition.clone(), message)
        .map_err(|error| Status::internal(error.to_string()))?;
    let mut serializer = serde_json::Serializer::new(Vec::new());
    let written =
        message.serialize_with_options(&mut serializer, &SerializeOptions::new().use_proto_field_name(true));
    written.expect("a vector takes every message");
    Ok(serializer.into_inner())
}
