//! Keeps a large fleet from making an overload worse.
//!
//! A busy server looks like a hung one, so the agent tries the others. If those are reached and as slow, all are
//! overloaded, and a handshake costs them as much as several renewals. The agent then keeps the one connection that it
//! has, and tries the others less and less often.

use std::{sync::Arc, time::Duration};

use super::{Health, QUICK_FAILURE, Server, Servers};
use crate::host::RETRY_DELAY;

/// Number of times that a pause doubles.
const DOUBLINGS_MAX: u32 = 4;
/// First pause between two connections to a slow server.
const SLOW_SERVER_PAUSE: Duration = Duration::from_secs(15);
/// Longest time for which the connection to a silent server is kept. It may lead nowhere.
const SILENCE_MAX: Duration = Duration::from_mins(3);

impl Servers {
    pub(crate) fn is_large_fleet(&self) -> bool {
        self.spread.is_large_fleet()
    }

    /// True if the servers of a large fleet are slow, or about to be. Haste would then add to their load.
    pub(crate) fn may_be_overloaded(&self) -> bool {
        self.is_large_fleet() && self.dialer.is_backing_off()
    }

    /// Length of a timeout or a pause of the agent's own work. It grows while the servers may be overloaded.
    pub(crate) fn unhurried(&self, usual: Duration) -> Duration {
        if self.is_large_fleet() { self.dialer.allowed(usual) } else { usual }
    }

    /// Pause before a call that was refused so many times in a row is sent again. In a large fleet it doubles, because
    /// a refusal costs an overloaded server half as much as a success.
    pub(crate) fn retry_delay(&self, refusals: u32) -> Duration {
        doubled(RETRY_DELAY, if self.is_large_fleet() { refusals } else { 0 })
    }

    /// Backs off before thousands of hosts reconnect. With the usual timeouts, this one would leave a server that is
    /// busy with them.
    pub(super) fn expect_reconnects(&self) {
        if self.is_large_fleet() {
            self.dialer.back_off();
        }
    }

    /// Ends the requests to a server for which the watchdog has waited so long in vain, and decides about its
    /// connection.
    pub(super) fn leave_silent(&self, server: &Arc<Server>, waited: Duration) {
        if !self.is_large_fleet() {
            return server.abandon();
        }
        let is_slow = waited > QUICK_FAILURE && server.multiplexed.was_reached();
        let others = self.in_order().into_iter().filter(|other| !Arc::ptr_eq(other, server));
        let others: Vec<_> = others.collect();
        if others.iter().any(|other| other.multiplexed.current().is_some()) {
            server.abandon();
            if is_slow {
                server.multiplexed.pause(|count| self.spread.stagger(doubled(SLOW_SERVER_PAUSE, count)));
            }
        } else if !others.is_empty() && server.silent_for() < SILENCE_MAX {
            server.went_silent.notify_waiters();
        } else {
            server.abandon();
        }
    }

    /// Closes the connections that were kept in want of a better one, or ends all pauses if none is left.
    pub(super) fn review_connections(&self) {
        let list = self.list.lock().clone();
        let connected = || list.iter().filter(|known| known.server.multiplexed.current().is_some());
        if connected().next().is_none() {
            list.iter().for_each(|known| known.server.multiplexed.end_pause());
        } else if self.is_large_fleet() && connected().any(|known| known.health == Health::Ready) {
            connected()
                .filter(|known| known.health == Health::Silent)
                .for_each(|known| known.server.release());
        }
    }
}

fn doubled(pause: Duration, times: u32) -> Duration {
    pause * (1 << times.min(DOUBLINGS_MAX))
}
