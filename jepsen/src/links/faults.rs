//! Faults of the two clusters, and of the network between them. Each is over when its function returns.

use std::{collections::BTreeSet, time::Duration};

use clap::ValueEnum;
use rand::RngExt;
use serde_json::json;
use spine_testbed::wait;

use super::{
    LOCAL_INSTANCES, Pair,
    caller::{Caller, Counts},
    registration,
};
use crate::{
    net::{Host, Link},
    site::{
        PATIENCE, Site,
        cluster::{Cluster, Failure},
    },
};

/// Fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum LinkFault {
    /// Cut the clusters apart, until the link is down
    Partition,
    /// Cut each server of west off from all others, in turn
    Isolate,
    /// Delay, lose and reorder the packets between the clusters
    Delay,
    /// Kill each server of east in turn, and then all
    KillEast,
    /// The same in west
    KillWest,
    /// Replace east's CA and sealing key
    RotateEast,
    /// The same in west
    RotateWest,
    /// Lose east's servers, and restore a backup that lacks west's last changes
    RestoreEast,
    /// The same in west
    RestoreWest,
    /// Replace each server of east by one at a new address
    ReplaceEast,
    /// The same in west
    ReplaceWest,
    /// Let the checks of all local instances fail, and then cut the clusters apart
    LoseLocal,
}

impl Pair {
    pub(super) fn inject(&mut self, fault: LinkFault, caller: &Caller) -> Result<(), Failure> {
        match fault {
            LinkFault::Partition => self.partition(caller),
            LinkFault::Isolate => self.isolate(),
            LinkFault::Delay => {
                let delay = Duration::from_millis(self.rng.random_range(50..300));
                self.site
                    .matrix()
                    .set_links(self.between(), Link { delay, jitter: delay, loss: 0.05, duplication: 0.02 });
                (0..3).try_for_each(|_| self.change_west().and_then(|()| self.await_copy()))?;
                self.site.matrix().heal();
                Ok(())
            }
            LinkFault::KillEast => self.kill(|pair| &pair.east),
            LinkFault::KillWest => self.kill(|pair| &pair.west),
            LinkFault::RotateEast => rotate(&self.east, &mut self.site),
            LinkFault::RotateWest => rotate(&self.west, &mut self.site),
            LinkFault::RestoreEast => {
                self.east.back_up(&mut self.site)?;
                self.change_west()?;
                self.await_copy()?;
                self.east.restore(&mut self.site)
            }
            LinkFault::RestoreWest => {
                self.west.back_up(&mut self.site)?;
                self.change_west()?;
                self.await_copy()?;
                self.west.restore(&mut self.site)
            }
            LinkFault::ReplaceEast => (0..3).try_for_each(|_| {
                self.east.add_server(&mut self.site)?;
                caller.use_servers(self.east.places(&self.site).split_off(1));
                self.east.remove_server(&mut self.site)
            }),
            LinkFault::ReplaceWest => (0..3).try_for_each(|_| {
                self.west.add_server(&mut self.site)?;
                self.west.remove_server(&mut self.site)
            }),
            LinkFault::LoseLocal => self.lose_local(caller),
        }
    }

    /// Both directions between all servers of east and all of west.
    pub(super) fn between(&self) -> BTreeSet<(Host, Host)> {
        let (east, west) = (self.east.places(&self.site), self.west.places(&self.site));
        let pairs = east.iter().flat_map(|one| west.iter().map(|other| (one.host, other.host)));
        pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect()
    }

    fn partition(&mut self, caller: &Caller) -> Result<(), Failure> {
        let before = caller.counts();
        self.site.matrix().cut(self.between());
        self.change_west()?;
        await_counts(caller, "no response has given the copy's age", |now| now.aged > before.aged + 20)?;
        self.site.matrix().heal();
        require_no_failure(before, caller.counts())
    }

    /// The server that the link reads from is among them, and it has no leader then.
    fn isolate(&mut self) -> Result<(), Failure> {
        for _ in 0..self.west.servers.len() {
            // Requests go to the first server.
            self.west.servers.rotate_left(1);
            let mut hosts: Vec<_> = self.west.places(&self.site).iter().map(|place| place.host).collect();
            let alone = hosts.pop().expect("a cluster has servers");
            self.site
                .matrix()
                .cut(hosts.iter().flat_map(|other| [(alone, *other), (*other, alone)]).collect());
            self.change_west()?;
            self.await_copy()?;
            self.site.matrix().heal();
            self.west.await_voters(&self.site)?;
        }
        Ok(())
    }

    fn kill(&mut self, side: fn(&Self) -> &Cluster) -> Result<(), Failure> {
        let servers = side(self).servers.clone();
        for name in &servers {
            self.site.kill(name)?;
            self.change_west()?;
            self.site.start_again(name)?;
            side(self).await_voters(&self.site)?;
        }
        servers.iter().try_for_each(|name| self.site.kill(name))?;
        servers.iter().try_for_each(|name| self.site.start_again(name))?;
        side(self).await_voters(&self.site)
    }

    fn lose_local(&mut self, caller: &Caller) -> Result<(), Failure> {
        let before = caller.counts();
        // Checks that expire start a hold, unlike statuses that a client writes.
        for number in 0..LOCAL_INSTANCES {
            let row = registration("api", 1, number, "passing");
            let [node, id, address] = [&row["Node"], &row["Service"]["ID"], &row["Service"]["Address"]]
                .map(|field| field.as_str().unwrap_or_default());
            self.east.must(&mut self.site, &format!("spine service register api --node {node} --id {id} --address {address} --port 80 --ttl 5s"))?;
        }
        await_counts(caller, "the query hasn't failed over", |now| now.failed_over > before.failed_over)?;
        self.partition(caller)?;
        let answer = self.east.send(&self.site, "GET", "/v1/query/api/execute", &json!(null))?;
        if answer["Datacenter"] != "west" {
            return Err(format!("all local checks have failed, and the query returns {answer}").into());
        }
        require_no_failure(before, caller.counts())?;
        self.register_local_instances()
    }
}

/// A restart shows that the stored identity works with the new keys.
fn rotate(cluster: &Cluster, site: &mut Site) -> Result<(), Failure> {
    cluster.must(site, "spine rotate")?;
    cluster.servers.iter().try_for_each(|name| site.start_again(name))?;
    cluster.await_voters(site)
}

fn await_counts(caller: &Caller, otherwise: &str, holds: impl Fn(Counts) -> bool) -> Result<(), Failure> {
    if wait::until_true(PATIENCE, || holds(caller.counts())) {
        Ok(())
    } else {
        Err(otherwise.to_owned().into())
    }
}

fn require_no_failure(before: Counts, after: Counts) -> Result<(), Failure> {
    match after.failed - before.failed {
        0 => Ok(()),
        failed => Err(format!("{failed} lookups have failed, although east was well").into()),
    }
}
