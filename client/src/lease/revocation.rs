//! Revocations that go on in the background, after their caller is gone.

use std::time::Duration;

use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

use super::{
    LeaseId, LeaseInner, Leases,
    status::{LeaseState, LeaseStatus},
};
use crate::pool::{jittered, longer};

/// Revokes a lease, and tries again for its time to live. It expires by itself after that.
pub(super) async fn revoke(leases: Leases, id: LeaseId, ttl: Duration, status: LeaseStatus) {
    let _ = timeout(ttl, async {
        let mut pause = None;
        loop {
            match leases.end(id).await {
                Ok(()) => return status.advance_to(LeaseState::Ended),
                Err(error) if error.is_transient() => sleep(jittered(*pause.insert(longer(pause)))).await,
                Err(_) => return,
            }
        }
    })
    .await;
}

/// Revocation by a caller. If it isn't complete when this value is dropped, it continues in the background.
pub(super) struct PendingRevocation<'a>(pub(super) &'a LeaseInner);

impl Drop for PendingRevocation<'_> {
    fn drop(&mut self) {
        self.0.revoke_in_background();
    }
}

/// Grant whose caller has no [`Lease`](super::Lease) yet. The lease is revoked when this value is dropped, so
/// that cancelled calls don't fill the cluster with leases.
pub(super) struct PendingGrant<'a> {
    pub(super) leases: &'a Leases,
    pub(super) background: &'a Handle,
    /// `None` if the lease has an owner, or was not granted.
    pub(super) id: Option<LeaseId>,
}

impl Drop for PendingGrant<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let leases = self.leases.for_background();
            // One call is enough, because nothing is attached to the lease. More would pile up in an outage.
            self.background.spawn(async move { leases.end(id).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::time::Instant;

    use super::*;
    use crate::Client;

    #[tokio::test(start_paused = true)]
    async fn a_revocation_is_repeated_until_the_lease_would_have_expired() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect(&silent.local_addr().unwrap().to_string()).unwrap();
        let (began, ttl) = (Instant::now(), Duration::from_mins(1));
        let status = LeaseStatus::new(began + ttl, Handle::current());
        revoke(client.lease, LeaseId::draw(), ttl, status).await;
        assert_eq!(began.elapsed().as_secs(), ttl.as_secs());
    }
}
