//! Registry of a node: validates requests, proposes or forwards them, and waits until they are applied. It
//! also provides the barrier for linearizable reads.
//!
//! [`NodeRegistry::propose`] checks a request and queues it ([`intake`]) for the one task that handles all
//! writes ([`submit`]). That task puts it into an entry once it is admitted ([`admission`]), or forwards it to the
//! leader. The client is answered once the request is applied here. If no answer comes in time, the error
//! depends on the progress of the request: before it was proposed nothing happened, afterwards the outcome is
//! unknown.

mod admission;
mod ask;
mod barrier;
mod batcher;
pub mod clock;
mod enqueue;
mod follow;
mod forwarded;
mod gather;
mod governed;
mod host_extension;
mod intake;
mod lead;
mod link_copies;
mod numbers;
mod operations;
mod outage;
mod readiness;
mod requester;
mod rights;
mod submit;
mod upgrade;
mod window;

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use serde::Serialize;
use spine_core::{
    Applied, Command, Index, NodeName, Outcome, Renewal, RenewalRequest, Renewed, Request, State, Ttl,
    WallTime, codec, work::Work,
};
use spine_registry::{
    AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, Role,
    access::{AccessControl, Write},
    cut_off,
    hub::Hub,
    seal::{MemberSealKeys, SealKeys},
};
use tokio::{
    sync::{mpsc, mpsc::error::TrySendError, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

pub(crate) use self::gather::has_many_hosts;
use self::{
    admission::{Admission, Authorized, CatalogGrowth},
    ask::{AnswerReceiver, Envelope, Pending, PendingRequest, RequestQueue},
    barrier::{ReadBarrier, ReadRounds},
    enqueue::LastWrite,
    follow::Forwarder,
    governed::{GovernanceAuthorizer, RefusalLog},
    intake::Intake,
    lead::ENTRY_OVERHEAD,
    numbers::RequestNumbering,
    readiness::Readiness,
    requester::Requester,
    submit::Submitter,
};
use crate::{
    condition::PeerStatus,
    forward::LeaderClient,
    leader::Policy,
    limits::CHECKPOINT_ASKS_MAX,
    members::changes::Members,
    metrics_sink::{Ended, NodeMetrics, RaftEvent, Request as Counted},
    raft::{Consensus, ReadError, checkpoint_writer::CheckpointRequest},
    startup::identity::Identity,
    tasks::Task,
    trace::{SpanContext, TracedWrite},
    world::{clock::Clock, rng::Rng},
};

/// Longest pause before a read checks again which server leads.
const LEADER_CHECK_EVERY: Duration = Duration::from_millis(20);
/// Election timeouts for which a leader is asked again that its voters don't confirm. Under load a round may
/// be late.
const QUORUM_TIMEOUTS: u32 = 2;
/// Allowed difference between the clocks of the servers and of those who issue credentials.
const CLOCK_SKEW: Ttl = Ttl(0);
/// Heartbeat intervals in which a call with commands should be answered: one for their turn at the leader, and
/// one for their commit.
const CALL_HEARTBEATS: u32 = 2;
/// Bytes of a request's id, which is added when the request is forwarded.
const ID_BYTES_MAX: u64 = 32;

/// Settings of a node's registry.
#[derive(Clone, Debug)]
pub struct RegistrySettings {
    /// Name of the node.
    pub name: NodeName,
    /// Name of the datacenter.
    pub datacenter: Arc<str>,
    /// Cluster id and node id.
    pub identity: Identity,
    /// Settings for the time in which the node leads.
    pub policy: Policy,
    /// Largest size of an entry in bytes: the core's limit, or the log's if that is lower.
    pub entry_bytes_max: u64,
}

/// Registry of a node.
pub struct NodeRegistry {
    settings: RegistrySettings,
    /// Id of the cluster, as each status shows it.
    cluster_id: Arc<str>,
    hub: Arc<Hub>,
    access: Arc<AccessControl>,
    consensus: Arc<Consensus>,
    barrier: ReadBarrier,
    /// Requests that wait for the task that handles writes.
    intake: Arc<Intake>,
    last_write: LastWrite,
    ready: watch::Receiver<bool>,
    caught_up: Arc<AtomicBool>,
    checkpoints: mpsc::Sender<CheckpointRequest>,
    members: Arc<Members>,
    condition: Arc<PeerStatus>,
    clock: Arc<dyn Clock>,
    metrics: Arc<dyn NodeMetrics>,
}

/// Parts that a registry depends on.
pub struct RegistryParts {
    /// Publisher of the applied states.
    pub hub: Arc<Hub>,
    /// Raft.
    pub consensus: Arc<Consensus>,
    /// Client for calls to the leader.
    pub leader_client: Arc<dyn LeaderClient>,
    /// Queue for requests to write a checkpoint.
    pub checkpoints: mpsc::Sender<CheckpointRequest>,
    /// Interface to change the members.
    pub members: Arc<Members>,
    /// Condition of this node and of the other servers.
    pub condition: Arc<PeerStatus>,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// Random numbers for the pauses before retries.
    pub rng: Arc<dyn Rng>,
    /// Collector of metrics.
    pub metrics: Arc<dyn NodeMetrics>,
}

impl NodeRegistry {
    /// Creates the registry, the task that handles its writes, and the tasks that its reads need. Those run on the
    /// current runtime. The first task ends after [`close`](Self::close).
    pub(crate) fn new(
        settings: RegistrySettings,
        parts: RegistryParts,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + 'static, [Task; 2]) {
        let RegistryParts {
            hub,
            consensus,
            leader_client,
            checkpoints,
            members,
            condition,
            clock,
            rng,
            metrics,
        } = parts;
        let node = settings.identity.node;
        let access = AccessControl::new(
            settings.datacenter.clone(),
            CLOCK_SKEW,
            {
                let clock = clock.clone();
                move || clock.wall()
            },
            Arc::new(RefusalLog::new(metrics.clone(), clock.clone())),
        );
        let access = Arc::new(access.enforcing(settings.policy.governance.least_settings()));
        let request_bytes_max = settings.entry_bytes_max - ENTRY_OVERHEAD;
        let intake = Intake::new();
        let submitter = Submitter {
            node,
            identity: settings.identity,
            queue: RequestQueue::new(intake.clone()),
            consensus: consensus.clone(),
            hub: hub.clone(),
            clock: clock.clone(),
            condition: condition.clone(),
            policy: settings.policy,
            admission: Admission {
                authorizer: Arc::new(GovernanceAuthorizer(access.clone())),
                request_bytes_max,
                state_capacity: None,
                live_bytes: 0,
                least_live_bytes: 0,
                catalog_growth: CatalogGrowth::default(),
            },
            forwarder: Forwarder {
                leader_client: leader_client.clone(),
                applied: consensus.applied(),
                bytes_max: request_bytes_max,
                call_time: consensus.timing().heartbeat() * CALL_HEARTBEATS,
                numbering: RequestNumbering::default(),
                rng,
            },
        };
        let (barrier, rounds) =
            ReadBarrier::start(ReadRounds { node, consensus: consensus.clone(), leader_client });
        let (tell_ready, ready) = watch::channel(false);
        let caught_up = Arc::new(AtomicBool::new(false));
        condition.watch_apply(consensus.apply_progress());
        let readiness = Readiness {
            consensus: consensus.clone(),
            barrier: barrier.clone(),
            leader_watch: consensus.leader(),
            applied: consensus.applied(),
            condition: condition.clone(),
            ready: tell_ready,
            caught_up: caught_up.clone(),
        };
        let reading = [rounds, Task::spawn(readiness.run())];
        let registry = Self {
            cluster_id: settings.identity.cluster.to_string().into(),
            settings,
            hub,
            access,
            barrier,
            consensus,
            intake,
            last_write: LastWrite::default(),
            ready,
            caught_up,
            checkpoints,
            members,
            condition,
            clock,
            metrics,
        };
        (Arc::new(registry), submitter.run(), reading)
    }

    /// Refuses new requests. Those in progress are still answered.
    pub fn close(&self) {
        self.intake.close();
        self.hub.close();
    }

    /// Delays a command that makes the state grow, while the state is near its quota.
    async fn slow_growth_near_quota(&self, cx: &Context, command: &Command) {
        let pause = admission::growth_pause(command, &self.hub.newest());
        if !pause.is_zero() {
            // At most half of the client's remaining time, so that no request fails because of this delay.
            let left = cx.deadline.saturating_duration_since(Instant::now());
            tokio::time::sleep(pause.min(left / 2)).await;
        }
    }

    async fn submit_command(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        let mut requester = self.checked_requester(cx, Write::Command(&command))?;
        self.check_named_session(cx).await?;
        let traced = SpanContext::of_next_write().map(|(request, write)| {
            requester.trace = Some(write);
            TracedWrite::begin(request, Some(write.span), &command)
        });
        let request = Box::new(Request { authorization: requester.author().into(), id: cx.request, command });
        let applied = self.submit_own(request, requester, cx.deadline).await;
        self.end_trace(traced, applied.as_ref().ok());
        applied
    }

    fn end_trace(&self, traced: Option<TracedWrite>, applied: Option<&Applied>) {
        if let Some(mut write) = traced {
            write.during.end = Instant::now();
            write.index = applied.map(|applied| applied.index);
            write.is_leader = self.status().role == Role::Leader;
            self.metrics.traced(write);
        }
    }

    async fn submit_renewal(&self, cx: &Context, renewal: Renewal) -> Result<(Index, Renewed), Error> {
        let requester = self.checked_requester(cx, Write::Renewal(&renewal))?;
        let request = RenewalRequest { authorization: requester.author().into(), renewal };
        self.submit_own(request, requester, cx.deadline).await
    }

    /// Submits a request of this node's own client, and waits for the answer.
    async fn submit_own<Q: Authorized + Serialize + Clone, A>(
        &self,
        content: Q,
        requester: Requester,
        deadline: Instant,
    ) -> Result<A, Error>
    where
        PendingRequest: From<Pending<Q, A>>,
    {
        let content_bytes = codec::encoded_len(&content) + ID_BYTES_MAX;
        // Otherwise the request would fit into no message to the leader either.
        admission::check_size(content_bytes, self.settings.entry_bytes_max - ENTRY_OVERHEAD)?;
        let envelope = Envelope {
            requester,
            content_bytes,
            work: Work(0),
            deadline,
            received_at: self.hub.newest().index(),
            forwarded: false,
        };
        self.submit_and_wait(content, envelope).await
    }

    /// Submits a command as a renewal if it only repeats what is registered already. Returns `None` if it is
    /// no renewal.
    async fn try_renewal(&self, cx: &Context, command: &Command) -> Result<Option<Applied>, Error> {
        let Some(renewal) = self.hub.newest().as_renewal(command) else {
            return Ok(None);
        };
        let (index, renewed) = self.submit_renewal(cx, renewal).await?;
        Ok(match renewed {
            Renewed::Until(_) => Some(Applied { index, result: Ok(Outcome::Renewed(vec![renewed])) }),
            // The whole command is sent then.
            Renewed::NotARenewal | Renewed::StaleAuthorization(_) => None,
        })
    }

    /// This registry, for a request that ends when it is cut off.
    fn watched(&self, fails_fast: bool) -> Option<&dyn Registry> {
        fails_fast.then_some(self)
    }

    /// Waits until everything is applied that was acknowledged before this call.
    async fn catch_up(&self, cx: &Context) -> Result<(), Error> {
        self.prepare_read(cx).await;
        let began = Instant::now();
        let index = timeout_at(cx.deadline, self.read_index()).await.unwrap_or(Err(Error::NoLeader));
        self.metrics.raft(RaftEvent::ReadIndex(index.is_ok().then(|| began.elapsed())));
        let (index, mut applied) = (index?, self.consensus.applied());
        match timeout_at(cx.deadline, applied.wait_for(|applied| applied.serves(index))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::ShuttingDown),
            Err(_) => Err(Error::Deadline("applying committed entries".into())),
        }
    }

    /// Log index that must be applied for a linearizable read. Retries while no leader is known.
    async fn read_index(&self) -> Result<u64, Error> {
        let began = Instant::now();
        loop {
            match self.barrier.read_index().await {
                None => {
                    return Err(Error::Overloaded {
                        what: "reads in progress".into(),
                        limit: barrier::WAITING_READERS_MAX,
                    });
                }
                Some(Ok(index)) => return Ok(index),
                Some(Err(ReadError::Ended)) => return Err(Error::ShuttingDown),
                Some(Err(ReadError::NoQuorum))
                    if began.elapsed() >= self.consensus.timing().election_timeout() * QUORUM_TIMEOUTS =>
                {
                    return Err(Error::NoLeader);
                }
                Some(Err(ReadError::NotLeader | ReadError::NoQuorum)) => {
                    let mut leader_watch = self.consensus.leader();
                    leader_watch.mark_unchanged();
                    // The leader never changes again once Raft has ended. Without this check the loop would
                    // not wait for anything.
                    if let Ok(Err(_)) = timeout(LEADER_CHECK_EVERY, leader_watch.changed()).await {
                        return Err(Error::ShuttingDown);
                    }
                }
            }
        }
    }

    fn count(&self, cx: &Context, command: &'static str, began: Duration, ended: Ended) {
        let took = self.clock.monotonic().saturating_sub(began);
        self.metrics.request(Counted { dialect: cx.dialect, command, ended, took });
    }
}

impl Drop for NodeRegistry {
    fn drop(&mut self) {
        self.intake.close();
    }
}

/// Answer to a submitted request that has not arrived yet.
struct PendingAnswer<A> {
    waiting: AnswerReceiver<A>,
    deadline: Instant,
}

impl<A> PendingAnswer<A> {
    /// Waits for the answer. The request is withdrawn if the `watched` server is cut off before it is proposed.
    async fn answer(self, watched: Option<&dyn Registry>) -> Result<A, Error> {
        let AnswerReceiver { answer, stage } = self.waiting;
        let answer = async { Ok(timeout_at(self.deadline, answer).await) };
        match cut_off::unless_withdrawn(watched, answer, || stage.withdraw()).await? {
            Ok(Ok(answer)) => answer,
            // The request was not proposed, and won't be.
            _ if stage.withdraw() => Err(Error::NoLeader),
            // Other tasks drop a request at its deadline, too.
            Ok(Err(_)) if Instant::now() < self.deadline => {
                Err(Error::Unknown("the node stopped before the write was committed".into()))
            }
            Ok(Err(_)) | Err(_) => {
                Err(Error::Unknown("the write was not confirmed before the deadline".into()))
            }
        }
    }
}

fn ended<T>(result: &Result<T, Error>, refused: bool) -> Ended {
    match result {
        Ok(_) if refused => Ended::Refused,
        Ok(_) => Ended::Applied,
        Err(Error::Refused(_)) => Ended::Refused,
        Err(Error::Unknown(_)) => Ended::Unknown,
        Err(
            Error::NoLeader
            | Error::Deadline(_)
            | Error::Overloaded { .. }
            | Error::ShuttingDown
            | Error::Unsupported(_)
            | Error::NoMember(_)
            | Error::Unsafe(_)
            | Error::NoSealKey(_),
        ) => Ended::NotProposed,
    }
}

#[async_trait]
impl Registry for NodeRegistry {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        let name = command.name();
        // Before the search for a renewal, which compares the command with the one that was applied.
        let command = spine_core::access::mark_remote_probes(command, cx.peer.as_deref(), &self.hub.newest());
        let began = self.clock.monotonic();
        let result = async {
            self.check_lowering(&command)?;
            if let Err(cut_off) = cut_off::admit(self, cx).await {
                // Another server wouldn't accept an invalid command either. But this one's state may be outdated.
                command.check_sent()?;
                return Err(cut_off);
            }
            // The leader checks the command again. Here an invalid one costs no call, and needs no leader.
            self.hub.newest().check_proposal(&command)?;
            self.prepare(cx).await;
            self.check_own_mode(cx, Write::Command(&command)).await?;
            if let Some(applied) = self.try_renewal(cx, &command).await? {
                return Ok(applied);
            }
            self.slow_growth_near_quota(cx, &command).await;
            self.submit_command(cx, command).await
        }
        .await;
        let refused = result.as_ref().is_ok_and(|applied| applied.result.is_err());
        self.count(cx, name, began, ended(&result, refused));
        result
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        let began = self.clock.monotonic();
        let result = async {
            cut_off::admit(self, cx).await?;
            self.prepare(cx).await;
            self.check_own_mode(cx, Write::Renewal(&renewal)).await?;
            self.submit_renewal(cx, renewal).await
        }
        .await;
        self.count(cx, "renew", began, ended(&result, false));
        Ok(result?.1)
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        match cx.consistency {
            // What was read before a restart may not be there yet.
            Consistency::Stale if !self.caught_up.load(Ordering::Acquire) => return Err(Error::NoLeader),
            Consistency::Stale => self.prepare_read(cx).await,
            Consistency::Linearizable => {
                cut_off::admit(self, cx).await?;
                // Pinned here, so that this future doesn't hold it twice.
                let caught_up = std::pin::pin!(self.catch_up(cx));
                cut_off::unless_withdrawn(self.watched(cx.fails_fast), caught_up, || true).await?;
            }
        }
        Ok(self.hub.newest())
    }

    fn hub(&self) -> &Hub {
        &self.hub
    }

    fn access(&self) -> &Arc<AccessControl> {
        &self.access
    }

    fn status(&self) -> NodeStatus {
        let raft = self.consensus.progress();
        let has_cluster = self.consensus.hears_cluster();
        let (is_leader, leader) = match &*self.consensus.leader().borrow() {
            Some(leader) if has_cluster => {
                (leader.id == self.settings.identity.node, NodeName::parse(&leader.name).ok())
            }
            Some(_) | None => (false, None),
        };
        let last_contact = if is_leader {
            Some(Duration::ZERO)
        } else {
            // A leader without a majority has no followers, and another server may lead since.
            self.consensus.majority_heard().or_else(|| self.consensus.leader_heard())
        };
        let state = self.hub.newest();
        let applied = self.consensus.applied().borrow().position.map_or(0, |position| position.index);
        NodeStatus {
            name: self.settings.name.clone(),
            node_id: self.settings.identity.node,
            cluster_id: self.cluster_id.clone(),
            datacenter: self.settings.datacenter.clone(),
            role: match raft.role {
                Role::Leader if !has_cluster => Role::Candidate,
                role => role,
            },
            leader,
            last_contact,
            term: raft.term,
            // Raft updates its metrics a moment after an entry is applied.
            last_log: raft.last_log.max(applied),
            committed: raft.committed.max(applied),
            applied,
            index: state.index(),
            time: state.time(),
            rules: state.rules(),
            state_bytes: state.bytes(),
            state_quota: state.quota(),
            // The task that finds out checks only now and then.
            ready: *self.ready.borrow() && self.condition.apply_stuck_for().is_none(),
        }
    }

    /// Readiness of the node. It is ready once it has applied everything that was committed when it first
    /// heard of a leader. It stays ready unless its disk or apply loop is stuck, or it has been without a
    /// leader, or a leader without a majority, for [some time](crate::raft::Timing::unready_after).
    fn ready(&self) -> watch::Receiver<bool> {
        self.ready.clone()
    }

    fn votes(&self) -> BTreeMap<u64, bool> {
        let newest = self.consensus.newest_roster(self.settings.identity.cluster);
        let members = newest.into_iter().flat_map(|roster| roster.members);
        members.map(|(node, member)| (node, member.votes)).collect()
    }

    fn seal_keys(&self) -> &SealKeys {
        self.condition.seal_keys()
    }

    fn member_seal_keys(&self) -> Vec<MemberSealKeys> {
        let members = self.consensus.member_names().into_iter();
        let others = members.filter(|(id, _)| *id != self.settings.identity.node);
        self.condition.seal_keys_of(others)
    }

    fn agreed_wall(&self, own: WallTime) -> WallTime {
        self.condition.agreed_wall(own)
    }

    fn state_capacity(&self) -> Option<u64> {
        let memory = self.condition.majority_memory(&self.consensus, self.settings.identity);
        self.settings.policy.state_capacity(&self.hub.newest(), memory)
    }

    async fn refresh_link_confirmations(&self) {
        self.fetch_link_confirmations().await;
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        // No other server can stand in, and a transfer of leadership is the remedy for a leader that isn't ready.
        let cx = &Context { fails_fast: false, ..cx.clone() };
        self.check_administrator(cx, &command).await?;
        self.record_operation(cx, &command).await?;
        match command {
            AdminCommand::Checkpoint => {
                let (sender, receiver) = oneshot::channel();
                self.checkpoints.try_send(sender).map_err(|error| match error {
                    TrySendError::Full(_) => Error::Overloaded {
                        what: "requests for a checkpoint".into(),
                        limit: CHECKPOINT_ASKS_MAX as u64,
                    },
                    TrySendError::Closed(_) => Error::ShuttingDown,
                })?;
                match timeout_at(cx.deadline, receiver).await {
                    Ok(Ok(Ok(position))) => Ok(AdminOutcome::Checkpointed { position }),
                    Ok(Ok(Err(reason))) => Err(Error::Unsupported(reason)),
                    Ok(Err(_)) => Err(Error::ShuttingDown),
                    Err(_) => Err(Error::Unknown("the checkpoint is still being written".into())),
                }
            }
            AdminCommand::RemoveMember { name, forced } => {
                let id = self.members.remove(&name, forced, cx.deadline).await?;
                Ok(AdminOutcome::Removed { id })
            }
            AdminCommand::Leave => {
                self.members.leave(self.settings.name.as_str(), cx.deadline).await?;
                Ok(AdminOutcome::Left)
            }
            AdminCommand::Transfer { name } => {
                let name = self.members.transfer(name.as_deref(), cx.deadline).await?;
                Ok(AdminOutcome::Transferred { name: name.into() })
            }
            AdminCommand::ReportServers => {
                let report = match cx.consistency {
                    Consistency::Linearizable => self.members.report(cx.deadline).await?,
                    Consistency::Stale => self.members.known(),
                };
                Ok(AdminOutcome::Servers(report))
            }
            AdminCommand::RemoveServer { id } => {
                let id = self.members.remove_by_id(id, cx.deadline).await?;
                Ok(AdminOutcome::Removed { id })
            }
            AdminCommand::UpgradeStatus => {
                let status = self.upgrade_status(&self.hub.newest());
                Ok(AdminOutcome::Upgrade(status))
            }
            AdminCommand::FinalizeUpgrade => {
                let status = self.finalize_upgrade(cx).await?;
                Ok(AdminOutcome::Upgrade(status))
            }
        }
    }
}
