//! One stream of the feed: its subscriptions, and the choice of its next message.
//!
//! | first | ends of subscriptions, and checks of rights that have begun |
//! |---|---|
//! | then | a beat that is due |
//! | then, in turn | a piece of a changed list, and a piece of a snapshot |

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use spine_core::{Index, Rejection, ServiceName};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    DnsScope, DnsSource, Form, Message, Selector, Subscription,
    beats::{Beats, SyncRequest},
    followers::Inbox,
    list::{List, selected},
    position::Position,
    publisher::{Feed, Progress, Published, Publisher},
    reader::{Reader, Rights},
};
use crate::{
    fair::Client,
    limits::{FEED_PREFIXES_MAX, FEED_SUBSCRIPTIONS_MAX},
    memory::{Reservation, Use},
    registry::{Context, Error, Registry},
};

/// Memory of a subscription without its texts, of the marks for a prefix, and of a position without its name.
const SUBSCRIPTION_BYTES: u64 = 1 << 10;
const PREFIX_BYTES: u64 = 64 << 10;
const POSITION_BYTES: u64 = 384;
/// Visited rows after which other tasks run. Each step counts as some, because it checks a credential.
const WORK_BETWEEN_YIELDS: usize = 512;
const WORK_OF_STEP: usize = 32;
/// Rows of snapshots after which a stream waits for its client's turn, and the time that each counts for.
const ROWS_PER_TURN: usize = 1_024;
const ROW_TIME: Duration = Duration::from_micros(1);

/// Stream of the feed.
pub struct Follower {
    publisher: Arc<Publisher>,
    inbox: Arc<Inbox>,
    confirmed: watch::Receiver<()>,
    client: Client,
    dns: DnsSource,
    subscriptions: BTreeMap<u64, Box<Subscribed>>,
    /// Positions by subscription and service.
    positions: BTreeMap<ListId, Tracked>,
    /// Subscriptions that wait for their lists, and those whose snapshots are being sent.
    waiting: Vec<u64>,
    snapshots: VecDeque<u64>,
    /// Lists with changes to send, each with the progress up to which the client has it.
    changed: VecDeque<(ListId, Progress)>,
    is_snapshots_turn: bool,
    /// True if rights may have changed, and the subscriptions whose rights are being checked.
    has_rights_mark: bool,
    unchecked: Vec<u64>,
    /// Set while rights are checked for a beat: the progress at which that began.
    checked_at: Option<Progress>,
    ended: Vec<(u64, Error)>,
    beats: Beats,
    work: usize,
    /// Rows of snapshots since the last turn, and the wait for the next one.
    snapshot_rows: usize,
    turn: JoinSet<()>,
    _waiter: Reservation,
}

type ListId = (u64, ServiceName);

struct Subscribed {
    selector: Selector,
    cx: Context,
    form: Form,
    dns: Option<DnsScope>,
    /// Cluster and index of the client's copies.
    resumes: (Arc<str>, Index),
    /// Ticket of the confirmation after which it begins.
    ticket: u64,
    has_begun: bool,
    /// Lists of the snapshot that aren't complete yet.
    unsent: VecDeque<ServiceName>,
    rights: Option<Rights>,
    /// Memory of the subscription and its positions.
    memory: Reservation,
}

struct Tracked {
    position: Position,
    /// True while the list is in `changed` or in a snapshot.
    is_queued: bool,
}

/// Result of a step.
enum NextAction {
    Send(Message),
    Continue,
    Wait,
}

impl Follower {
    /// Opens a stream. Its subscriptions count as memory of `client`.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no memory for it.
    pub fn open(registry: &Arc<dyn Registry>, client: Client, dns: DnsSource) -> Result<Self, Error> {
        let waiter = registry.memory().try_reserve_waiter()?;
        let publisher = Publisher::of(registry);
        let feed = publisher.feed.clone();
        let inbox = feed.followers.lock().join();
        Ok(Self {
            publisher,
            inbox,
            confirmed: feed.confirmed.subscribe(),
            client,
            dns,
            subscriptions: BTreeMap::new(),
            positions: BTreeMap::new(),
            waiting: Vec::new(),
            snapshots: VecDeque::new(),
            changed: VecDeque::new(),
            is_snapshots_turn: false,
            has_rights_mark: false,
            unchecked: Vec::new(),
            checked_at: None,
            ended: Vec::new(),
            beats: Beats::new(feed.epoch, Instant::now()),
            work: 0,
            snapshot_rows: 0,
            turn: JoinSet::new(),
            _waiter: waiter,
        })
    }

    /// True if a subscription has this id.
    pub fn has(&self, id: u64) -> bool {
        self.subscriptions.contains_key(&id)
    }

    /// Adds a subscription, in the place of one with the same id. Its rights are checked later.
    ///
    /// # Errors
    /// It is invalid, exceeds a limit of the stream, or there is no memory for it.
    pub fn subscribe(&mut self, id: u64, subscription: Subscription) -> Result<(), Error> {
        self.unsubscribe(id);
        self.admit(&subscription)?;
        let Subscription { selector, cx, form, dns, resume } = subscription;
        let feed = self.publisher.feed.clone();
        let texts = [
            cx.credential.as_ref().map(crate::registry::Credential::secret),
            dns.as_ref().map(|scope| scope.host.as_str()),
            dns.as_ref().and_then(|scope| scope.tag.as_deref()),
            Some(&*resume.cluster_id),
        ];
        let bytes = SUBSCRIPTION_BYTES
            + if selector.is_prefix() { PREFIX_BYTES } else { 0 }
            + texts.into_iter().flatten().map(|text| text.len() as u64).sum::<u64>()
            + resume.digests.iter().map(|(service, _)| position_bytes(service)).sum::<u64>();
        let memory = feed.registry.memory().try_reserve_for(&self.client, Use::Watches, bytes)?;
        let mut unsent = VecDeque::new();
        for (service, digest) in resume.digests {
            let tracked = Tracked { position: Position::resumed(digest), is_queued: true };
            if self.positions.insert((id, service.clone()), tracked).is_none() {
                unsent.push_back(service);
            }
        }
        feed.followers.lock().add(&self.inbox, id, &selector);
        let subscribed = Subscribed {
            selector,
            cx,
            form,
            dns,
            resumes: (resume.cluster_id, resume.index),
            ticket: feed.ticket(),
            has_begun: false,
            unsent,
            rights: None,
            memory,
        };
        self.subscriptions.insert(id, subscribed.into());
        self.waiting.push(id);
        Ok(())
    }

    fn admit(&self, Subscription { selector, dns, resume, .. }: &Subscription) -> Result<(), Rejection> {
        let too_many =
            |what: &str, limit: usize| Err(Rejection::TooMany { what: what.into(), limit: limit as u64 });
        let prefixes = || self.subscriptions.values().filter(|other| other.selector.is_prefix()).count();
        if self.subscriptions.len() >= FEED_SUBSCRIPTIONS_MAX {
            too_many("subscriptions of a stream", FEED_SUBSCRIPTIONS_MAX)
        } else if selector.is_prefix() && prefixes() >= FEED_PREFIXES_MAX {
            too_many("prefixes of a stream", FEED_PREFIXES_MAX)
        } else if selector.is_prefix() && dns.is_some() {
            Err(Rejection::Invalid("DNS doesn't list services, so it can't be followed by a prefix".into()))
        } else if let Some((other, _)) = resume.digests.iter().find(|(service, _)| !selector.selects(service))
        {
            Err(Rejection::Invalid(
                format!("the subscription doesn't cover the resumed list {other:?}").into(),
            ))
        } else {
            Ok(())
        }
    }

    /// Removes a subscription, if there is one with this id.
    pub fn unsubscribe(&mut self, id: u64) {
        let Some(subscribed) = self.subscriptions.remove(&id) else { return };
        subscribed.leave(id, &self.publisher.feed, &self.inbox);
        for service in self.services_of(id) {
            self.positions.remove(&(id, service));
        }
        self.waiting.retain(|other| *other != id);
        self.snapshots.retain(|other| *other != id);
        self.changed.retain(|((other, _), _)| *other != id);
    }

    /// Asks for a beat with this number, once every write so far and every snapshot so far was sent.
    pub fn sync(&mut self, number: u64) {
        let arrived = Instant::now();
        self.beats.open_sync = Some(SyncRequest { number, arrived, ticket: self.publisher.feed.ticket() });
    }

    /// Waits for the next message. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::ShuttingDown`].
    pub async fn next(&mut self) -> Result<Message, Error> {
        loop {
            if self.work >= WORK_BETWEEN_YIELDS {
                self.work = 0;
                tokio::task::yield_now().await;
            }
            if self.turn.try_join_next().is_some() {
                self.snapshot_rows = 0;
            }
            self.confirmed.mark_unchanged();
            self.work += WORK_OF_STEP;
            match self.step(Instant::now())? {
                NextAction::Send(message) => return Ok(message),
                NextAction::Continue => {}
                NextAction::Wait => {
                    self.work = 0;
                    let needs_leader = !self.waiting.is_empty() || self.beats.open_sync.is_some();
                    tokio::select! {
                        biased;
                        () = self.inbox.wake.notified() => {}
                        _ = self.confirmed.changed(), if needs_leader => {}
                        Some(_) = self.turn.join_next() => self.snapshot_rows = 0,
                        () = sleep_until(self.beats.due) => {}
                    }
                }
            }
        }
    }

    fn step(&mut self, now: Instant) -> Result<NextAction, Error> {
        let feed = self.publisher.feed.clone();
        let published = &*feed.published.read();
        if let Some(end) = &published.end {
            return Err(end.clone());
        }
        self.take_marks(published);
        self.begin_waiting(published);
        if let Some((id, error)) = self.ended.pop() {
            return Ok(NextAction::Send(Message::Ended(id, error)));
        }
        if let Some(id) = self.unchecked.pop() {
            self.check_rights(id, published);
            return Ok(NextAction::Continue);
        }
        if let Some(checked) = self.checked_at.take() {
            let sent = self.sent(checked);
            let beat = self.beats.beat(sent, self.ends_sync(checked), &published.cluster, now);
            return Ok(NextAction::Send(Message::Beat(beat)));
        }
        let is_beat_due = now >= self.beats.due
            || self.ends_sync(published.progress)
            || self.changed.is_empty() && self.beats.is_outdated(published.progress, &published.cluster, now);
        if std::mem::take(&mut self.has_rights_mark) | is_beat_due {
            let is_current =
                |rights: &Rights| rights.is_current(published, feed.registry.access(), &self.dns);
            let outdated = self
                .subscriptions
                .iter()
                .filter(|(_, it)| it.rights.as_ref().is_some_and(|it| !is_current(it)));
            self.unchecked = outdated.map(|(id, _)| *id).collect();
            self.checked_at = is_beat_due.then_some(published.progress);
            return Ok(NextAction::Continue);
        }
        self.is_snapshots_turn = self.turn.is_empty() && (self.changed.is_empty() || !self.is_snapshots_turn);
        Ok(if let Some(id) = self.is_snapshots_turn.then(|| self.snapshots.pop_front()).flatten() {
            let before = self.work;
            let action = self.continue_snapshot(id, published);
            self.count_snapshot(WORK_OF_STEP + self.work - before);
            action
        } else if let Some((list, since)) = self.changed.pop_front() {
            let (action, is_done) = self.advance(&list, published);
            if !is_done {
                self.changed.push_back((list, since));
            }
            action
        } else {
            NextAction::Wait
        })
    }

    /// Counts rows of a snapshot. Flow control doesn't slow one that sends nothing, so clients take turns.
    fn count_snapshot(&mut self, rows: usize) {
        self.snapshot_rows += rows;
        if self.snapshot_rows < ROWS_PER_TURN {
            return;
        }
        let (feed, client) = (self.publisher.feed.clone(), self.client.clone());
        let time = ROW_TIME * u32::try_from(self.snapshot_rows).unwrap_or(u32::MAX);
        // A task takes the turn, because a client that stops reading would never return it.
        self.turn.spawn(async move {
            feed.registry.hub().workload().add_time(&client, time);
            let _turn = feed.registry.workers().sending.take(&client).await;
            tokio::task::yield_now().await;
        });
    }

    /// Progress up to which everything was sent, if all changes up to `seen` are known.
    fn sent(&self, seen: Progress) -> Progress {
        self.changed
            .iter()
            .fold(seen, |least, (_, since)| if since.turn < least.turn { *since } else { least })
    }

    /// True if the open sync is complete.
    fn ends_sync(&self, seen: Progress) -> bool {
        self.beats.open_sync.is_some_and(|SyncRequest { ticket, .. }| {
            let is_earlier = |id: &u64| self.subscriptions.get(id).is_some_and(|it| it.ticket < ticket);
            seen.confirmations.confirmed >= ticket
                && !self.waiting.iter().chain(&self.snapshots).any(is_earlier)
                && self.changed.iter().all(|(_, since)| since.confirmations.confirmed >= ticket)
        })
    }

    fn take_marks(&mut self, published: &Published) {
        let marks = std::mem::take(&mut *self.inbox.marks.lock());
        self.has_rights_mark |= marks.rights;
        let Some(since) = marks.since else { return };
        for (id, service) in marks.lists {
            let Some(subscribed) = self.subscriptions.get(&id).filter(|it| it.has_begun) else { continue };
            let services = match service {
                // The mark may be one for an earlier subscription with this id.
                Some(service) => Vec::from_iter(Some(service).filter(|it| subscribed.selector.selects(it))),
                None => selected(&published.lists, &subscribed.selector)
                    .cloned()
                    .chain(self.services_of(id))
                    .collect(),
            };
            self.queue(id, services, Some(since));
        }
    }

    /// Begins the snapshots of the subscriptions whose lists are there.
    fn begin_waiting(&mut self, published: &Published) {
        let Progress { index, confirmations, .. } = published.progress;
        for id in std::mem::take(&mut self.waiting) {
            let Some(subscribed) = self.subscriptions.get_mut(&id) else { continue };
            let is_same_cluster = subscribed.resumes.0 == published.cluster.id;
            let is_ahead = is_same_cluster && subscribed.resumes.1 > index;
            // Only the leader can tell whether this server lags, or the copies are of another history.
            let ended = if is_ahead { confirmations.confirmed } else { confirmations.attempted };
            if ended < subscribed.ticket {
                self.waiting.push(id);
                continue;
            }
            if is_ahead || !is_same_cluster {
                for (_, tracked) in
                    self.positions.range_mut(lists_of(id)).take_while(|(list, _)| list.0 == id)
                {
                    tracked.position = Position::new(true);
                }
            }
            subscribed.has_begun = true;
            let services = selected(&published.lists, &subscribed.selector).cloned().collect();
            self.snapshots.push_back(id);
            self.unchecked.push(id);
            self.queue(id, services, None);
        }
    }

    /// Queues lists of a subscription: for its changes after `since`, or else for its snapshot.
    fn queue(&mut self, id: u64, services: Vec<ServiceName>, since: Option<Progress>) {
        let Some(subscribed) = self.subscriptions.get_mut(&id) else { return };
        self.work += services.len();
        for service in services {
            let list = (id, service);
            if !self.positions.contains_key(&list)
                && let Err(error) =
                    subscribed.memory.try_resize(subscribed.memory.bytes() + position_bytes(&list.1))
            {
                return self.end(id, error);
            }
            let position = Position::new(!subscribed.selector.is_prefix());
            let tracked =
                self.positions.entry(list.clone()).or_insert(Tracked { position, is_queued: false });
            if !std::mem::replace(&mut tracked.is_queued, true) {
                match since {
                    Some(since) => self.changed.push_back((list, since)),
                    None => subscribed.unsent.push_back(list.1),
                }
            }
        }
    }

    /// Finds the rights of a subscription unless they are known. If they differ, its lists are looked at again.
    fn check_rights(&mut self, id: u64, published: &Published) {
        let feed = &self.publisher.feed;
        let access = feed.registry.access();
        let Some(subscribed) = self.subscriptions.get_mut(&id) else { return };
        if subscribed.rights.as_ref().is_some_and(|rights| rights.is_current(published, access, &self.dns)) {
            return;
        }
        let new = match Rights::check(published, access, &subscribed.cx, subscribed.dns.as_ref(), &self.dns) {
            Ok(rights) => rights,
            Err(error) => return self.end(id, error),
        };
        let old = subscribed.rights.take();
        let new = subscribed.rights.insert(new);
        let old_token = old.as_ref().and_then(|old| old.token.as_ref());
        if old_token != new.token.as_ref() {
            feed.followers.lock().set_token(&self.inbox, id, old_token, new.token.as_ref());
        }
        let Some(old) = old.filter(|old| !old.sees_like(new) || !old.heads_like(new)) else { return };
        if !old.sees_like(new) {
            for (_, tracked) in self.positions.range_mut(lists_of(id)).take_while(|(list, _)| list.0 == id) {
                tracked.position.restart();
            }
        }
        // The last beat has checked the old rights. Lists that wait for other reasons are outdated as long.
        let since = self.beats.stated;
        self.changed.iter_mut().filter(|(list, _)| list.0 == id).for_each(|(_, own)| *own = since);
        self.queue(id, self.services_of(id), Some(since));
    }

    fn continue_snapshot(&mut self, id: u64, published: &Published) -> NextAction {
        let Some(subscribed) = self.subscriptions.get_mut(&id) else { return NextAction::Continue };
        let Some(service) = subscribed.unsent.pop_front() else {
            subscribed.unsent = VecDeque::new();
            return NextAction::Send(Message::Synced(id));
        };
        let list = (id, service);
        let (action, is_done) = self.advance(&list, published);
        if let Some(subscribed) = self.subscriptions.get_mut(&id) {
            if !is_done {
                subscribed.unsent.push_front(list.1);
            }
            self.snapshots.push_back(id);
        }
        action
    }

    /// Makes the next piece of a queued list. Also returns true if the list leaves its queue.
    fn advance(&mut self, list: &ListId, published: &Published) -> (NextAction, bool) {
        let (id, service) = (list.0, &list.1);
        self.check_rights(id, published);
        let (Some(subscribed), Some(tracked)) =
            (self.subscriptions.get_mut(&id), self.positions.get_mut(list))
        else {
            return (NextAction::Continue, true);
        };
        let Some(rights) = &subscribed.rights else { return (NextAction::Continue, true) };
        let reader = Reader::new(published, self.publisher.feed.registry.access(), rights);
        let missing;
        let rows = if let Some(rows) = published.lists.get(service) {
            rows
        } else {
            // No list is kept for a service below a prefix that has no instances.
            tracked.position.restart();
            missing = List::new(Vec::new(), published.progress.index, published.last_number, Instant::now());
            &missing
        };
        let is_by_prefix = subscribed.selector.is_prefix();
        let step = match tracked.position.step(service, rows, &reader, subscribed.form, is_by_prefix) {
            Ok(step) => step,
            Err(error) => {
                self.end(id, error);
                return (NextAction::Continue, true);
            }
        };
        self.work += step.work;
        tracked.is_queued = !step.is_done;
        if step.is_done && is_by_prefix && rows.len() == 0 {
            self.positions.remove(list);
            subscribed.memory.resize(subscribed.memory.bytes() - position_bytes(service));
        }
        (
            step.update.map_or(NextAction::Continue, |update| NextAction::Send(Message::Update(id, update))),
            step.is_done,
        )
    }

    fn end(&mut self, id: u64, error: Error) {
        self.unsubscribe(id);
        self.ended.push((id, error));
    }

    /// Services in which a subscription has a position.
    fn services_of(&self, id: u64) -> Vec<ServiceName> {
        let lists = self.positions.range(lists_of(id)).map(|(list, _)| list);
        lists.take_while(|list| list.0 == id).map(|list| list.1.clone()).collect()
    }
}

impl Subscribed {
    fn leave(&self, id: u64, feed: &Feed, inbox: &Arc<Inbox>) {
        let mut followers = feed.followers.lock();
        followers.remove(inbox, id, &self.selector);
        followers.set_token(inbox, id, self.rights.as_ref().and_then(|rights| rights.token.as_ref()), None);
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let feed = &self.publisher.feed;
        self.subscriptions.iter().for_each(|(id, subscribed)| subscribed.leave(*id, feed, &self.inbox));
        feed.followers.lock().leave(&self.inbox);
    }
}

/// Range that begins with the first list of a subscription.
fn lists_of(id: u64) -> std::ops::RangeFrom<ListId> {
    (id, ServiceName::least())..
}

fn position_bytes(service: &ServiceName) -> u64 {
    POSITION_BYTES + service.as_str().len() as u64
}
