//! Cluster that grows from one server to three and five, and shrinks to three again. Each of the first
//! servers is replaced, all addresses change, and leaders are removed while they lead. Sixteen writers work
//! all the time, and follow the members.
//!
//! The table shows the longest pause between two acknowledged writes for each
//! step.

use std::{
    net::{IpAddr, Ipv4Addr},
    time::Instant,
};

use spine_client::Client;
use spine_tests::{
    cluster::{Cluster, ServerAddresses},
    namespace::sealed,
    rounds::rounds,
    server::REFUSED,
    writers::{Load, Spread, WriteResults},
};
use tokio::runtime::Runtime;

use super::PATIENCE;

/// Number of writes before and after each step.
const BETWEEN: u64 = 300;

#[test]
fn a_cluster_grows_shrinks_and_moves_and_no_write_is_lost() {
    sealed("grown::a_cluster_grows_shrinks_and_moves_and_no_write_is_lost", || {
        let lives: Vec<_> = (0..rounds()).map(|_| LifeResults::live()).collect();
        let steps: Vec<&Step> = lives.iter().flat_map(|life| &life.steps).collect();
        let mut names: Vec<_> = steps.iter().map(|step| step.name).collect();
        names.sort_unstable_by_key(|name| steps.iter().position(|step| step.name == *name));
        names.dedup();
        for name in names {
            let figures = |of: fn(&Step) -> f64| {
                let steps = steps.iter().filter(|step| step.name == name);
                Spread(steps.map(|step| of(step)).collect())
            };
            println!(
                "{name:24} write gap, s: {}; done within, s: {}",
                figures(|step| step.gap),
                figures(|step| step.took)
            );
        }
        for life in &lives {
            let [median, nearly_all, longest] = life.written.latencies_ms();
            println!(
                "{}; a write took {median:.1} / {nearly_all:.1} / {longest:.0} ms (median, 99 of 100, longest)",
                life.written
            );
        }
    });
}

/// Results of one repetition.
struct LifeResults {
    steps: Vec<Step>,
    written: WriteResults,
}

/// One change of the cluster.
struct Step {
    name: &'static str,
    /// Longest pause of all writers together, in seconds.
    gap: f64,
    /// Duration of the change, in seconds.
    took: f64,
}

impl LifeResults {
    fn live() -> Self {
        let place = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::alone(place.path());
        // The clients get the later addresses of the servers in advance, as an operator would announce them.
        let later =
            [2, 3, 4].map(|host| ServerAddresses::free_at(IpAddr::V4(Ipv4Addr::new(127, 0, 0, host))));
        let seeds = std::iter::once(cluster.grpc(0)).chain(later.iter().map(ServerAddresses::grpc));
        let seeds: Vec<_> = seeds.map(|seed| seed.to_string()).collect();
        let seeds = seeds.join(",");
        let mut life = Self { steps: Vec::new(), written: WriteResults::default() };

        let mut phase = Phase::begin(&mut cluster, &seeds, &life.written);
        phase.step("a second joins", join);
        phase.step("a third joins", join);
        phase.step("two join at once", |cluster| {
            for at in [cluster.join(), cluster.join()] {
                cluster.await_voter(at);
            }
        });
        phase.end(&mut life);
        println!("five servers, grown from one: {}", life.written);

        let mut phase = Phase::begin(&mut cluster, &seeds, &life.written);
        phase.step("the leader of five goes", remove_leader);
        phase.step("a follower of four goes", remove_follower);
        let first: Vec<_> = phase.cluster.running().filter(|at| *at < 3).collect();
        for at in first {
            phase.step("one of three is replaced", |cluster| {
                join(cluster);
                remove(cluster, at);
            });
        }
        phase.step("all addresses change", |cluster| cluster.move_to(&later));
        phase.step("a fourth joins", join);
        phase.step("the leader of four goes", remove_leader);
        phase.end(&mut life);
        let left: Vec<_> = cluster.running().collect();
        assert!(left.len() == 3 && left.iter().all(|at| *at >= 3), "{left:?}");
        life
    }
}

/// Steps under the same load.
struct Phase<'a> {
    cluster: &'a mut Cluster,
    load: Load,
    /// Name of each step, and three times: when it began, when the change was complete, and when the writers
    /// had continued after it.
    steps: Vec<(&'static str, [Instant; 3])>,
}

impl<'a> Phase<'a> {
    fn begin(cluster: &'a mut Cluster, seeds: &str, before: &WriteResults) -> Self {
        Self { cluster, load: Load::following(seeds, before), steps: Vec::new() }
    }

    fn step(&mut self, name: &'static str, act: impl FnOnce(&mut Cluster)) {
        self.load.await_more(BETWEEN);
        let begun = Instant::now();
        act(self.cluster);
        let done = Instant::now();
        self.load.await_more(BETWEEN);
        self.steps.push((name, [begun, done, Instant::now()]));
    }

    /// Stops the load. Checks that every acknowledged write is on each server, and no failed one.
    fn end(self, life: &mut LifeResults) {
        let written = self.load.end();
        let steps = self.steps.into_iter().map(|(name, [begun, done, over])| Step {
            name,
            gap: written.gap(begun, over),
            took: (done - begun).as_secs_f64(),
        });
        life.steps.extend(steps);
        life.written.extend(written);
        life.written.must_be_there(self.cluster);
    }
}

fn join(cluster: &mut Cluster) {
    let at = cluster.join();
    cluster.await_voter(at);
}

fn remove_leader(cluster: &mut Cluster) {
    remove(cluster, cluster.leader());
}

/// Removes a follower: one of the first three servers, if there is one.
fn remove_follower(cluster: &mut Cluster) {
    let leader = cluster.leader();
    let follower = cluster.running().find(|at| *at != leader).unwrap();
    remove(cluster, follower);
}

/// Removes a server by a request to the other servers, and waits until its process has ended.
fn remove(cluster: &mut Cluster, at: usize) {
    let others = cluster.running().filter(|other| *other != at);
    let others: Vec<_> = others.map(|other| cluster.grpc(other).to_string()).collect();
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let client = Client::connect(&others.join(",")).unwrap().within(PATIENCE / 2);
        client.members.remove(cluster.name(at), false).await.unwrap();
    });
    let status = cluster.await_gone(at);
    assert_eq!(status.code(), Some(REFUSED), "{}", cluster.output(at));
}
