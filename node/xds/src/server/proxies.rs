//! List of the streams of this server. It is local, and isn't replicated.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use spine_api::Error;
use spine_proto::v1::{ListProxiesResponse, ProxyStatus};

use super::Observer;
use crate::limits;

pub(super) struct ConnectedProxies {
    /// Streams in the order in which they were opened. One that isn't authorized yet has no status.
    rows: Mutex<BTreeMap<u64, Option<ProxyStatus>>>,
    observer: Arc<dyn Observer>,
}

/// Row of one stream, which is removed when this is dropped.
pub(super) struct ProxyRow {
    list: Arc<ConnectedProxies>,
    number: u64,
}

impl ConnectedProxies {
    pub(super) fn new(observer: Arc<dyn Observer>) -> Self {
        Self {
            rows: Mutex::default(),
            observer,
        }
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
        rows.insert(number, None);
        self.observer.streams(rows.len());
        Ok(ProxyRow {
            list: self.clone(),
            number,
        })
    }

    pub(super) fn page(&self, from: u64) -> ListProxiesResponse {
        let rows = self.rows.lock();
        let mut listed = rows
            .range(from..)
            .filter_map(|(number, status)| Some((number, status.as_ref()?)));
        let page = listed.by_ref().take(limits::PROXIES_PAGE_MAX);
        ListProxiesResponse {
            proxies: page.map(|(_, status)| status.clone()).collect(),
            next: listed.next().map(|(number, _)| *number),
        }
    }
}

impl ProxyRow {
    pub(super) fn update(&self, change: impl FnOnce(&mut ProxyStatus)) {
        let mut rows = self.list.rows.lock();
        change(rows.entry(self.number).or_default().get_or_insert_default());
    }
}

impl Drop for ProxyRow {
    fn drop(&mut self) {
        let mut rows = self.list.rows.lock();
        rows.remove(&self.number);
        self.list.observer.streams(rows.len());
    }
}
