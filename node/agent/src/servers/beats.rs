//! Stream on which a server tells that it is alive, and which members there are.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use spine_consul::host::{BEAT_INTERVAL, FOLLOW, ServerNews, path};
use tokio::time::Instant;

use super::{Server, ServerRequest, Servers, patience::BEAT_DELAY_MAX};
use crate::limits;

/// Open stream of a server's beats.
pub(super) struct Beats {
    lines: Incoming,
    /// Interval that the newest line has announced.
    interval: Duration,
}

/// The server has ended or refused the stream, or the connection is broken. A request shows why.
#[derive(Clone, Copy, Debug)]
pub(super) struct Closed;

impl Beats {
    pub(super) async fn open(
        servers: &Servers,
        server: &Arc<Server>,
        connection: SendRequest<Body>,
    ) -> Result<Self, Closed> {
        let dialer = &servers.dialer;
        let mut request = ServerRequest::own(Method::GET, path::SERVERS, "");
        request
            .headers
            .insert(FOLLOW, HeaderValue::from(u64::try_from(dialer.beat_max().as_millis()).unwrap_or(0)));
        let sent = server.send_over(connection, &request);
        match servers.await_message(server, dialer.allowed(BEAT_INTERVAL), sent).await {
            Ok(Some(response)) if response.status().is_success() => {
                Ok(Self { lines: response.into_body(), interval: BEAT_INTERVAL })
            }
            Ok(_) | Err(_) => Err(Closed),
        }
    }

    /// Waits for the next beat. Returns the list if it has changed.
    pub(super) async fn next(
        &mut self,
        servers: &Servers,
        server: &Arc<Server>,
    ) -> Result<Option<ServerNews>, Closed> {
        let dialer = &servers.dialer;
        let (began, within) = (Instant::now(), self.interval + dialer.allowed(BEAT_DELAY_MAX));
        let lines =
            servers.await_message(server, within, whole_lines(&mut self.lines)).await.ok_or(Closed)?;
        servers.record_lateness(began.elapsed().saturating_sub(self.interval));
        let newest = lines.split(|byte| *byte == b'\n').rfind(|line| !line.is_empty());
        let news = newest.map(serde_json::from_slice::<ServerNews>).transpose().map_err(|_| Closed)?;
        if let Some(news) = &news {
            self.interval = news.pace().within(dialer.beat_max()).beat;
        }
        Ok(news)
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
