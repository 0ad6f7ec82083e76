//! Renews the identity of a host that has joined with an invitation: its certificate, the CAs and the
//! addresses of the servers. The same call brings its token back after a restore.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{Error, IdentityDirectory, Invitation, renew_or_enroll};
use spine_replica::world::clock::Clock;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::{
    host::{Host, REFUSED_DELAY, RETRY_DELAY, Waiting},
    joining,
};

/// Longest time between two renewals. A host learns of a new CA and of new addresses within it.
const INTERVAL_MAX: Duration = Duration::from_hours(1);

/// State of the renewals, for the other parts of an agent.
#[derive(Default)]
pub(super) struct RenewalState {
    /// Asks for a renewal, because a server refuses the token or a certificate.
    pub(super) is_wanted: Notify,
    /// Reason for which the cluster refuses this host's identity.
    pub(super) refusal: Mutex<Option<String>>,
}

/// Task that renews.
pub(super) struct Renewer {
    pub(super) host: Arc<Host>,
    pub(super) directory: IdentityDirectory,
    /// With this the host joins again if a restore has made it unknown.
    pub(super) invitation: Option<Invitation>,
    pub(super) clock: Arc<dyn Clock>,
    /// True if the options name no server, so the pool takes those of the identity.
    pub(super) sets_servers: bool,
}

impl Renewer {
    /// Renews at once and then regularly, until it is dropped. The host may have been off for long.
    pub(super) async fn run(self) {
        let state = &self.host.renewal;
        let (mut waiting, mut was_wanted, mut pause) = (Waiting::default(), false, RETRY_DELAY);
        loop {
            let mut members = self.host.servers.members.subscribe();
            let knew_members = !members.borrow().is_empty();
            let left = match self.renew().await {
                Ok(()) => {
                    *state.refusal.lock() = None;
                    if waiting.end() | was_wanted {
                        tracing::info!("the identity of this host is renewed");
                        self.host.tokens.announce();
                    }
                    self.time_left()
                }
                Err(Error::Refused(reason)) => {
                    waiting.because("the cluster refuses the identity of this host", reason.clone());
                    *state.refusal.lock() = Some(reason);
                    Duration::ZERO
                }
                // A revoked host stays so while the servers restart, and has said it.
                Err(_) if state.refusal.lock().is_some() => Duration::ZERO,
                Err(error) => {
                    waiting.because("can't renew the identity of this host", error.to_string());
                    Duration::ZERO
                }
            };
            let due = Instant::now() + left;
            pause = next_pause(pause, left, was_wanted);
            // After a move, the new addresses are stored as soon as a server has answered.
            let first_answer = async { drop(members.wait_for(|members| !members.is_empty()).await) };
            tokio::select! {
                () = sleep(pause) => {}
                () = first_answer, if left.is_zero() && !knew_members => {}
            }
            was_wanted = tokio::select! {
                () = sleep_until(due) => false,
                () = state.is_wanted.notified() => true,
            };
        }
    }

    async fn renew(&self) -> Result<(), Error> {
        let servers = &self.host.servers;
        let mut addresses = servers.grpc_addresses();
        if addresses.is_empty() {
            // No server has answered yet. After a move, only the addresses of `--join` lead to one.
            addresses.extend(servers.addresses().iter().map(ToString::to_string));
        }
        addresses.extend(self.invitation.iter().flat_map(|invitation| invitation.servers.clone()));
        let enrolled = renew_or_enroll(&self.directory, &addresses, self.invitation.as_ref()).await?;
        servers.dialer.tls.load().map_err(|error| Error::Malformed(error.to_string()))?;
        let addresses = joining::addresses(&enrolled);
        if self.sets_servers && !addresses.is_empty() {
            servers.set_joined(addresses);
        }
        Ok(())
    }

    fn time_left(&self) -> Duration {
        let certificate = spine_file::read_text(self.directory.certificate_file(), SMALL_FILE_BYTES_MAX)
            .unwrap_or_default();
        let due = spine_identity::renewal_time(&certificate)
            .and_then(|due| u64::try_from(due.unix_timestamp_nanos() / 1_000_000).ok());
        time_until(due.unwrap_or_default(), self.clock.wall().0)
    }
}

/// Time until a renewal, from the wall time in milliseconds at which half of the certificate's life is over.
fn time_until(half_life: u64, now: u64) -> Duration {
    Duration::from_millis(half_life.saturating_sub(now)).min(INTERVAL_MAX)
}

/// Shortest time until the next attempt. It grows while attempts fail, or don't end what asks for them.
fn next_pause(before: Duration, left: Duration, was_wanted: bool) -> Duration {
    match (left.is_zero(), was_wanted) {
        (true, _) => (before * 2).min(REFUSED_DELAY),
        (false, true) => (before * 2).min(REFUSED_DELAY).min(left).max(RETRY_DELAY),
        (false, false) => RETRY_DELAY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_is_due_at_half_of_the_life_and_at_least_hourly() {
        assert_eq!(time_until(6_000, 1_000), Duration::from_secs(5));
        assert_eq!(time_until(1_000, 6_000), Duration::ZERO);
        assert_eq!(time_until(15 * 86_400_000, 0), INTERVAL_MAX);
    }

    #[test]
    fn attempts_slow_down_but_never_let_a_new_certificate_expire() {
        let seconds = Duration::from_secs;
        for (before, left, was_wanted, next) in
            [(1, 0, false, 2), (8, 0, true, 10), (2, 3600, true, 4), (8, 5, true, 5), (10, 5, false, 1)]
        {
            assert_eq!(next_pause(seconds(before), seconds(left), was_wanted), seconds(next));
        }
    }
}
