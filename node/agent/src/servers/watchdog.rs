//! Finds out which servers answer, and learns the members from them.
//!
//! A blocking query may be silent for minutes, so only a separate request shows that its server hangs. Each
//! server that is in use gets one at every tick. The others are asked when the best one fails, and now and
//! then, so that a host returns to the server that it prefers.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use http::Method;
use spine_consul::host::{ServerEntry, ServerList};
use tokio::time::{Instant, sleep_until};

use super::{Health, Remembered, Server, ServerRequest, Servers};
use crate::disk;

/// Interval of the requests. With [`PING_TIME`], a silent server is noticed within 3 s.
const TICK: Duration = Duration::from_millis(1_250);
const PING_TIME: Duration = Duration::from_millis(1_500);
/// Shortest interval, however many requests fail.
const TICK_MIN: Duration = Duration::from_millis(200);
/// Interval in which servers that aren't in use are asked.
const ALL_INTERVAL: Duration = Duration::from_secs(30);

impl Servers {
    /// Watches the servers, until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut reasons = HashMap::new();
        let mut all_at = Instant::now();
        loop {
            let began = Instant::now();
            let asks_all = began >= all_at || self.best_health() != Health::Ready;
            if asks_all {
                all_at = began + ALL_INTERVAL;
            }
            let best = self.in_order().into_iter().next();
            let asked = self.list.lock().clone().into_iter().filter(|known| {
                let is_best = best.as_ref().is_some_and(|best| Arc::ptr_eq(best, &known.server));
                asks_all || is_best || known.health == Health::Untried || known.server.has_open_requests()
            });
            // Each result takes effect at once, so a silent server doesn't delay the news of another.
            let results =
                join_all(asked.map(async |known| (self.ask(&known.server).await, known.server))).await;
            let best_now = self.in_order().into_iter().next();
            let has_best_changed = best.as_ref().map(Arc::as_ptr) != best_now.as_ref().map(Arc::as_ptr);
            let mut members = None;
            for (result, server) in results {
                let key = server.address.to_string();
                match result {
                    Ok(list) => {
                        members = members.or(list);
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
            if has_best_changed && !asks_all {
                // The next one may have failed together with it.
                all_at = began;
                continue;
            }
            sleep_until(began + TICK_MIN).await;
            tokio::select! {
                () = sleep_until(began + TICK) => {}
                () = self.recheck.notified() => {}
            }
        }
    }

    /// Records the health of a server. Returns its members if it is ready and knows this route.
    async fn ask(&self, server: &Arc<Server>) -> Result<Option<Vec<ServerEntry>>, String> {
        let get = async |path| {
            let request = ServerRequest { within: PING_TIME, ..ServerRequest::own(Method::GET, path, "") };
            server.exchange(&self.dialer, &request).await.map_err(|error| {
                self.set_health(server, Health::Silent);
                server.abandon();
                error.into_reason()
            })
        };
        let mut answer = get("/v1/spine/host/servers").await?;
        if answer.is_unknown_route() {
            answer = get("/readyz").await?;
        }
        let list = serde_json::from_slice::<ServerList>(&answer.body).ok();
        if list.as_ref().map_or(answer.status.is_server_error(), |list| !list.is_ready) {
            self.set_health(server, Health::NotReady);
            if self.best_health() == Health::Ready {
                // Its blocking queries would miss what the others see.
                server.abandon();
            }
            return Err(format!("{} isn't ready: it starts, or has no leader", server.address));
        }
        self.set_health(server, Health::Ready);
        Ok(list.map(|list| list.servers))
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
