//! HTTP responses: a status, headers, and a body. Most bodies are completely in memory, so that their
//! length is known.

use std::{
    convert::Infallible,
    io::{self, Write},
    sync::Arc,
};

use axum::body::Body;
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::{Stream, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use serde::Serialize;
use spine_model::Ignored;
use spine_registry::{
    Error,
    fair::{Client, Turns},
    memory::{Budget, HeldState, Reservation, Use},
};

use crate::{Dialect, limits, list::JsonList};

/// Size of the pieces in which a long body is sent. Each takes about 20 µs.
pub(crate) const PIECE_BYTES: usize = 64 << 10;

const JSON: &str = "application/json";
const ACCEPT_ENCODING: HeaderValue = HeaderValue::from_static("Accept-Encoding");

/// Response header: fields of the request that are unknown or have no effect.
const IGNORED_FIELDS: HeaderName = HeaderName::from_static("x-spine-ignored-fields");

/// Adds the header `X-Spine-Ignored-Fields`, unless it is there or no field was ignored.
pub fn name_ignored_fields(headers: &mut HeaderMap, ignored: &Ignored) {
    if !ignored.is_empty()
        && let Ok(names) = HeaderValue::try_from(ignored.to_string())
    {
        headers.entry(IGNORED_FIELDS).or_insert(names);
    }
}

/// Extension of a response whose body is sent in pieces: the buffer that they all keep in memory. Other
/// responses may have the same one.
#[derive(Clone, Debug)]
pub struct WholeBody(pub Bytes);

/// Response to a request. Clones share the body.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
    /// Body that is made while it is sent, instead of the other one. It can be sent once.
    stream: Option<Arc<Mutex<Body>>>,
    /// Work that is left to [`encoded`](Self::encoded).
    pending: Option<Pending>,
}

#[derive(Clone, Debug)]
enum Pending {
    /// List that becomes the body.
    List(Arc<Mutex<JsonList>>),
    /// There was no memory for the body. It is no response yet, so that no equal request gets it later.
    Refusal(Box<Error>),
}

impl Reply {
    /// Response without a body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        Self { status, headers: HeaderMap::new(), body: Bytes::new(), stream: None, pending: None }
    }

    /// Plain text response.
    pub(crate) fn text(status: StatusCode, text: impl Into<String>) -> Self {
        Self::bytes(status, "text/plain; charset=utf-8", Bytes::from(text.into()))
    }

    /// Response with a body of this content type.
    pub(crate) fn bytes(status: StatusCode, content_type: &'static str, body: Bytes) -> Self {
        let reply = Self { body, ..Self::empty(status) };
        reply.with(header::CONTENT_TYPE, HeaderValue::from_static(content_type))
    }

    /// Response with a body that is made while it is sent. An error breaks the connection, so that the client
    /// notices it.
    pub(crate) fn stream(
        content_type: &'static str,
        body: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Self {
        let stream = Some(Arc::new(Mutex::new(Body::from_stream(body))));
        let reply = Self { stream, ..Self::empty(StatusCode::OK) };
        reply.with(header::CONTENT_TYPE, HeaderValue::from_static(content_type))
    }

    /// JSON response, indented if `pretty` is set. A long one needs memory.
    pub(crate) fn json(status: StatusCode, value: &impl Serialize, pretty: bool, memory: &Budget) -> Self {
        let mut body = CountedBuffer { bytes: Vec::new(), memory, reserved: None, refusal: None };
        if write_json(&mut body, value, pretty).is_err() {
            let refusal = body.refusal.expect("the wire types have string keys, so only the buffer fails");
            return Self { pending: Some(Pending::Refusal(refusal.into())), ..Self::empty(status) };
        }
        body.bytes.extend(pretty.then_some(b'\n'));
        Self::bytes(status, JSON, body.bytes.into())
    }

    /// Response with a JSON list that isn't encoded yet.
    pub(crate) fn list(list: JsonList) -> Self {
        Self {
            pending: Some(Pending::List(Arc::new(Mutex::new(list)))),
            ..Self::bytes(StatusCode::OK, JSON, Bytes::new())
        }
    }

    /// Encodes a list, and compresses a long body if the client accepts gzip. A list of more than `whole_bytes_max`
    /// bytes becomes a stream, which keeps the state that `hold` counts.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no memory for the body.
    pub(crate) fn encoded(
        mut self,
        dialect: &Dialect,
        client: &Client,
        is_gzip_accepted: bool,
        whole_bytes_max: usize,
        hold: impl FnOnce(&Budget) -> HeldState,
    ) -> Result<Self, Error> {
        let list = match self.pending.take() {
            None => return Ok(self.packed(is_gzip_accepted)),
            Some(Pending::Refusal(refusal)) => return Err(*refusal),
            Some(Pending::List(list)) => list,
        };
        let mut list = Arc::into_inner(list).expect("only encoded responses are shared").into_inner();
        let memory = dialect.registry.memory();
        let whole = list.whole(is_gzip_accepted, whole_bytes_max, memory, client);
        if list.is_packed() {
            self.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        if let Some(body) = whole {
            return Ok(Self { body, ..self });
        }
        let pieces =
            list.send(hold(memory), memory, dialect.registry.workers().sending.clone(), client.clone())?;
        Ok(Self::stream(JSON, pieces).with_all(self.headers).with(header::VARY, ACCEPT_ENCODING))
    }

    /// True if the body is made while it is sent, so that only one client can get it.
    pub(crate) fn is_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Adds a header.
    pub(crate) fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Names the fields of the request that were ignored, if there are any.
    pub(crate) fn with_ignored(mut self, ignored: &Ignored) -> Self {
        name_ignored_fields(&mut self.headers, ignored);
        self
    }

    /// Adds several headers.
    pub(crate) fn with_all(mut self, headers: HeaderMap) -> Self {
        self.headers.extend(headers);
        self
    }

    /// Length of the body in bytes.
    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }

    /// Compresses the body if it is long, not compressed yet, and the client accepts gzip.
    fn packed(mut self, is_gzip_accepted: bool) -> Self {
        let is_packed = self.headers.contains_key(header::CONTENT_ENCODING);
        if is_packed || self.len() <= limits::GZIP_BYTES_MIN || !is_gzip_accepted {
            return self;
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let packed = encoder.write_all(&self.body).and_then(|()| encoder.finish());
        self.body = packed.expect("writes to memory").into();
        self.with(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))
    }

    /// Converts the reply to an HTTP response. Pieces of long bodies are sent in turns.
    pub(crate) fn into_response(self, turns: &Turns, client: &Client) -> Response<Body> {
        if let Some(stream) = self.stream {
            let mut response = Response::new(std::mem::take(&mut *stream.lock()));
            (*response.status_mut(), *response.headers_mut()) = (self.status, self.headers);
            return response;
        }
        let length = HeaderValue::from(self.len());
        let mut response = if self.len() <= PIECE_BYTES {
            Response::new(Body::from(self.body))
        } else {
            let mut response = Response::new(in_turns(self.body.clone(), turns.clone(), client.clone()));
            response.extensions_mut().insert(WholeBody(self.body));
            response
        };
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response.headers_mut().insert(header::CONTENT_LENGTH, length);
        response.headers_mut().insert(header::VARY, ACCEPT_ENCODING);
        response
    }
}

/// Writes a value as JSON, indented as Consul does if `pretty` is set.
pub(crate) fn write_json(to: impl Write, value: &impl Serialize, pretty: bool) -> serde_json::Result<()> {
    if !pretty {
        return serde_json::to_writer(to, value);
    }
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut serde_json::Serializer::with_formatter(to, formatter))
}

/// Buffer that reserves its memory before it grows beyond [`limits::UNCOUNTED_RESPONSE_BYTES_MAX`].
struct CountedBuffer<'a> {
    bytes: Vec<u8>,
    memory: &'a Budget,
    reserved: Option<Reservation>,
    refusal: Option<Error>,
}

impl CountedBuffer<'_> {
    #[cold]
    fn grow(&mut self, needed: usize) -> io::Result<()> {
        if needed > limits::UNCOUNTED_RESPONSE_BYTES_MAX {
            let reserved = self.reserved.get_or_insert_with(|| self.memory.count(Use::Responses, 0));
            // The old buffer is copied into one of twice its size, of which only the written part takes memory.
            self.refusal = reserved.try_resize(2 * needed as u64).err();
        }
        if self.refusal.is_some() { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(()) }
    }
}

impl Write for CountedBuffer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let needed = self.bytes.len() + bytes.len();
        if needed > self.bytes.capacity() {
            self.grow(needed)?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Body that is sent in pieces. Writing to a socket blocks a thread of the runtime, and a thousand
/// simultaneous long responses would block all threads for seconds. So each piece waits for its client's turn, and
/// lets short responses go first.
fn in_turns(body: Bytes, turns: Turns, client: Client) -> Body {
    let pieces = stream::unfold((body, turns, client), async |(mut rest, turns, client)| {
        if rest.is_empty() {
            return None;
        }
        {
            // The turn ends when the piece is handed over, so a client that reads slowly delays no
            // other one.
            let _turn = turns.take(&client).await;
            tokio::task::yield_now().await;
        }
        let piece = rest.split_to(rest.len().min(PIECE_BYTES));
        Some((Ok::<_, Infallible>(piece), (rest, turns, client)))
    });
    Body::from_stream(pieces)
}

/// Returns true if the client accepts a gzip body.
pub(crate) fn accepts_gzip(request: &HeaderMap) -> bool {
    let offers = request.get_all(header::ACCEPT_ENCODING).into_iter().filter_map(|value| value.to_str().ok());
    offers.flat_map(|line| line.split(',')).any(|offer| {
        let (coding, quality) = offer.split_once(';').unwrap_or((offer, "q=1"));
        let refused = quality.trim().strip_prefix("q=").is_some_and(|q| q.trim().parse() == Ok(0.0));
        coding.trim().eq_ignore_ascii_case("gzip") && !refused
    })
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    fn request(accept: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(accept))])
    }

    #[test]
    fn only_long_bodies_are_compressed_and_only_if_the_client_accepts_it() {
        let long = || Reply::text(StatusCode::OK, "x".repeat(limits::GZIP_BYTES_MIN + 1));
        for accept in ["gzip", "deflate, GZIP;q=0.5"] {
            let packed = long().packed(accepts_gzip(&request(accept)));
            assert_eq!(packed.headers[header::CONTENT_ENCODING], "gzip", "{accept}");
            assert!(packed.body.len() < 100, "{accept}");
        }
        for accept in ["", "br", "gzip;q=0", "identity, gzip; q=0.0"] {
            assert!(
                long().packed(accepts_gzip(&request(accept))).headers.get(header::CONTENT_ENCODING).is_none(),
                "{accept}"
            );
        }
        let short = Reply::text(StatusCode::OK, "x".repeat(limits::GZIP_BYTES_MIN))
            .packed(accepts_gzip(&request("gzip")));
        assert!(short.headers.get(header::CONTENT_ENCODING).is_none());
    }

    #[tokio::test]
    async fn a_client_that_reads_slowly_delays_no_other_client() {
        let turns = Turns::new(1, 0);
        let long = Reply::text(StatusCode::OK, "x".repeat(3 * PIECE_BYTES + 1));
        let mut slow = long.clone().into_response(&turns, &Client::Local).into_body();
        let piece = slow.frame().await.expect("a piece").expect("memory");
        assert_eq!(piece.into_data().expect("data").len(), PIECE_BYTES);
        let whole = long.into_response(&turns, &Client::Local).into_body().collect().await;
        assert_eq!(whole.expect("memory").to_bytes().len(), 3 * PIECE_BYTES + 1);
        let rest = slow.collect().await.expect("memory").to_bytes();
        assert_eq!(rest.len(), 2 * PIECE_BYTES + 1);
    }
}
