//! Responses that equal requests share.
//!
//! If a thousand clients wait for one service, a change wakes all of them, and each gets the same bytes. The
//! bytes are created once: the first request builds and encodes the response, and the others wait for it and
//! send the same copy. Two requests are equal if they have the same [`ResponseKey`]. A response is valid as
//! long as the index of its query doesn't change.
//!
//! A list that is too long to be kept isn't shared: each request encodes it while its client reads.
//!
//! A long response is created on a separate thread, so that short requests, and above all writes, don't wait
//! for it. There are few such threads, and clients take turns at them. Each client that waits for a shared
//! response asks for a turn, and the first to get one makes it: a watcher doesn't wait for the backlog of a
//! flooder that has asked for the same.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use spine_core::{Answer, Index, Interest, Query};
use spine_registry::{
    access::RightsId,
    compiling::{WorkQueue, run_in_turn},
    fair::{Client, Turn},
    memory::{Budget, HeldState, Reservation, Use},
    read::Read,
    registry::{Consistency, Error, Registry},
    view::View,
    workers::Effort,
};
use tokio::{
    sync::{Mutex as AsyncMutex, SetOnce, watch},
    time::Instant,
};

use super::{
    call::{Call, HandlerResult},
    coordinate::near::Origin,
    error::Failure,
    filter::RequestFilter,
    reply::{Reply, accepts_gzip},
    wire::Encoding,
};
use crate::limits;

/// Key of a shared response: everything in the request that determines its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ResponseKey {
    path: String,
    params: Vec<(String, String)>,
    encoding: Encoding,
    packed: bool,
    /// Node at which the list begins.
    near: Option<Origin>,
    /// Rights that restrict the content. `None` if nothing does.
    rights: Option<RightsId>,
}

/// Time after which the young generation becomes the old one, although it isn't full. Otherwise responses that
/// nobody asks for again would pile up for hours. Most blocking queries ask again within this time.
const GENERATION_AGE: Duration = limits::WAIT_DEFAULT;

/// Shared responses take at most one in this many parts of a server's memory.
const MEMORY_PARTS: u64 = 32;

/// Parameters that don't affect the content. The token does only through its rights.
const READ_PARAMETERS: [&str; 7] = ["index", "wait", "token", "stale", "consistent", "max_stale", "cached"];

impl ResponseKey {
    fn of(call: &Call, near: Option<Origin>) -> Self {
        let params = call.params.iter().filter(|(name, _)| !READ_PARAMETERS.contains(name));
        Self {
            path: call.path.clone(),
            params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            encoding: call.encoding,
            packed: accepts_gzip(&call.headers),
            near,
            rights: None,
        }
    }

    /// Key for the sender's rights in one view. They may differ from those in an earlier one.
    fn with_rights(&self, rights: Option<RightsId>) -> Cow<'_, Self> {
        if rights.is_none() {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self { rights, ..self.clone() })
    }

    fn bytes(&self) -> usize {
        let params = self.params.iter().map(|(name, value)| name.len() + value.len());
        self.path.len() + params.sum::<usize>()
    }
}

/// Result of a query at one index. The response is created when it is first needed. Index and interest don't
/// include the rights, which change at different times for those who share it.
#[derive(Debug)]
struct SharedResponse {
    index: Index,
    interest: Interest,
    /// Newest index at which this result is known to be valid.
    holds_at: AtomicU64,
    /// [`View::outputs_changed`] of the view in which the result was first seen.
    outputs: u64,
    reply: SetOnce<Reply>,
    /// True while a request makes the response. A mutex would hand itself to a waiter that has no turn yet.
    is_claimed: watch::Sender<bool>,
    /// A lock for each client that waits for the response. Only its holder asks for a turn, because a client may
    /// have thousands of watchers.
    askers: Mutex<HashMap<Client, Weak<AsyncMutex<()>>>>,
    /// Greatest limit in bytes within which a request has failed to make the body whole.
    longer_than: AtomicUsize,
}

impl SharedResponse {
    /// Returns true if it has these check outputs. `None` accepts any.
    fn has(&self, outputs: Option<u64>) -> bool {
        outputs.is_none_or(|outputs| self.outputs == outputs)
    }

    fn holds_in(&self, view: &View) -> bool {
        // The response may be created from this view, which therefore must not be older.
        if view.index() < self.index {
            return false;
        }
        let known = self.holds_at.load(Ordering::Relaxed);
        let holds = known >= view.index().0 || view.is_quiet(&self.interest, Index(known));
        if holds {
            self.holds_at.fetch_max(view.index().0, Ordering::Relaxed);
        }
        holds
    }

    /// Lock that a request of this client holds while it asks for a turn.
    fn asker(&self, client: &Client) -> Arc<AsyncMutex<()>> {
        let mut askers = self.askers.lock();
        if let Some(known) = askers.get(client).and_then(Weak::upgrade) {
            return known;
        }
        if askers.len() == askers.capacity() {
            askers.retain(|_, asker| asker.strong_count() > 0);
        }
        let asker = Arc::default();
        askers.insert(client.clone(), Arc::downgrade(&asker));
        asker
    }

    /// Waits until nobody else makes this response, and for a turn if there is a queue. A request that a change
    /// has woken is never refused: one change may wake all of them at once.
    async fn claim(
        &self,
        queue: Option<&WorkQueue>,
        client: &Client,
        was_woken: bool,
    ) -> Result<(Option<Turn>, RightToMake<'_>), Error> {
        loop {
            let turn = match queue {
                Some(queue) if was_woken => Some(queue.turn(client).await),
                Some(queue) => Some(queue.try_turn(client).await?),
                None => None,
            };
            if self.is_claimed.send_if_modified(|is_claimed| !std::mem::replace(is_claimed, true)) {
                return Ok((turn, RightToMake(self)));
            }
            drop(turn);
            let _ = self.is_claimed.subscribe().wait_for(|is_claimed| !is_claimed).await;
        }
    }

    /// Answer to the query without its value.
    fn head(&self) -> Answer<()> {
        Answer { value: (), index: self.index, interest: self.interest.clone(), is_restricted: false }
    }
}

/// Right to make a shared response.
struct RightToMake<'a>(&'a SharedResponse);

impl Drop for RightToMake<'_> {
    fn drop(&mut self) {
        self.0.is_claimed.send_replace(false);
    }
}

/// Recent responses.
#[derive(Debug)]
pub(super) struct SharedResponses {
    recent: Mutex<RecentResponses>,
}

/// Responses in two generations. When the young generation is full or has reached its age, it replaces the
/// old one, which drops the responses that were not used since.
#[derive(Debug)]
struct RecentResponses {
    young: HashMap<ResponseKey, Arc<SharedResponse>>,
    old: HashMap<ResponseKey, Arc<SharedResponse>>,
    /// Size of the young generation in bytes: keys and responses.
    bytes: usize,
    /// Time at which the young generation got its first response.
    began: Option<Instant>,
    /// Size of the old generation in bytes.
    old_bytes: usize,
    memory: Budget,
    counted: Reservation,
}

impl SharedResponses {
    pub(super) fn new(registry: &dyn Registry) -> Self {
        Self { recent: Mutex::new(RecentResponses::new(registry.memory())) }
    }

    /// Returns the result of a query in this view, and its head for the view's sender. Changes of check
    /// outputs don't change the index immediately. So a request that doesn't block sets `newest` to get the
    /// latest outputs, and a blocking one accepts older ones.
    fn find<Q: Query>(
        &self,
        key: &ResponseKey,
        query: &Q,
        view: &View,
        newest: bool,
    ) -> Result<(Arc<SharedResponse>, Answer<()>), Error> {
        let reader = view.reader(query)?;
        let key = &*key.with_rights(reader.rights(query));
        let outputs = newest.then(|| view.outputs_changed());
        let known = self.recent.lock().get(key);
        if let Some(known) = known.filter(|known| known.has(outputs) && known.holds_in(view)) {
            let head = reader.own_head(query, known.head())?;
            return Ok((known, head));
        }
        let head = reader.common_head(query)?;
        let found = SharedResponse {
            index: head.index,
            interest: head.interest,
            holds_at: AtomicU64::new(view.index().0),
            outputs: view.outputs_changed(),
            reply: SetOnce::new(),
            is_claimed: watch::Sender::default(),
            askers: Mutex::default(),
            longer_than: AtomicUsize::new(0),
        };
        let shared = self.recent.lock().put(key, found, outputs);
        let head = reader.own_head(query, shared.head())?;
        Ok((shared, head))
    }
}

impl RecentResponses {
    fn new(memory: &Budget) -> Self {
        Self {
            young: HashMap::new(),
            old: HashMap::new(),
            bytes: 0,
            began: None,
            old_bytes: 0,
            memory: memory.clone(),
            counted: memory.count(Use::Caches, 0),
        }
    }

    fn get(&mut self, key: &ResponseKey) -> Option<Arc<SharedResponse>> {
        if let Some(shared) = self.young.get(key) {
            return Some(shared.clone());
        }
        let (key, shared) = self.old.remove_entry(key)?;
        self.insert(key, shared.clone());
        Some(shared)
    }

    /// Stores a result. If another request that was woken by the same change has stored an equal one, that
    /// one is kept.
    fn put(&mut self, key: &ResponseKey, found: SharedResponse, outputs: Option<u64>) -> Arc<SharedResponse> {
        if let Some(known) = self.young.get(key).or_else(|| self.old.get(key))
            && known.index == found.index
            && known.interest == found.interest
            && known.has(outputs)
        {
            let holds_at = found.holds_at.into_inner();
            known.holds_at.fetch_max(holds_at, Ordering::Relaxed);
            return known.clone();
        }
        let shared = Arc::new(found);
        self.insert(key.clone(), shared.clone());
        shared
    }

    fn insert(&mut self, key: ResponseKey, shared: Arc<SharedResponse>) {
        let bytes = key.bytes() + shared.reply.get().map_or(0, Reply::len);
        self.young.insert(key, shared);
        self.grow(bytes);
    }

    /// Counts bytes that were added to the young generation, and starts a new generation when it is due.
    fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        let part = usize::try_from(self.memory.limit().0 / MEMORY_PARTS).unwrap_or(usize::MAX);
        let is_full = self.bytes > limits::SHARED_BYTES_MAX.min(part) / 2
            || self.young.len() >= limits::SHARED_ANSWERS_MAX / 2;
        if is_full || self.began.get_or_insert_with(Instant::now).elapsed() >= GENERATION_AGE {
            (self.old, self.old_bytes) = (std::mem::take(&mut self.young), std::mem::take(&mut self.bytes));
            self.began = None;
        }
        if self.old_bytes > part {
            // The requests that wait for such a long response have it already.
            (self.old, self.old_bytes) = (HashMap::new(), 0);
        }
        self.counted.resize((self.bytes + self.old_bytes) as u64);
    }
}

impl Call {
    /// Responds with the result of a query, which `encode` encodes, according to the options of the request.
    /// Equal requests share the response.
    pub(crate) async fn respond<Q: Query + 'static>(
        self,
        query: Q,
        encode: impl FnOnce(&Self, Q::Value) -> Reply + Send + 'static,
    ) -> HandlerResult {
        let local = self.context(Consistency::Stale);
        let is_large = || {
            self.params.has_costly_filter()
                || self.addressed(self.registry().newest_view(&local)).is_large(&query)
        };
        if !self.params.has("index") && !is_large() {
            // A short response to a request that doesn't block: creating it is as fast as finding a shared
            // one.
            let found = self.query(&query).await?;
            return Ok(encode(&self, found.value).with_all(found.headers));
        }
        self.respond_near(None, query, encode).await
    }

    /// Does the same with a list that begins close to a node. `encode` must sort it. These lists are always
    /// shared: even a few instances are kilobytes of JSON.
    pub(crate) async fn respond_near<Q: Query + 'static>(
        self,
        near: Option<Origin>,
        query: Q,
        encode: impl FnOnce(&Self, Q::Value) -> Reply + Send + 'static,
    ) -> HandlerResult {
        let newest = !self.params.has("index");
        let dialect = self.dialect.clone();
        let key = ResponseKey::of(&self, near);
        let answers = &dialect.answers;
        let find = |view: &View| answers.find(&key, &query, view, newest);
        let first_index = OnceLock::new();
        let head = |view: &View| {
            let (_, head) = find(view)?;
            first_index.get_or_init(|| head.index);
            Ok(head)
        };
        let requested = self.requested_view(&head).await?;
        let (shared, head) = find(&requested.view)?;
        let was_woken = first_index.get().is_some_and(|first| *first < head.index);
        let headers = requested.headers(head.index, &self.registry().status());
        if let Some(reply) = shared.reply.get() {
            return Ok(reply.clone().with_all(headers));
        }
        let (call, view) = (self, requested.view);
        // Many watchers wait for the same change, and each of them would encode the list again.
        let whole_bytes_max = if newest { limits::WHOLE_LIST_BYTES_MAX } else { usize::MAX };
        let held = view.is_large(&query).then(|| view.hold(dialect.registry.memory()));
        let own = OwnResponse { call, client: view.client(), view, held, query, encode, was_woken };
        let reply = tokio::select! {
            biased;
            reply = shared.reply.wait() => reply.clone(),
            reply = own.share(&shared, whole_bytes_max) => reply?,
        };
        Ok(reply.with_all(headers))
    }
}

/// Everything from which a request makes its response, if it finds none to share.
struct OwnResponse<Q, E> {
    call: Call,
    client: Client,
    view: View,
    /// Set for a large response, which may wait long for its turn.
    held: Option<HeldState>,
    query: Q,
    encode: E,
    was_woken: bool,
}

impl<Q: Query + 'static, E: FnOnce(&Call, Q::Value) -> Reply + Send + 'static> OwnResponse<Q, E> {
    /// Makes the response, on another thread if that takes long, unless another request is faster. An error leaves
    /// it to the next request. So does a stream, which only this one can get.
    async fn share(self, shared: &SharedResponse, whole_bytes_max: usize) -> Result<Reply, Error> {
        let dialect = self.call.dialect.clone();
        let workers = dialect.registry.workers();
        let client = self.client.clone();
        let is_large = self.held.is_some();
        let filter = self.call.params.filter.as_deref();
        let queue = filter.and_then(|filter| workers.filters.queue(filter, is_large));
        let asker = shared.asker(&client);
        let _asking = asker.lock().await;
        // Lists of services must not wait behind a tree of keys, whose size its client chooses.
        let is_tree = self.call.params.has("recurse") || self.call.params.has("keys");
        let effort = if is_tree { Effort::Costly } else { Effort::Brief };
        let queue = queue.or(is_large.then(|| workers.queue(effort)));
        let (turn, _claim) = shared.claim(queue, &client, self.was_woken).await?;
        if let Some(reply) = shared.reply.get() {
            return Ok(reply.clone());
        }
        let may_fit = shared.longer_than.load(Ordering::Relaxed) < whole_bytes_max;
        let make = move || self.make_now(if may_fit { whole_bytes_max } else { 0 });
        let reply = match turn {
            Some(turn) => run_in_turn(turn, make).await?,
            None => make()?,
        };
        if reply.is_stream() {
            shared.longer_than.fetch_max(whole_bytes_max, Ordering::Relaxed);
        } else if shared.reply.set(reply.clone()).is_ok() {
            dialect.answers.recent.lock().grow(reply.len());
            *shared.askers.lock() = HashMap::new();
        }
        Ok(reply)
    }

    fn make_now(self, whole_bytes_max: usize) -> Result<Reply, Error> {
        let Self { call, client, view, held, query, encode, .. } = self;
        held.as_ref().map_or(Ok(()), HeldState::check)?;
        let answer = view.ask(&query)?;
        let restriction = call.restriction(answer.is_restricted);
        let reply = encode(&call, answer.value);
        if let Some(Err(error)) = call.params.filter.as_deref().map(RequestFilter::check_completed) {
            return Ok(Failure::bad_request(error.to_string()).reply());
        }
        let hold = |memory: &Budget| held.unwrap_or_else(|| view.hold(memory));
        Ok(reply
            .encoded(&call.dialect, &client, accepts_gzip(&call.headers), whole_bytes_max, hold)?
            .with_all(restriction))
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, Dialect, GetKey, Guard, NodeName, Put, Repeat, Topic};
    use spine_registry::{Context, local::Local};

    use super::*;

    fn key(number: usize) -> ResponseKey {
        ResponseKey {
            path: number.to_string(),
            params: Vec::new(),
            encoding: Encoding::Base64,
            packed: false,
            near: None,
            rights: None,
        }
    }

    /// Result with this index that was stored in a state with index `holds_at`.
    fn found(index: u64, holds_at: u64, outputs: u64) -> SharedResponse {
        SharedResponse {
            index: Index(index),
            interest: vec![Topic::Nodes],
            holds_at: AtomicU64::new(holds_at),
            outputs,
            reply: SetOnce::new(),
            is_claimed: watch::Sender::default(),
            askers: Mutex::default(),
            longer_than: AtomicUsize::new(0),
        }
    }

    #[tokio::test]
    async fn a_claim_that_ends_without_a_response_passes_to_each_waiting_client() {
        let shared = found(1, 1, 0);
        let queue = WorkQueue::new("requests", 1);
        let (turn, first) = shared.claim(Some(&queue), &Client::Local, false).await.expect("a turn");
        drop(turn);
        let claim = async |address: u8| {
            let client = Client::Address([10, 0, 0, address].into());
            shared.claim(Some(&queue), &client, false).await.is_ok()
        };
        let all = async { tokio::join!(biased; claim(1), claim(2), async { drop(first) }) };
        assert_eq!(tokio::time::timeout(Duration::from_mins(1), all).await, Ok((true, true, ())));
    }

    #[test]
    fn requests_woken_by_the_same_change_share_a_response() {
        let mut recent = RecentResponses::new(&Budget::unlimited());
        let first = recent.put(&key(1), found(5, 5, 0), None);
        let again = recent.put(&key(1), found(5, 7, 1), None);
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(first.holds_at.load(Ordering::Relaxed), 7);
        let with_outputs = recent.put(&key(1), found(5, 7, 1), Some(1));
        assert!(!Arc::ptr_eq(&first, &with_outputs));
        let newer = recent.put(&key(1), found(8, 8, 1), None);
        assert!(!Arc::ptr_eq(&first, &newer));
        assert!(Arc::ptr_eq(&newer, &recent.get(&key(1)).expect("noted")));
    }

    #[tokio::test]
    async fn an_older_view_never_creates_the_response_for_a_newer_index() {
        let local = Local::new(NodeName::parse("n1").expect("a name"));
        let cx = Context::new(Dialect::Internal);
        let view_after_put = async || {
            let put = Put {
                key: "k".into(),
                value: "v".into(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            };
            local.propose(&cx, Command::Put(put)).await.expect("a leader");
            local.newest_view(&cx)
        };
        let (older, newer) = (view_after_put().await, view_after_put().await);
        let answers = SharedResponses::new(&local);
        for view in [&newer, &older, &newer] {
            let found = answers.find(&key(1), &GetKey("k".into()), view, true);
            assert_eq!(found.expect("no rights are needed").1.index, view.index());
        }
    }

    #[test]
    fn the_number_of_shared_responses_is_limited() {
        let mut recent = RecentResponses::new(&Budget::unlimited());
        for number in 0..3 * limits::SHARED_ANSWERS_MAX {
            recent.put(&key(number), found(1, 1, 0), None);
            recent.get(&key(0)).expect("asked for again and again");
            assert!(recent.young.len() + recent.old.len() <= limits::SHARED_ANSWERS_MAX);
        }
        assert!(recent.get(&key(1)).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn responses_that_nobody_asks_for_again_do_not_pile_up() {
        let mut recent = RecentResponses::new(&Budget::unlimited());
        for number in 0..100 {
            recent.put(&key(number), found(1, 1, 0), None);
            recent.get(&key(0)).expect("asked for again and again");
            tokio::time::advance(GENERATION_AGE / 5).await;
            assert!(recent.young.len() + recent.old.len() <= 14);
        }
    }

    #[test]
    fn the_size_of_shared_responses_is_limited() {
        let mut recent = RecentResponses::new(&Budget::unlimited());
        recent.put(&key(1), found(1, 1, 0), None);
        recent.grow(limits::SHARED_BYTES_MAX / 2 - key(1).bytes());
        assert!(recent.young.contains_key(&key(1)));
        recent.grow(1);
        assert!(recent.old.contains_key(&key(1)));
        recent.grow(limits::SHARED_BYTES_MAX);
        assert!(recent.get(&key(1)).is_none());
    }
}
