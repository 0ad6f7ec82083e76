//! The agent's copy of the services that its programs look up, which the feed of a server keeps current.
//!
//! ```text
//!  proxy ──► read ──┐                 ┌── requests ──► servers/feed ──► server
//!                   ├──► Copies ──► table
//!  dns ──► local ───┘                 └── messages ◄── servers/feed ◄── server
//! ```
//!
//! `table` decides what is subscribed, and when a list may be used. `list` holds one service. `read` answers
//! Consul's requests. Whatever the copy can't answer goes to a server, as if there were no copy. While no server
//! answers, lookups get the lists of `last`, however old they are.
//!
//! Invariants: the copy answers only while a timely beat names a leader, and only once it has the host's last write.

mod last;
mod list;
mod read;
mod table;

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use spine_core::{NodeName, ServiceName};
use tokio::time::Instant;

use self::table::{Availability, Lookup, Table};
pub(super) use self::{
    last::{LastList, ListId, SavedList},
    read::{Bodies, CopyRead, ListSource},
    table::{FeedWaker, Snapshot},
};
use super::{host::Host, servers::ServerRequest, tokens::Token};

/// Path at which an agent shows its [`CopyStatus`].
pub(super) const STATUS_PATH: &str = "/v1/spine/agent/copy";

/// Copies of services. The lock is never held while a list is read or encoded.
#[derive(Default)]
pub(super) struct Copies(Mutex<Table>);

/// Identity of a copy. Servers apply the rights, so each credential has its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CopyKey {
    /// In lower case.
    service: ServiceName,
    token: Option<Token>,
    /// This host and a tag, if the list is what the servers' credential for DNS shows of the instances with that tag.
    dns: Option<(NodeName, String)>,
}

/// State and use of the copy.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CopyStatus {
    /// True if a server sends its feed.
    has_feed: bool,
    /// True if lookups may be answered from the copy now.
    is_current: bool,
    lists: usize,
    /// Estimate of their memory.
    bytes: usize,
    #[serde(rename = "HTTPAnswers")]
    http_answers: u64,
    #[serde(rename = "DNSAnswers")]
    dns_answers: u64,
}

/// Write on its way to a server. When it is dropped, the copy must reach it before it is used again.
pub(super) struct PassingWrite<'a> {
    copies: &'a Copies,
    is_answered: bool,
}

impl CopyKey {
    pub(super) fn new(service: &ServiceName, token: Option<Token>) -> Self {
        // A token that fits into no header doesn't reach a server either.
        Self { service: service.folded(), token: token.filter(Token::fits_header), dns: None }
    }

    /// Key of the list that the servers' own DNS shows. The token is the agent's.
    pub(super) fn of_dns(service: &ServiceName, tag: &str, host: &NodeName, token: Option<Token>) -> Self {
        Self { dns: Some((host.clone(), tag.to_ascii_lowercase())), ..Self::new(service, token) }
    }
}

impl Copies {
    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    /// `None` if the request can't change a list.
    pub(super) fn begin_write(&self, request: &ServerRequest) -> Option<PassingWrite<'_>> {
        let may_change = !request.method.is_safe() && request.route().class.effect.may_change_lookups();
        may_change.then(|| PassingWrite { copies: self, is_answered: false })
    }
}

impl PassingWrite<'_> {
    pub(super) fn answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for PassingWrite<'_> {
    fn drop(&mut self) {
        let mut table = self.copies.table();
        table.record_write(Instant::now());
        // Beats may arrive although nothing reaches the server. The agent then keeps changes that no list shows.
        if !self.is_answered {
            table.distrust(Instant::now());
        }
    }
}

impl Host {
    /// Returns the list of a service if it may be used now. The second lookup subscribes to it.
    pub(super) fn look_up_copy(&self, key: &CopyKey) -> Option<Snapshot> {
        let written = self.servers.copies.table().written();
        match self.find_copy(key, Lookup { seen: 0, written, is_watch: false, has_waited: false }) {
            Availability::Ready(snapshot) => Some(snapshot),
            Availability::Quiet { .. } | Availability::Expected { .. } | Availability::Missing => None,
        }
    }

    /// Newest list that the agent has, unless its credential has expired since.
    pub(super) fn last_list(&self, id: &ListId) -> Option<LastList> {
        let list = self.servers.copies.table().last(id).filter(|_| self.keeps_copies)?;
        list.facts.credential_expires.is_none_or(|end| self.clock.wall() < end).then_some(list)
    }

    /// Records that a server with a leader has answered a lookup. A service that it has found is followed from now on.
    pub(super) fn record_server_answer(&self, key: &CopyKey, is_found: bool) {
        if self.keeps_copies {
            self.servers.copies.table().record_server_answer(key, is_found, Instant::now());
        }
    }

    fn find_copy(&self, key: &CopyKey, demand: Lookup) -> Availability {
        // While the servers are only busy, a watch goes on waiting for their feed.
        let awaits_feed = demand.is_watch && self.servers.may_be_overloaded();
        if !self.keeps_copies || (self.servers.are_lost() && !awaits_feed) {
            return Availability::Missing;
        }
        let found = self.servers.copies.table().find(key, demand, Instant::now(), self.clock.wall());
        match found {
            // The agent keeps the host's changes then, and only corrected responses show them.
            Availability::Ready(_) if !self.servers.may_have_leader() => Availability::Missing,
            found => found,
        }
    }
}
