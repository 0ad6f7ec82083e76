//! Finds out which servers answer, and learns the members from them.
//!
//! A blocking query may be silent for minutes, so it doesn't show that its server hangs. Each server that is
//! in use sends beats over its multiplexed connection: those of its [feed](super::feed), or else [plain
//! ones](super::beats). Without such a connection, it gets a
//! request at every tick. Another server is asked when it becomes the best one. Those that have failed are
//! asked now and then, so that a host returns to the server that it prefers. Ready servers that aren't in use
//! keep no connection. The timeouts [grow](super::patience) while the servers are slow. After the loss of the
//! server in use, no other is asked until this host's [turn](super::spread). If that server still has its connection,
//! it may return meanwhile, by a late beat or an answer: a slow one, or one in an election, keeps its hosts.

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    convert::Infallible,
    future::pending,
    mem,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::body::Body;
use futures::{
    FutureExt,
    future::{Fuse, FusedFuture, join_all},
};
use http::{HeaderValue, Method};
use hyper::client::conn::http2::SendRequest;
use spine_consul::host::{BEAT_INTERVAL, FEED, ServerEntry, ServerNews, path};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    Health, Lane, QUICK_FAILURE, Remembered, Server, ServerRequest, Servers,
    beats::{Beats, Closed},
    feed::Feed,
    patience::{BEAT_DELAY_MAX, fair_timeout},
};
use crate::disk;

/// Interval of the requests. With [`PING_TIME`], a silent server is noticed within 3 s.
const TICK: Duration = Duration::from_millis(1_250);
const PING_TIME: Duration = Duration::from_millis(1_500);
/// Shortest interval, however many requests fail.
const TICK_MIN: Duration = Duration::from_millis(200);
/// Interval of the requests in a large fleet, while no server is ready.
const OUTAGE_TICK: Duration = Duration::from_secs(4);
/// Interval in which a host of a large fleet asks for the spread of reconnects, which the feed doesn't carry.
const PACE_INTERVAL: Duration = Duration::from_mins(3);
/// Interval in which servers that have failed are asked.
const FAILED_INTERVAL: Duration = Duration::from_secs(30);
/// Interval in which the server that has failed last is asked, until it is this host's turn to leave it.
const RETURN_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a server whose feed runs has failed to list the members.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Tasks that read the beats of servers. They end when this is dropped.
#[derive(Default)]
struct BeatReaders {
    tasks: JoinSet<()>,
    by_server: Vec<(Arc<Server>, AbortHandle)>,
}

impl BeatReaders {
    fn reads(&self, server: &Arc<Server>) -> bool {
        self.by_server.iter().any(|(read, task)| Arc::ptr_eq(read, server) && !task.is_finished())
    }

    /// True if a silent server needn't be asked: its next beat will say that it is back.
    fn awaits_beat(&self, server: &Arc<Server>) -> bool {
        server.owes_beat.load(Relaxed) && self.reads(server)
    }

    /// Reads the beats of those of these servers that have a multiplexed connection. Of the others, only a silent one
    /// keeps its reader, until it is left.
    fn set(&mut self, servers: &Arc<Servers>, wanted: &[Arc<Server>]) {
        while self.tasks.try_join_next().is_some() {}
        let is_over = |(server, task): &mut (_, AbortHandle)| {
            let is_wanted = wanted.iter().any(|it| Arc::ptr_eq(it, server));
            task.is_finished() || !(is_wanted || servers.has_health(server, Health::Silent))
        };
        self.by_server.extract_if(.., is_over).for_each(|(_, task)| task.abort());
        for server in wanted {
            if !self.reads(server)
                && let Some(connection) = server.multiplexed.current()
            {
                let task = self.tasks.spawn(servers.clone().read_beats(server.clone(), connection));
                self.by_server.push((server.clone(), task));
            }
        }
    }
}

impl Servers {
    /// Watches the servers, until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut reasons = HashMap::new();
        let mut readers = BeatReaders::default();
        let mut ask_failed_at = Instant::now();
        let mut last_best: Option<Arc<Server>> = None;
        // A request that has asked for a round may connect to another server only after it.
        let mut was_quiet = false;
        loop {
            self.await_turn_or_return(last_best.as_ref().filter(|last| !readers.awaits_beat(last))).await;
            let began = Instant::now();
            let best = self.best();
            // After a timeout the others may be cut off too, and clients can't wait for each in turn. But
            // servers that are slow must be spared the handshakes.
            let has_timed_out = last_best.as_ref().is_some_and(|it| *it.unanswered.lock() > QUICK_FAILURE);
            let asks_all =
                self.best_health() != Health::Ready || (has_timed_out && !self.dialer.is_backing_off());
            let asks_failed = began >= ask_failed_at;
            if asks_all || asks_failed {
                ask_failed_at = began + FAILED_INTERVAL;
            }
            let asked = self.list.lock().clone().into_iter().filter(|known| match known.health {
                Health::Ready if readers.reads(&known.server) => {
                    known.server.is_doubted.swap(false, Relaxed) || known.server.has_rare_beats.load(Relaxed)
                }
                Health::Silent if readers.awaits_beat(&known.server) => false,
                Health::Untried => true,
                Health::NotReady | Health::Silent if asks_failed => true,
                Health::Ready | Health::NotReady | Health::Silent => {
                    asks_all || is_in_use(&known.server, best.as_ref())
                }
            });
            // Each result takes effect at once, so a silent server doesn't delay the news of another.
            let results =
                join_all(asked.map(async |known| (self.ask(&known.server).await, known.server))).await;
            last_best = if asks_all { self.best() } else { best };
            self.record(results, &mut reasons).await;
            self.review_connections();
            let used = self.release_unused();
            readers.set(&self, &used);
            if !is_same(self.best().as_ref(), last_best.as_ref()) {
                continue;
            }
            // Without a ready server, each host asks all of them in each round.
            let is_crowded = self.is_large_fleet() && self.best_health() != Health::Ready;
            sleep_until(began + if is_crowded { OUTAGE_TICK } else { TICK_MIN }).await;
            let has_only_beats =
                matches!(&used[..], [only] if readers.reads(only) && !only.has_rare_beats.load(Relaxed));
            let next_round = async {
                if has_only_beats && was_quiet {
                    let _ = timeout_at(ask_failed_at, readers.tasks.join_next()).await;
                }
                sleep_until(began + TICK).await;
            };
            was_quiet = tokio::select! {
                () = next_round => true,
                () = self.recheck.notified() => false,
            };
        }
    }

    /// Waits until this host may leave a server that has failed, or that server is ready again.
    async fn await_turn_or_return(&self, last: Option<&Arc<Server>>) {
        let is_failed = |server: &&Arc<Server>| !self.has_health(server, Health::Ready);
        let Some(last) = last.filter(is_failed).filter(|_| self.is_large_fleet()) else {
            return self.spread.wait().await;
        };
        let returned = async {
            while last.multiplexed.current().is_some() {
                let began = Instant::now();
                // No short timeout is needed: this is cancelled when the pause ends.
                if self.ask_within(last, self.dialer.lease).await.is_ok() {
                    return self.spread.end();
                }
                sleep_until(began + RETURN_INTERVAL).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = self.spread.wait() => {}
            () = returned => {}
        }
        if self.has_health(last, Health::NotReady) && self.best_health() == Health::Ready {
            last.abandon();
        }
    }

    fn best(&self) -> Option<Arc<Server>> {
        self.list.lock().iter().min_by_key(|known| known.rank()).map(|known| known.server.clone())
    }

    /// Closes the connections to the servers that are ready and not in use. Returns those in use.
    fn release_unused(&self) -> Vec<Arc<Server>> {
        let best = self.best();
        let list = self.list.lock();
        let ready =
            list.iter().filter(|known| known.health == Health::Ready).map(|known| known.server.clone());
        let (used, unused): (Vec<_>, Vec<_>) = ready.partition(|server| is_in_use(server, best.as_ref()));
        for server in unused {
            server.release();
        }
        used
    }

    /// Logs the results that differ from the last ones, and learns the members. `reasons` has the last
    /// failure of each server.
    async fn record(&self, results: Vec<(Finding, Arc<Server>)>, reasons: &mut HashMap<String, String>) {
        let mut members = self.announced.lock().take();
        for (result, server) in results {
            let key = server.address.to_string();
            match result {
                Ok(list) => {
                    members = list.or(members);
                    if reasons.remove(&key).is_some() {
                        tracing::info!(server = key, "a server answers again");
                    }
                }
                Err(reason) if reasons.get(&key) == Some(&reason) => {}
                Err(reason) => {
                    tracing::warn!(reason, "a server can't be used");
                    reasons.insert(key, reason);
                }
            }
        }
        if let Some(members) = members {
            self.learn(members).await;
        }
        reasons.retain(|key, _| self.addresses().iter().any(|address| address.to_string() == *key));
    }

    /// Reads the beats of a server until it ends them, or is left.
    async fn read_beats(self: Arc<Self>, server: Arc<Server>, connection: SendRequest<Body>) {
        let mut lines = 0_u64;
        let read = async {
            if server.has_feed.load(Relaxed)
                && let Some(feed) = Feed::open(&self, &server, connection.clone()).await?
            {
                return Box::pin(self.read_feed(&server, feed, &mut lines)).await;
            }
            let mut beats = Beats::open(&self, &server, connection).await?;
            let (began, mut newest) = (Instant::now(), None);
            // A server that has refused the feed may have room for it later.
            while !server.has_feed.load(Relaxed) || began.elapsed() < FAILED_INTERVAL {
                newest = beats.next(&self, &server).await?.or(newest);
                if newest.as_ref().is_none_or(|news| news.list.is_ready) {
                    self.record_message(&server);
                }
                lines += 1;
                self.take_news(newest.as_ref());
                if self.is_best(&server) {
                    self.copies.table().give_up(Instant::now());
                }
            }
            Err(Closed)
        };
        tokio::select! {
            biased;
            () = server.was_left.notified() => return,
            Err(Closed) = read => {}
        }
        // A server that refuses the stream, or has no room for it after its first line, is asked at every tick
        // and not more often.
        if lines > 1 {
            self.recheck.notify_one();
        }
    }

    /// Waits for the next message of a server's stream, and calls the server silent whenever that takes so long. The
    /// stream stays open: a slow server would have to open it again.
    pub(super) async fn await_message<T>(
        &self,
        server: &Arc<Server>,
        within: Duration,
        message: impl Future<Output = T>,
    ) -> T {
        let mut message = pin!(message);
        loop {
            if let Some(message) = fair_timeout(within, &mut message).await {
                return message;
            }
            server.owes_beat.store(true, Relaxed);
            self.call_silent(server, self.dialer.allowed(BEAT_DELAY_MAX));
            self.recheck.notify_one();
        }
    }

    /// Records a message on the stream of a ready server. It ends a silence for which the stream was the reason. After
    /// an unanswered request it proves nothing: the network may work in one direction only.
    pub(super) fn record_message(&self, server: &Arc<Server>) {
        *server.heard_at.lock() = Instant::now();
        if server.owes_beat.swap(false, Relaxed) && self.has_health(server, Health::Silent) {
            self.end_silence(server);
            self.record_busy();
            self.set_health(server, Health::Ready);
            self.spread.end();
            self.recheck.notify_one();
        }
    }

    fn end_silence(&self, server: &Server) {
        *server.silent_since.lock() = None;
        server.owes_beat.store(false, Relaxed);
        server.multiplexed.end_backoff();
        // A server that answers after a timeout was only slow.
        self.dialer.record_delay(mem::take(&mut *server.unanswered.lock()));
    }

    /// Reads the feed of a server, and counts its beats.
    async fn read_feed(
        &self,
        server: &Arc<Server>,
        mut feed: Feed,
        beats: &mut u64,
    ) -> Result<Infallible, Closed> {
        let (mut newest, mut known, opened_at) = (None, None::<(u64, u32, Option<u64>)>, Instant::now());
        // The lists of services must not wait for that of the servers.
        let (mut fetching, mut fetch_at) = (pin!(Fuse::terminated()), Instant::now());
        loop {
            let beat = {
                let mut next = pin!(feed.next(server));
                loop {
                    tokio::select! {
                        beat = &mut next => break beat?,
                        (news, version) = &mut fetching => match news {
                            Some(news) => {
                                (newest, known) = (Some(news), Some(version));
                                self.take_news(newest.as_ref());
                            }
                            None => fetch_at = Instant::now() + FETCH_RETRY_DELAY,
                        },
                    }
                }
            };
            *beats += 1;
            let is_rare = feed.interval() > self.dialer.beat_max();
            if server.has_rare_beats.swap(is_rare, Relaxed) != is_rare {
                self.recheck.notify_one();
            }
            // The spread of reconnects changes with the interval, and in a large fleet also without it.
            let is_large = feed.interval() > BEAT_INTERVAL;
            let period = is_large.then(|| opened_at.elapsed().as_secs() / PACE_INTERVAL.as_secs());
            let version = (beat.members_index, beat.interval_ms, period);
            // A list of other members than the beat's must not replace a newer one.
            if known.is_some_and(|(members_index, ..)| members_index == beat.members_index) {
                self.take_news(newest.as_ref());
            }
            if known != Some(version) && fetching.is_terminated() && Instant::now() >= fetch_at {
                fetching.set(self.fetch_news(server).map(move |news| (news, version)).fuse());
            }
        }
    }

    async fn fetch_news(&self, server: &Server) -> Option<ServerNews> {
        let request = ServerRequest::own(Method::GET, path::SERVERS, "");
        serde_json::from_slice(&server.ask(&self.dialer, &request, &self.for_agent).await.ok()?.body).ok()
    }

    /// Uses the newest list of a server that has sent a beat. An unchanged one counts too: another server may have
    /// named outdated members meanwhile.
    fn take_news(&self, news: Option<&ServerNews>) {
        let Some(news) = news.filter(|news| news.list.is_ready) else { return };
        self.spread.announce(news.pace().spread);
        if news.list.servers != *self.members.borrow() {
            // The file is written by the watchdog alone, and a slow disk must not hide a silence.
            *self.announced.lock() = Some(news.list.servers.clone());
            self.recheck.notify_one();
        }
    }

    pub(super) fn is_best(&self, server: &Arc<Server>) -> bool {
        is_same(Some(server), self.best().as_ref())
    }

    /// Records the health of a server.
    async fn ask(&self, server: &Arc<Server>) -> Finding {
        let usual = if self.may_be_overloaded() { 2 * PING_TIME } else { PING_TIME };
        self.ask_within(server, self.dialer.allowed(usual)).await
    }

    async fn ask_within(&self, server: &Arc<Server>, within: Duration) -> Finding {
        let began = Instant::now();
        let lane = if self.may_be_overloaded() { Lane::Background } else { Lane::Agent };
        let get = async |path| {
            let mut request = ServerRequest { within, lane, ..ServerRequest::own(Method::GET, path, "") };
            request.headers.insert(FEED, HeaderValue::from_static("true"));
            let answer = server.ask(&self.dialer, &request, &self.for_agent).await;
            answer.inspect_err(|_| self.call_silent(server, began.elapsed()))
        };
        let mut answer = get(path::SERVERS).await?;
        if answer.is_unknown_route() {
            answer = get("/readyz").await?;
        }
        server.has_feed.store(answer.headers.contains_key(FEED), Relaxed);
        self.end_silence(server);
        self.record_lateness(began.elapsed());
        let news = serde_json::from_slice::<ServerNews>(&answer.body).ok();
        if news.as_ref().map_or(answer.status.is_server_error(), |news| !news.list.is_ready) {
            self.set_health(server, Health::NotReady);
            if self.best_health() == Health::Ready && !self.spread.is_pausing() {
                // Its blocking queries would miss what the others see.
                server.abandon();
                server.release();
            }
            return Err(format!("{} isn't ready: it starts, or has no leader", server.address));
        }
        self.set_health(server, Health::Ready);
        // Requests that wait at a server without beats needn't wait for the rest of the round, too.
        for silent in self.in_order().iter().filter(|other| other.owes_beat.load(Relaxed)) {
            silent.abandon();
        }
        if let Some(news) = &news {
            self.spread.announce(news.pace().spread);
        }
        Ok(news.map(|news| news.list.servers))
    }

    /// Gives up a server for which the watchdog has waited so long in vain.
    fn call_silent(&self, server: &Arc<Server>, waited: Duration) {
        if self.has_health(server, Health::Ready) {
            self.expect_load_if_dead(server, waited);
        }
        *server.unanswered.lock() = waited;
        self.set_health(server, Health::Silent);
        server.silent_since.lock().get_or_insert_with(Instant::now);
        self.leave_silent(server, waited);
        // One silent server may be dead. If all are silent, no haste finds a better one.
        if self.are_lost() {
            self.dialer.record_delay(waited);
            self.prolong_sign(server);
            if self.may_be_overloaded() {
                self.copies.table().await_return(Instant::now());
            } else {
                self.copies.table().give_up(Instant::now());
            }
        }
    }

    async fn learn(&self, members: Vec<ServerEntry>) {
        if *self.members.borrow() == members {
            return;
        }
        self.members.send_replace(members.clone());
        self.rank();
        self.recheck.notify_one();
        let found = self.found.lock().as_ref().map(ToString::to_string);
        let content = serde_json::to_vec(&Remembered { joined: self.given.clone(), found, members })
            .expect("it has only texts");
        if let Err(error) = disk::replace(self.file.clone(), content).await {
            tracing::warn!(file = %self.file.display(), %error, "can't keep the list of servers");
        }
    }
}

/// Members that a server lists if it knows that route, or the reason why it can't be used.
type Finding = Result<Option<Vec<ServerEntry>>, String>;

fn is_same(one: Option<&Arc<Server>>, other: Option<&Arc<Server>>) -> bool {
    one.map(Arc::as_ptr) == other.map(Arc::as_ptr)
}

fn is_in_use(server: &Arc<Server>, best: Option<&Arc<Server>>) -> bool {
    is_same(Some(server), best) || server.has_open_requests()
}
