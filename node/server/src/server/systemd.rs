//! Reports the server's status to systemd. Does nothing if systemd didn't start the server.
//!
//! Only the program `spine` calls this. An embedded server would speak in its program's name.

use std::{sync::Arc, time::Duration};

use sd_notify::NotifyState;
use spine_registry::Registry;
use spine_replica::startup::WaitStatus;

/// Time after which a server that waits for other servers is reported as started. It is longer than an
/// election and longer than the restart of a server.
const STARTED_WITHOUT_PEERS_AFTER: Duration = Duration::from_secs(5);
/// Interval between two status reports of a starting server. A watchdog period below this interval is not
/// supported.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Reports that the server is ready.
pub fn ready() {
    notify(&[NotifyState::Ready, NotifyState::Status("serves")]);
}

/// Reports the reason for the wait while the server starts. Runs until it is dropped.
///
/// A server that waits for unreachable servers is reported as started, so that a script that starts one
/// server after the other can go on to the next.
pub async fn waiting(wait_status: WaitStatus) {
    let mut is_started = false;
    loop {
        tokio::time::sleep(STATUS_INTERVAL).await;
        let reason = wait_status.now();
        let status = NotifyState::Status(reason.as_deref().unwrap_or("starts"));
        if is_started {
            notify(&[status, NotifyState::Watchdog]);
        } else if wait_status.missing_for().is_some_and(|time| time >= STARTED_WITHOUT_PEERS_AFTER) {
            is_started = true;
            notify(&[NotifyState::Ready, status]);
        } else {
            notify(&[status]);
        }
    }
}

/// Reports that the server is stopping, so that systemd waits for it.
pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Sends two watchdog notifications in each of systemd's watchdog periods. Each one proves that the runtime
/// runs tasks and that the registry returns its status. Returns at once if systemd doesn't watch this
/// service.
pub async fn watchdog(registry: Arc<dyn Registry>) {
    let Some(period) = sd_notify::watchdog_enabled() else {
        return;
    };
    let mut tick = tokio::time::interval((period / 2).max(Duration::from_millis(1)));
    loop {
        tick.tick().await;
        let _ = registry.status();
        notify(&[NotifyState::Watchdog]);
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "can't send {state:?} to systemd");
    }
}
