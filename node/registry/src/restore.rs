//! Restoring a snapshot into a running cluster.
//!
//! A restore is a sequence of commands, so it works through every [`Registry`], and other clients see its
//! steps. Each command may be repeated. An interrupted restore leaves a mixture of old and restored data, and
//! the next one finishes it.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use spine_core::{
    Command, State,
    state::restore_plan::{PlanError, Planner, SavedState, Survey},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{
    hub::Hub,
    limits,
    memory::Use,
    registry::{Context, Error, Registry},
};

/// Commands that are executed at the same time.
const COMMANDS_AT_ONCE: usize = 32;
/// Pause before a command is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Interval at which a waiting restore looks whether memory was freed.
const PACE_CHECK_EVERY: Duration = Duration::from_millis(10);
/// Time in which readers can finish before a restore that waits for old states evicts them.
const READERS_GRACE: Duration = Duration::from_secs(1);
/// Memory of a step, with its copies on their way into the log.
const STEP_MEMORY_BYTES: u64 = 8 << 20;

/// Beginning of the error of a restore that has changed something.
pub(crate) const PARTLY_RESTORED: &str = "the snapshot may be partly restored, so restore it again";

/// Gives the registry the keys and the catalog of a saved state.
///
/// # Errors
/// Before anything is changed: the registry has no leader, or refuses the saved data as a whole. Once a
/// command may have been applied, every failure is [`Error::Unknown`].
pub async fn restore(registry: &dyn Registry, cx: &Context, saved: Arc<State>) -> Result<(), Error> {
    let survey = Survey::new(&registry.hub().newest(), registry.state_capacity());
    restore_rows(registry, cx, planned(move || survey.of_state(&saved)).await?).await
}

/// Does the same with the rows of a saved state, which needn't be in memory.
pub(crate) async fn restore_rows(
    registry: &dyn Registry,
    cx: &Context,
    saved: SavedState,
) -> Result<(), Error> {
    let _memory = registry.hub().memory().count(Use::Bodies, STEP_MEMORY_BYTES + saved.memory());
    let present = registry.view(&cx.with_default_deadline()).await?;
    let plan = Plan::begin(present, saved, registry.state_capacity()).await?;
    let mut has_written = false;
    let executed = execute_plan(registry, cx, plan, &mut has_written).await;
    executed.map_err(|error| if has_written { error.after_write(PARTLY_RESTORED) } else { error })
}

async fn execute_plan(
    registry: &dyn Registry,
    cx: &Context,
    mut plan: Plan,
    has_written: &mut bool,
) -> Result<(), Error> {
    let hub = registry.hub();
    let mut paces = [Pace::of_history(hub), Pace::of_old_states(hub)];
    // The newest state has all commands so far, because a proposal returns after it is applied here.
    while let Some((rest, step)) = plan.next_step(hub.newest()).await? {
        plan = rest;
        for commands in step.chunks(COMMANDS_AT_ONCE) {
            // All are awaited, because one that is dropped may still be applied.
            let results = join_all(commands.iter().map(|command| execute(registry, cx, command))).await;
            *has_written |= results.iter().any(|result| matches!(result, Ok(()) | Err(Error::Unknown(_))));
            results.into_iter().collect::<Result<(), _>>()?;
            // A wait between the planning of keys and their commands would miss the locks acquired meanwhile.
            for pace in &mut paces {
                pace.wait(hub).await;
            }
        }
    }
    Ok(())
}

/// Rest of a restore. Planning reads a file, so it is done on a thread that may block.
struct Plan {
    planner: Planner,
    saved: SavedState,
}

impl Plan {
    async fn begin(present: Arc<State>, mut saved: SavedState, capacity: Option<u64>) -> Result<Self, Error> {
        planned(move || Ok(Self { planner: Planner::begin(&present, &mut saved, capacity)?, saved })).await
    }

    async fn next_step(mut self, state: Arc<State>) -> Result<Option<(Self, Vec<Command>)>, Error> {
        planned(move || Ok(self.planner.next_step(&state, &mut self.saved)?.map(|step| (self, step)))).await
    }
}

async fn planned<T: Send + 'static>(
    plan: impl FnOnce() -> Result<T, PlanError> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(plan).await.map_err(|_| Error::ShuttingDown)?.map_err(|error| match error {
        PlanError::Refused(rejection) => rejection.into(),
        PlanError::Unreadable(_) => Error::Unsafe(format!("{error}; check the disk of this server").into()),
    })
}

/// Slows a restore down to the pace at which the memory of the rows that it has replaced is freed.
struct Pace {
    /// Memory that still has such rows.
    measure: fn(&Hub) -> u64,
    /// Memory above which the restore waits.
    allowed: u64,
    /// Longest wait while that memory doesn't shrink.
    patience: Duration,
    /// Set if slow readers may be the cause of a wait.
    evicts_readers: bool,
}

impl Pace {
    /// Old versions of keys, which the leader removes.
    fn of_history(hub: &Hub) -> Self {
        Self {
            measure: |hub| hub.newest().memory().history,
            // The leader begins only above its limit.
            allowed: with_room(hub.memory().limit().history()),
            patience: limits::RESTORE_HISTORY_WAIT_MAX,
            evicts_readers: false,
        }
    }

    /// States that are held, above all by the checkpoints that the restore itself causes.
    fn of_old_states(hub: &Hub) -> Self {
        Self {
            measure: |hub| hub.memory().used(Use::OldStates),
            allowed: hub.memory().limit().history() / 4,
            patience: limits::RESTORE_OLD_STATES_WAIT_MAX,
            evicts_readers: true,
        }
    }

    async fn wait(&mut self, hub: &Hub) {
        let (mut least, mut since) = (u64::MAX, Instant::now());
        let mut eviction = self.evicts_readers.then_some(since + READERS_GRACE);
        loop {
            let used = (self.measure)(hub);
            if used <= self.allowed {
                return;
            }
            if eviction.take_if(|due| *due <= Instant::now()).is_some() {
                hub.memory().evict_readers();
            }
            if used < least {
                (least, since) = (used, Instant::now());
            } else if since.elapsed() >= self.patience {
                // The leader may have more memory or other options, and a checkpoint may hang. The bound grows
                // by a factor, so there are few such waits.
                self.allowed = with_room(used);
                return;
            }
            sleep(PACE_CHECK_EVERY).await;
        }
    }
}

fn with_room(bytes: u64) -> u64 {
    bytes + bytes / 4
}

/// Executes a command, again if it failed for a reason that may pass.
async fn execute(registry: &dyn Registry, cx: &Context, command: &Command) -> Result<(), Error> {
    repeat(|| async {
        Ok(registry.propose(&cx.with_default_deadline(), command.clone()).await?.result.map(drop)?)
    })
    .await
}

async fn repeat<F: Future<Output = Result<(), Error>>>(attempt: impl Fn() -> F) -> Result<(), Error> {
    let began = Instant::now();
    let (mut unanswered, mut last_answer) = (None, began);
    loop {
        let Err(error) = attempt().await else {
            return Ok(());
        };
        let is_repeated = if matches!(error, Error::Overloaded { .. }) {
            last_answer = Instant::now();
            began.elapsed() < limits::RESTORE_ROOM_WAIT_MAX
        } else {
            matches!(error, Error::NoLeader | Error::Unknown(_) | Error::Deadline(_))
                && last_answer.elapsed() < limits::RESTORE_RETRIES_TIME_MAX
        };
        if !is_repeated {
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
    use spine_core::{Dialect, Guard, NodeName, Put, Repeat};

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

    #[tokio::test(start_paused = true)]
    async fn a_restore_waits_longer_for_an_overloaded_server() {
        let (began, overloaded) = (Instant::now(), || Error::Overloaded { what: "writes".into(), limit: 1 });
        assert_eq!(repeat(|| async { Err(overloaded()) }).await, Err(overloaded()));
        assert!(began.elapsed() >= limits::RESTORE_ROOM_WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restore_evicts_a_slow_reader_instead_of_waiting_for_it() {
        let local = Local::new(NodeName::parse("n1").unwrap());
        let (key, value) = ("k".into(), "v".into());
        let put = Put { key, value, flags: 0, lease: None, guard: Guard::Always, repeat: Repeat::Skip };
        execute(&local, &Context::new(Dialect::Consul), &Command::Put(put)).await.unwrap();
        let (hub, began) = (local.hub(), Instant::now());
        let mut pace = Pace { allowed: 0, ..Pace::of_old_states(hub) };
        let (held, rows) = (hub.memory().hold(&hub.newest()), hub.memory().count(Use::OldStates, 1));
        let reader = async move {
            held.evicted().await;
            drop((held, rows));
        };
        let both = futures::future::join(pace.wait(hub), reader);
        tokio::time::timeout(limits::RESTORE_OLD_STATES_WAIT_MAX / 2, both).await.unwrap();
        assert!(began.elapsed() >= READERS_GRACE);
    }
}
