//! Watch streams of etcd's API.

use spine_etcd_proto::{
    etcdserverpb::{
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_client::WatchClient,
        watch_create_request::FilterType, watch_request::RequestUnion,
    },
    mvccpb::{Event, event::EventType},
};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::Streaming;

use super::{Etcd, failure, message, prefix_end, revision, row, within};
use crate::{
    client::{DEADLINE, Failure},
    history::{Filter, KeyEvent},
};

/// Options of a watcher.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WatchOptions {
    pub(crate) filter: Option<Filter>,
    /// True if the server may send a large response in fragments.
    pub(crate) fragments: bool,
}

/// Stream with one watcher.
#[derive(Debug)]
pub(crate) struct EtcdWatch {
    /// Revision after which the stream starts.
    pub(crate) from: u64,
    /// True if the server had not reached `from` when the stream started.
    pub(crate) is_future: bool,
    accepts_fragments: bool,
    /// Events of the fragments that wait for the last one.
    unfinished: Vec<KeyEvent>,
    /// Revision that these fragments divide.
    split: Option<u64>,
    requests: mpsc::Sender<RequestUnion>,
    responses: Streaming<WatchResponse>,
}

/// Message of a stream.
#[derive(Debug)]
pub(crate) enum WatchMessage {
    /// Events, or none in a progress notice. A client resumes after `revision`. `split` is a revision whose
    /// events came in several fragments.
    Batch { revision: u64, events: Vec<KeyEvent>, split: Option<u64> },
    /// End of the stream, because the changes before this revision have been compacted.
    Compacted(u64),
    /// End of the stream for another reason.
    Ended(String),
}

impl Etcd {
    /// Watches the changes of a prefix after a revision, or from now on.
    pub(crate) async fn watch(
        &self,
        prefix: &str,
        after: Option<u64>,
        options: WatchOptions,
    ) -> Result<EtcdWatch, Failure> {
        let filter = options.filter.map(|filter| match filter {
            Filter::NoPut => FilterType::Noput,
            Filter::NoDelete => FilterType::Nodelete,
        });
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix),
            start_revision: after.map_or(0, |after| after.cast_signed() + 1),
            progress_notify: true,
            prev_kv: true,
            filters: filter.into_iter().map(i32::from).collect(),
            fragment: options.fragments,
            ..WatchCreateRequest::default()
        });
        let (requests, later) = mpsc::channel(1);
        let all = tokio_stream::once(create).chain(ReceiverStream::new(later));
        let call = self.request(all.map(|request| WatchRequest { request_union: Some(request) }));
        let mut watches = WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = message(within(DEADLINE, watches.watch(call)).await?)?;
        match within(DEADLINE, responses.message()).await? {
            Ok(Some(first)) if first.created && !first.canceled => {
                let newest = revision(first.header);
                let from = after.unwrap_or(newest);
                Ok(EtcdWatch {
                    from,
                    is_future: from > newest,
                    accepts_fragments: options.fragments,
                    unfinished: Vec::new(),
                    split: None,
                    requests,
                    responses,
                })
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
        loop {
            let message = match self.responses.message().await {
                Err(status) => Some(WatchMessage::Ended(failure(&status).into_text())),
                Ok(None) => Some(WatchMessage::Ended("the server closed the stream".to_owned())),
                Ok(Some(response)) if response.compact_revision > 0 => {
                    Some(WatchMessage::Compacted(response.compact_revision.cast_unsigned()))
                }
                Ok(Some(response)) if response.canceled => Some(WatchMessage::Ended(response.cancel_reason)),
                Ok(Some(response)) => self.batch(response),
            };
            if let Some(message) = message {
                return message;
            }
        }
    }

    /// Joins a response with the fragments before it. Returns `None` if more fragments follow.
    fn batch(&mut self, response: WatchResponse) -> Option<WatchMessage> {
        let events: Vec<_> = response.events.into_iter().map(key_event).collect();
        let (Some(first), Some(last)) = (events.first(), events.last()) else {
            // A notice ends no fragments. If it overtakes some, the checker finds their events behind it.
            return Some(WatchMessage::Batch { revision: revision(response.header), events, split: None });
        };
        if self.unfinished.last().is_some_and(|earlier| earlier.index == first.index) {
            self.split = Some(first.index);
        }
        // The header of a response with events may be ahead of events that are still to come.
        let revision = last.index;
        self.unfinished.extend(events);
        if response.fragment && self.accepts_fragments {
            return None;
        }
        let events = std::mem::take(&mut self.unfinished);
        Some(WatchMessage::Batch { revision, events, split: self.split.take() })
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
