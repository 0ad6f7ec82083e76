//! List of the streams of this server. It is local, and isn't replicated.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use spine_core::Index;
use spine_proto::v1::{ListProxiesResponse, ProxyStatus};
use spine_registry::Error;
use tokio::sync::Notify;

use super::Observer;
use crate::limits;

pub(super) struct ConnectedProxies {
    /// Streams in the order in which they were opened.
    rows: Mutex<BTreeMap<u64, ListedStream>>,
    observer: Arc<dyn Observer>,
}

#[derive(Default)]
struct ListedStream {
    /// `None` until the client is authorized.
    status: Option<ProxyStatus>,
    outdated: Arc<Notify>,
}

/// Row of one stream, which is removed when this is dropped.
pub(super) struct ProxyRow {
    list: Arc<ConnectedProxies>,
    number: u64,
    /// Asks the stream to update its acknowledged index.
    pub outdated: Arc<Notify>,
}

impl ConnectedProxies {
    pub(super) fn new(observer: Arc<dyn Observer>) -> Self {
        Self { rows: Mutex::default(), observer }
    }

    pub(super) fn add(self: &Arc<Self>) -> Result<ProxyRow, Error> {
        let mut rows = self.rows.lock();
        if rows.len() >= limits::XDS_STREAMS_MAX {
            return Err(Error::Overloaded {
                what: "xDS streams".into(),
                limit: limits::XDS_STREAMS_MAX as u64,
            });
        }
        let number = rows.last_key_value().map_or(0, |(last, _)| last + 1);
        let outdated = rows.entry(number).or_default().outdated.clone();
        self.observer.streams(rows.len());
        Ok(ProxyRow { list: self.clone(), number, outdated })
    }

    /// Lists streams. `configured` is the index of the last change of a config entry.
    ///
    /// A stream sleeps through entries that don't concern it, but `spine split --wait` waits until all have
    /// passed the index of one. So the listed streams that are behind it are woken, and the next list shows
    /// their new index.
    pub(super) fn page(&self, from: u64, configured: Index) -> ListProxiesResponse {
        let rows = self.rows.lock();
        let mut listed = rows
            .range(from..)
            .filter_map(|(number, row)| Some((number, row.status.as_ref()?, &row.outdated)));
        let mut proxies = Vec::new();
        for (_, status, outdated) in listed.by_ref().take(limits::PROXIES_PAGE_MAX) {
            if status.pending.is_empty() && status.acknowledged_index < configured.0 {
                outdated.notify_one();
            }
            proxies.push(status.clone());
        }
        ListProxiesResponse { proxies, next: listed.next().map(|(number, ..)| *number) }
    }
}

impl ProxyRow {
    pub(super) fn update(&self, change: impl FnOnce(&mut ProxyStatus)) {
        let mut rows = self.list.rows.lock();
        change(rows.entry(self.number).or_default().status.get_or_insert_default());
    }
}

impl Drop for ProxyRow {
    fn drop(&mut self) {
        let mut rows = self.list.rows.lock();
        rows.remove(&self.number);
        self.list.observer.streams(rows.len());
    }
}
