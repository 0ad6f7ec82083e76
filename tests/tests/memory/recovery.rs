//! Steps in which a server builds a whole state again: restore, restart, catching up, and replacement.

use spine_tests::{cluster::SERVERS, wait};

use crate::{
    commands, fill, leases, lists,
    routes::Port,
    site::{LARGE_VALUE_BYTES, Site},
    wire::{ANSWER_WITHIN, Request},
};

/// Line in the log of a server that has received a snapshot.
const SNAPSHOT_RECEIVED: &str = "a snapshot has come";

pub(crate) fn restore(site: &mut Site) {
    let Some(file) = commands::save(site) else { return };
    let saved = [site.keys.versions(), site.instances.versions()];
    site.journal.begin_activity("overwrites of all rows before the restore");
    site.overwrite(&site.keys, 0, 1);
    site.overwrite(&site.instances, 0, 1);
    // A restore ends all leases.
    leases::verify(site);
    site.leases = None;

    let leader = site.server(site.cluster.leader());
    site.journal.begin_activity(format!("PUT /v1/snapshot of {} bytes at {}", file.len(), leader.name));
    site.run(Request::http("PUT", "/v1/snapshot", file).fetch(leader.http)).must("the restore");
    for (ledger, versions) in [&site.keys, &site.instances].into_iter().zip(saved) {
        ledger.roll_back(versions);
    }
    leases::grant(site);
}

/// Kills each server, so that it loads its checkpoint and replays its log.
pub(crate) fn restart(site: &mut Site) {
    for at in 0..SERVERS {
        site.journal.begin_activity(format!("the restart of {}", site.cluster.name(at)));
        site.watchdog.expect_end(site.cluster.name(at));
        site.cluster.kill(at);
        start(site, at);
        lists::verify(site, site.server(at));
    }
}

/// A leader keeps up to 1 GiB of its log for a member that lags. A follower keeps none before the older of
/// its two checkpoints, and writes one at each stop. So a follower stops twice, and then becomes the leader.
pub(crate) fn catch_up(site: &mut Site) {
    let leader = site.cluster.leader();
    let [lagging, other] = [1, 2].map(|step| (leader + step) % SERVERS);
    site.journal.begin_activity(format!("writes and checkpoints without {}", site.cluster.name(lagging)));
    stop(site, lagging);
    site.overwrite(site.filled(), 0, 8);
    for _ in 0..2 {
        site.elect(leader);
        // Less log isn't worth a checkpoint.
        for _ in 0..3 {
            site.ask(Port::Grpc, &fill::put(Port::Grpc, "other", LARGE_VALUE_BYTES)).must("an overwrite");
        }
        // The follower has applied what it answers.
        site.run(Request::get("/v1/kv/other").insist(&[site.server(other).http])).must("a read");
        stop(site, other);
        start(site, other);
    }
    site.elect(other);

    site.journal.begin_activity(format!("{} catches up by a snapshot", site.cluster.name(lagging)));
    let received = |site: &Site| site.cluster.output(lagging).matches(SNAPSHOT_RECEIVED).count();
    let before = received(site);
    start(site, lagging);
    lists::verify(site, site.server(lagging));
    assert!(
        received(site) > before,
        "the follower has caught up without a snapshot, so the step tests nothing"
    );
}

pub(crate) fn replace(site: &mut Site) {
    let old = (site.cluster.leader() + 1) % SERVERS;
    let name = site.cluster.name(old).to_owned();
    site.journal.begin_activity(format!("the replacement of {name}"));
    site.watchdog.expect_end(&name);
    let new = site.cluster.add();
    site.start_server(new, &["--replace", &name]);
    site.cluster.await_ready(new);
    site.cluster.await_gone(old);
    site.cluster.await_voter(new);
    lists::verify(site, site.server(new));
}

fn stop(site: &mut Site, at: usize) {
    site.watchdog.expect_end(site.cluster.name(at));
    site.cluster.ask_to_stop(at);
    let status = site.cluster.await_stopped(at);
    assert!(status.success(), "{} has stopped with {status}", site.cluster.name(at));
}

fn start(site: &mut Site, at: usize) {
    site.start_server(at, &[]);
    let ready = Request::get("/readyz");
    let is_ready = || site.run(ready.fetch(site.server(at).http)).is_success();
    wait::until_true("the server is ready", ANSWER_WITHIN, is_ready);
}
