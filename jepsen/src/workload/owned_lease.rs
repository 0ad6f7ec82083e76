//! Lease that a client owns, with the time until which it certainly lives. Used by the `lock` and `lease`
//! workloads.

use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{Context, NATIVE_AND_CONSUL, NATIVE_AND_ETCD, Worker};
use crate::{
    client::uuid,
    history::{Call, Dialect, Response, Workload},
};

/// Shortest time to live of Consul's sessions, in milliseconds. Most sessions last twice as long.
const SESSION_TTL_MS: u64 = 10_000;
/// Time to live of other leases, in milliseconds. It is short, so that many leases end in a run.
const TTL_MS: std::ops::Range<u64> = 2_000..4_000;
/// Pause after a failed attempt.
const PAUSE: Duration = Duration::from_millis(200);

/// Lease that a client owns.
#[derive(Debug)]
pub(super) struct OwnedLease {
    pub(super) lease: String,
    pub(super) ttl: Duration,
    /// Dialects of the run that can name the lease.
    pub(super) dialects: Vec<Dialect>,
    /// Time at which the last acknowledged renewal was sent.
    pub(super) confirmed: Instant,
}

/// Registers the catalog node that sessions and native leases belong to. Returns false if the workload must
/// stop.
pub(super) async fn register_lease_node(context: &Context) -> bool {
    if context.used_of(NATIVE_AND_CONSUL).is_empty() {
        return true;
    }
    for node in context.clients().iter().cycle() {
        if node.consul.register_node().await.is_ok() {
            return true;
        }
        if !context.rest(PAUSE).await {
            return false;
        }
    }
    false
}

impl Worker {
    /// Creates a lease that one of the dialects `users` can use. The run must have one of them.
    pub(super) async fn grant_lease(
        &mut self,
        users: &[Dialect],
        lock_delay_ms: u64,
        deletes: bool,
    ) -> Option<OwnedLease> {
        let mut granters = self.context.used_of(users);
        let can_use_session = self.context.uses(Dialect::Consul) && granters != [Dialect::Etcd];
        granters.retain(|dialect| *dialect != Dialect::Consul);
        let is_session = granters.is_empty() || (can_use_session && self.rng.random_bool(0.15));
        let dialect = if is_session { Dialect::Consul } else { self.one_of(&granters) };
        let ttl_ms = self.rng.random_range(TTL_MS);
        // etcd's API names only leases with short ids, and Consul's only those that belong to a node.
        let (lease, ttl_ms, dialects) = match dialect {
            Dialect::Native => {
                let id = i128::from(self.rng.random_range(1..i64::MAX));
                (uuid(&id.to_be_bytes()), ttl_ms, &Dialect::ALL[..])
            }
            Dialect::Consul => (String::new(), self.session_lifetime_ms(), NATIVE_AND_CONSUL),
            Dialect::Etcd => (String::new(), ttl_ms, NATIVE_AND_ETCD),
        };
        let sent = Instant::now();
        let call = Call::Grant { lease, ttl_ms, lock_delay_ms, deletes };
        match self.call(dialect, call).await? {
            Response::Granted { lease, ttl_ms } => Some(OwnedLease {
                lease,
                ttl: Duration::from_millis(ttl_ms),
                dialects: self.context.used_of(dialects),
                confirmed: sent,
            }),
            _ => None,
        }
    }

    /// Chooses the time for which a session lasts. Long ones are rare, because a client waits for each end.
    fn session_lifetime_ms(&mut self) -> u64 {
        let may_double = self.workload == Workload::Lease && !self.context.has_upgrade;
        if may_double && self.rng.random_bool(0.3) { 2 * SESSION_TTL_MS } else { SESSION_TTL_MS }
    }

    /// Renews a lease through any server and API. Returns false if the lease has ended.
    pub(super) async fn renew(&mut self, owned: &mut OwnedLease) -> bool {
        let dialect = self.one_of(&owned.dialects);
        let lease = owned.lease.clone();
        let sent = Instant::now();
        match self.call(dialect, Call::Renew { lease }).await {
            Some(Response::Lives { alive: false }) => return false,
            Some(_) => owned.confirmed = sent,
            // Without a response the lease may live or not.
            None => sleep(PAUSE).await,
        }
        true
    }

    /// Revokes a lease.
    pub(super) async fn revoke(&mut self, owned: OwnedLease) {
        let dialect = self.one_of(&owned.dialects);
        let OwnedLease { lease, .. } = owned;
        self.call(dialect, Call::Revoke { lease }).await;
    }
}
