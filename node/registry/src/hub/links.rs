//! Times up to which the copies of links are known to be complete. An idle link writes nothing, so they are in no state.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::Registry;

/// Interval in which a waiting reader looks again, and in which a follower asks its leader.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// For each link, the time before which all of the exporter's writes are in this cluster's log.
#[derive(Default)]
pub struct LinkConfirmations {
    times: Mutex<BTreeMap<Arc<str>, Instant>>,
    /// Held by the one reader that asks the leader for all others.
    asking: tokio::sync::Mutex<()>,
}

impl LinkConfirmations {
    /// Records a confirmation, unless a later one is known.
    pub fn record(&self, link: &Arc<str>, at: Instant) {
        let mut times = self.times.lock();
        let known = times.entry(link.clone()).or_insert(at);
        *known = at.max(*known);
    }

    /// Forgets the links that were removed.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.times.lock().retain(|name, _| exists(name));
    }

    /// Times of all links.
    pub fn all(&self) -> BTreeMap<Arc<str>, Instant> {
        self.times.lock().clone()
    }
}

/// Waits until the exporter has confirmed a link's copy after this call began. A linearizable read then has every
/// write that the exporter had acknowledged before. Returns false as soon as the link isn't up.
pub async fn await_confirmation(registry: &dyn Registry, link: &str) -> bool {
    let (began, LinkConfirmations { times, asking }) = (Instant::now(), registry.hub().link_confirmations());
    while times.lock().get(link).is_none_or(|at| *at < began) {
        if registry.hub().newest().links().readable(link).map_or(true, |link| link.problem.is_some()) {
            return false;
        }
        let asking = asking.try_lock();
        sleep(LOOK_EVERY).await;
        if asking.is_ok() {
            registry.refresh_link_confirmations().await;
        }
    }
    true
}
