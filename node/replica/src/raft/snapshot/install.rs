//! Replaces the state by a received one, which is the newest checkpoint by now.
//!
//! An old state that is small beside the memory limit serves until the new one is loaded. A larger one is freed
//! first, and the node pauses for as long as a start would take to load the checkpoint: each thread that asks for
//! the state blocks. Clients and peers see what they see of a stopped process, and no code that reads the state
//! needs to know that there is a time without one. If something still holds the old state after
//! [`OLD_STATE_WAIT_MAX`], the new one is loaded beside it.
//!
//! Invariants:
//! - The new state is durable, and its rows have been decoded once, before the old one goes. A process that is
//!   killed at any step starts with one of the two.
//! - A reader gets the whole old state or the whole new one.
//! - The thread that loads waits for the disk alone, because any other may be blocked.

use std::{io, time::Duration};

use spine_registry::memory::Use;
use tokio::time::{Instant, sleep};

use crate::{
    limits::OLD_STATE_WAIT_MAX,
    raft::{Applied, applier::Applier, checkpoint::Checkpoints, types::LogId},
    world::RaftHome,
};

/// Interval between two checks whether readers still hold the old state.
const READERS_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Loads the checkpoint at `position`, and publishes its state.
pub(in crate::raft) async fn install(
    mut applier: Applier,
    checkpoints: Checkpoints,
    position: Option<LogId>,
    home: RaftHome,
) -> io::Result<Applier> {
    // A large state takes longer than an entry may.
    applier.progress().rest();
    let load = move || load(&checkpoints, position);
    let memory = applier.memory().clone();
    let limit = memory.limit();
    let old_bytes = applier.applied().borrow().state.memory().total();
    // A full state leaves a quarter of the limit. The old one may have half of that.
    if old_bytes <= limit.0 / 8 {
        let _new_state = memory.count(Use::OldStates, limit.state_capacity() + limit.history());
        let replace = move || {
            applier.replace(load()?);
            Ok(applier)
        };
        return home.blocking(replace).await?;
    }
    tracing::info!(old_bytes, %limit, "this server pauses to load a snapshot, because two states may not fit");
    // A reader that never ends must not keep this server behind. If the process is killed for it, it starts
    // with the new state.
    let patient_until = Instant::now() + OLD_STATE_WAIT_MAX;
    loop {
        memory.evict_readers();
        let (load, spares_readers) = (load.clone(), Instant::now() < patient_until);
        let attempt = move || (applier.replace_in_place(spares_readers, load), applier);
        let is_replaced;
        (is_replaced, applier) = home.blocking(attempt).await?;
        if is_replaced? {
            return Ok(applier);
        }
        sleep(READERS_CHECK_INTERVAL).await;
    }
}

fn load(checkpoints: &Checkpoints, position: Option<LogId>) -> io::Result<Applied> {
    let reason = match checkpoints.load() {
        Ok(Some(loaded)) if loaded.applied.position == position => return Ok(loaded.applied),
        Ok(_) => "its checkpoint is damaged".to_owned(),
        Err(error) => error.to_string(),
    };
    let failure =
        format!("a received snapshot can't be loaded: {reason}; check the disk, and restart this server");
    // Logged here, because a reader that finds no state may end the node before Raft does.
    tracing::error!("{failure}");
    Err(io::Error::other(failure))
}
