//! Reports of a member to the other members, about the data that is durable on its disk. They begin at its
//! start, and continue while it runs. The responses contain what those members remember of it, the present
//! members, and their addresses.
//!
//! [`old_disk::check_disk`] and the rosters in the responses decide what follows from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use spine_storage::log::LogStore;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

use super::{
    StartError,
    boot_history::BootHistory,
    bootstrap::MissingServer,
    hello::{HelloAnswer, HelloService},
    identity::ClusterId,
    old_disk::{self, DurabilityReport, OldDisk},
    refusal::StartRefusal,
};
use crate::raft::{
    Leader,
    roster::{Roster, RosterMember},
};

/// Time that the other servers get to object, once one voter has confirmed the disk.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(100);
/// Time that the seeds get to say that they belong to another cluster, when the only voter starts.
const SEEDS_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between two reports to each peer. An old copy of the disk is found by comparison with these
/// reports.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Interval between two reports to a peer that didn't answer, and between two checks which reports are due.
const REPORT_AGAIN: Duration = Duration::from_secs(1);

/// Reports of this server to the other members.
#[derive(Debug)]
pub struct DurabilityReporter {
    hello: HelloService,
    boots: BootHistory,
    /// Addresses at which other members may be found, besides their known ones.
    seeds: Vec<String>,
}

/// Verdict of another member on this server's report.
enum ReportVerdict {
    /// It remembers nothing that is missing here.
    Accepted {
        /// Set if this server is a member in the other one's roster, so that its report was recorded.
        remembers: bool,
    },
    /// It remembers more than this disk holds.
    Objection(OldDisk),
    /// The cluster was given up, and another one continues it.
    GivenUp(StartRefusal),
}

impl DurabilityReporter {
    /// Creates the reports of the server that introduces itself with `hello`. `boots` are its starts so far.
    /// Other members may be found at `seeds`.
    pub(super) fn new(hello: HelloService, boots: BootHistory, seeds: Vec<String>) -> Self {
        Self { hello, boots, seeds }
    }

    fn roster(&self) -> Roster {
        self.hello.roster().expect("a member has a cluster")
    }

    /// Reports to all other members, at every address where they may be. Succeeds if one other voter accepts
    /// the report and none objects. Otherwise returns the voters that are missing.
    pub(super) async fn report_to_all(
        &self,
        report: DurabilityReport,
    ) -> Result<Result<(), Vec<MissingServer>>, StartError> {
        let roster = self.roster();
        let others: Vec<_> = roster.others(self.hello.node()).collect();
        let addresses = others.iter().flat_map(|(id, member)| self.hello.addresses(*id, member));
        let addresses: BTreeSet<String> = addresses.chain(self.seeds.iter().cloned()).collect();
        let mut reports: FuturesUnordered<_> = addresses
            .into_iter()
            .map(|address| async move {
                let verdict = self.report_to_address(&address, report).await;
                (address, verdict)
            })
            .collect();
        let mut failures = BTreeMap::new();
        let mut end = None;
        loop {
            let next = match end {
                None => reports.next().await,
                Some(end) => timeout_at(end, reports.next()).await.unwrap_or(None),
            };
            // The response may have said that this server was removed.
            if let Some(removal) = self.hello.removal() {
                return Err(removal.into());
            }
            match next {
                Some((_, Ok((_, ReportVerdict::Objection(old))))) => return Err(old.into()),
                Some((_, Ok((_, ReportVerdict::GivenUp(refusal))))) => return Err(refusal.into()),
                Some((_, Ok((node, ReportVerdict::Accepted { .. })))) => {
                    if self.roster().member(node).is_some_and(|member| member.votes) {
                        end.get_or_insert_with(|| Instant::now() + OBJECTION_TIMEOUT);
                    }
                }
                Some((address, Err(ContactError::OtherCluster(other))))
                    if self.seeds.contains(&address) && !self.hello.continues(other) =>
                {
                    return Err(StartRefusal::OtherCluster {
                        cluster: self.roster().cluster,
                        at: address,
                        other,
                    }
                    .into());
                }
                Some((address, Err(error))) => {
                    failures.insert(address, error.to_string());
                }
                None if end.is_some() => return Ok(Ok(())),
                None => return Ok(Err(self.missing_voters(&roster, &failures))),
            }
        }
    }

    /// Refuses the start of the only voter if a seed belongs to another cluster. Both clusters would take
    /// writes, as after a restore on one server while the others have kept their directories.
    pub(super) async fn check_seeds(&self, report: DurabilityReport) -> Result<(), StartError> {
        let end = Instant::now() + SEEDS_TIMEOUT;
        let reports =
            self.seeds.iter().map(|at| async move { (at, self.report_to_address(at, report).await) });
        let mut reports: FuturesUnordered<_> = reports.collect();
        while let Ok(Some((at, verdict))) = timeout_at(end, reports.next()).await {
            if let Err(ContactError::OtherCluster(other)) = verdict
                && !self.hello.continues(other)
            {
                let cluster = self.roster().cluster;
                return Err(StartRefusal::OtherCluster { cluster, at: at.clone(), other }.into());
            }
        }
        Ok(())
    }

    /// The other voters, each with the reason why it did not answer. `failures` has the reasons by address.
    fn missing_voters(&self, roster: &Roster, failures: &BTreeMap<String, String>) -> Vec<MissingServer> {
        let voters = roster.others(self.hello.node()).filter(|(_, member)| member.votes);
        let missing = |(id, member): (u64, &RosterMember)| {
            let addresses = self.hello.addresses(id, member);
            let reason = addresses.iter().find_map(|address| failures.get(address));
            let reason = reason.cloned().unwrap_or_else(|| "no answer".to_owned());
            let mut peer = member.peer.clone();
            if let Some(address) = addresses.into_iter().next() {
                peer.address = address;
            }
            MissingServer { peer, reason }
        };
        voters.map(missing).collect()
    }

    /// Reports to the other members every few seconds what is durable here. Returns when one of them
    /// remembers more, or says that this server was removed or its cluster given up.
    ///
    /// Without a leader, reports are more frequent. This server may then have been removed: the leader
    /// doesn't contact servers that are no longer members, so they don't learn of it from the leader.
    ///
    /// While another member is not at its known addresses, the seeds are contacted as well. If all servers
    /// have moved, some may have found each other before the rest was there, and no log has the new
    /// addresses.
    pub async fn run(
        self,
        log: Arc<dyn LogStore>,
        mut leader: watch::Receiver<Option<Leader>>,
    ) -> StartError {
        let mut next: BTreeMap<u64, Instant> = BTreeMap::new();
        loop {
            let has_leader = leader.borrow_and_update().is_some();
            if !has_leader {
                next.clear();
            }
            let roster = self.roster();
            let now = Instant::now();
            next.retain(|node, _| roster.member(*node).is_some());
            let others = roster.others(self.hello.node());
            let due = others.filter(|(node, _)| next.get(node).is_none_or(|next| *next <= now));
            let mut reports: FuturesUnordered<_> =
                due.map(|(node, member)| self.report_to_member(node, member, &*log)).collect();
            let mut is_one_missing = false;
            while let Some((node, verdict)) = reports.next().await {
                is_one_missing |= verdict.is_none();
                let again = match verdict {
                    Some(ReportVerdict::Objection(old)) => return old.into(),
                    Some(ReportVerdict::GivenUp(refusal)) => return refusal.into(),
                    Some(ReportVerdict::Accepted { remembers: true }) => REPORT_EVERY,
                    Some(ReportVerdict::Accepted { remembers: false }) | None => REPORT_AGAIN,
                };
                next.insert(node, now + again);
            }
            if is_one_missing && let Some(end) = self.report_to_seeds(&*log).await {
                return end;
            }
            if let Some(removal) = self.hello.removal() {
                return removal.into();
            }
            tokio::select! {
                biased;
                Ok(_) = leader.wait_for(Option::is_none), if has_leader => {}
                () = sleep(REPORT_AGAIN) => {}
            }
        }
    }

    /// Reports to the servers at the seeds, so that both sides know each other's address from then on.
    /// Returns the reason why this server ends, if one of them gives one.
    async fn report_to_seeds(&self, log: &dyn LogStore) -> Option<StartError> {
        let report = self.report(log);
        let mut reports: FuturesUnordered<_> =
            self.seeds.iter().map(|seed| self.report_to_address(seed, report)).collect();
        while let Some(verdict) = reports.next().await {
            match verdict {
                Ok((_, ReportVerdict::Objection(old))) => return Some(old.into()),
                Ok((_, ReportVerdict::GivenUp(refusal))) => return Some(refusal.into()),
                Ok((_, ReportVerdict::Accepted { .. })) | Err(_) => {}
            }
        }
        None
    }

    fn report(&self, log: &dyn LogStore) -> DurabilityReport {
        let report = DurabilityReport::of(self.boots.current(), &log.durable());
        report.expect("the log's vote was written by Raft")
    }

    /// Reports to another member, at any address where it may be. `None` if it doesn't answer.
    async fn report_to_member(
        &self,
        node: u64,
        member: &RosterMember,
        log: &dyn LogStore,
    ) -> (u64, Option<ReportVerdict>) {
        let report = self.report(log);
        for address in self.hello.addresses(node, member) {
            match self.report_to_address(&address, report).await {
                Ok((_, verdict @ ReportVerdict::GivenUp(_))) => return (node, Some(verdict)),
                Ok((answered, verdict)) if answered == node => return (node, Some(verdict)),
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(peer = member.peer.name, %error, "a peer does not answer");
                }
            }
        }
        (node, None)
    }

    /// Reports to the server at `address`, and returns that server's node id and verdict. If it remembers an
    /// earlier start, a second request confirms that this is the same server, so that it records the present
    /// start.
    async fn report_to_address(
        &self,
        address: &str,
        report: DurabilityReport,
    ) -> Result<(u64, ReportVerdict), ContactError> {
        let mut known_boot = None;
        loop {
            let answer = self.hello.ask(address, report, known_boot).await;
            let answer = answer.map_err(ContactError::NoMember)?;
            if let Some(refusal) = self.given_up(&answer) {
                return Ok((answer.from.node, ReportVerdict::GivenUp(refusal)));
            }
            let answer = self.require_member(answer)?;
            let node = answer.from.node;
            if let Err(what) = old_disk::check_disk(&report, &self.boots, answer.remembered.as_ref()) {
                let witness = answer.from.name;
                return Ok((node, ReportVerdict::Objection(OldDisk { witness, what })));
            }
            match answer.remembered.map(|remembered| remembered.boot) {
                // It remembered a start other than the one that was confirmed, if any was.
                Some(boot) if boot != report.boot && known_boot != Some(boot) => known_boot = Some(boot),
                Some(_) | None => {
                    let roster = answer.from.roster.as_ref();
                    let remembers = roster.is_some_and(|roster| roster.member(self.hello.node()).is_some());
                    return Ok((node, ReportVerdict::Accepted { remembers }));
                }
            }
        }
    }

    /// Reason why this server's cluster no longer exists, if the response comes from a cluster that continues
    /// it.
    fn given_up(&self, answer: &HelloAnswer) -> Option<StartRefusal> {
        let from = &answer.from;
        let cluster = self.roster().cluster;
        let successor = from.bootstrap.as_ref()?.cluster;
        from.lineage.has(cluster).then(|| StartRefusal::GivenUp {
            cluster,
            successor,
            other: from.name.clone(),
            at: from.address.clone(),
        })
    }

    /// Returns the response if it comes from another member of the cluster. That includes a member that
    /// hasn't taken its identity yet.
    fn require_member(&self, answer: HelloAnswer) -> Result<HelloAnswer, ContactError> {
        let from = &answer.from;
        let roster = self.roster();
        if let Some(bootstrap) = &from.bootstrap
            && bootstrap.cluster != roster.cluster
        {
            return Err(ContactError::OtherCluster(bootstrap.cluster));
        }
        if from.node == self.hello.node() {
            return Err(ContactError::NoMember("the server there is this one".to_owned()));
        }
        if roster.member(from.node).is_none() {
            return Err(ContactError::NoMember(format!(
                "the server there is {}, node {:016x}",
                from.name, from.node
            )));
        }
        Ok(answer)
    }
}

/// Reason why an address gave no verdict.
#[derive(Debug, thiserror::Error)]
enum ContactError {
    /// No server answered, or one that is not another member.
    #[error("{0}")]
    NoMember(String),
    /// A server of another cluster answered.
    #[error("the server there is in cluster {0}")]
    OtherCluster(ClusterId),
}
