//! Restoring a snapshot into a running cluster.
//!
//! A restore is a sequence of ordinary commands, so it works through every [`Registry`], and other clients
//! see its steps. Each command may be repeated. An interrupted restore leaves a mixture of old and restored
//! data, and the next one finishes it.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use spine_core::{Command, State};
use tokio::time::{Instant, sleep};

use crate::{
    limits,
    registry::{Context, Error, Registry},
};

/// Commands that are executed at the same time.
const COMMANDS_AT_ONCE: usize = 32;
/// Pause before a command is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Gives the registry the keys and the catalog of a saved state.
///
/// # Errors
/// Before anything is changed: the registry has no leader, or refuses the saved data as a whole. Once a
/// command may have been applied, every failure is [`Error::Unknown`].
pub async fn restore(registry: &dyn Registry, cx: &Context, saved: Arc<State>) -> Result<(), Error> {
    let present = registry.view(&cx.with_default_deadline()).await?;
    let compared = tokio::task::spawn_blocking(move || present.restoration(&saved));
    let restoration = compared.await.map_err(|_| Error::ShuttingDown)??;
    for (position, commands) in
        restoration.steps.iter().flat_map(|step| step.chunks(COMMANDS_AT_ONCE)).enumerate()
    {
        // All are awaited, because one that is dropped may still be applied.
        let results = join_all(commands.iter().map(|command| execute(registry, cx, command))).await;
        let has_written =
            position > 0 || results.iter().any(|result| matches!(result, Ok(()) | Err(Error::Unknown(_))));
        if let Some(error) = results.into_iter().find_map(Result::err) {
            let done = "the snapshot may be partly restored, so restore it again";
            return Err(if has_written { error.after_write(done) } else { error });
        }
    }
    Ok(())
}

/// Executes a command, again if it failed for a reason that may pass.
async fn execute(registry: &dyn Registry, cx: &Context, command: &Command) -> Result<(), Error> {
    let until = Instant::now() + limits::RESTORE_RETRIES_TIME_MAX;
    let mut unanswered = None;
    loop {
        let proposed = registry.propose(&cx.with_default_deadline(), command.clone()).await;
        let Err(error) = proposed.and_then(|applied| Ok(applied.result?)) else {
            return Ok(());
        };
        let may_pass = matches!(
            error,
            Error::NoLeader | Error::Unknown(_) | Error::Deadline(_) | Error::Overloaded { .. }
        );
        if !may_pass || Instant::now() >= until {
            return Err(unanswered.unwrap_or(error));
        }
        if matches!(error, Error::Unknown(_)) {
            unanswered = Some(error);
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Dialect, NodeName};

    use super::*;
    use crate::local::Local;

    #[tokio::test(start_paused = true)]
    async fn a_restore_waits_for_a_leader_for_a_limited_time() {
        let local = Local::new(NodeName::parse("n1").unwrap());
        local.set_leaderless(true);
        let began = Instant::now();
        let executed = execute(&local, &Context::new(Dialect::Consul), &Command::HoldRelease).await;
        assert_eq!(executed, Err(Error::NoLeader));
        assert!(began.elapsed() >= limits::RESTORE_RETRIES_TIME_MAX);
    }
}
