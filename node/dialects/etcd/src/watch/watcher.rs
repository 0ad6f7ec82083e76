//! One watcher: its options, and the responses that it gets for changes.

use std::sync::OnceLock;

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
/// Upper bound for the size of a response besides its events.
const RESPONSE_OVERHEAD: usize = 64;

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
        let key = Bytes::copy_from_slice(if request.key.is_empty() { b"\0" } else { &request.key });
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

    /// Its memory in bytes, with its places in the indexes of its stream and of the hub.
    pub(super) fn memory(&self) -> u64 {
        2 * KEY_BYTES_PER_WEIGHT as u64 * u64::from(self.weight())
    }

    /// True if it gets the previous values.
    pub(super) fn gets_previous(&self) -> bool {
        self.gets_previous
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
        let is_wanted = if change.after.is_some() { self.gets_puts } else { self.gets_deletes };
        is_wanted && change.revision >= self.next && self.range.contains(&change.key)
    }

    /// Its events among these, for each response: none, one, or the fragments of one.
    pub(super) fn responses<'a>(&mut self, events: &'a [SharedEvent<'_>]) -> Vec<Vec<&'a [u8]>> {
        let mut responses = Vec::new();
        let mut last = Vec::new();
        let mut bytes = 0;
        for event in events.iter().filter(|event| self.gets(event.change)) {
            let encoded = event.encoded(self.gets_previous);
            let fits = bytes == 0 || RESPONSE_OVERHEAD + bytes + encoded.len() <= limits::MESSAGE_BYTES_MAX;
            if self.accepts_fragments && !fits {
                bytes = 0;
                responses.push(std::mem::take(&mut last));
            }
            bytes += encoded.len();
            last.push(encoded);
        }
        if !last.is_empty() {
            self.was_active = true;
            responses.push(last);
        }
        responses
    }
}

/// Event that is encoded once for all watchers of a stream.
pub(super) struct SharedEvent<'a> {
    change: &'a KeyChange,
    /// Its bytes without and with the previous value.
    encodings: [OnceLock<Vec<u8>>; 2],
}

impl<'a> SharedEvent<'a> {
    pub(super) fn new(change: &'a KeyChange) -> Self {
        let encodings = Default::default();
        Self { change, encodings }
    }

    /// The event as a field of a response.
    fn encoded(&self, with_previous: bool) -> &[u8] {
        self.encodings[usize::from(with_previous)].get_or_init(|| {
            let response = pb::WatchResponse {
                events: vec![encode::event(self.change, with_previous)],
                ..Default::default()
            };
            response.encode_to_vec()
        })
    }
}
