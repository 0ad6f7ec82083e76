//! Reports the server's status to systemd. Does nothing if systemd didn't start the server.
//!
//! Only the program `spine` calls this. An embedded server would speak in its program's name.

use std::{process::Stdio, sync::Arc, time::Duration};

use sd_notify::NotifyState;
use spine_registry::Registry;
use spine_replica::startup::WaitStatus;

/// Time after which a server that waits for other servers is reported as started. It is longer than an
/// election and longer than the restart of a server.
const STARTED_WITHOUT_PEERS_AFTER: Duration = Duration::from_secs(5);
/// Interval between two status reports of a starting server. A watchdog period below this interval is not
/// supported.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Time for systemd to tell the state of the machine. It takes milliseconds, unless the machine is very busy.
const SYSTEM_STATE_WITHIN: Duration = Duration::from_secs(2);
/// File to which the agent's unit writes that state before it stops the agent.
const SYSTEM_STATE_FILE: &str = "/run/spine-agent.system-state";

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

/// True if systemd is stopping all units, for a shutdown or a reboot. False without systemd, and if it doesn't say.
pub async fn is_machine_shutting_down() -> bool {
    let is_stopping = |state: &[u8]| state.trim_ascii() == b"stopping";
    if spine_file::read(SYSTEM_STATE_FILE, 64).is_ok_and(|state| is_stopping(&state)) {
        return true;
    }
    let mut command = tokio::process::Command::new("systemctl");
    // With this variable, `systemctl` would report its own exit status as the unit's.
    command.arg("is-system-running").env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(SYSTEM_STATE_WITHIN, command.output()).await;
    matches!(output, Ok(Ok(output)) if is_stopping(&output.stdout))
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
