//! Kills of the mirror and of the old registry, and changes of the mirror's rights. The mirror's log shows
//! whether they took effect.

use std::{sync::Arc, time::Duration};

use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use spine_testbed::process::Signal;
use tokio::time::{sleep, timeout};

use super::{Shared, migration::Rights};
use crate::history::{Disturbance, Side};

/// Pause before a disturbance, in milliseconds.
const QUIET_MS: std::ops::Range<u64> = 0..1_500;
/// Longest wait for a cutover, for a disturbance that aims at one.
const AIM_WITHIN: Duration = Duration::from_secs(2);
/// Time from the beginning of that cutover to the disturbance, in milliseconds. The mirror looks for cutovers
/// every 200 ms.
const AIM_MS: std::ops::Range<u64> = 0..250;
/// Time limit for the mirror to notice a disturbance. It checks its rights every 2 s.
const NOTICED_WITHIN: Duration = Duration::from_secs(6);
/// Time for which rights stay away after the mirror has noticed that, in milliseconds.
const WITHOUT_RIGHTS_MS: std::ops::Range<u64> = 0..2_000;
/// Time limit for a cutover to succeed, before the next disturbance comes anyway.
const RECOVERED_WITHIN: Duration = Duration::from_secs(20);
/// Time limit for giving the rights back at the end. The checker reports what follows if that fails.
const REPAIRED_WITHIN: Duration = Duration::from_secs(20);
/// Parts of the lines with which the mirror reports a missing right.
const DENIED: &[&str] = &["may not", "can't be sure", "ermission denied", "rule of the credential"];

/// Disturbs in rounds until the workload stops, and then gives all rights back. A round has each disturbance
/// once, and repeats those without effect.
pub(super) async fn run(shared: Arc<Shared>, mut rng: StdRng) {
    let rounds = async {
        loop {
            let mut round = vec![Disturbance::KillMirror, Disturbance::KillOldRegistry];
            round.extend(Side::BOTH.map(Disturbance::TakeRights));
            round.extend(Side::BOTH.map(Disturbance::StartWithoutRights));
            round.shuffle(&mut rng);
            while let Some(disturbance) = round.pop() {
                // Meanwhile only the operator records effects.
                let _ = timeout(RECOVERED_WITHIN, shared.effects.subscribe().changed()).await;
                sleep(Duration::from_millis(rng.random_range(QUIET_MS))).await;
                if rng.random() && timeout(AIM_WITHIN, shared.cutover_begun.notified()).await.is_ok() {
                    sleep(Duration::from_millis(rng.random_range(AIM_MS))).await;
                }
                match disturb(&shared, disturbance, &mut rng).await {
                    Some(evidence) => shared.record_effect(disturbance, evidence),
                    None => round.insert(0, disturbance),
                }
            }
        }
    };
    tokio::select! {
        () = rounds => {}
        () = shared.context.stop() => {}
    }
    let _ = timeout(REPAIRED_WITHIN, give_rights_back(&shared)).await;
}

/// Disturbs once. Returns the line of the mirror's log that shows the effect.
async fn disturb(shared: &Shared, disturbance: Disturbance, rng: &mut StdRng) -> Option<String> {
    let migration = &shared.migration;
    let (mirror, rights) = (&migration.mirror, if rng.random() { Rights::Partial } else { Rights::None });
    let mut position = mirror.log().len();
    let signs = match disturbance {
        Disturbance::KillMirror => {
            mirror.signal(Signal::KILL);
            &["another mirror runs"]
        }
        Disturbance::KillOldRegistry => {
            migration.old.program.signal(Signal::KILL);
            &["can't use the old registry"][..]
        }
        Disturbance::TakeRights(side) => {
            migration.set_rights(side, rights).await;
            DENIED
        }
        Disturbance::StartWithoutRights(side) => {
            migration.set_rights(side, rights).await;
            // It frees its lock, so the next one doesn't wait.
            mirror.signal(Signal::TERM);
            let started = mirror.await_line(&mut position, &["is started"], NOTICED_WITHIN).await;
            if started.is_some() { DENIED } else { &[] }
        }
        Disturbance::Cutover(_) | Disturbance::InterruptedCutover => unreachable!("the operator makes them"),
    };
    let evidence = mirror.await_line(&mut position, signs, NOTICED_WITHIN).await;
    if signs == DENIED {
        sleep(Duration::from_millis(rng.random_range(WITHOUT_RIGHTS_MS))).await;
    }
    give_rights_back(shared).await;
    evidence
}

/// Sets all rights on both sides. So it also repairs a removal of rights that a server has applied late.
async fn give_rights_back(shared: &Shared) {
    for side in Side::BOTH {
        shared.migration.set_rights(side, Rights::All).await;
    }
}
