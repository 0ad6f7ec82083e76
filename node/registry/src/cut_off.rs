//! Requests at a server that is cut off from its cluster. They fail early, so that their clients have time to
//! try another server. That holds for those whose context [asks for it](Context::fails_fast).
//!
//! | server | write, renewal or linearizable read |
//! |---|---|
//! | ready, with or without a leader | waits until its deadline |
//! | not ready | waits a moment for that to end, then fails with [`Error::NoLeader`] |
//! | becomes unready during the request | fails then, unless it was proposed: that one waits for its outcome |
//! | the only member | waits until its deadline, because there is no other server to try |

use std::{future::pending, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    limits::CUT_OFF_WAIT_MAX,
    registry::{Context, Error, Registry},
};

/// Interval of the attempts to withdraw a write. One that is on its way to a leader may come back unproposed.
const WITHDRAW_EVERY: Duration = Duration::from_millis(50);

/// True if the server isn't ready, and its cluster has other servers.
pub fn is_cut_off(registry: &dyn Registry) -> bool {
    let is_ready = *registry.ready().borrow();
    !is_ready && registry.votes().len() > 1
}

/// Admits a request, unless the server is cut off and stays so for a moment.
///
/// # Errors
/// [`Error::NoLeader`].
pub async fn admit(registry: &dyn Registry, cx: &Context) -> Result<(), Error> {
    if cx.fails_fast && is_cut_off(registry) {
        let wait = CUT_OFF_WAIT_MAX.min(cx.deadline.saturating_duration_since(Instant::now()) / 4);
        let mut ready = registry.ready();
        timeout(wait, ready.wait_for(|ready| *ready)).await.map(drop).map_err(|_| Error::NoLeader)?;
    }
    Ok(())
}

/// Waits for the answer to a request, which is withdrawn once the `watched` server is cut off. `withdraw` returns true if
/// the request has had no effect, and never will.
///
/// # Errors
/// That of the answer, or [`Error::NoLeader`] after a withdrawal.
pub async fn unless_withdrawn<A>(
    watched: Option<&dyn Registry>,
    answer: impl Future<Output = Result<A, Error>>,
    withdraw: impl Fn() -> bool,
) -> Result<A, Error> {
    let Some(registry) = watched else { return answer.await };
    let withdrawn = async {
        loop {
            until_cut_off(registry).await;
            if withdraw() {
                return;
            }
            sleep(WITHDRAW_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        () = withdrawn => Err(Error::NoLeader),
    }
}

async fn until_cut_off(registry: &dyn Registry) {
    let mut ready = registry.ready();
    while *ready.borrow_and_update() || !is_cut_off(registry) {
        if ready.changed().await.is_err() {
            // The server is stopping, and tells its requests so.
            return pending().await;
        }
    }
}
