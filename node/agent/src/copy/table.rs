//! Decides which services are copied, and when a copy may be used. Nothing here blocks or reads a clock.
//!
//! A beat may have waited in a buffer, so its arrival proves nothing. But it says how long after one of the agent's
//! own requests, a *sync*, it was made, and how old the leader's confirmation was then:
//!
//! ```text
//!  agent   sync sent ─────────── complete ───────────────────────── copy ends
//!              ╲                    │◄─ lag ─►│                  interval + 2 s after complete
//!  server       sync arrives ── since_sync ──► beat made
//! ```
//!
//! Invariants:
//! - A list that is used has every write that was acknowledged before the time `complete`.
//! - That time is after the end of each write through this agent that preceded the lookup.
//! - Its index is no lower than one that a server has given a program for the same service and credential.

mod outage;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, hash::BuildHasher, sync::Arc, time::Duration};

use spine_core::{Endpoint, WallTime};
use spine_proto::split::VersionShares;
use spine_proto::v1;
use tokio::{
    sync::{Notify, futures::OwnedNotified},
    time::Instant,
};

use super::{
    CopyKey, CopyStatus,
    last::{LastList, ListFacts, ListId},
    list::List,
};
use crate::{
    cache::Cache,
    kept::Age,
    limits::{
        AGENT_COPIES_BYTES_MAX, AGENT_COPIES_MAX, AGENT_COPY_DELAY_MAX, AGENT_COPY_IDLE_MAX,
        AGENT_COPY_LAG_MAX, AGENT_LAST_LISTS_BYTES_MAX,
    },
    memory::Unsaved,
};

/// Time for which a blocking query waits for the answer to a sync, before it goes to a server.
const SYNC_TIME: Duration = Duration::from_secs(1);
/// Time for which a blocking query without news waits for the feed to return. Otherwise each election would
/// send all queries of all hosts to the servers, and hosts would not spread their reconnects.
const RETURN_TIME: Duration = Duration::from_secs(8);
/// The same in a large fleet. Its hosts take longer to reconnect, and its queries would overload the servers.
const LARGE_FLEET_RETURN_TIME: Duration = Duration::from_secs(30);
/// Two clocks differ by at most one part in this many. NTP slews each by up to one in 2,000.
const DRIFT_PARTS: u32 = 1_000;
/// Apparent delay of a beat above which a new sync is sent. The last one may have been slow, or is long ago.
const SYNC_AGAIN_ABOVE: Duration = Duration::from_millis(700);
/// Shortest time between two such syncs in a large fleet. A busy server answers each of them late, so they would
/// never end.
const LARGE_FLEET_SYNC_PAUSE: Duration = Duration::from_secs(15);
/// Gain of the wall clock on the monotonic one that shows a suspended machine.
const SUSPENSION: Duration = Duration::from_millis(500);
/// Pause before a subscription that a server has ended is tried again.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// A waiting query looks at its list once in each lag, so a list that is unused for longer has none.
const WATCHED_WITHIN: Duration = AGENT_COPY_LAG_MAX.saturating_mul(2);
/// Memory of a kept list beside its rows.
const EMPTY_LIST_BYTES: usize = 512;
/// A longer credential gets no copy, so that each subscription fits into a request.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Copies, and the state of the feed.
pub(crate) struct Table {
    entries: HashMap<CopyKey, Entry>,
    keys: HashMap<u64, CopyKey>,
    /// Hashes of the keys that were looked up and have no entry.
    candidates: Cache<u64, Candidate>,
    /// Lists whose subscriptions have ended, and those from the disk.
    unfollowed: Cache<ListId, LastList>,
    /// Most urgent change of the lists that isn't on disk.
    pub(crate) unsaved: Unsaved,
    /// Source of the numbers of subscriptions, syncs and versions.
    counter: u64,
    bytes: usize,
    feed: Option<Feed>,
    cluster_id: String,
    /// Name of the datacenter, also after the end of the feed.
    datacenter: Arc<str>,
    /// Greatest index that a list or a beat of this cluster has had.
    index: u64,
    promise: Option<Freshness>,
    /// The newest promise, also after its end. `None` if the lists may lack a change that the agent knows of.
    last_promise: Option<Freshness>,
    /// Time at which the last promise ended or will end, or a later change arrived in a large fleet. `None` if no
    /// further promise is expected.
    promised_until: Option<Instant>,
    /// End of the last write through this agent.
    written: Option<Instant>,
    /// Both clocks at the last lookup.
    clocks: Option<(Instant, WallTime)>,
    /// Wakes the queries that have no entry.
    changed: Arc<Notify>,
    pub(crate) is_large_fleet: bool,
    pub(crate) http_answers: u64,
    pub(crate) dns_answers: u64,
}

struct Entry {
    id: u64,
    list_id: ListId,
    list: List,
    /// Newest promise that has covered the list. `None` if a server has given a much newer answer since.
    confirmed: Option<Freshness>,
    /// Number that changes with the list.
    version: u64,
    /// Sync that has followed its subscription in the present stream. `None` until that is sent.
    first_sync: Option<u64>,
    /// Greatest index that a server has given a program, and when.
    forwarded: Option<(u64, Instant)>,
    /// Greatest index that a program has got from the copy.
    shown: u64,
    used: Instant,
    changed: Arc<Notify>,
}

enum Candidate {
    /// With the index that a server has given, or 0.
    LookedUp {
        at: Instant,
        index: u64,
    },
    BarredUntil(Instant),
}

/// Stream that carries the subscriptions. It is notified when there are requests for it.
pub(crate) type FeedWaker = Arc<Notify>;

struct Feed {
    carrier: FeedWaker,
    /// Subscriptions that the server has, and must end.
    dropped: Vec<u64>,
    wants_sync: bool,
    open_sync: Option<SentSync>,
    /// Sync from which the beats count their time.
    done_sync: Option<SentSync>,
    has_leader: bool,
}

#[derive(Clone, Copy)]
struct SentSync {
    number: u64,
    at: Instant,
}

/// Statement of a beat about the lists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Freshness {
    /// The lists have every write that was acknowledged before this time.
    complete: Instant,
    until: Instant,
    sync: u64,
    /// Index of the cluster then.
    pub(crate) index: u64,
    /// Age of the leader's confirmation when the beat was made.
    pub(crate) last_contact: Duration,
    pub(crate) allows_by_default: bool,
}

/// Needs of a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lookup {
    /// Index that the client has.
    pub(super) seen: u64,
    /// [`Table::written`] when the lookup began.
    pub(super) written: Option<Instant>,
    /// True while it waits for a greater index.
    pub(super) is_watch: bool,
    /// True if it has already waited while the list had no news.
    pub(super) has_waited: bool,
}

/// Result of a lookup.
pub(super) enum Availability {
    Ready(Snapshot),
    /// The list is current until this time, and has no news for the watch.
    Quiet {
        until: Instant,
    },
    /// The list may be usable soon. A watch waits for it for `within`, and at least until `returns_by`.
    Expected {
        within: Duration,
        returns_by: Option<Instant>,
    },
    Missing,
}

/// List that may be used now.
pub(crate) struct Snapshot {
    pub(crate) endpoints: Arc<Vec<Arc<Endpoint>>>,
    pub(crate) index: u64,
    /// Number that no other content of any list has.
    pub(crate) version: u64,
    pub(crate) is_restricted: bool,
    pub(crate) has_only_ipv4: bool,
    pub(crate) shares: Arc<VersionShares>,
    pub(crate) credential_expires: Option<WallTime>,
    pub(crate) datacenter: Arc<str>,
    pub(crate) promise: Freshness,
    /// It has every write that was acknowledged so long before the lookup.
    pub(crate) age: Duration,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            entries: HashMap::new(),
            keys: HashMap::new(),
            candidates: Cache::new(4 * AGENT_COPIES_MAX),
            unfollowed: Cache::new(AGENT_LAST_LISTS_BYTES_MAX),
            unsaved: Unsaved::Nothing,
            counter: 0,
            bytes: 0,
            feed: None,
            cluster_id: String::new(),
            datacenter: "".into(),
            index: 0,
            promise: None,
            last_promise: None,
            promised_until: None,
            written: None,
            clocks: None,
            changed: Arc::default(),
            is_large_fleet: false,
            http_answers: 0,
            dns_answers: 0,
        }
    }
}

/// Calls for the programs' requests.
impl Table {
    /// Looks for a list, and subscribes to it if that is due.
    pub(super) fn find(
        &mut self,
        key: &CopyKey,
        demand: Lookup,
        now: Instant,
        wall: WallTime,
    ) -> Availability {
        self.notice_suspension(now, wall);
        let Some(entry) = self.entries.get_mut(key) else {
            return if self.subscribe(key, demand.is_watch, now) {
                self.expected(false)
            } else {
                Availability::Missing
            };
        };
        entry.used = now;
        let is_quiet = entry.list.head.is_some() && entry.index() == demand.seen;
        let covers = |promise: &Freshness| {
            now < promise.until && entry.first_sync.is_some_and(|it| it <= promise.sync)
        };
        // The change has come while the query waited. A server's answer would take as long, and hold the whole list.
        let is_awaited = self.is_large_fleet && demand.is_watch && demand.has_waited && !is_quiet;
        let ended = self.last_promise.filter(|_| is_awaited && entry.first_sync.is_some());
        let ended = ended.map(|promise| Freshness { last_contact: now - promise.complete, ..promise });
        let (Some(promise), Some(feed), Some(head)) =
            (self.promise.filter(covers).or(ended), &mut self.feed, entry.list.head)
        else {
            return self.expected(is_quiet);
        };
        if head.credential_expires.is_some_and(|end| end <= wall) {
            return Availability::Missing;
        }
        // Such an index is one of another cluster.
        entry.forwarded.take_if(|(index, at)| *at < promise.complete && *index > promise.index);
        let index = entry.index();
        if index < demand.seen {
            return Availability::Missing;
        }
        if demand.is_watch && index == demand.seen {
            return Availability::Quiet { until: promise.until };
        }
        let newer = entry.forwarded.filter(|(index, _)| *index > head.index).map(|(_, at)| at);
        if let Some(needed) = demand.written.max(newer).filter(|needed| *needed >= promise.complete) {
            if feed.open_sync.is_none_or(|open| open.at <= needed) {
                feed.ask_for_sync();
            }
            return self.expected(false);
        }
        entry.shown = index;
        Availability::Ready(Snapshot {
            endpoints: entry.list.endpoints.clone(),
            index,
            version: entry.version,
            is_restricted: head.is_restricted,
            has_only_ipv4: entry.list.has_only_ipv4(),
            shares: entry.list.shares.clone(),
            credential_expires: head.credential_expires,
            datacenter: self.datacenter.clone(),
            promise,
            age: now - promise.complete,
        })
    }

    /// Ends when [`find`](Self::find) may give another result, apart from the passing of time.
    pub(super) fn changes(&self, key: &CopyKey) -> OwnedNotified {
        self.entries.get(key).map_or(&self.changed, |entry| &entry.changed).clone().notified_owned()
    }

    pub(super) fn datacenter(&self) -> Option<&str> {
        self.feed.as_ref().map(|_| &*self.datacenter)
    }

    pub(super) fn written(&self) -> Option<Instant> {
        self.written
    }

    /// Records the end of a write through this agent.
    pub(crate) fn record_write(&mut self, now: Instant) {
        self.written = Some(now);
    }

    /// Records a change that the agent keeps for later. Only its kept responses show it, so no query waits for the
    /// feed.
    pub(crate) fn record_deferred(&mut self, now: Instant) {
        self.distrust(now);
        self.promised_until = None;
        self.wake_all();
    }

    /// Records the index of a server's answer to a program.
    pub(crate) fn record_forwarded(&mut self, key: &CopyKey, index: u64, now: Instant) {
        if let Some(entry) = self.entries.get_mut(key) {
            if index > entry.index() {
                entry.forwarded = Some((index, now));
            }
        } else if self.feed.is_some() {
            let hash = self.entries.hasher().hash_one(key);
            if !matches!(self.candidates.peek(&hash), Some(Candidate::BarredUntil(end)) if now < *end) {
                self.candidates.insert(hash, Candidate::LookedUp { at: now, index }, 1);
            }
        }
    }

    /// Greatest index that a program has got from a copy.
    pub(crate) fn shown(&self, key: &CopyKey) -> u64 {
        self.entries.get(key).map_or(0, |entry| entry.shown)
    }

    /// Uses no list until the server has answered a new sync.
    pub(super) fn distrust(&mut self, now: Instant) {
        if let Some(feed) = &mut self.feed {
            (feed.open_sync, feed.done_sync) = (None, None);
            feed.ask_for_sync();
        }
        self.last_promise = None;
        self.end_promise(now);
    }

    pub(crate) fn status(&self, now: Instant) -> CopyStatus {
        CopyStatus {
            has_feed: self.feed.is_some(),
            is_current: self.promise.is_some_and(|promise| now < promise.until),
            lists: self.entries.len(),
            bytes: self.bytes,
            http_answers: self.http_answers,
            dns_answers: self.dns_answers,
        }
    }

    /// The monotonic clock stands still while the machine is suspended, and old beats would look new.
    fn notice_suspension(&mut self, now: Instant, wall: WallTime) {
        if let Some((before, wall_before)) = self.clocks.replace((now, wall))
            && Duration::from_millis(wall.0.saturating_sub(wall_before.0)) > (now - before) + SUSPENSION
        {
            self.distrust(now);
        }
    }

    fn expected(&self, is_quiet: bool) -> Availability {
        let within =
            if self.feed.as_ref().is_some_and(|feed| feed.has_leader) { SYNC_TIME } else { Duration::ZERO };
        let patience = if self.is_large_fleet { LARGE_FLEET_RETURN_TIME } else { RETURN_TIME };
        let returns_by = self.promised_until.filter(|_| is_quiet).map(|end| end + patience);
        Availability::Expected { within, returns_by }
    }

    /// Returns false if the lookup is no reason for a subscription, or there is no room for one.
    fn subscribe(&mut self, key: &CopyKey, is_watch: bool, now: Instant) -> bool {
        if self.feed.is_none() || key.token.as_ref().is_some_and(|it| it.secret().len() > TOKEN_BYTES_MAX) {
            return false;
        }
        let hash = self.entries.hasher().hash_one(key);
        let before = match self.candidates.peek(&hash) {
            Some(Candidate::BarredUntil(end)) if now < *end => return false,
            Some(Candidate::LookedUp { at, index }) if now - *at < AGENT_COPY_IDLE_MAX => Some((*index, *at)),
            Some(_) | None => None,
        };
        if is_watch && self.entries.len() >= AGENT_COPIES_MAX {
            // Names that were asked for twice must not keep a watch from its copy.
            let unused = self.entries.values().filter(|entry| now - entry.used > WATCHED_WITHIN);
            if let Some(oldest) = unused.min_by_key(|entry| entry.used) {
                self.remove(oldest.id, None);
            }
        }
        if !(is_watch || before.is_some()) || self.entries.len() >= AGENT_COPIES_MAX {
            let index = before.map_or(0, |(index, _)| index);
            self.candidates.insert(hash, Candidate::LookedUp { at: now, index }, 1);
            return false;
        }
        self.candidates.remove(&hash);
        if let Some(feed) = &mut self.feed {
            feed.ask_for_sync();
        }
        self.counter += 1;
        let entry = Entry {
            id: self.counter,
            list_id: ListId::of(key),
            list: List::default(),
            confirmed: None,
            version: 0,
            first_sync: None,
            forwarded: before,
            shown: 0,
            used: now,
            changed: Arc::default(),
        };
        self.keys.insert(entry.id, key.clone());
        self.entries.insert(key.clone(), entry);
        self.changed.notify_waiters();
        true
    }
}

/// Calls for the streams.
impl Table {
    /// Moves the subscriptions to a stream.
    pub(crate) fn attach(
        &mut self,
        carrier: &FeedWaker,
        datacenter: Arc<str>,
        cluster_id: &str,
        now: Instant,
    ) {
        self.detach(now);
        if self.cluster_id != cluster_id {
            // The lists from the disk are there before the first feed.
            if !self.cluster_id.is_empty() {
                self.forget_last(|_| true);
            }
            cluster_id.clone_into(&mut self.cluster_id);
            (self.index, self.bytes, self.last_promise) = (0, 0, None);
            for entry in self.entries.values_mut() {
                (entry.list, entry.forwarded, entry.shown) = (List::default(), None, 0);
                entry.confirmed = None;
            }
        }
        self.datacenter = datacenter;
        let feed = self.feed.insert(Feed {
            carrier: carrier.clone(),
            dropped: Vec::new(),
            wants_sync: false,
            open_sync: None,
            done_sync: None,
            has_leader: true,
        });
        feed.ask_for_sync();
        self.wake_all();
    }

    pub(crate) fn is_carried_by(&self, carrier: &FeedWaker) -> bool {
        self.feed.as_ref().is_some_and(|feed| Arc::ptr_eq(&feed.carrier, carrier))
    }

    /// Records the end of the stream. The lists stay, so that another one needn't send them again.
    pub(crate) fn detach(&mut self, now: Instant) {
        if self.feed.take().is_none() {
            return;
        }
        for entry in self.entries.values_mut() {
            entry.list.interrupt();
            entry.first_sync = None;
        }
        self.bytes = self.entries.values().map(|entry| entry.list.bytes()).sum();
        self.end_promise(now);
        self.wake_all();
    }

    /// Records that no feed is to be expected: the server in use has none, or no server answers.
    pub(crate) fn give_up(&mut self, now: Instant) {
        self.detach(now);
        self.drop_idle(now);
        if self.promised_until.take().is_some() {
            self.wake_all();
        }
    }

    /// Records that the servers may be too busy to answer in time. Watches go on waiting for the feed: at the servers, each would
    /// ask for a whole list.
    pub(crate) fn await_return(&mut self, now: Instant) {
        self.drop_idle(now);
        self.promised_until = self.promised_until.map(|until| until.max(now));
    }

    /// Requests that the stream must send now.
    pub(crate) fn take_requests(&mut self, now: Instant) -> Vec<v1::FollowRequest> {
        let Some(feed) = &mut self.feed else { return Vec::new() };
        let mut requests = Vec::new();
        if !feed.dropped.is_empty() {
            requests
                .push(v1::FollowRequest { drop: std::mem::take(&mut feed.dropped), ..Default::default() });
        }
        // A later sync would replace the open one, and a busy host might never see one answered.
        if !feed.wants_sync || feed.open_sync.is_some() || self.entries.is_empty() {
            return requests;
        }
        self.counter += 1;
        let number = self.counter;
        (feed.wants_sync, feed.open_sync) = (false, Some(SentSync { number, at: now }));
        for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.first_sync.is_none()) {
            entry.first_sync = Some(number);
            let service = key.service.as_str().to_owned();
            let resume = entry.list.head.map(|head| v1::Resume {
                cluster_id: self.cluster_id.clone(),
                index: self.index,
                lists: vec![v1::KnownList { service: service.clone(), digest: head.digest }],
            });
            let subscription = v1::Subscription {
                id: entry.id,
                services: Some(v1::subscription::Services::Service(service)),
                credential: Some(key.token.as_ref().map_or("", |token| token.secret()).to_owned()),
                stored: true,
                dns: key
                    .dns
                    .as_ref()
                    .map(|(host, tag)| v1::DnsScope { host: host.as_str().into(), tag: tag.clone() }),
                resume,
            };
            requests.push(v1::FollowRequest { subscribe: vec![subscription], ..Default::default() });
        }
        requests.push(v1::FollowRequest { sync: number, ..Default::default() });
        requests
    }

    pub(crate) fn update(&mut self, update: &v1::ListUpdate, now: Instant) {
        let Some(entry) = self.keys.get(&update.subscription).and_then(|key| self.entries.get_mut(key))
        else {
            return;
        };
        self.bytes -= entry.list.bytes();
        let applied = entry.list.apply(update);
        self.bytes += entry.list.bytes();
        // The next attempt would fetch the whole list, and most likely end in the same way.
        let barred_until = Some(now + AGENT_COPY_IDLE_MAX);
        if applied.is_err() {
            self.remove(update.subscription, barred_until);
        } else if update.complete {
            self.counter += 1;
            entry.version = self.counter;
            self.unsaved = self.unsaved.max(Unsaved::NewerResponse);
            self.index = self.index.max(update.index);
            entry.changed.notify_waiters();
            if self.is_large_fleet {
                self.promised_until = self.promised_until.map(|end| end.max(now));
            }
        }
        while self.bytes > AGENT_COPIES_BYTES_MAX
            && let Some(largest) = self.entries.values().max_by_key(|entry| entry.list.bytes())
        {
            self.remove(largest.id, barred_until);
        }
    }

    /// Records that the server has ended a subscription.
    pub(crate) fn end(&mut self, subscription: u64, now: Instant) {
        self.remove(subscription, Some(now + REFUSED_PAUSE));
    }

    pub(crate) fn beat(&mut self, beat: &v1::FeedBeat, now: Instant) {
        self.drop_idle(now);
        let Some(feed) = &mut self.feed else { return };
        self.index = self.index.max(beat.index);
        feed.has_leader = beat.has_leader;
        let answered = feed.open_sync.take_if(|open| open.number == beat.sync);
        if answered.is_some() {
            feed.done_sync = answered;
            feed.carrier.notify_one();
        }
        let Some(sync) = feed.done_sync.filter(|done| done.number == beat.sync && beat.has_leader) else {
            return self.end_promise(now);
        };
        let since_sync = Duration::from_millis(beat.since_sync_ms).min(now - sync.at);
        let since_sync = since_sync.saturating_sub(since_sync / DRIFT_PARTS);
        let may_sync =
            feed.open_sync.is_none() && (!self.is_large_fleet || now - sync.at > LARGE_FLEET_SYNC_PAUSE);
        if may_sync && now - (sync.at + since_sync) > SYNC_AGAIN_ABOVE {
            feed.ask_for_sync();
        }
        let last_contact = Duration::from_millis(beat.lag_ms.into());
        // The server has asked the leader after the sync arrived.
        let complete = sync.at + since_sync.saturating_sub(last_contact + Duration::from_millis(2));
        let interval = Duration::from_millis(beat.interval_ms.into());
        let until = complete + (interval + AGENT_COPY_DELAY_MAX).min(AGENT_COPY_LAG_MAX);
        let before = self.promise.replace(Freshness {
            complete,
            until,
            sync: sync.number,
            index: beat.index,
            last_contact,
            allows_by_default: beat.allows_by_default,
        });
        (self.last_promise, self.promised_until) = (self.promise, Some(until));
        self.confirm_lists(sync.number);
        if answered.is_some() || before.is_none_or(|before| before.until <= now) {
            self.wake_all();
        }
    }

    fn end_promise(&mut self, now: Instant) {
        if let Some(promise) = self.promise.take() {
            self.promised_until = Some(promise.until.min(now));
            self.wake_all();
        }
    }

    fn drop_idle(&mut self, now: Instant) {
        self.candidates.drop_oldest_while(|candidate| match *candidate {
            Candidate::LookedUp { at, .. } => now - at >= AGENT_COPY_IDLE_MAX,
            Candidate::BarredUntil(end) => now >= end,
        });
        let idle = self.entries.values().filter(|entry| now - entry.used >= AGENT_COPY_IDLE_MAX);
        for id in idle.map(|entry| entry.id).collect::<Vec<_>>() {
            self.remove(id, None);
        }
    }

    fn remove(&mut self, id: u64, barred_until: Option<Instant>) {
        let Some((key, entry)) = self.keys.remove(&id).and_then(|key| self.entries.remove_entry(&key)) else {
            return;
        };
        self.bytes -= entry.list.bytes();
        // A list is barred if its credential is refused, or if its changes couldn't be followed.
        if barred_until.is_some() {
            self.unfollowed.remove(&entry.list_id);
            self.unsaved =
                self.unsaved.max(entry.confirmed.map_or(Unsaved::Nothing, |_| Unsaved::OtherQuestions));
        } else if let Some(list) = entry.last(&self.datacenter) {
            self.keep_last(entry.list_id.clone(), list);
        }
        if let Some(end) = barred_until {
            self.candidates.insert(self.entries.hasher().hash_one(&key), Candidate::BarredUntil(end), 1);
        }
        if let Some(feed) = self.feed.as_mut().filter(|_| entry.first_sync.is_some()) {
            feed.dropped.push(id);
            feed.carrier.notify_one();
        }
        entry.changed.notify_waiters();
    }

    fn wake_all(&self) {
        self.changed.notify_waiters();
        for entry in self.entries.values() {
            entry.changed.notify_waiters();
        }
    }
}

impl Entry {
    /// `None` until a leader has confirmed the list.
    fn last(&self, datacenter: &Arc<str>) -> Option<LastList> {
        let (head, promise) = self.list.head.zip(self.confirmed)?;
        Some(LastList {
            endpoints: self.list.endpoints.clone(),
            facts: ListFacts {
                index: head.index.max(self.shown),
                is_restricted: head.is_restricted,
                credential_expires: head.credential_expires,
                datacenter: datacenter.clone(),
                allows_by_default: promise.allows_by_default,
                shares: self.list.shares.0.clone(),
            },
            age: Age::of(Duration::ZERO, promise.complete),
            bytes: self.list.bytes() + EMPTY_LIST_BYTES,
        })
    }

    /// Index with which the list is shown. A server's index of an unchanged list may rise without an event.
    fn index(&self) -> u64 {
        let own = self.list.head.map_or(0, |head| head.index.max(1));
        own.max(self.forwarded.map_or(0, |(index, _)| index))
    }
}

impl Feed {
    fn ask_for_sync(&mut self) {
        self.wants_sync = true;
        self.carrier.notify_one();
    }
}
