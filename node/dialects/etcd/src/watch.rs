//! The service `Watch`: one task for each stream, with any number of watchers.
//!
//! The task reads changes from the history of the keys, so nothing is queued for a slow client. Its watchers
//! form two groups, which get one batch each in turn:
//!
//! ```text
//! revisions    ──────────────┬──────────────────┬─────────────┬──►
//!                  next of a watcher       read_through     newest
//!                  that is behind          of all live ones
//! ```
//!
//! A watcher that starts in the past is *behind* until it has reached the *live* ones. These skip the
//! revisions that didn't wake the stream, so a compaction of those doesn't end them.
//!
//! Invariants:
//! - A live watcher has got all its events up to `read_through`. So a progress notice with that revision
//!   overtakes none.
//! - No watcher gets an event before its `next`.

mod room;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use spine_core::{
    ChangesFrom, Index, Key, Rejection, Revision,
    kv::{KeyChange, KeyChanges},
};
use spine_etcd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use spine_registry::{
    Context, Read, View,
    hub::Subscription,
    memory::{Reservation, SHORT_MESSAGE_BYTES, Use},
};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use self::{
    room::{ChangeRoom, Shortage},
    watcher::{SharedEvent, Watcher},
};
use crate::{
    call::Call,
    limits,
    messages::{Outbox, RequestStream},
    status::{self, CallError, Result},
    stream_login::StreamLogin,
};

/// Watch id of a response that concerns no watcher, or all.
const NO_WATCHER: u64 = (-1_i64).cast_unsigned();
/// Requests that are handled before the watchers get their turn.
const REQUESTS_PER_TURN: usize = 256;

/// Changes for a group, unless they are compacted.
type Batch = std::result::Result<KeyChanges, Rejection>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Live,
    Behind,
}

struct WatchStream<'a> {
    call: &'a Call,
    login: StreamLogin,
    out: Outbox,
    subscription: Subscription<'a>,
    /// Boxed, because rising ids leave the nodes of the map half empty.
    watchers: BTreeMap<u64, Box<Watcher>>,
    behind: BTreeSet<u64>,
    /// Revision up to which the live watchers have their events.
    read_through: Revision,
    /// Revision of the last view.
    newest: Revision,
    /// Governance revision at which the rights of all watchers were checked.
    rights_checked: Index,
    next_id: u64,
    /// True if the client waits for a progress notice.
    owes_progress: bool,
    watchers_memory: Reservation,
    /// Memory of the changes that are being delivered.
    changes_memory: Reservation,
}

pub(crate) async fn watch(
    call: Call,
    mut requests: RequestStream<pb::WatchRequest>,
    out: Outbox,
) -> Result<()> {
    // A server that has just restarted has no revision to start from yet.
    let call = call.serializable(true);
    call.consistent_view().await?;
    let mut stream = WatchStream::new(&call, out)?;
    let interval = call.api.settings.progress_interval;
    let mut notices = interval_at(Instant::now() + interval, interval);
    notices.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A client may close its side and go on listening.
    let mut is_open = true;
    loop {
        let is_caught_up = stream.is_caught_up();
        let mut notices_are_due = false;
        tokio::select! {
            biased;
            _ = notices.tick() => notices_are_due = true,
            first = requests.next(), if is_open => is_open = stream.handle_all(first?, &mut requests).await?,
            changed = stream.subscription.changed(), if is_caught_up => changed?,
            () = tokio::task::yield_now(), if !is_caught_up => {}
        }
        stream.advance().await?;
        stream.report_progress(notices_are_due).await?;
        stream.out.flush().await?;
    }
}

impl<'a> WatchStream<'a> {
    fn new(call: &'a Call, out: Outbox) -> Result<Self> {
        let mut subscription = call.api.registry.subscribe(&call.cx)?;
        let (view, _) = subscription.newest();
        Ok(Self {
            call,
            login: StreamLogin::new(call),
            out,
            subscription,
            watchers: BTreeMap::new(),
            behind: BTreeSet::new(),
            read_through: view.revision(),
            newest: view.revision(),
            rights_checked: view.governance_revision(),
            next_id: 0,
            owes_progress: false,
            watchers_memory: call.api.memory().count(Use::Watches, 0),
            changes_memory: call.api.memory().count(Use::Responses, 0),
        })
    }

    fn is_caught_up(&self) -> bool {
        self.behind.is_empty() && self.read_through >= self.newest
    }

    fn group_of(&self, id: u64) -> Group {
        if self.behind.contains(&id) { Group::Behind } else { Group::Live }
    }

    fn response(&self, id: u64, revision: Revision) -> pb::WatchResponse {
        pb::WatchResponse {
            header: self.call.header_at(revision),
            watch_id: id.cast_signed(),
            ..Default::default()
        }
    }

    /// Handles a request and those that have arrived with it. Returns false after the last one.
    async fn handle_all(
        &mut self,
        first: Option<pb::WatchRequest>,
        requests: &mut RequestStream<pb::WatchRequest>,
    ) -> Result<bool> {
        let mut first = Some(Ok(first));
        for _ in 0..REQUESTS_PER_TURN {
            let Some(request) = first.take().or_else(|| requests.next().now_or_never()) else {
                break;
            };
            let Some(request) = request? else { return Ok(false) };
            match request.request_union {
                Some(RequestUnion::CreateRequest(request)) => self.create(&request).await?,
                Some(RequestUnion::CancelRequest(request)) => {
                    self.cancel(request.watch_id.cast_unsigned(), |_| {}).await?;
                }
                Some(RequestUnion::ProgressRequest(_)) => self.owes_progress = true,
                None => {}
            }
        }
        Ok(true)
    }

    async fn create(&mut self, request: &pb::WatchCreateRequest) -> Result<()> {
        let cx = self.login.context().await;
        let mut response = match self.add(&cx, request) {
            Ok((id, revision)) => self.response(id, revision),
            Err(cancel_reason) => pb::WatchResponse {
                canceled: true,
                cancel_reason,
                ..self.response(NO_WATCHER, self.call.newest().revision())
            },
        };
        response.created = true;
        self.out.push(&response).await
    }

    /// Adds a watcher. Returns its id and the present revision, or the reason why it is refused.
    fn add(
        &mut self,
        cx: &Context,
        request: &pb::WatchCreateRequest,
    ) -> std::result::Result<(u64, Revision), String> {
        let mut watcher = Watcher::new(request)?;
        self.call.api.registry.newest_view(cx).require(watcher.need()).map_err(reason)?;
        let id = match request.watch_id.cast_unsigned() {
            0 => self.unused_id(),
            id if id != NO_WATCHER && !self.watchers.contains_key(&id) => id,
            _ => return Err("mvcc: duplicate watch ID provided on the WatchStream".into()),
        };
        let room = self.call.api.watchers.try_acquire_many(watcher.weight());
        let room = room.map_err(|_| reason(status::too_many_requests()))?;
        self.watchers_memory.try_resize(self.watchers_memory.bytes() + watcher.memory()).map_err(reason)?;
        room.forget();
        self.call.api.counters.watchers.inc();
        let present = self.subscription.add(id, &watcher.range);
        watcher.next = watcher.start.unwrap_or(present.next());
        if watcher.next <= present {
            self.behind.insert(id);
            self.call.api.counters.slow_watchers.inc();
        }
        self.watchers.insert(id, Box::new(watcher));
        Ok((id, present))
    }

    fn unused_id(&mut self) -> u64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Removes a watcher, if there is one with this id, and tells the client.
    async fn cancel(&mut self, id: u64, explain: impl FnOnce(&mut pb::WatchResponse)) -> Result<()> {
        if !self.remove(id) {
            return Ok(());
        }
        let mut response = self.response(id, self.call.newest().revision());
        response.canceled = true;
        explain(&mut response);
        self.out.push(&response).await
    }

    fn remove(&mut self, id: u64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else {
            return false;
        };
        let api = &self.call.api;
        self.subscription.remove(id, &watcher.range);
        api.watchers.add_permits(watcher.weight() as usize);
        self.watchers_memory.resize(self.watchers_memory.bytes() - watcher.memory());
        api.counters.watchers.dec();
        api.counters.slow_watchers.dec_by(self.behind.remove(&id).into());
        true
    }

    /// Sends one batch of events to each group.
    async fn advance(&mut self) -> Result<()> {
        let (view, quiet_through) = self.subscription.newest();
        if self.read_through >= self.newest {
            self.read_through = self.read_through.max(quiet_through);
        }
        self.newest = view.revision();
        let refusals = self.remove_forbidden(&view);
        let oldest = self.behind.iter().map(|id| self.watchers[id].next).min();
        let room = ChangeRoom::new(self.changes_memory.bytes());
        let live = self.read(&view, Group::Live, Some(self.read_through.next()), &room)?;
        let behind = self.read(&view, Group::Behind, oldest, &room)?;
        // Sending may take long, and the view would keep everything in memory that is overwritten meanwhile.
        drop(view);
        for refusal in refusals {
            self.out.push(&refusal).await?;
        }
        if let Some(Shortage { bytes, watchers }) = room.shortage() {
            // The next turn reads the changes again.
            drop((live, behind));
            self.changes_memory.resize(0);
            match reserve(self.call, bytes, &self.changes_memory).await {
                Some(reserved) => self.changes_memory = reserved,
                None => self.cancel_for_memory(watchers, self.newest).await?,
            }
            return Ok(());
        }
        if let Some(batch) = live {
            self.read_through = self.deliver(Group::Live, batch).await?;
        }
        if let Some(batch) = behind {
            let through = self.deliver(Group::Behind, batch).await?;
            self.behind.retain(|id| {
                let watcher = self.watchers.get_mut(id).expect("removed from both");
                watcher.next = watcher.next.max(through.next());
                let is_live = watcher.next > self.read_through;
                self.call.api.counters.slow_watchers.dec_by(is_live.into());
                !is_live
            });
        }
        self.changes_memory.resize(0);
        Ok(())
    }

    /// Removes the watchers whose right is gone. Returns the responses that say so.
    fn remove_forbidden(&mut self, view: &View) -> Vec<pb::WatchResponse> {
        if std::mem::replace(&mut self.rights_checked, view.governance_revision()) == self.rights_checked {
            return Vec::new();
        }
        let refusals = self.watchers.iter().filter_map(|(id, watcher)| {
            Some(pb::WatchResponse {
                cancel_reason: reason(view.require(watcher.need()).err()?),
                canceled: true,
                ..self.response(*id, view.revision())
            })
        });
        let refusals: Vec<_> = refusals.collect();
        for refusal in &refusals {
            self.remove(refusal.watch_id.cast_unsigned());
        }
        refusals
    }

    /// Reads the next changes for a group. `None` if it has no revision to read. Changes without room are
    /// missing.
    fn read(
        &self,
        view: &View,
        group: Group,
        from: Option<Revision>,
        room: &ChangeRoom,
    ) -> Result<Option<Batch>> {
        let Some(from) = from.filter(|from| *from <= self.newest) else {
            return Ok(None);
        };
        if self.watchers.is_empty() {
            // The credential may be void by now.
            let changes = Vec::new();
            let through = self.newest;
            return Ok(Some(Ok(KeyChanges { changes, through })));
        }
        let is_wanted = &|key: &Key| {
            let mut is_wanted = false;
            self.subscription.watchers_of(key, |id| is_wanted = is_wanted || self.group_of(id) == group);
            is_wanted && room.take(|left_out| self.subscription.watchers_of(key, |id| left_out.extend([id])))
        };
        Ok(Some(view.ask(&ChangesFrom { from, is_wanted })?.value))
    }

    /// Sends a batch to the watchers of a group. Returns the revision up to which the remaining ones have
    /// their events.
    async fn deliver(&mut self, group: Group, batch: Batch) -> Result<Revision> {
        let KeyChanges { changes, through } = match batch {
            Ok(batch) => batch,
            Err(Rejection::Compacted { oldest, .. }) => return self.cancel_compacted(group, oldest).await,
            Err(other) => return Err(other.into()),
        };
        let mut touched = BTreeSet::new();
        for key in changes.iter().map(|change| &change.key).collect::<BTreeSet<_>>() {
            self.subscription.watchers_of(key, |id| {
                touched.extend((self.group_of(id) == group).then_some(id));
            });
        }
        let with_previous = touched.iter().any(|id| self.watchers[id].gets_previous());
        let bytes = changes.iter().map(|change| encoded_bytes(change, with_previous)).sum::<u64>();
        // The events are encoded once, and copied into a response.
        let _reserved = match bytes {
            ..=SHORT_MESSAGE_BYTES => None,
            _ => match reserve(self.call, 2 * bytes, &self.changes_memory).await {
                Some(reserved) => Some(reserved),
                None => return self.cancel_for_memory(touched, through).await.map(|()| through),
            },
        };
        let counters = &self.call.api.counters;
        let count = (changes.len() as u64).cast_signed();
        counters.pending_events.inc_by(count);
        scopeguard::defer! { counters.pending_events.dec_by(count); }
        // Some clients resume after the header's revision, so it isn't ahead of the events.
        let header = self.call.header_at(through);
        let events: Vec<_> = changes.iter().map(SharedEvent::new).collect();
        for id in touched {
            let watcher = self.watchers.get_mut(&id).expect("subscribed as long as it exists");
            let mut responses = watcher.responses(&events).into_iter();
            while let Some(events) = responses.next() {
                let response = pb::WatchResponse {
                    header,
                    watch_id: id.cast_signed(),
                    fragment: responses.len() > 0,
                    ..Default::default()
                };
                counters.events.inc_by(events.len() as u64);
                self.out.push_with(&response, &events).await?;
            }
        }
        Ok(through)
    }

    /// Ends watchers for whose events up to a revision there is no memory. They are told that these are compacted,
    /// because clients then read the keys again. After any other error they would ask for the same events.
    async fn cancel_for_memory(&mut self, watchers: BTreeSet<u64>, through: Revision) -> Result<()> {
        for id in watchers {
            self.cancel(id, |response| {
                response.compact_revision = through.next().0.cast_signed();
                response.cancel_reason = "the events don't fit into this server's --memory-limit".into();
            })
            .await?;
        }
        Ok(())
    }

    async fn cancel_compacted(&mut self, group: Group, oldest: Revision) -> Result<Revision> {
        let overtaken = self
            .watchers
            .iter()
            .filter(|(id, watcher)| self.group_of(**id) == group && watcher.next < oldest);
        let overtaken: Vec<_> = overtaken.map(|(id, _)| *id).collect();
        for id in overtaken {
            self.cancel(id, |response| response.compact_revision = oldest.0.cast_signed()).await?;
        }
        Ok(Revision(oldest.0 - 1))
    }

    /// Answers a progress request once all watchers have caught up, and sends the notices of idle watchers if
    /// they are due.
    async fn report_progress(&mut self, notices_are_due: bool) -> Result<()> {
        let through = self.read_through;
        let mut ids = Vec::new();
        if notices_are_due {
            let live = self.watchers.iter_mut().filter(|(id, _)| !self.behind.contains(id));
            ids.extend(live.filter_map(|(id, watcher)| watcher.takes_notice(through).then_some(*id)));
        }
        if self.is_caught_up()
            && std::mem::take(&mut self.owes_progress)
            && self.watchers.values().all(|watcher| watcher.has_started(through))
        {
            ids.push(NO_WATCHER);
        }
        for id in ids {
            let notice = self.response(id, through);
            self.out.push(&notice).await?;
        }
        Ok(())
    }
}

impl Drop for WatchStream<'_> {
    fn drop(&mut self) {
        while let Some(&id) = self.watchers.keys().next() {
            self.remove(id);
        }
    }
}

/// Waits for the memory of some events. `None` at once if they are too large for the server.
async fn reserve(call: &Call, bytes: u64, held: &Reservation) -> Option<Reservation> {
    // Streams that hold memory meanwhile may be waiting for each other.
    let waits = if held.bytes() == 0 { limits::WATCH_MEMORY_WAITS_MAX } else { 1 };
    for _ in 0..waits {
        if let Ok(reserved) = call.api.memory().reserve(&call.client(), Use::Responses, bytes).await {
            return Some(reserved);
        }
    }
    None
}

/// Bytes of the keys and values in the event of a change.
fn encoded_bytes(change: &KeyChange, with_previous: bool) -> u64 {
    let rows = change.after.iter().chain(change.before.iter().filter(|_| with_previous));
    (change.key.len() + rows.map(|row| change.key.len() + row.value.len()).sum::<usize>()) as u64
}

/// Reason for the end of a watcher, in the form in which gRPC for Go prints an error.
fn reason(error: impl Into<CallError>) -> String {
    let CallError(status) = error.into();
    format!("rpc error: code = {} desc = {}", status::code_name(status.code()), status.message())
}
