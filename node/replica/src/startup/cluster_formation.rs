//! First contact with other servers at a start: to create a cluster with them, to join theirs, or to have the
//! disk confirmed.
//!
//! The decisions are made elsewhere ([`bootstrap::next_step`], [`crate::members`],
//! [`old_disk`](super::old_disk)). This module sends requests, waits, and carries the decisions out.
//!
//! The first founder by name fixes the cluster id and the members, durably, and begins the log. Invariants: no Raft
//! starts before its identity is durable; a server that restarts casts no vote and begins no campaign before another
//! one has confirmed its disk.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    StartError, WaitStatus,
    boot_history::BootHistory,
    bootstrap::{
        self, BootstrapStep, ClusterBootstrap, EmptyServer, FounderAnswers, MissingServer, list_missing,
    },
    data_directory::{EmptyDirectory, OpenedNode},
    founders::Founders,
    hello::{ClusterMembership, HelloService, NoIntroduction},
    identity::ClusterId,
    lineage::Lineage,
    migration::{self, RunningPeer},
    old_disk::DurabilityReport,
    refusal::StartRefusal,
    reporter::DurabilityReporter,
};
use crate::{
    members::link::{self, Joined},
    peer::Links,
    raft::{
        Peer,
        roster::{Roster, Rosters},
    },
    world::{RaftHome, rng::Rng},
};

/// Pause between two rounds of requests.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Interval at which missing servers are logged.
const LOG_MISSING_EVERY: Duration = Duration::from_secs(5);
/// Time for which a server keeps asking to join while its name is in use. It may replace a server of the same
/// name before the cluster has noticed that the old one is gone.
const NAME_FREE_WITHIN: Duration = Duration::from_secs(5);
/// Time for which a server keeps asking to join a cluster whose feature level seems too low. A server that has just
/// started reports the level of its checkpoint, until it has replayed its log.
const REPLAY_WITHIN: Duration = Duration::from_secs(5);

/// Contacts of one server with other servers at its start.
#[derive(Debug)]
pub struct ClusterFormation {
    hello: HelloService,
    links: Arc<Links>,
    wait_status: WaitStatus,
    last_logged: Mutex<Option<Instant>>,
}

impl ClusterFormation {
    /// Creates the contacts of the server that introduces itself with `hello`.
    pub fn new(hello: HelloService, links: Arc<Links>, wait_status: WaitStatus) -> Self {
        Self { hello, links, wait_status, last_logged: Mutex::default() }
    }

    /// Creates a cluster together with the other founders, or finds that it exists already. Afterwards this
    /// directory belongs to a node of that cluster.
    ///
    /// # Errors
    /// This directory can't be part of the existing cluster, or the disk failed.
    pub async fn bootstrap(
        &self,
        mut directory: Box<EmptyDirectory>,
        founders: &Founders,
        rng: &dyn Rng,
        home: RaftHome,
    ) -> Result<OpenedNode, StartError> {
        let own = EmptyServer {
            name: self.hello.own().name.clone(),
            node: directory.node(),
            founders: founders.clone(),
            bootstrap: directory.bootstrap().cloned(),
        };
        let report = DurabilityReport { boot: directory.boots().current(), vote: None, committed: None };
        let bootstrap = self.agree_on_bootstrap(&own, report, rng).await?;
        let recorded = home.blocking(move || {
            let done = directory.record_bootstrap(bootstrap.clone());
            done.map(|()| (directory, bootstrap))
        });
        let (directory, bootstrap) = recorded.await.map_err(StartError::io("recording the founding"))??;
        // The bootstrap is durable now, so other servers may learn of it.
        let roster = Roster::founded(&bootstrap);
        self.create_log(directory, bootstrap, roster, home).await
    }

    /// Asks the servers at `seeds` to admit this one to their cluster, until one of them has. Afterwards this
    /// directory belongs to a node of that cluster.
    ///
    /// # Errors
    /// The cluster doesn't admit this server, or the disk failed.
    pub async fn join(
        &self,
        mut directory: Box<EmptyDirectory>,
        seeds: &[String],
        home: RaftHome,
    ) -> Result<OpenedNode, StartError> {
        if directory.joined().is_none() {
            let roster = self.request_admission(seeds).await?;
            let recorded = home.blocking(move || directory.record_join(roster).map(|()| directory));
            directory = recorded.await.map_err(StartError::io("recording the cluster"))??;
        }
        let roster = directory.joined().expect("it was admitted").clone();
        let bootstrap = roster.as_bootstrap();
        self.create_log(directory, bootstrap, roster, home).await
    }

    /// Creates the log. From then on this directory belongs to a node.
    async fn create_log(
        &self,
        directory: Box<EmptyDirectory>,
        bootstrap: ClusterBootstrap,
        roster: Roster,
        home: RaftHome,
    ) -> Result<OpenedNode, StartError> {
        self.hello.set_cluster(ClusterMembership {
            bootstrap,
            rosters: Rosters { newest: roster.clone(), committed: roster },
            lineage: Lineage::default(),
        });
        let created = home.blocking(move || directory.create_log()).await;
        let opened = created.map_err(StartError::io("beginning the log"))??;
        self.wait_status.clear();
        Ok(opened)
    }

    /// Asks one server after the other until one admits this server.
    async fn request_admission(&self, seeds: &[String]) -> Result<Roster, StartError> {
        let node = self.hello.node();
        let until = Instant::now() + NAME_FREE_WITHIN;
        let mut outdated_since = None;
        loop {
            let mut missing = Vec::new();
            for seed in seeds {
                let answer = match RunningPeer::ask(&self.links, seed).await.map(|peer| peer.check_release())
                {
                    Ok(Ok(())) => link::join(&self.links, seed, self.hello.own(), node).await,
                    Ok(Err(refusal))
                        if outdated_since.get_or_insert_with(Instant::now).elapsed() > REPLAY_WITHIN =>
                    {
                        return Err(refusal.into());
                    }
                    Ok(Err(_)) => Err("its feature level is too low".to_owned()),
                    Err(NoIntroduction::Refused(why)) => Ok(Joined::Refused(why)),
                    Err(why) => Err(why.to_string()),
                };
                let refused = |why| StartRefusal::NotTakenIn { at: seed.clone(), why };
                let why = match answer {
                    Ok(Joined::Member(roster)) if roster.member(node).is_some() => return Ok(roster),
                    Ok(Joined::Member(_)) => "it answered for another server".to_owned(),
                    Ok(Joined::Refused(why)) => return Err(refused(why).into()),
                    Ok(Joined::NameInUse(why)) if Instant::now() > until => return Err(refused(why).into()),
                    Ok(Joined::NameInUse(why) | Joined::NotNow(why)) | Err(why) => why,
                };
                missing.push(format!("the server at {seed} ({why})"));
            }
            self.wait_for(format!("waiting to be taken in by {}", missing.join(", ")));
            sleep(ASK_AGAIN).await;
        }
    }

    /// Asks the other founders, round after round, until there is a bootstrap that this server can adopt or
    /// has to decide.
    async fn agree_on_bootstrap(
        &self,
        own: &EmptyServer,
        report: DurabilityReport,
        rng: &dyn Rng,
    ) -> Result<ClusterBootstrap, StartError> {
        loop {
            let answers = self.ask_founders(own.founders.others(&own.name), report).await;
            match bootstrap::next_step(own, &answers) {
                BootstrapStep::Adopt(bootstrap) => return Ok(bootstrap),
                BootstrapStep::Decide(members) => {
                    return Ok(ClusterBootstrap {
                        cluster: ClusterId::random(rng),
                        members,
                        rules: bootstrap::common_rules(&answers),
                    });
                }
                BootstrapStep::Refuse(refusal) => return Err(refusal.into()),
                BootstrapStep::WaitForServers(missing) => {
                    self.wait_for_servers(&missing, "to found the cluster");
                }
                BootstrapStep::WaitForDecision(first) => {
                    self.wait_status.set(format!("{} is about to found the cluster", first.name));
                }
            }
            sleep(ASK_AGAIN).await;
        }
    }

    async fn ask_founders(
        &self,
        others: impl Iterator<Item = Peer>,
        report: DurabilityReport,
    ) -> FounderAnswers {
        let asked: FuturesUnordered<_> = others
            .map(|other| async move {
                let answer = self.hello.ask(&other.address, report, None).await;
                (other.name, answer.map(|answer| answer.from))
            })
            .collect();
        asked.collect().await
    }

    /// Waits until another voter has compared what is durable here with what it remembers. If there is no
    /// other voter, no other server could know more, and this doesn't wait. `seeds` are further addresses
    /// at which other members may be found.
    ///
    /// # Errors
    /// Another server remembers more than this disk holds, this server was removed, or a seed belongs to
    /// another cluster.
    pub(crate) async fn confirm_disk(
        &self,
        report: DurabilityReport,
        boots: BootHistory,
        seeds: &[String],
    ) -> Result<DurabilityReporter, StartError> {
        let reporter = DurabilityReporter::new(self.hello.clone(), boots, seeds.to_vec());
        let node = self.hello.node();
        let has_other_voters = || self.hello.roster().is_some_and(|roster| roster.has_other_voters(node));
        if !has_other_voters() {
            reporter.check_seeds(report).await?;
        }
        while has_other_voters() {
            match reporter.report_to_all(report).await? {
                Ok(()) => break,
                Err(missing) => {
                    self.wait_status.set_lacks_quorum();
                    self.wait_for_servers(&missing, "to be recognized by one other voter");
                }
            }
            sleep(ASK_AGAIN).await;
        }
        self.wait_status.clear();
        Ok(reporter)
    }

    /// Waits until old data may be [migrated](super::migration).
    ///
    /// # Errors
    /// Another member runs an older release.
    pub(super) async fn await_migration(&self, seeds: &[String]) -> Result<(), StartError> {
        let node = self.hello.node();
        while let Some(roster) = self.hello.roster() {
            let addresses = roster.others(node).flat_map(|(id, member)| self.hello.addresses(id, member));
            let addresses: BTreeSet<String> = addresses.chain(seeds.iter().cloned()).collect();
            let peers =
                join_all(addresses.iter().map(|address| RunningPeer::ask(&self.links, address))).await;
            if migration::may_start(node, &roster, &Vec::from_iter(peers.into_iter().flatten()))? {
                break;
            }
            self.wait_status.set_lacks_quorum();
            self.wait_for(
                "waiting until a majority of the voters runs this release, to migrate the data".to_owned(),
            );
            sleep(ASK_AGAIN).await;
        }
        self.wait_status.clear();
        Ok(())
    }

    /// Records which servers this one waits for, and logs that now and then.
    fn wait_for_servers(&self, missing: &[MissingServer], purpose: &str) {
        self.wait_for(format!("waiting {purpose}: missing {}", list_missing(missing)));
    }

    /// Records the reason for waiting, and logs it now and then.
    fn wait_for(&self, reason: String) {
        let now = Instant::now();
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|last_logged| now >= last_logged + LOG_MISSING_EVERY) {
            *last_logged = Some(now);
            tracing::info!("{reason}");
        }
        drop(last_logged);
        self.wait_status.set_missing(reason);
    }
}
