//! Keeps a large fleet from making an overload worse.
//!
//! A busy server looks like a hung one, so the agent tries the others. If those are reached and as slow, all are
//! overloaded, and a handshake costs them as much as several renewals. The agent then keeps the one connection that it
//! has, and tries the others less and less often.
//!
//! That patience would cost a lease after a failure of the network. So it needs a *sign of load*: a late answer, the end
//! of a server's process, or a second silent server whose machine accepts connections. Silence alone is none.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use spine_registry::pace::SLOW_BEAT_INTERVAL;
use tokio::time::{Instant, timeout};

use super::{Health, QUICK_FAILURE, Server, Servers, multiplexed::Reach};
use crate::host::RETRY_DELAY;

/// Time for which a sign of load counts.
const SIGN_LASTS: Duration = Duration::from_mins(2);
/// Time for which a server counts as busy. One that still is answers late again within it.
const BUSY_LASTS: Duration = Duration::from_secs(15);
/// Delay of a beat or an answer that is such a sign.
const LATE: Duration = Duration::from_secs(1);
/// Time after which an open call makes the watchdog ask its server.
const DOUBT_AFTER: Duration = Duration::from_millis(1_500);
/// Longest pause before a refused call is sent again.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);
/// First and longest time between two connections to a slow server. Each host adds up to as much.
const DIAL_BACKOFF: Duration = Duration::from_secs(16);
const DIAL_BACKOFF_MAX: Duration = Duration::from_secs(64);
/// Longest time for which the connection to a silent server is kept. It may lead nowhere.
const SILENCE_MAX: Duration = Duration::from_mins(3);

impl Servers {
    pub(crate) fn is_large_fleet(&self) -> bool {
        self.spread.is_large_fleet()
    }

    /// True if the servers of a large fleet are slow, or about to be. Haste would then add to their load.
    pub(crate) fn may_be_overloaded(&self) -> bool {
        self.is_large_fleet() && self.load_seen_at.lock().is_some_and(|at| at.elapsed() < SIGN_LASTS)
    }

    /// True if any server of a large fleet has just answered late, or refused work. Unlike other signs of load, that is
    /// no guess, so the agent asks for less.
    pub(crate) fn are_busy(&self) -> bool {
        self.is_large_fleet() && self.busy_seen_at.lock().is_some_and(|at| at.elapsed() < BUSY_LASTS)
    }

    /// True if a server is busy, or silent on a connection that is kept. A silent one is left once another is ready.
    pub(super) fn may_be_only_slow(&self, server: &Server) -> bool {
        self.are_busy() || server.owes_beat.load(Ordering::Relaxed)
    }

    /// True in an overload in which no server but the one in use has answered.
    pub(crate) fn are_others_as_slow(&self) -> bool {
        self.may_be_overloaded()
            && self.in_order().iter().skip(1).all(|it| self.has_health(it, Health::Silent))
    }

    /// Records that a server has answered late, or refused work.
    pub(crate) fn record_busy(&self) {
        *self.busy_seen_at.lock() = Some(Instant::now());
        self.expect_load();
    }

    /// Length of a timeout or a pause of the agent's own work. It grows while the servers may be overloaded.
    pub(crate) fn unhurried(&self, usual: Duration) -> Duration {
        if self.may_be_overloaded() { self.dialer.allowed(usual) } else { usual }
    }

    /// Pause before a call that was refused so many times in a row is sent again. In a large fleet it doubles, because
    /// a refusal costs an overloaded server half as much as a success.
    pub(crate) fn retry_delay(&self, refusals: u32) -> Duration {
        doubled(RETRY_DELAY, if self.is_large_fleet() { refusals } else { 0 }, RETRY_DELAY_MAX)
    }

    /// Pause that doubles with each failure up to `longest`, and is then lengthened by up to itself, so that the hosts
    /// don't all send at the same time.
    pub(crate) fn staggered_backoff(&self, first: Duration, failures: u32, longest: Duration) -> Duration {
        self.spread.stagger(doubled(first, failures, longest))
    }

    /// Records a sign of load, or of the reconnects that follow the death of a server.
    pub(super) fn expect_load(&self) {
        if self.is_large_fleet() {
            *self.load_seen_at.lock() = Some(Instant::now());
            self.dialer.back_off();
        }
    }

    /// Expects the reconnects of other hosts if a server has sent beats until it refused a request at once: its process
    /// has died. An idle server that refuses may only be cut off.
    pub(super) fn expect_load_if_dead(&self, server: &Server, waited: Duration) {
        if waited <= QUICK_FAILURE && server.heard_at.lock().elapsed() < SLOW_BEAT_INTERVAL + LATE {
            self.expect_load();
        }
    }

    /// Lets a sign of load last while all servers are silent, but their machines accept connections. They may be too
    /// busy to give a new one.
    pub(super) fn prolong_sign(&self, silent: &Server) {
        // An open connection was accepted long ago, perhaps before a cut.
        let accepts = silent.multiplexed.reach() == Reach::Accepts && silent.multiplexed.current().is_none();
        if accepts && self.may_be_overloaded() {
            self.expect_load();
        }
    }

    /// Records the delay of a beat or an answer that has arrived.
    pub(super) fn record_lateness(&self, delay: Duration) {
        self.dialer.record_delay(delay);
        if delay > LATE {
            self.record_busy();
        }
    }

    /// Waits for a call that should be answered soon. Rare beats would show a hung server too late for a short TTL.
    pub(super) async fn doubting<T>(&self, server: &Server, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        if let Ok(outcome) = timeout(DOUBT_AFTER, &mut call).await {
            return outcome;
        }
        if self.is_large_fleet() && !self.may_be_overloaded() {
            self.doubt(server);
        }
        call.await
    }

    /// Makes the watchdog ask a server, although its beats aren't late.
    pub(super) fn doubt(&self, server: &Server) {
        server.is_doubted.store(true, Ordering::Relaxed);
        self.recheck.notify_one();
    }

    /// Gives up a server for which the watchdog has waited so long in vain. If its connection is the best that the host
    /// has, that stays, with the beats and the background requests on it.
    pub(super) fn leave_silent(&self, server: &Arc<Server>, waited: Duration) {
        if !self.is_large_fleet() {
            return server.abandon();
        }
        let others: Vec<_> =
            self.in_order().into_iter().filter(|other| !Arc::ptr_eq(other, server)).collect();
        let connected: Vec<_> = others.iter().filter(|other| other.multiplexed.current().is_some()).collect();
        // Among the connections to silent servers, the oldest is kept.
        let own_since = server.multiplexed.open_since();
        let is_better = |other: &&Arc<Server>| {
            self.has_health(other, Health::Ready)
                || own_since
                    .is_none_or(|own| other.multiplexed.open_since().is_some_and(|since| since <= own))
        };
        if !connected.iter().any(is_better) && !others.is_empty() && server.silent_for() < SILENCE_MAX {
            server.went_silent.notify_waiters();
            if own_since.is_none() {
                server.was_left.notify_waiters();
            }
            return server.close_idle();
        }
        server.abandon();
        if !connected.is_empty() {
            let kept = connected.into_iter().filter(|other| self.has_health(other, Health::Silent));
            self.tell_load_from_cut(server, waited, &kept.collect::<Vec<_>>());
        }
    }

    /// Decides by the failure of a further server whether the connections to silent ones are still worth keeping.
    fn tell_load_from_cut(&self, failed: &Server, waited: Duration, kept: &[&Arc<Server>]) {
        match failed.multiplexed.take_reach() {
            // It wasn't dialled, because of its backoff.
            Reach::Accepts if waited <= QUICK_FAILURE => {}
            Reach::Accepts => {
                if !kept.is_empty() {
                    self.expect_load();
                }
                if self.may_be_overloaded() {
                    let length = |count| self.staggered_backoff(DIAL_BACKOFF, count, DIAL_BACKOFF_MAX);
                    failed.multiplexed.back_off(waited, length);
                }
            }
            Reach::Unreachable if self.may_be_overloaded() => {}
            // The network may have failed. A new connection finds its return sooner than the retransmissions of an old
            // one.
            Reach::Stopped | Reach::Unreachable => {
                for server in kept {
                    server.abandon();
                }
            }
        }
    }

    /// Lets the next request connect to any server.
    pub(crate) fn end_dial_backoffs(&self) {
        for known in &*self.list.lock() {
            known.server.multiplexed.end_backoff();
        }
    }

    /// Leaves the silent servers once a ready one is connected. Ends all backoffs if no connection is left.
    pub(super) fn review_connections(&self) {
        let list = self.list.lock().clone();
        let connected = || list.iter().filter(|known| known.server.multiplexed.current().is_some());
        if connected().next().is_none() {
            self.end_dial_backoffs();
        } else if self.is_large_fleet() && connected().any(|known| known.health == Health::Ready) {
            for known in connected().filter(|known| known.health == Health::Silent) {
                known.server.abandon();
                known.server.release();
            }
        }
    }
}

fn doubled(pause: Duration, times: u32, longest: Duration) -> Duration {
    pause.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}
