//! The task that keeps a server's lists current, and asks the leader how current they are. It runs while the
//! server has a follower.

use std::{
    convert::Infallible,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use spine_core::{
    Change, ConfigKind, Dialect, Event, EventsFrom, GovernanceRowId, HeadOf, Index, Members, Query,
    ServiceHealth, ServiceName, State, Topic, access::Mode,
};
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    ClusterFacts,
    changes::{ChangedRows, ListChange, Outdated},
    followers::{Followers, Inbox},
    list::{List, Lists},
};
use crate::{
    compiling::run_in_turn,
    limits::FEED_LAG_MAX,
    memory::{Reservation, Use},
    pace::Pace,
    read::Read,
    registry::{Context, Error, Registry},
};

/// Topics of all changes that concern lists or rights.
const INTEREST: [Topic; 6] = [
    Topic::Nodes,
    Topic::Checks,
    Topic::Instances,
    Topic::Governance,
    Topic::ConfigKind(ConfigKind::ServiceSplitter),
    Topic::ConfigKind(ConfigKind::ServiceResolver),
];
/// Longest and shortest pause between two questions to the leader. Followers that want one sooner share it.
const CONFIRM_EVERY: Duration = Duration::from_millis(500);
const CONFIRM_PAUSE: Duration = Duration::from_millis(5);
/// Timeout of such a question.
const CONFIRM_TIME: Duration = Duration::from_secs(2);
/// Interval of the upkeep of all lists.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Time for which changes are kept: the hosts of a lost server arrive within it.
const CHANGES_KEPT: Duration = Duration::from_secs(30);
/// Time for which a list outlives its last follower, so that subscribing again and again doesn't read it each time.
const UNFOLLOWED_KEPT: Duration = Duration::from_secs(10);
/// Pause for each row that was compared because of a hold, up to [`SWEEP_EVERY`]: ten times its cost.
const PAUSE_PER_HELD_ROW: Duration = Duration::from_micros(20);

/// Place of a server's publisher.
#[derive(Debug)]
pub(crate) struct PublisherSlot {
    running: Mutex<Weak<Publisher>>,
    /// Permit to read long lists. The thread of a publisher that has ended may still have it.
    thread: Arc<Semaphore>,
}

impl Default for PublisherSlot {
    fn default() -> Self {
        Self { running: Mutex::default(), thread: Arc::new(Semaphore::new(1)) }
    }
}

/// Running task. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Publisher {
    pub(super) feed: Arc<Feed>,
    task: AbortHandle,
}

/// Everything that the task shares with the followers. The locks are taken in the order of the fields.
pub(super) struct Feed {
    pub(super) registry: Arc<dyn Registry>,
    pub(super) epoch: Instant,
    /// Only the task writes it. It marks the followers under the same lock.
    pub(super) published: RwLock<Published>,
    pub(super) followers: Mutex<Followers>,
    confirmations: Mutex<Confirmations>,
    /// Changes with [`Progress::confirmations`].
    pub(super) confirmed: watch::Sender<()>,
    wants_confirmation: Notify,
    wants_turn: Notify,
}

/// Lists and rights of one state.
#[derive(Debug)]
pub(super) struct Published {
    pub(super) lists: Lists,
    /// The state without its rows, which would stay in memory after they are overwritten.
    pub(super) governance: Arc<State>,
    pub(super) progress: Progress,
    pub(super) cluster: Arc<ClusterFacts>,
    /// Number of times that the state was replaced by one that doesn't continue it.
    history: u64,
    /// Greatest number of a change or a list.
    pub(super) last_number: u64,
    /// Set once the task has ended.
    pub(super) end: Option<Error>,
}

/// Point up to which the lists were current.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// Number of the task's turn.
    pub(super) turn: u64,
    pub(super) index: Index,
    pub(super) confirmations: Confirmations,
}

/// Questions to the leader. A ticket stands for any question that begins after it was given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Confirmations {
    given: u64,
    /// Greatest ticket whose question has ended.
    pub(super) attempted: u64,
    /// Greatest ticket whose question the leader has answered.
    pub(super) confirmed: u64,
    /// Time at which the last answered question began.
    began: Option<Instant>,
}

impl Progress {
    /// Age beyond which every acknowledged write is included. `None` if that is unknown, or too long ago.
    pub(super) fn lag(&self, cluster: &ClusterFacts, now: Instant) -> Option<Duration> {
        let lag = now - self.confirmations.began?;
        (cluster.is_ready && lag <= FEED_LAG_MAX).then_some(lag)
    }
}

impl Published {
    /// Changes whenever rights may have.
    pub(super) fn revision(&self) -> (u64, Index) {
        (self.history, self.governance.governance().revision())
    }
}

impl Publisher {
    /// Returns the publisher of a registry, and starts it if none runs.
    pub(super) fn of(registry: &Arc<dyn Registry>) -> Arc<Self> {
        let mut slot = registry.hub().publisher().running.lock();
        if let Some(running) = slot.upgrade() {
            return running;
        }
        let state = registry.hub().newest();
        let published = Published {
            lists: Lists::new(),
            governance: state.without_rows().into(),
            progress: Progress { index: state.index(), ..Progress::default() },
            cluster: cluster_facts(&**registry, &state).into(),
            history: 0,
            last_number: 0,
            end: None,
        };
        let feed = Arc::new(Feed {
            registry: registry.clone(),
            epoch: Instant::now(),
            published: published.into(),
            followers: Mutex::default(),
            confirmations: Mutex::default(),
            confirmed: watch::Sender::new(()),
            wants_confirmation: Notify::new(),
            wants_turn: Notify::new(),
        });
        let publisher = Arc::new(Self { task: tokio::spawn(run(feed.clone())).abort_handle(), feed });
        *slot = Arc::downgrade(&publisher);
        publisher
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl std::fmt::Debug for Feed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl Feed {
    /// Asks for a confirmation by the leader. The turn that publishes it also has all lists that were wanted before.
    pub(super) fn ticket(&self) -> u64 {
        let mut confirmations = self.confirmations.lock();
        confirmations.given += 1;
        self.wants_confirmation.notify_one();
        confirmations.given
    }

    async fn confirm(&self) -> Infallible {
        loop {
            let (ticket, began) = (self.confirmations.lock().given, Instant::now());
            let cx = Context { deadline: began + CONFIRM_TIME, ..Context::new(Dialect::Internal) };
            let is_confirmed = tokio::select! {
                biased;
                // Subscriptions at a server without a leader begin at once, with what it has.
                () = self.registry.cut_off() => false,
                view = self.registry.view(&cx) => view.is_ok(),
            };
            {
                let mut confirmations = self.confirmations.lock();
                confirmations.attempted = ticket;
                if is_confirmed {
                    (confirmations.confirmed, confirmations.began) = (ticket, Some(began));
                }
            }
            self.wants_turn.notify_one();
            sleep(CONFIRM_PAUSE).await;
            let _ = timeout(CONFIRM_EVERY, self.wants_confirmation.notified()).await;
        }
    }
}

async fn run(feed: Arc<Feed>) {
    let memory = feed.registry.memory().count(Use::Watches, 0);
    let task = Task {
        feed: feed.clone(),
        memory,
        swept: Instant::now(),
        had_leader: false,
        missing_index: Index(0),
    };
    let end = tokio::select! {
        biased;
        end = task.run() => end,
        never = feed.confirm() => match never {},
    };
    feed.published.write().end = Some(end);
    feed.followers.lock().inboxes().for_each(|inbox| inbox.wake.notify_one());
}

/// State of the task between two turns.
struct Task {
    feed: Arc<Feed>,
    /// Memory of the lists. They are a part of the state, so they aren't refused. Further subscriptions are.
    memory: Reservation,
    swept: Instant,
    had_leader: bool,
    /// Index of the answer for a service that never existed, at the last sweep.
    missing_index: Index,
}

/// Input of a turn.
struct TurnInput {
    state: Arc<State>,
    cluster: ClusterFacts,
    confirmations: Confirmations,
    /// Events since the last turn. `None` if they are unknown.
    events: Option<Vec<Event>>,
    is_new_history: bool,
    is_sweep: bool,
    /// True if the index of missing services has risen, because the state has forgotten removed ones.
    has_forgotten: bool,
}

impl Task {
    async fn run(mut self) -> Error {
        let feed = self.feed.clone();
        loop {
            // Without a ticket, each question to the leader still causes a turn.
            let mut ticket = match feed.registry.hub().enroll(&INTEREST) {
                Err(Error::ShuttingDown) => return Error::ShuttingDown,
                ticket => ticket.ok(),
            };
            let held_rows = u32::try_from(self.turn().await).unwrap_or(u32::MAX);
            if held_rows > 0 {
                sleep(SWEEP_EVERY.min(PAUSE_PER_HELD_ROW * held_rows)).await;
            }
            tokio::select! {
                biased;
                Some(_) = async { Some(ticket.as_mut()?.touched().await) } => {}
                () = feed.wants_turn.notified() => {}
            }
            // A ticket that is marked already doesn't let other tasks run.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Publishes the newest state. Returns the number of rows that were compared because of a hold.
    async fn turn(&mut self) -> usize {
        let feed = self.feed.clone();
        let turn = self.begin();
        let (outdated, held_rows, is_large) = {
            let published = feed.published.read();
            let mut outdated = outdated(&turn, &published.lists, &mut feed.followers.lock());
            let held_rows = outdated.widen(&turn.state, &published.lists);
            let is_large = outdated.is_large(&turn.state, &published.lists);
            (outdated, held_rows, is_large)
        };
        let (shared, state) = (feed.clone(), turn.state.clone());
        let read = move || outdated.read(&state, &shared.published.read().lists);
        let changes = if is_large {
            run_in_turn(feed.registry.hub().publisher().thread.clone().acquire_owned().await, read).await
        } else {
            read()
        };
        for inbox in self.publish(turn, changes) {
            inbox.wake.notify_one();
        }
        held_rows
    }

    fn begin(&mut self) -> TurnInput {
        // Read before the state, which then includes what they confirm.
        let confirmations = Confirmations { given: 0, ..*self.feed.confirmations.lock() };
        let state = self.feed.registry.hub().newest();
        let cluster = cluster_facts(&*self.feed.registry, &state);
        let published = self.feed.published.read();
        let is_new_history = cluster.id != published.cluster.id || state.index() < published.progress.index;
        let events = if is_new_history || state.has_skipped_since(&published.governance) {
            None
        } else {
            let from = published.progress.index.next();
            let batch = EventsFrom { from, interest: INTEREST.into(), limit: usize::MAX }.ask(&state).value;
            batch.ok().map(|batch| batch.events)
        };
        let is_sweep = self.swept.elapsed() >= SWEEP_EVERY;
        let mut has_forgotten = false;
        if is_sweep {
            self.swept = Instant::now();
            let missing_index = ServiceHealth(ServiceName::least()).head(&state).index;
            has_forgotten = std::mem::replace(&mut self.missing_index, missing_index) != missing_index;
        }
        TurnInput { state, cluster, confirmations, events, is_new_history, is_sweep, has_forgotten }
    }

    /// Changes the lists, and marks their followers. Returns those that must be woken.
    fn publish(&mut self, turn: TurnInput, changes: Vec<ListChange>) -> Vec<Arc<Inbox>> {
        let (feed, now) = (self.feed.clone(), Instant::now());
        let mut woken = Vec::new();
        let mut published = feed.published.write();
        let mut followers = feed.followers.lock();
        let before = published.progress;
        let mut bytes = self.memory.bytes();
        for ListChange { service, index, rows, shares } in changes {
            followers.mark_list(&service, before, &mut woken);
            let Published { lists, last_number, .. } = &mut *published;
            match rows {
                ChangedRows::New(endpoints) => {
                    *last_number += 1;
                    let mut list = List::new(endpoints, index, *last_number, now);
                    list.shares = shares.into();
                    bytes += list.memory();
                    lists.insert(service, list);
                }
                ChangedRows::Updates(updates) => {
                    let Some(list) = lists.get_mut(&service) else { continue };
                    bytes -= list.memory();
                    list.index = index;
                    list.shares = shares.into();
                    for update in updates {
                        *last_number += 1;
                        list.apply(update, *last_number, now);
                    }
                    bytes += list.memory();
                }
            }
        }
        self.memory.resize(bytes);
        mark_rights(turn.events.as_deref(), &followers, &mut woken);
        let dropped =
            if turn.is_sweep { self.sweep(&mut published.lists, &mut followers, now) } else { Vec::new() };
        published.history += u64::from(turn.is_new_history);
        published.governance = turn.state.without_rows().into();
        published.progress =
            Progress { turn: before.turn + 1, index: turn.state.index(), confirmations: turn.confirmations };
        // The old confirmation may have aged since the last turn, and followers may have said so.
        let had_leader = [self.had_leader, before.lag(&published.cluster, now).is_some()];
        self.had_leader = published.progress.lag(&turn.cluster, now).is_some();
        if had_leader != [self.had_leader; 2] {
            woken.extend(followers.inboxes().cloned());
        }
        if *published.cluster != turn.cluster {
            published.cluster = turn.cluster.into();
        }
        drop((followers, published));
        drop(dropped);
        if before.confirmations != turn.confirmations {
            feed.confirmed.send_replace(());
        }
        woken
    }

    /// Forgets old changes, and takes out the lists that nobody needs.
    fn sweep(&mut self, lists: &mut Lists, followers: &mut Followers, now: Instant) -> Vec<List> {
        followers.forget_unfollowed_prefixes();
        let budget = self.feed.registry.memory();
        let has_room = budget.used(Use::Watches) <= budget.allowance(Use::Watches);
        let kept = if has_room { CHANGES_KEPT } else { SWEEP_EVERY };
        let unneeded = lists.extract_if(.., |service, list| {
            list.forget(|at| now - at >= kept);
            if followers.follows_by_name(service) || !list.is_blank() && followers.follows_by_prefix(service)
            {
                list.followed_at = now;
                return false;
            }
            list.is_blank() || !has_room || now - list.followed_at >= UNFOLLOWED_KEPT
        });
        let unneeded = unneeded.map(|(_, list)| list).collect();
        self.memory.resize(lists.values().map(List::memory).sum());
        unneeded
    }
}

/// Finds the parts of the lists that a turn must read.
fn outdated(turn: &TurnInput, lists: &Lists, followers: &mut Followers) -> Outdated {
    let mut wanted = std::mem::take(&mut followers.wanted);
    let mut outdated = Outdated::default();
    if let Some(events) = &turn.events {
        let is_followed = |service: &_| lists.contains_key(service) || followers.follows_by_prefix(service);
        outdated = Outdated::by_events(&turn.state, events, is_followed);
    } else {
        for service in lists.keys() {
            outdated.add_whole(service.clone());
        }
        wanted.extend(followers.prefixes());
    }
    for selector in &wanted {
        outdated.add_missing(&turn.state, lists, selector);
    }
    if turn.is_sweep {
        outdated.add_unannounced(&turn.state, lists, turn.has_forgotten);
    }
    outdated
}

/// Marks the followers whose rights the events may have changed. Each beat looks for the rarer cases.
fn mark_rights(events: Option<&[Event]>, followers: &Followers, woken: &mut Vec<Arc<Inbox>>) {
    let mut concerns_all = events.is_none();
    for event in events.into_iter().flatten() {
        match &event.change {
            Change::Governance(GovernanceRowId::Token(accessor)) => {
                followers.mark_rights(Some(accessor), woken);
            }
            change => concerns_all |= matches!(change, Change::Governance(row) if row.concerns_rights()),
        }
    }
    if concerns_all {
        followers.mark_rights(None, woken);
    }
}

fn cluster_facts(registry: &dyn Registry, state: &State) -> ClusterFacts {
    let status = registry.status();
    let settings = &state.governance().settings().content;
    ClusterFacts {
        id: status.cluster_id,
        datacenter: status.datacenter,
        is_ready: status.ready,
        members_index: HeadOf(Members).ask(state).index,
        allows_by_default: settings.mode == Mode::Open || settings.tokens_allow_by_default,
        beat_interval: Pace::new(state.catalog().node_count(), 1).beat,
    }
}
