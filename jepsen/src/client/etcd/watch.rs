//! Watch streams of etcd's API.

use spine_etcd_proto::{
    etcdserverpb::{
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, event::EventType},
};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::Streaming;

use super::{Etcd, failure, message, prefix_end, revision, row, within};
use crate::{
    client::{DEADLINE, Failure},
    history::KeyEvent,
};

/// Stream with one watcher.
#[derive(Debug)]
pub(crate) struct EtcdWatch {
    /// Revision after which the stream starts.
    pub(crate) from: u64,
    requests: mpsc::Sender<RequestUnion>,
    responses: Streaming<WatchResponse>,
}

/// Message of a stream.
#[derive(Debug)]
pub(crate) enum WatchMessage {
    /// Events, or none in a progress notice. A client resumes after `revision`.
    Batch { revision: u64, events: Vec<KeyEvent> },
    /// End of the stream, because the changes before this revision have been compacted.
    Compacted(u64),
    /// End of the stream for another reason.
    Ended(String),
}

impl Etcd {
    /// Watches the changes of a prefix after a revision, or from now on.
    pub(crate) async fn watch(&self, prefix: &str, after: Option<u64>) -> Result<EtcdWatch, Failure> {
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix),
            start_revision: after.map_or(0, |after| after.cast_signed() + 1),
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        });
        let (requests, later) = mpsc::channel(1);
        let all = tokio_stream::once(create).chain(ReceiverStream::new(later));
        let call = self.request(all.map(|request| WatchRequest { request_union: Some(request) }));
        let mut watches = WatchClient::new(self.channel.clone());
        let mut responses = message(within(DEADLINE, watches.watch(call)).await?)?;
        match within(DEADLINE, responses.message()).await? {
            Ok(Some(first)) if first.created && !first.canceled => {
                Ok(EtcdWatch { from: after.unwrap_or(revision(first.header)), requests, responses })
            }
            other => Err(Failure::Fail(format!("the watch was not created: {other:?}"))),
        }
    }
}

impl EtcdWatch {
    /// Asks for a progress notice.
    pub(crate) fn request_progress(&self) {
        // If this fails, an earlier request still waits, or `next` reports the end of the stream.
        let _ = self.requests.try_send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// Waits for the next message. No message is lost if the wait is cancelled.
    pub(crate) async fn next(&mut self) -> WatchMessage {
        match self.responses.message().await {
            Err(status) => WatchMessage::Ended(failure(&status).into_text()),
            Ok(None) => WatchMessage::Ended("the server closed the stream".to_owned()),
            Ok(Some(response)) if response.compact_revision > 0 => {
                WatchMessage::Compacted(response.compact_revision.cast_unsigned())
            }
            Ok(Some(response)) if response.canceled => WatchMessage::Ended(response.cancel_reason),
            Ok(Some(response)) => {
                let events: Vec<_> = response.events.into_iter().map(key_event).collect();
                // The header of a response with events may be ahead of events that are still to come.
                let revision = events.last().map_or(revision(response.header), |last| last.index);
                WatchMessage::Batch { revision, events }
            }
        }
    }
}

fn key_event(event: Event) -> KeyEvent {
    let is_put = event.r#type() == EventType::Put;
    let changed = row(&event.kv.unwrap_or_default());
    KeyEvent {
        index: changed.modify,
        key: changed.key.clone(),
        before: event.prev_kv.as_ref().map(row),
        after: is_put.then_some(changed),
    }
}
