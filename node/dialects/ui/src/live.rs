//! Server-sent events that tell a browser to fetch its page again. An event holds only an index.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    response::{IntoResponse, Response, Sse, sse},
};
use spine_core::{Index, Interest, KeyRange, NodeName, Topic};
use spine_registry::{Context, Read, Registry, read::CursorError};
use tokio::time::Instant;

use super::{Site, path::PagePath, visit::Visit};

/// Shortest time between two events to one browser, and the interval at which changes without an event are
/// looked for.
const EVENT_GAP: Duration = Duration::from_millis(300);
/// The same for changes of keys in a timeline, so that a busy key keeps no processor busy.
const KEY_GAP: Duration = Duration::from_secs(3);
/// Longest silence. The script takes a longer one for a lost connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// Changes that one browser waits for.
struct Subscription {
    registry: Arc<dyn Registry>,
    cx: Context,
    section: PagePath,
    /// Index up to which the browser knows of all changes.
    seen: Index,
    /// Leader, and the number of changed outputs of checks. They change without an event.
    unannounced: (Option<NodeName>, u64),
    /// Index up to which the browser knows of the changes of keys, and the time at which they were last looked for.
    keys_seen: (Index, Instant),
}

/// Sends the changes of `?section` after the index `?from`.
pub(super) async fn events(State(site): State<Site>, request: Request) -> Response {
    let (request, _) = request.into_parts();
    let visit = Visit::new(site, &request);
    let resumed = request.headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let section: Vec<_> = visit.field("section").split('/').collect();
    let seen = Index(resumed.unwrap_or(visit.field("from")).parse().unwrap_or(0));
    let subscription = Subscription {
        section: PagePath::within_datacenter(&section).unwrap_or(PagePath::Services),
        seen,
        keys_seen: (seen, Instant::now()),
        cx: visit.view.context().clone(),
        unannounced: (visit.status.leader, visit.view.outputs_changed()),
        registry: visit.site.registry,
    };
    let changes =
        futures::stream::unfold((subscription, Duration::ZERO), |(mut subscription, gap)| async move {
            tokio::time::sleep(gap).await;
            let index = subscription.changed().await?.to_string();
            let event = sse::Event::default().event("changed").id(&index).data(&index);
            Some((Ok::<_, Infallible>(event), (subscription, EVENT_GAP)))
        });
    let alive = sse::Event::default().event("alive").data("-");
    Sse::new(changes).keep_alive(sse::KeepAlive::new().interval(KEEP_ALIVE).event(alive)).into_response()
}

impl Subscription {
    /// Waits until the browser's page may be outdated. `None` if the server stops or has no memory for the wait,
    /// or if the credential is no longer valid.
    async fn changed(&mut self) -> Option<Index> {
        // A greater index comes from before the cluster's data were replaced.
        let mut is_outdated = self.seen > self.registry.newest_view(&self.cx).index();
        let _waiter = self.registry.memory().try_reserve_waiter().ok()?;
        let (registry, cx) = (self.registry.clone(), self.cx.clone());
        let mut cursor = registry.events(&cx, self.interest(), self.seen);
        while !is_outdated {
            let has_events = match cursor.next(Some(EVENT_GAP)).await {
                Ok(batch) => !batch.events.is_empty(),
                Err(CursorError::Compacted(_)) => true,
                Err(CursorError::Registry(_)) => return None,
            };
            let now = (self.registry.status().leader, self.registry.newest_view(&self.cx).outputs_changed());
            // The positions in the log change all the time.
            is_outdated = has_events
                || now != self.unannounced
                || self.section == PagePath::Cluster
                || self.section == PagePath::Overview && self.have_keys_changed().await;
            self.unannounced = now;
        }
        self.seen = self.registry.newest_view(&self.cx).index();
        Some(self.seen)
    }

    async fn have_keys_changed(&mut self) -> bool {
        let (index, at) = self.keys_seen;
        if at.elapsed() < KEY_GAP {
            return false;
        }
        self.keys_seen = (self.registry.newest_view(&self.cx).index(), Instant::now());
        let mut cursor = self.registry.events(&self.cx, vec![Topic::Keys(KeyRange::all())], index);
        !cursor.next(Some(EVENT_GAP / 10)).await.is_ok_and(|batch| batch.events.is_empty())
    }

    fn interest(&self) -> Interest {
        match &self.section {
            PagePath::Overview | PagePath::Services | PagePath::Nodes | PagePath::Intentions => vec![
                Topic::Instances,
                Topic::Nodes,
                Topic::Checks,
                Topic::ConfigEntries,
                Topic::Members,
                Topic::Governance,
            ],
            PagePath::LinkedServices(link) | PagePath::LinkedService(link, _) => {
                vec![Topic::Links, Topic::Copy(link.clone(), None)]
            }
            PagePath::Folder(_) | PagePath::Leases => vec![Topic::Keys(KeyRange::all()), Topic::Leases],
            _ => vec![Topic::All],
        }
    }
}
