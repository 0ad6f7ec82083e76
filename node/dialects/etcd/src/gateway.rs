//! Calls in JSON over HTTP. Messages are converted by their definitions, so no method has code of its own
//! here.

use std::{
    convert::Infallible,
    sync::{Arc, LazyLock},
};

use axum::{
    body::{Body, BodyDataStream},
    extract::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{StatusCode, header};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor};
use serde_json::{Value, json};
use spine_core::etcd::EtcdRejection;
use spine_registry::{access::BodyMeter, fair::Client, memory::Use, workers::Effort};
use tonic::{Code, Status};

use crate::{
    ClientConnection,
    call::Api,
    encoding::{Encoding, to_json},
    limits,
    messages::{Deframer, Requests, in_task},
    methods::{MethodId, Shape},
    status::{CallError, Result},
};

static DEFINITIONS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(spine_etcd_proto::DESCRIPTORS).expect("the build has made them"));

/// Method with this path. Older clients use the prefixes of etcd 3.2 and 3.3.
pub(crate) fn method_of(path: &str) -> Option<MethodId> {
    let mut prefixes = ["/v3/", "/v3beta/", "/v3alpha/"].into_iter();
    let path = prefixes.find_map(|prefix| path.strip_prefix(prefix))?;
    MethodId::find(|method| method.gateway.contains(&path))
}

pub(crate) async fn answer(api: Arc<Api>, method: MethodId, request: Request) -> Response {
    if request.method() != http::Method::POST {
        return error(&Status::unimplemented("Method Not Allowed"));
    }
    match call(api, method, request).await {
        Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(CallError(status)) => error(&status),
    }
}

async fn call(api: Arc<Api>, id: MethodId, request: Request) -> Result<Body> {
    let (service, name) = id.method().names();
    let service = DEFINITIONS.get_service_by_name(service).expect("the table names defined services");
    let definition = service.methods().find(|method| method.name() == name);
    let definition = definition.expect("the table names defined methods");
    let input = definition.input();
    let output = definition.output();
    let shape = id.method().shape;
    let (mut head, body) = request.into_parts();
    let reader = |meter| JsonReader { body: body.into_data_stream(), buffer: Vec::new(), meter };
    let requests = |meter| match shape {
        Shape::Bidirectional => {
            let values = stream::try_unfold(reader(meter), JsonReader::next);
            Requests::new(values.map(move |value| from_json(&input, value?)).fuse().boxed())
        }
        Shape::Unary | Shape::ServerStream => {
            Requests::converted(reader(meter).whole(), move |text| from_json(&input, parse(&text)?))
        }
    };
    // A browser shows its certificate for any page's request, so a certificate makes nobody a user here.
    let connection = ClientConnection { common_name: None, ..head.extensions.remove().unwrap_or_default() };
    let encoding = Encoding::Json(output.clone());
    let mut responses = id.call(api.clone(), &head.headers, &connection, requests, encoding).await?;
    if shape == Shape::Unary {
        if !responses.is_complete() {
            return Ok(Body::from_stream(responses.map_err(|CallError(status)| status)));
        }
        let text = responses.try_next().await?.unwrap_or_default();
        // The call counts as successful once its end is read.
        responses.try_next().await?;
        return Ok(text.into());
    }
    let client = responses.cx.as_ref().map_or(Client::Others, |cx| Client::of(&*api.registry, cx));
    let hold_back = responses.hold_back();
    let messages = Deframer::new(responses, limits::JSON_RESPONSE_BYTES_MAX, None);
    let texts = messages
        .and_then(move |message| streamed_json(api.clone(), client.clone(), output.clone(), message))
        .boxed();
    let lines = stream::unfold(Some(texts), async |texts| {
        let mut texts = texts?;
        Some(match texts.next().await? {
            Ok(text) => ([b"{\"result\":", &text[..], b"}\n"].concat(), Some(texts)),
            Err(CallError(status)) => (stream_error(&status).into_bytes(), None),
        })
    });
    let Some(hold_back) = hold_back else {
        return Ok(Body::from_stream(lines.map(Ok::<_, Infallible>)));
    };
    let lines = lines.then(move |line| hold_back.clone().pass(line.into()));
    Ok(Body::from_stream(lines.map(Ok::<_, Infallible>)))
}

/// Reads JSON values from a body.
struct JsonReader {
    body: BodyDataStream,
    buffer: Vec<u8>,
    meter: BodyMeter,
}

impl JsonReader {
    /// Reads a whole body.
    async fn whole(mut self) -> Result<(Bytes, BodyMeter)> {
        while self.read_on(limits::JSON_BYTES_MAX).await? {}
        Ok((self.buffer.into(), self.meter))
    }

    /// Reads the next of several values.
    async fn next(mut self) -> Result<Option<(Value, Self)>> {
        loop {
            // One piece of the body may be far longer than a value may be.
            let allowed = &self.buffer[..self.buffer.len().min(limits::JSON_STREAMED_BYTES_MAX)];
            let mut values = serde_json::Deserializer::from_slice(allowed).into_iter();
            let value = values.next();
            let length = values.byte_offset();
            self.buffer.drain(..length);
            let incomplete = match value {
                Some(Ok(value)) => {
                    self.meter.release();
                    return Ok(Some((value, self)));
                }
                Some(Err(error)) if !error.is_eof() => return Err(malformed(error)),
                // Without the white space, more of the buffer is allowed.
                _ if length > 0 => continue,
                Some(Err(error)) => Err(malformed(error)),
                None => Ok(None),
            };
            if !self.read_on(limits::JSON_STREAMED_BYTES_MAX).await? {
                return incomplete;
            }
        }
    }

    /// Appends the next piece of the body, unless the buffer exceeds its limit already. Returns false at the
    /// end.
    async fn read_on(&mut self, bytes_max: usize) -> Result<bool> {
        if self.buffer.len() > bytes_max {
            return Err(EtcdRejection::RequestTooLarge.into());
        }
        let piece = self.body.try_next().await.map_err(malformed)?;
        self.buffer.extend_from_slice(piece.as_deref().unwrap_or_default());
        self.meter.hold(self.buffer.len())?;
        Ok(piece.is_some())
    }
}

/// Parses a whole body. An empty one is an empty message.
fn parse(body: &[u8]) -> Result<Value> {
    let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if text.trim_ascii().is_empty() {
        return Ok(json!({}));
    }
    serde_json::from_slice(text).map_err(malformed)
}

fn malformed(error: impl std::fmt::Display) -> CallError {
    Status::invalid_argument(format!("the request can't be read: {error}")).into()
}

fn from_json(definition: &MessageDescriptor, value: Value) -> Result<Bytes> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(definition.clone(), value, &options);
    Ok(message.map_err(malformed)?.encode_to_vec().into())
}

/// Converts a message of a stream, on another thread if it is long.
async fn streamed_json(
    api: Arc<Api>,
    client: Client,
    definition: MessageDescriptor,
    message: Bytes,
) -> Result<Vec<u8>> {
    if message.len() <= limits::INLINE_JSON_BYTES_MAX {
        return to_json(&definition, message);
    }
    // The stream has released its reservation. Without this one, it would let more and more messages wait for the
    // threads. The message is here twice, and its text will be.
    let _waiting = api.memory().count_for(&client, Use::Responses, 3 * message.len() as u64);
    in_task(async move {
        api.workers().make(&client, Effort::Costly, move || to_json(&definition, message)).await
    })
    .await?
}

/// Response with an error. Clients for etcd 3.5 and older read the field `error`.
pub(crate) fn error(status: &Status) -> Response {
    let code = status.code();
    let text = status.message();
    let body = json!({"code": code as i32, "message": text, "error": text, "details": []});
    (http_status(code), axum::Json(body)).into_response()
}

/// Last line of a stream that has failed. Clients for etcd 3.5 and older read `grpc_code` and `http_code`.
fn stream_error(status: &Status) -> String {
    let code = status.code() as i32;
    let http = http_status(status.code()).as_u16();
    let error = json!({"code": code, "message": status.message(), "grpc_code": code, "http_code": http});
    format!("{}\n", json!({"error": error}))
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
