//! Reads the stream on which a server tells that it is alive, and which members there are: its [feed](super::feed), or
//! else plain beats.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::body::Body;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use hyper::client::conn::http2::SendRequest;
use spine_consul::host::{BEAT_INTERVAL, FOLLOW, ServerNews, path};
use tokio::time::Instant;

use super::{Server, ServerRequest, Servers, feed::Feed};
use crate::{limits, uplink::ServerEvent};

/// Time after which a server that has refused the feed may have room for it.
const FEED_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The server has ended or refused the stream, or the connection is broken. A ping shows why.
#[derive(Clone, Copy, Debug)]
pub(super) struct Closed;

impl Servers {
    /// Reads the beats of a server until it ends them.
    pub(super) async fn read_beats(self: Arc<Self>, server: Arc<Server>) {
        let read = async {
            let connection = server.multiplexed.current().ok_or(Closed)?;
            if server.has_feed()
                && let Some(feed) = Feed::open(&self, &server, connection.clone()).await?
            {
                self.uplink.report(server.id, ServerEvent::Message);
                return Box::pin(self.read_feed(&server, feed)).await;
            }
            self.read_plain_beats(&server, connection).await
        };
        let Err(Closed) = read.await;
        self.uplink.report(server.id, ServerEvent::StreamEnded);
    }

    /// Each beat is a line, which is empty if the list of members is unchanged.
    async fn read_plain_beats(
        &self,
        server: &Server,
        connection: SendRequest<Body>,
    ) -> Result<Infallible, Closed> {
        let beat_max = self.uplink.ask(|uplink, _| uplink.beat_max());
        let mut request = ServerRequest::own(Method::GET, path::SERVERS, "");
        request.headers.insert(FOLLOW, HeaderValue::from(u64::try_from(beat_max.as_millis()).unwrap_or(0)));
        let response = server.send_over(connection, &request).await.ok().flatten();
        let mut body = response.filter(|response| response.status().is_success()).ok_or(Closed)?.into_body();
        let began = Instant::now();
        let mut newest: Option<ServerNews> = None;
        while !server.has_feed() || began.elapsed() < FEED_RETRY_DELAY {
            let lines = whole_lines(&mut body).await.ok_or(Closed)?;
            if let Some(line) = lines.split(|byte| *byte == b'\n').rfind(|line| !line.is_empty()) {
                let news = serde_json::from_slice::<ServerNews>(line).ok();
                newest = Some(news.filter(|news| news.list.is_ready).ok_or(Closed)?);
            }
            let interval = newest.as_ref().map_or(BEAT_INTERVAL, |news| news.pace().within(beat_max).beat);
            self.uplink.report(server.id, ServerEvent::Beat { interval, has_leader: true });
            self.take_news(newest.as_ref());
            if self.is_best(server) {
                self.copies.table().give_up(Instant::now());
            }
        }
        Err(Closed)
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
