//! One watcher: its options, and the responses that it gets for changes.

use bytes::Bytes;
use prost::Message;
use spine_core::{
    KeyRange, Revision,
    access::{Access, Need},
    kv::KeyChange,
};
use spine_etcd_proto::etcdserverpb::{self as pb, watch_create_request::FilterType};

use crate::{decode, encode, limits, status};

/// Size of keys that counts as much as a watcher.
const KEY_BYTES_PER_WEIGHT: usize = 256;
/// Upper bounds for the size of a response besides its events, and of the tag and the length of an event.
const RESPONSE_OVERHEAD: usize = 64;
const EVENT_OVERHEAD: usize = 6;

#[expect(clippy::struct_excessive_bools, reason = "independent options of the request")]
pub(super) struct Watcher {
    pub(super) range: KeyRange,
    /// First revision that the client has asked for. `None`: the one after the request.
    pub(super) start: Option<Revision>,
    /// Revision before which it gets no further event.
    pub(super) next: Revision,
    gets_puts: bool,
    gets_deletes: bool,
    gets_previous: bool,
    gets_notices: bool,
    accepts_fragments: bool,
    /// True if it got an event since notices were last due.
    was_active: bool,
}

impl Watcher {
    /// Decodes a request. The error is the reason for the client.
    pub(super) fn new(request: &pb::WatchCreateRequest) -> Result<Self, String> {
        // Copies, because the request's bytes keep its whole buffer in memory.
        let key = Bytes::copy_from_slice(if request.key.is_empty() {
            b"\0"
        } else {
            &request.key
        });
        let mut range = decode::interval(key, Bytes::copy_from_slice(&request.range_end));
        if let Some(end) = range.end.as_ref().filter(|end| end.starts_with(&range.start)) {
            // Both ends of a single key share their memory.
            range.start = end.slice(..range.start.len());
        }
        if request.start_revision < 0 {
            return Err(status::compacted().message().into());
        }
        if range.is_empty() {
            return Err("mvcc: watcher range is empty".into());
        }
        Ok(Self {
            range,
            start: decode::revision(request.start_revision),
            next: Revision(0),
            gets_puts: !request.filters.contains(&FilterType::Noput.into()),
            gets_deletes: !request.filters.contains(&FilterType::Nodelete.into()),
            gets_previous: request.prev_kv,
            gets_notices: request.progress_notify,
            accepts_fragments: request.fragment,
            was_active: false,
        })
    }

    pub(super) fn need(&self) -> Need {
        Need::keys(Access::Read, &self.range)
    }

    /// Its share of [`limits::WATCHERS_MAX`].
    pub(super) fn weight(&self) -> u32 {
        let bytes = self.range.start.len() + self.range.end.as_ref().map_or(0, Bytes::len);
        u32::try_from(1 + bytes / KEY_BYTES_PER_WEIGHT).expect("the size of a request is limited")
    }

    /// True if a progress notice with this revision doesn't lead the client back.
    pub(super) fn has_started(&self, revision: Revision) -> bool {
        self.start.is_none_or(|start| start <= revision) && self.next <= revision.next()
    }

    /// Begins the next interval of notices. Returns true if the watcher gets one for the last.
    pub(super) fn takes_notice(&mut self, revision: Revision) -> bool {
        !std::mem::take(&mut self.was_active) && self.gets_notices && self.has_started(revision)
    }

    fn gets(&self, change: &KeyChange) -> bool {
        let is_wanted = if change.after.is_some() {
            self.gets_puts
        } else {
            self.gets_deletes
        };
        is_wanted && change.revision >= self.next && self.range.contains(&change.key)
    }

    /// Responses with its events among these changes: none, one, or the fragments of one. Header and id are missing.
    pub(super) fn responses(&mut self, changes: &[KeyChange]) -> Vec<pb::WatchResponse> {
        let (mut responses, mut last, mut bytes) = (Vec::new(), pb::WatchResponse::default(), 0);
        for change in changes.iter().filter(|change| self.gets(change)) {
            let event = encode::event(change, self.gets_previous);
            if self.accepts_fragments {
                let size = EVENT_OVERHEAD + event.encoded_len();
                if bytes > 0 && RESPONSE_OVERHEAD + bytes + size > limits::MESSAGE_BYTES_MAX {
                    (last.fragment, bytes) = (true, 0);
                    responses.push(std::mem::take(&mut last));
                }
                bytes += size;
            }
            last.events.push(event);
        }
        if !last.events.is_empty() {
            self.was_active = true;
            responses.push(last);
        }
        responses
    }
}
