//! Requests at a server that is cut off from its cluster. They fail early, so that their clients have time to
//! try another server.
//!
//! | server | write, renewal or linearizable read |
//! |---|---|
//! | ready, with or without a leader | waits until its deadline |
//! | not ready | waits a moment for that to end, then fails with [`Error::NoLeader`] |
//! | becomes unready during the request | fails then, unless it was proposed: that one waits for its outcome |
//! | the only member | waits until its deadline, because there is no other server to try |

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_core::{Applied, Command, Renewal, Renewed, State, WallTime};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    access::AccessControl,
    hub::Hub,
    limits::CUT_OFF_WAIT_MAX,
    registry::{AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry},
    seal::{MemberSealKeys, SealKeys},
};

/// Interval of the attempts to withdraw a write. One that is on its way to a leader may come back unproposed.
const WITHDRAW_EVERY: Duration = Duration::from_millis(50);

tokio::task_local! {
    /// Registry whose loss of its cluster ends the current write. It isn't in the [`Context`], because
    /// programs construct that by its fields.
    static WATCHED: Arc<dyn Registry>;
    /// Set within [`patiently`].
    static PATIENT: ();
}

/// Registry whose requests fail early while the server is cut off.
pub struct FailFast(pub Arc<dyn Registry>);

/// True if the server isn't ready, and its cluster has other servers.
pub fn is_cut_off(registry: &dyn Registry) -> bool {
    let is_ready = *registry.ready().borrow();
    !is_ready && registry.votes().len() > 1
}

/// Lets requests wait until their deadline in any case. It is for those that no client would send elsewhere.
pub async fn patiently<F: Future>(requests: F) -> F::Output {
    PATIENT.scope((), requests).await
}

/// Waits for the answer to a submitted write. If that came through [`FailFast`], it is withdrawn once the server
/// is cut off. `withdraw` returns true if the write wasn't proposed, and never will be.
pub async fn unless_withdrawn<A, E>(
    answer: impl Future<Output = Result<Result<A, Error>, E>>,
    withdraw: impl Fn() -> bool,
) -> Result<Result<A, Error>, E> {
    let Ok(registry) = WATCHED.try_with(Arc::clone) else { return answer.await };
    let withdrawn = async {
        loop {
            until_cut_off(&*registry).await;
            if withdraw() {
                return;
            }
            sleep(WITHDRAW_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        () = withdrawn => Ok(Err(Error::NoLeader)),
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

impl FailFast {
    /// Fails if the server is cut off, and stays so for a moment.
    async fn admit(&self, cx: &Context) -> Result<(), Error> {
        if is_cut_off(&*self.0) {
            let wait = CUT_OFF_WAIT_MAX.min(cx.deadline.saturating_duration_since(Instant::now()) / 4);
            let mut ready = self.0.ready();
            timeout(wait, ready.wait_for(|ready| *ready)).await.map(drop).map_err(|_| Error::NoLeader)?;
        }
        Ok(())
    }
}

#[async_trait]
impl Registry for FailFast {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        if PATIENT.try_get().is_ok() {
            return self.0.propose(cx, command).await;
        }
        if let Err(error) = self.admit(cx).await {
            // Another server wouldn't accept an invalid command either.
            command.check_sent()?;
            return Err(error);
        }
        WATCHED.scope(self.0.clone(), self.0.propose(cx, command)).await
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.admit(cx).await?;
        WATCHED.scope(self.0.clone(), self.0.renew(cx, renewal)).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        if cx.consistency == Consistency::Stale || PATIENT.try_get().is_ok() {
            return self.0.view(cx).await;
        }
        self.admit(cx).await?;
        tokio::select! {
            biased;
            view = self.0.view(cx) => view,
            () = until_cut_off(&*self.0) => Err(Error::NoLeader),
        }
    }

    fn hub(&self) -> &Hub {
        self.0.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.0.access()
    }

    fn status(&self) -> NodeStatus {
        self.0.status()
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.0.ready()
    }

    fn votes(&self) -> BTreeMap<u64, bool> {
        self.0.votes()
    }

    fn seal_keys(&self) -> &SealKeys {
        self.0.seal_keys()
    }

    fn member_seal_keys(&self) -> Vec<MemberSealKeys> {
        self.0.member_seal_keys()
    }

    fn agreed_wall(&self, own: WallTime) -> WallTime {
        self.0.agreed_wall(own)
    }

    fn state_capacity(&self) -> Option<u64> {
        self.0.state_capacity()
    }

    async fn refresh_link_confirmations(&self) {
        self.0.refresh_link_confirmations().await;
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        self.0.admin(cx, command).await
    }
}
