//! The [`Uplink`] under its lock, with the servers on which it acts.

use std::{mem, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{Dialer, Server, ServerAddress};
use crate::uplink::{Action, Attempt, Event, ServerEvent, ServerId, Status, Uplink};

/// Uplink that all tasks of an agent share.
///
/// Actions on connections are taken under the lock, so the next request finds what the machine has decided.
/// The others go to the [driver](super::driver): they need a task, or the lock of the copy. That one is taken before
/// this one.
pub(super) struct SharedUplink {
    pub(super) dialer: Dialer,
    pub(super) status: watch::Sender<Status>,
    state: Mutex<State>,
    /// Wakes the driver for an action, or for an earlier timeout.
    pub(super) has_work: Notify,
}

struct State {
    uplink: Uplink,
    servers: Vec<Arc<Server>>,
    /// Number of the servers that were ever known.
    added: usize,
    for_driver: Vec<Action>,
}

impl SharedUplink {
    pub(super) fn new(dialer: Dialer, uplink: Uplink) -> Arc<Self> {
        Arc::new(Self {
            dialer,
            status: watch::Sender::new(uplink.status()),
            state: State { uplink, servers: Vec::new(), added: 0, for_driver: Vec::new() }.into(),
            has_work: Notify::new(),
        })
    }

    /// Asks the machine something, with the present time.
    pub(super) fn ask<T>(&self, question: impl FnOnce(&Uplink, Instant) -> T) -> T {
        question(&self.state.lock().uplink, Instant::now())
    }

    pub(super) fn handle(self: &Arc<Self>, event: Event) {
        self.change(|uplink, now| uplink.handle(now, event));
    }

    pub(super) fn report(self: &Arc<Self>, server: ServerId, event: ServerEvent) {
        self.handle(Event::Server(server, event));
    }

    /// Changes the machine, and takes its actions.
    pub(super) fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut Uplink, Instant) -> T) -> T {
        let mut state = self.state.lock();
        let timeout = state.uplink.next_timeout();
        let result = change(&mut state.uplink, Instant::now());
        self.act(&mut state);
        if state.uplink.next_timeout() < timeout {
            self.has_work.notify_one();
        }
        result
    }

    /// Replaces the list of servers. Those that stay keep their health and their connections.
    pub(super) fn set_servers(self: &Arc<Self>, addresses: Vec<ServerAddress>) {
        let mut state = self.state.lock();
        let mut servers = Vec::new();
        for address in addresses {
            let known = state.servers.iter().find(|server| server.address == address).cloned();
            servers.push(known.unwrap_or_else(|| {
                state.added += 1;
                Server::new(ServerId(state.added), address).into()
            }));
        }
        let ids: Vec<_> = servers.iter().map(|server| server.id).collect();
        state.uplink.set_servers(Instant::now(), &ids);
        // The actions on connections concern the servers that have left.
        self.act(&mut state);
        state.servers = servers;
        self.has_work.notify_one();
    }

    /// `None` if it is no longer known.
    pub(super) fn server(&self, id: ServerId) -> Option<Arc<Server>> {
        self.state.lock().server(id).cloned()
    }

    /// Server for the next attempt of a request. See [`Uplink::route`].
    pub(super) fn route(&self, tried: &[Attempt]) -> Option<Arc<Server>> {
        let state = self.state.lock();
        state.server(state.uplink.route(Instant::now(), tried)?).cloned()
    }

    /// All servers, the best one first.
    pub(super) fn in_order(&self) -> Vec<Arc<Server>> {
        let state = self.state.lock();
        state.uplink.in_order().into_iter().filter_map(|id| state.server(id).cloned()).collect()
    }

    /// Takes the actions that wait for the driver.
    pub(super) fn take_work(&self) -> Vec<Action> {
        mem::take(&mut self.state.lock().for_driver)
    }

    fn act(self: &Arc<Self>, state: &mut State) {
        while let Some(action) = state.uplink.poll() {
            let on = |id, act: &dyn Fn(&Server)| state.server(id).into_iter().for_each(|server| act(server));
            match action {
                Action::Dial(id, dial) => on(id, &|server| server.multiplexed.dial(self, server, dial)),
                Action::Disconnect(id) => on(id, &|server| server.multiplexed.close()),
                Action::CloseIdle(id) => on(id, &Server::close_idle),
                Action::EndRequests(id) => on(id, &|server| server.ends_requests.notify_waiters()),
                Action::EndBackgroundRequests(id) => {
                    on(id, &|server| server.ends_background.notify_waiters());
                }
                Action::Ping { .. }
                | Action::OpenStream(_)
                | Action::CloseStream(_)
                | Action::ReportOutage(_) => {
                    state.for_driver.push(action);
                    self.has_work.notify_one();
                }
            }
        }
        let status = state.uplink.status();
        self.status.send_if_modified(|before| mem::replace(before, status) != status);
    }
}

impl State {
    fn server(&self, id: ServerId) -> Option<&Arc<Server>> {
        self.servers.iter().find(|server| server.id == id)
    }
}
