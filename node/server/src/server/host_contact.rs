//! Watches the connections of host agents, and reports machines that fall silent, or that are heard although another
//! server has called them silent. The core's `host_contact.rs` has the rules.
//!
//! The agents of a large fleet stay with a silent server for longer than a report gives them. There, and for a host
//! without an open connection, only the lease decides.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use http::Request;
use parking_lot::Mutex;
use spine_consul::{
    HOST,
    host::{ConnectedHost, path},
};
use spine_core::{Command, Dialect, NodeName, State};
use spine_net::{Contact, Descriptor};
use spine_registry::{Context, NodeStatus, Registry, pace::Pace};
use tokio::{sync::Notify, time::sleep};

/// Time between two looks at the connections.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Time without an acknowledgement after which a machine is silent, if at least [`UNANSWERED_MIN`] packets ask for one.
const SILENT_AFTER: Duration = Duration::from_secs(3);
const UNANSWERED_MIN: u8 = 2;
/// Time for which a packet shows that a machine is heard. It is probed each second.
const HEARD_FOR: Duration = Duration::from_secs(2);

/// Connections on which agents have made calls.
#[derive(Default)]
pub(super) struct AgentConnections {
    /// Connections since the last look.
    new: Mutex<Vec<Watched>>,
    has_new: Notify,
}

/// Connection of a client that may be an agent. It must not outlive its socket, whose number would be used again.
pub(super) struct ClientSocket {
    descriptor: Descriptor,
    host: ConnectedHost,
    is_watched: AtomicBool,
    all: Arc<AgentConnections>,
}

struct Watched {
    socket: Weak<ClientSocket>,
    is_probed: bool,
    /// True if the last look has found the machine silent.
    was_silent: bool,
}

/// State of a machine, from the connections of its host. The greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Machine {
    /// Nothing is known, or its silence was reported before.
    Unknown,
    FellSilent,
    Heard,
}

impl ClientSocket {
    pub(super) fn new(descriptor: Descriptor, all: Arc<AgentConnections>) -> Arc<Self> {
        Arc::new(Self { descriptor, host: ConnectedHost::default(), is_watched: AtomicBool::new(false), all })
    }

    /// Lets a call of an agent name the host of this connection.
    pub(super) fn offer_to<B>(self: &Arc<Self>, request: &mut Request<B>) {
        let is_agents =
            request.uri().path().starts_with(path::REGISTER) && request.headers().contains_key(HOST);
        if !is_agents || self.host.get().is_some() {
            return;
        }
        request.extensions_mut().insert(self.host.clone());
        if !self.is_watched.swap(true, Ordering::Relaxed) {
            let watched = Watched { socket: Arc::downgrade(self), is_probed: false, was_silent: false };
            let mut new = self.all.new.lock();
            // Nobody takes them while the server starts.
            if new.len() == new.capacity() {
                new.retain(Watched::is_open);
            }
            new.push(watched);
            self.all.has_new.notify_one();
        }
    }
}

impl AgentConnections {
    /// Looks at the connections, until it is dropped.
    pub(super) async fn watch(self: Arc<Self>, registry: Arc<dyn Registry>) {
        let mut watched = Vec::new();
        loop {
            if watched.is_empty() {
                self.has_new.notified().await;
            }
            sleep(LOOK_INTERVAL).await;
            watched.append(&mut self.new.lock());
            watched.retain(Watched::is_open);
            let commands = {
                let state = registry.hub().newest();
                let is_small =
                    Pace::new(state.catalog().node_count(), state.members().count()).spread.is_zero();
                let machines = if is_small { look_at(&mut watched) } else { BTreeMap::new() };
                reports(&state, &registry.status(), &machines)
            };
            let cx = Context::new(Dialect::Internal);
            // A silence that fails to be reported is left to the lease. A machine that is heard is reported again.
            join_all(commands.into_iter().map(|command| registry.propose(&cx, command))).await;
        }
    }
}

fn look_at(watched: &mut [Watched]) -> BTreeMap<NodeName, Machine> {
    let mut machines = BTreeMap::new();
    for (host, found) in watched.iter_mut().filter_map(Watched::look) {
        let machine = machines.entry(host).or_insert(found);
        *machine = found.max(*machine);
    }
    machines
}

impl Watched {
    fn is_open(&self) -> bool {
        self.socket.strong_count() > 0
    }

    fn look(&mut self) -> Option<(NodeName, Machine)> {
        let socket = self.socket.upgrade()?;
        let host = socket.host.get()?.clone();
        // Without TLS an agent gets no beats.
        if !std::mem::replace(&mut self.is_probed, true) {
            socket.descriptor.probe_while_idle();
        }
        Some((host, self.judge(socket.descriptor.contact()?)))
    }

    fn judge(&mut self, contact: Contact) -> Machine {
        let is_silent = contact.silence >= SILENT_AFTER && contact.unanswered >= UNANSWERED_MIN;
        let was_silent = std::mem::replace(&mut self.was_silent, is_silent);
        if contact.silence < HEARD_FOR {
            Machine::Heard
        } else if is_silent && !was_silent {
            Machine::FellSilent
        } else {
            Machine::Unknown
        }
    }
}

/// Commands that tell the cluster what it doesn't know about these machines.
fn reports(state: &State, own: &NodeStatus, machines: &BTreeMap<NodeName, Machine>) -> Vec<Command> {
    // A server that hears nobody may be cut off itself.
    let hears_others = state.members().count() > 1 || machines.values().any(|it| *it == Machine::Heard);
    let report = |(host, machine): (&NodeName, &Machine)| match machine {
        Machine::Heard => state.heard_machine_report(host),
        Machine::FellSilent if own.ready && hears_others => {
            let report = state.silent_machine_report(host, &own.name)?;
            tracing::info!(%host, "a host doesn't answer; it leaves the lookups unless a server hears it");
            Some(report)
        }
        Machine::FellSilent | Machine::Unknown => None,
    };
    machines.iter().filter_map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(contacts: &[(u64, u8)]) -> Vec<Machine> {
        let mut watched = Watched { socket: Weak::new(), is_probed: true, was_silent: false };
        let contact = |(seconds, unanswered): &(u64, u8)| Contact {
            silence: Duration::from_secs(*seconds),
            unanswered: *unanswered,
        };
        contacts.iter().map(|it| watched.judge(contact(it))).collect()
    }

    #[test]
    fn each_silence_is_reported_once() {
        use Machine::{FellSilent, Heard, Unknown};
        let found = judged(&[(1, 0), (2, 1), (3, 2), (4, 3), (0, 0), (3, 4)]);
        assert_eq!(found, [Heard, Unknown, FellSilent, Unknown, Heard, FellSilent]);
    }

    #[test]
    fn a_paused_agent_whose_machine_is_seldom_probed_is_not_silent() {
        assert_eq!(judged(&[(12, 0), (25, 1)]), [Machine::Unknown; 2]);
    }
}
