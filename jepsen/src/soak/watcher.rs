//! Watchers of one key, in each dialect.

use std::time::Duration;

use spine_client::{Topic, WatchStream};
use tokio::{runtime, task::spawn_blocking, time::timeout};

use super::churn::{USE_WITHIN, unexpected};
use crate::{
    client::{EtcdWatch, Failure, NodeClient, WatchMessage, WatchOptions},
    endpoint::Endpoint,
    history::{Call, Dialect, Response},
};

/// Time for which a watcher waits before its key is deleted, or before it vanishes.
pub(super) const WAITS_FOR: Duration = Duration::from_millis(500);

/// Watcher of a key that exists.
pub(super) enum KeyWatcher<'a> {
    Native(Box<WatchStream>),
    Consul { at: &'a NodeClient, key: &'a str },
    Etcd(Box<EtcdWatch>),
}

impl<'a> KeyWatcher<'a> {
    pub(super) async fn open(at: &'a NodeClient, dialect: Dialect, key: &'a str) -> Result<Self, Failure> {
        Ok(match dialect {
            Dialect::Native => {
                let watch = at.native.client().watch.topics([Topic::key(key.to_owned())]);
                Self::Native(watch.start().await?.into())
            }
            Dialect::Consul => Self::Consul { at, key },
            Dialect::Etcd => {
                let etcd = at.etcd.as_ref().expect("etcd's clients are sent to servers");
                Self::Etcd(etcd.watch(key, None, WatchOptions::default()).await?.into())
            }
        })
    }

    /// Waits until the watcher is told of a change, or finds the key deleted.
    pub(super) async fn changed(&mut self) -> Result<(), Failure> {
        let mut index = 0;
        loop {
            let is_changed = match self {
                Self::Native(stream) => !stream.next().await?.events.is_empty(),
                Self::Consul { at, key } => {
                    let key = (*key).to_owned();
                    let call = Call::Block { watcher: 0, key, recurse: false, index, wait_ms: 60_000 };
                    match at.perform(Dialect::Consul, &call).await? {
                        Response::Changed { index: newest, rows } => {
                            index = newest;
                            rows.is_empty()
                        }
                        other => return Err(unexpected(other)),
                    }
                }
                Self::Etcd(stream) => match stream.next().await {
                    WatchMessage::Batch { events, .. } => !events.is_empty(),
                    ended => return Err(unexpected(ended)),
                },
            };
            if is_changed {
                return Ok(());
            }
        }
    }
}

/// Watches a key on a new connection, and closes the socket without a goodbye in HTTP/2 or TLS: the watcher
/// has a runtime of its own, which ends before the connection's task can send one.
pub(super) async fn watch_and_vanish(at: Endpoint, dialect: Dialect, key: String) -> Result<(), Failure> {
    let watch = async move {
        let client = NodeClient::new(&at);
        let open = timeout(USE_WITHIN, KeyWatcher::open(&client, dialect, &key));
        let mut watcher = open.await.map_err(unexpected)??;
        timeout(WAITS_FOR, watcher.changed()).await.unwrap_or(Ok(()))
    };
    let run =
        || runtime::Builder::new_current_thread().enable_all().build().map_err(unexpected)?.block_on(watch);
    spawn_blocking(run).await.map_err(unexpected)?
}
