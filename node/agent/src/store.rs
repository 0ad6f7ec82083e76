//! The host's offers on its disk, with the tokens that registered them.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use serde::{Deserialize, Serialize};
use spine_core::CheckId;
use tokio::sync::{Mutex, watch};

use super::{
    disk,
    offers::{KnownRights, Offers},
};
use crate::limits::AGENT_STORE_BYTES_MAX;

const FILE: &str = "offers.json";

/// Content of the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) offers: Offers,
    pub(super) rights: KnownRights,
    /// Checks on which a session depends, as far as the agent knows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) session_checks: BTreeSet<CheckId>,
}

/// The file names its format, so that a release refuses one that it doesn't know.
#[derive(Serialize, Deserialize)]
enum Format {
    #[serde(rename = "spine-agent-1")]
    First(Arc<Stored>),
}

/// Store of an agent. Changes are visible at once, and durable after [`Store::flush`].
pub(super) struct Store {
    path: PathBuf,
    content: watch::Sender<Arc<Stored>>,
    /// Content of the file. Flushes that wait together share one write.
    flushed: Mutex<Arc<Stored>>,
    bytes: AtomicUsize,
    is_failing: AtomicBool,
}

impl Store {
    /// Reads the store. Without a readable one the agent owns nothing, so it removes nothing.
    pub(super) fn open(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let content = match disk::read(&path) {
            Ok(Some(Format::First(mut content))) => {
                let Stored { offers, rights, .. } = Arc::make_mut(&mut content);
                rights.keep_proven(offers);
                content
            }
            Ok(None) => Arc::default(),
            Err(error) => {
                let is_kept = disk::set_aside(&path).is_ok();
                tracing::error!(
                    file = %path.display(), %error, is_kept,
                    "can't read the store; the agent takes over what the catalog has for this host"
                );
                Arc::default()
            }
        };
        let bytes =
            std::fs::metadata(&path).map_or(0, |file| usize::try_from(file.len()).unwrap_or(usize::MAX));
        Self {
            path,
            flushed: Mutex::new(Arc::clone(&content)),
            content: watch::Sender::new(content),
            bytes: bytes.into(),
            is_failing: false.into(),
        }
    }

    pub(super) fn get(&self) -> Arc<Stored> {
        self.content.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Stored>> {
        self.content.subscribe()
    }

    /// Changes the content. A repeated registration changes nothing, and so costs no write.
    pub(super) fn change(&self, change: impl FnOnce(&mut Stored)) {
        self.content.send_if_modified(|content| {
            let mut after = Stored::clone(content);
            change(&mut after);
            let is_changed = after != **content;
            if is_changed {
                *content = after.into();
            }
            is_changed
        });
    }

    /// Makes all changes so far durable.
    pub(super) async fn flush(&self) -> io::Result<()> {
        let mut flushed = self.flushed.lock().await;
        let content = self.get();
        if Arc::ptr_eq(&content, &flushed) {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&Format::First(content.clone()))?;
        self.bytes.store(bytes.len(), Ordering::Relaxed);
        let written = disk::replace(self.path.clone(), bytes).await;
        let was_failing = self.is_failing.swap(written.is_err(), Ordering::Relaxed);
        match &written {
            Ok(()) => *flushed = content,
            Err(_) if was_failing => {}
            Err(error) => tracing::error!(file = %self.path.display(), %error, "can't write the store"),
        }
        written
    }

    /// Makes a removal durable that a server has accepted. If the file can't be written, it is deleted, which a full disk
    /// still allows: it would bring the removed row back. Without it, the next start takes over what the catalog has.
    pub(super) async fn flush_removal(&self) -> io::Result<()> {
        let Err(error) = self.flush().await else { return Ok(()) };
        // No server has these changes.
        if self.get().offers.has_pending() {
            return Err(error);
        }
        let flushed = self.flushed.lock().await;
        if !Arc::ptr_eq(&self.get(), &flushed) {
            disk::remove(self.path.clone()).await.map_err(|_| error)?;
        }
        drop(flushed);
        // Its blocks may be enough for the new content.
        let _ = self.flush().await;
        Ok(())
    }

    /// True if the last flush failed.
    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// True if the store takes no further registration.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= AGENT_STORE_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use spine_consul::offer::HostWrite;

    use super::*;
    use crate::limits::AGENT_STORE_BYTES_MAX;
    use crate::offers::{Origin, Source};

    fn register(store: &Store, body: &str) {
        let uri = "/v1/agent/service/register".parse().unwrap();
        let write = HostWrite::decode(&http::Method::PUT, &uri, body.as_bytes(), None).unwrap().unwrap();
        let source = Source::new(Origin::Api, Some("secret".into()), None);
        store.change(|stored| stored.offers.apply(&write, &source));
    }

    /// Later releases must read this.
    const FIRST: &str = r#"{"spine-agent-1":{"offers":{"services":{"web":{"content":{"name":"web","port":80},"source":{"origin":"api","token":"secret","accepted_on":null,"was_accepted":false}}},"checks":{"service:web":{"content":{"body":{"checkid":"service:web","name":"Service 'web' check","serviceid":"web","ttl":"5s"}},"source":{"origin":"api","token":"secret","accepted_on":null,"was_accepted":false}}},"retired":[],"has_adopted":false},"rights":{"mode":null,"datacenter":null,"granted":[]}}}"#;

    #[tokio::test]
    async fn the_first_format_is_written_and_read() {
        let place = tempfile::tempdir().unwrap();
        let store = Store::open(place.path());
        register(&store, r#"{"Name": "web", "Port": 80, "Check": {"TTL": "5s"}}"#);
        store.flush().await.unwrap();
        let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        assert_eq!(json(&std::fs::read_to_string(&store.path).unwrap()), json(FIRST));
        std::fs::write(&store.path, FIRST).unwrap();
        assert_eq!(Store::open(place.path()).get(), store.get());
    }

    #[test]
    fn a_damaged_store_is_set_aside() {
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join(FILE), &FIRST[..100]).unwrap();
        assert_eq!(*Store::open(place.path()).get(), Stored::default());
        assert_eq!(std::fs::read(place.path().join("offers.damaged")).unwrap(), &FIRST.as_bytes()[..100]);
    }

    #[tokio::test]
    async fn a_store_is_full_at_its_limit() {
        let place = tempfile::tempdir().unwrap();
        let store = Store::open(place.path());
        // An empty value passes every other limit, whatever its key.
        let junk = "x".repeat(AGENT_STORE_BYTES_MAX);
        register(&store, &format!(r#"{{"Name": "web", "Proxy": {{"Expose": {{"{junk}": 0}}}}}}"#));
        assert!(!store.is_full());
        store.flush().await.unwrap();
        assert!(store.is_full() && Store::open(place.path()).is_full());
    }
}
