//! HTTP responses: a status, headers, and a body. Nearly all bodies are completely in memory, so that their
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
use tokio::sync::Semaphore;

use crate::limits;

/// Size of the pieces in which a long body is sent. Each takes about 20 µs.
const PIECE_BYTES: usize = 64 << 10;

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
}

impl Reply {
    /// Response without a body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        Self { status, headers: HeaderMap::new(), body: Bytes::new(), stream: None }
    }

    /// Plain text response.
    pub(crate) fn text(status: StatusCode, text: impl Into<String>) -> Self {
        Self::bytes(status, "text/plain; charset=utf-8", Bytes::from(text.into()))
    }

    /// Response with a body of this content type.
    pub(crate) fn bytes(status: StatusCode, content_type: &'static str, body: Bytes) -> Self {
        let reply = Self { status, headers: HeaderMap::new(), body, stream: None };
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

    /// JSON response, indented if `pretty` is set.
    pub(crate) fn json(status: StatusCode, value: &impl Serialize, pretty: bool) -> Self {
        let mut body = Vec::new();
        let written = if pretty {
            let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
            value.serialize(&mut serde_json::Serializer::with_formatter(&mut body, formatter))
        } else {
            serde_json::to_writer(&mut body, value)
        };
        written.expect("the wire types have string keys and write to memory");
        if pretty {
            body.push(b'\n');
        }
        Self::bytes(status, "application/json", body.into())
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
    pub(crate) fn packed(mut self, is_gzip_accepted: bool) -> Self {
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
    pub(crate) fn into_response(self, turns: &Arc<Semaphore>) -> Response<Body> {
        if let Some(stream) = self.stream {
            let mut response = Response::new(std::mem::take(&mut *stream.lock()));
            (*response.status_mut(), *response.headers_mut()) = (self.status, self.headers);
            return response;
        }
        let length = HeaderValue::from(self.len());
        let mut response = if self.len() <= PIECE_BYTES {
            Response::new(Body::from(self.body))
        } else {
            let mut response = Response::new(in_turns(self.body.clone(), turns.clone()));
            response.extensions_mut().insert(WholeBody(self.body));
            response
        };
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response.headers_mut().insert(header::CONTENT_LENGTH, length);
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        response
    }
}

/// Body that is sent in pieces. Writing to a socket blocks a thread of the runtime, and a thousand
/// simultaneous long responses would block all threads for seconds. So each piece waits for a permit, and
/// lets short responses go first.
fn in_turns(body: Bytes, turns: Arc<Semaphore>) -> Body {
    let pieces = stream::unfold((body, turns), async |(mut rest, turns)| {
        if rest.is_empty() {
            return None;
        }
        {
            // The permit is returned when the piece is handed over, so a client that reads slowly delays no
            // other one.
            let _turn = turns.acquire().await;
            tokio::task::yield_now().await;
        }
        let piece = rest.split_to(rest.len().min(PIECE_BYTES));
        Some((Ok::<_, Infallible>(piece), (rest, turns)))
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
        let turns = Arc::new(Semaphore::new(1));
        let long = Reply::text(StatusCode::OK, "x".repeat(3 * PIECE_BYTES + 1));
        let mut slow = long.clone().into_response(&turns).into_body();
        let piece = slow.frame().await.expect("a piece").expect("memory");
        assert_eq!(piece.into_data().expect("data").len(), PIECE_BYTES);
        let whole = long.into_response(&turns).into_body().collect().await;
        assert_eq!(whole.expect("memory").to_bytes().len(), 3 * PIECE_BYTES + 1);
        let rest = slow.collect().await.expect("memory").to_bytes();
        assert_eq!(rest.len(), 2 * PIECE_BYTES + 1);
    }
}
