//! Task that drives the [`Uplink`](crate::uplink::Uplink): it keeps its timeouts, and owns its pings and streams. These
//! also bring the list of members.

#[cfg(test)]
mod tests;

use std::{collections::HashMap, mem, sync::Arc, time::Duration};

use http::{HeaderValue, Method};
use spine_consul::host::{FEED, ServerNews, path};
use tokio::{
    task::{AbortHandle, JoinError, JoinSet},
    time::{Instant, sleep_until},
};

use super::{Remembered, Server, ServerRequest, Servers};
use crate::{
    disk,
    uplink::{Action, Event, Lane, Load, ServerEvent, ServerId},
};

/// Tasks of the driver. They end when this is dropped.
#[derive(Default)]
struct Tasks {
    /// Pings, and readers of streams.
    all: JoinSet<()>,
    streams: HashMap<ServerId, AbortHandle>,
}

impl Servers {
    /// Watches the servers, until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        // Apart from each other, because a slow disk must not hide a silence.
        tokio::join!(biased; self.keep_members_saved(), self.drive());
    }

    async fn drive(self: &Arc<Self>) {
        let mut tasks = Tasks::default();
        loop {
            for action in self.uplink.take_work() {
                self.carry_out(action, &mut tasks);
            }
            tokio::select! {
                biased;
                Some(ended) = tasks.all.join_next() => {
                    // Without the result of a ping, its server would never be pinged again.
                    if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
                        std::panic::resume_unwind(panic);
                    }
                }
                () = self.uplink.has_work.notified() => {}
                () = sleep_until(self.uplink.ask(|uplink, _| uplink.next_timeout())) => {
                    self.uplink.handle(Event::Timeout);
                }
            }
        }
    }

    fn carry_out(self: &Arc<Self>, action: Action, tasks: &mut Tasks) {
        match action {
            Action::Ping { server, within, lane } if let Some(server) = self.uplink.server(server) => {
                let servers = self.clone();
                tasks
                    .all
                    .spawn(async move { log_change(&server, servers.ping(&server, within, lane).await) });
            }
            Action::OpenStream(id) if let Some(server) = self.uplink.server(id) => {
                tasks.streams.insert(id, tasks.all.spawn(self.clone().read_beats(server)));
            }
            Action::CloseStream(id) if let Some(reader) = tasks.streams.remove(&id) => reader.abort(),
            Action::ReportOutage(Load::Normal) => self.copies.table().give_up(Instant::now()),
            Action::ReportOutage(Load::Expected | Load::Busy) => {
                self.copies.table().await_return(Instant::now());
            }
            // The server has left the list since.
            Action::Ping { .. } | Action::OpenStream(_) | Action::CloseStream(_) => {}
            Action::Dial(..)
            | Action::Disconnect(_)
            | Action::CloseIdle(_)
            | Action::EndRequests(_)
            | Action::EndBackgroundRequests(_) => unreachable!("it was carried out under the lock"),
        }
    }

    /// Asks a server whether it is ready, and reports the result. The error says why it can't be used.
    async fn ping(&self, server: &Server, within: Duration, lane: Lane) -> Result<(), String> {
        let mut request =
            ServerRequest { within, lane, ..ServerRequest::own(Method::GET, path::SERVERS, "") };
        request.headers.insert(FEED, HeaderValue::from_static("true"));
        let answer = server.ask(&self.uplink, &request, &self.for_agent).await;
        let answer = answer.inspect_err(|_| self.uplink.report(server.id, ServerEvent::PingFailed))?;
        server.set_has_feed(answer.headers.contains_key(FEED));
        let news = serde_json::from_slice::<ServerNews>(&answer.body).ok();
        let is_ready = news.as_ref().map_or(!answer.status.is_server_error(), |news| news.list.is_ready);
        // First, so that no stream is opened to an address that a member is about to replace.
        self.learn_members(news.as_ref());
        self.uplink.report(server.id, ServerEvent::PingAnswered { is_ready });
        self.take_news(news.as_ref());
        if is_ready {
            Ok(())
        } else {
            Err(format!("{} isn't ready: it starts, or has no leader", server.address))
        }
    }

    /// Uses the newest list of a server that has answered or sent a beat. An unchanged one counts too: another server
    /// may have named outdated members meanwhile.
    pub(super) fn take_news(&self, news: Option<&ServerNews>) {
        if let Some(news) = news.filter(|news| news.list.is_ready) {
            self.uplink.handle(Event::Spread(news.pace().spread));
        }
        self.learn_members(news);
    }

    fn learn_members(&self, news: Option<&ServerNews>) {
        if let Some(news) =
            news.filter(|news| news.list.is_ready && news.list.servers != *self.members.borrow())
        {
            self.members.send_replace(news.list.servers.clone());
            self.rank();
        }
    }

    async fn keep_members_saved(&self) {
        let mut changes = self.members.subscribe();
        while changes.changed().await.is_ok() {
            let members = changes.borrow_and_update().clone();
            let found = self.found.lock().as_ref().map(ToString::to_string);
            let content = serde_json::to_vec(&Remembered { joined: self.given.clone(), found, members })
                .expect("it has only texts");
            if let Err(error) = disk::replace(self.file.clone(), content).await {
                tracing::warn!(file = %self.file.display(), %error, "can't keep the list of servers");
            }
        }
    }
}

/// Logs the result of a ping if it differs from the last one.
fn log_change(server: &Server, result: Result<(), String>) {
    let failure = result.err();
    if mem::replace(&mut *server.failure.lock(), failure.clone()) == failure {
        return;
    }
    if let Some(reason) = failure {
        tracing::warn!(reason, "a server can't be used");
    } else {
        tracing::info!(server = server.address.to_string(), "a server answers again");
    }
}
