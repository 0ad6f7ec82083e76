//! Streams that can't continue at another server: scans and snapshots.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};
use tonic::{Status, Streaming, transport::Channel};

use crate::runtime::anywhere;

/// Longest silence before the client takes the server for lost. The server gives up a client that doesn't read
/// earlier than this.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// Messages from one server. It counts as a user of its connection.
#[derive(Debug)]
pub(crate) struct Download<T> {
    messages: Streaming<T>,
    /// Start of the wait for the next message, which a cancelled wait leaves in place.
    waits_since: Option<Instant>,
    _connection: Option<Arc<Channel>>,
}

impl<T> Download<T> {
    pub(crate) fn new(messages: Streaming<T>, connection: Option<Arc<Channel>>) -> Self {
        Self { messages, waits_since: None, _connection: connection }
    }

    /// Receives the next message; `None` after the last one. Dropping the future loses nothing.
    pub(crate) async fn message(&mut self) -> Result<Option<T>, Status> {
        let received = anywhere(async {
            let since = *self.waits_since.get_or_insert_with(Instant::now);
            Ok(timeout_at(since + SILENCE_MAX, self.messages.message()).await)
        });
        let received = received.await.map_err(|error| Status::internal(error.to_string()))?;
        self.waits_since = None;
        received
            .map_err(|_| Status::deadline_exceeded(format!("the server sent nothing for {SILENCE_MAX:?}")))?
    }
}
