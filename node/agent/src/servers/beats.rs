//! Stream on which a server tells that it is alive, and which members there are.

use std::pin::pin;

use axum::body::Body;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use spine_consul::host::{BEAT_INTERVAL, FOLLOW, ServerList, path};
use tokio::time::Instant;

use super::{
    Dialer, Server, ServerRequest,
    patience::{BEAT_DELAY_MAX, fair_timeout},
};
use crate::limits;

/// Open stream of a server's beats.
pub(super) struct Beats(Incoming);

/// Reason for which no further beat comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Silent,
    /// The server has ended or refused the stream, or the connection is broken. A request shows why.
    Closed,
}

impl Beats {
    pub(super) async fn open(
        dialer: &Dialer,
        server: &Server,
        connection: SendRequest<Body>,
    ) -> Result<Self, End> {
        let mut request = ServerRequest::own(Method::GET, path::SERVERS, "");
        request.headers.insert(FOLLOW, HeaderValue::from_static("true"));
        let sent = pin!(server.send_over(connection, &request));
        match fair_timeout(dialer.allowed(BEAT_INTERVAL), sent).await {
            Some(Ok(Some(response))) if response.status().is_success() => Ok(Self(response.into_body())),
            Some(_) => Err(End::Closed),
            None => Err(End::Silent),
        }
    }

    /// Waits for the next beat. Returns the list if it has changed.
    pub(super) async fn next(&mut self, dialer: &Dialer) -> Result<Option<ServerList>, End> {
        let (began, within) = (Instant::now(), BEAT_INTERVAL + dialer.allowed(BEAT_DELAY_MAX));
        let lines = fair_timeout(within, pin!(whole_lines(&mut self.0))).await.ok_or(End::Silent)?;
        let lines = lines.ok_or(End::Closed)?;
        dialer.record_delay(began.elapsed().saturating_sub(BEAT_INTERVAL));
        let newest = lines.split(|byte| *byte == b'\n').rfind(|line| !line.is_empty());
        newest.map(serde_json::from_slice).transpose().map_err(|_| End::Closed)
    }
}

/// Reads until a line ends. `None` at the end of the stream, and if the line is too long.
async fn whole_lines(body: &mut (impl BodyExt<Data = bytes::Bytes> + Unpin)) -> Option<Vec<u8>> {
    let mut lines = Vec::new();
    while !lines.ends_with(b"\n") {
        lines.extend_from_slice(body.frame().await?.ok()?.data_ref()?);
        if lines.len() > limits::AGENT_SERVER_LIST_BYTES_MAX {
            return None;
        }
    }
    Some(lines)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn a_line_may_come_in_pieces_but_not_without_an_end() {
        let mut pieces = Body::from_stream(stream::iter(["{", "}\n", "\n"].map(Ok::<_, Infallible>)));
        assert_eq!(whole_lines(&mut pieces).await.unwrap(), b"{}\n");
        let piece = " ".repeat(limits::AGENT_SERVER_LIST_BYTES_MAX / 4);
        let mut endless = Body::from_stream(stream::repeat(Ok::<_, Infallible>(piece)));
        assert_eq!(whole_lines(&mut endless).await, None);
    }
}
