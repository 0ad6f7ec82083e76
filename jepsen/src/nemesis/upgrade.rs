//! Steps of a rolling upgrade, as `docs/upgrading.md` describes it.

use std::{io, time::Duration};

use spine_testbed::{process, wait};

use super::{FaultEffect, Nemesis};
use crate::{
    db::READY_WITHIN,
    net::Node,
    schedule::{Action, Release},
};

impl Nemesis<'_> {
    /// Restarts a server with another release. The evidence is that it reports another version.
    pub(super) fn roll(&mut self, node: Node, release: Release, lasts: Duration) -> io::Result<FaultEffect> {
        let version = |nemesis: &Self| wait::until(READY_WITHIN, || nemesis.cluster.server(node).version());
        let before = version(self);
        self.cluster.set_release(node, release)?;
        let restarted = self.restart(node, lasts)?.evidence;
        let versions = before.zip(version(self)).filter(|(before, now)| before != now);
        let evidence = restarted
            .zip(versions)
            .map(|(ended, (before, now))| format!("{ended} as {before}, and runs {now}"));
        Ok(FaultEffect::on(node, Action::Roll(node, release).to_string(), evidence))
    }

    /// Makes the upgrade final. The evidence is a higher feature level on every server.
    pub(super) fn finalize(&mut self) -> FaultEffect {
        let nodes = self.cluster.nodes();
        let levels = || nodes.iter().map(|node| self.cluster.server(*node).feature_level());
        let lowest = || levels().min().flatten();
        let before = wait::until(READY_WITHIN, lowest);
        // It is refused until the server that was restarted last has announced its release.
        let finalize = || process::run(&mut self.cluster.command(&["upgrade", "finalize"]));
        let done = wait::until_ok(READY_WITHIN, finalize);
        let raised = wait::until(READY_WITHIN, || before.zip(lowest()).filter(|(before, now)| now > before));
        self.incidents.extend(done.err().map(|error| format!("the upgrade can't be made final: {error}")));
        FaultEffect {
            detail: Action::Finalize.to_string(),
            evidence: raised
                .map(|(before, now)| format!("the rules rose from {before} to {now} on all servers")),
            ..FaultEffect::default()
        }
    }
}
