//! Keeps Spine's revision above etcd's, or its index above Consul's, so that no client that moves waits for a
//! number that it got in the old registry.
//!
//! The numbers are skipped before the first copy. Then readers are safe that move before a cutover, and no
//! copy gets a number that its original once had.

use std::{convert::Infallible, time::Duration};

use spine_core::{Key, mirror::OldPosition};
use tokio::time::sleep;

use crate::{
    Result,
    inspector::CHECK_INTERVAL,
    keys::{OldKeyStore, SpineKeyStore},
};

/// Interval between two looks at the old registry's counter. No registry uses up a skip within it.
const LOOK_INTERVAL: Duration = Duration::from_hours(1);

/// Warning for a cutover back. No request makes Consul or etcd skip numbers.
pub(crate) const WAY_BACK: &str = "restart clients that watch when you move them back: the old registry \
    stays silent about numbers from Spine";

/// Makes Spine continue above the old registry's present number, and returns a note for the operator. `roots` are
/// prefixes that the mirror may read there.
pub(crate) async fn skip(old: &dyn OldKeyStore, spine: &dyn SpineKeyStore, roots: &[Key]) -> Result<String> {
    let position = old.newest(roots).await?;
    spine.skip(position).await?;
    let counter = match position {
        OldPosition::Index(_) => "index",
        OldPosition::Revision(_) => "revision",
    };
    Ok(format!("Spine's {counter} is above the old registry's ({})", position.number()))
}

/// Repeats the skip for as long as the mirror runs.
pub(crate) struct Skipper<'a> {
    old: &'a dyn OldKeyStore,
    spine: &'a dyn SpineKeyStore,
    roots: &'a [Key],
    /// Problem of the last attempt. It is logged once.
    problem: Option<String>,
}

impl<'a> Skipper<'a> {
    /// Makes the first attempt. If that fails, the copies are made anyway, and a cutover names the problem.
    pub(crate) async fn start(
        old: &'a dyn OldKeyStore,
        spine: &'a dyn SpineKeyStore,
        roots: &'a [Key],
    ) -> Self {
        let mut skipper = Self { old, spine, roots, problem: None };
        skipper.attempt().await;
        skipper
    }

    pub(crate) async fn run(mut self) -> Infallible {
        loop {
            sleep(if self.problem.is_some() { CHECK_INTERVAL } else { LOOK_INTERVAL }).await;
            self.attempt().await;
        }
    }

    async fn attempt(&mut self) {
        let problem = match skip(self.old, self.spine, self.roots).await {
            Ok(note) => {
                tracing::info!("{note}");
                None
            }
            Err(error) => Some(format!("can't skip the old registry's numbers: {error}; trying again")),
        };
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.problem) {
            tracing::warn!("{problem}");
        }
        self.problem = problem;
    }
}
