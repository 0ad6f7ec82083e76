//! Registry in memory, without a cluster, a disk or a clock. Tests of the APIs and of clients use it. Time
//! only passes when they call [`Local::advance`].

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use spine_core::{
    Applied, Command, Dialect, Entry, Member, MemberStatus, NodeName, Outcome, Renewal, RenewalRequest,
    Renewed, Request, State, Time, Ttl, WallTime,
    access::{Refusal, mark_remote_probes},
};
use tokio::sync::watch;

use crate::{
    access::{AccessControl, RefusalObserver, Write},
    hub::Hub,
    registry::{
        AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, Role, ServerReport,
        ServersReport,
    },
    seal::{MemberSealKeys, SealKeys},
};

/// Registry in memory.
pub struct Local {
    name: NodeName,
    hub: Hub,
    refusals: Arc<RefusalCount>,
    /// State to which commands are applied, and the cluster time.
    now: Mutex<(State, Time)>,
    /// Set while there is a leader. Without one, the registry responds like a server that has had no leader
    /// for some time.
    led: watch::Sender<bool>,
    /// Time since the last contact with a leader, while there is none.
    silence: Mutex<Option<Duration>>,
    /// Servers by id. The value is true for a voter and false for a learner.
    votes: Mutex<BTreeMap<u64, bool>>,
    access: Arc<AccessControl>,
    /// Wall clock in milliseconds.
    wall: Arc<AtomicU64>,
    seal_keys: SealKeys,
    /// Sealing keys of other servers. These needn't exist.
    member_seal_keys: Mutex<Vec<MemberSealKeys>>,
}

#[derive(Default)]
struct RefusalCount(AtomicU64);

impl RefusalObserver for RefusalCount {
    fn refused(&self, _refusal: &Refusal, _dialect: Dialect, _is_dry_run: bool) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Id of the only server.
const NODE: u64 = 1;

impl Local {
    /// Creates an empty registry on a node with this name.
    pub fn new(name: NodeName) -> Self {
        let state = State::new().with_newest_rules();
        let wall = Arc::<AtomicU64>::default();
        let clock = wall.clone();
        let read_clock = move || WallTime(clock.load(Ordering::Relaxed));
        let refusals = Arc::<RefusalCount>::default();
        let access = AccessControl::new("dc1".into(), Ttl(0), read_clock, refusals.clone());
        Self {
            refusals,
            access: access.into(),
            wall,
            seal_keys: SealKeys::none(),
            member_seal_keys: Mutex::default(),
            name,
            hub: Hub::new(state.clone()),
            now: Mutex::new((state, Time(0))),
            led: watch::Sender::new(true),
            silence: Mutex::default(),
            votes: Mutex::new([(NODE, true)].into()),
        }
    }

    /// Returns the same registry with these sealing keys.
    #[must_use]
    pub fn with_seal_keys(self, seal_keys: SealKeys) -> Self {
        Self { seal_keys, ..self }
    }

    /// Sets the sealing keys that other servers report. These servers don't need to exist.
    pub fn set_member_seal_keys(&self, members: Vec<MemberSealKeys>) {
        *self.member_seal_keys.lock() = members;
    }

    /// Advances the cluster time and the wall clock, and ends everything that is due then.
    pub fn advance(&self, ttl: Ttl) {
        {
            let mut now = self.now.lock();
            now.1 = now.1.after(ttl);
        }
        self.wall.fetch_add(ttl.0, Ordering::Relaxed);
        self.end_due();
    }

    /// Applies due deadlines, which a leader does continuously.
    fn end_due(&self) {
        let is_due = || {
            let now = self.now.lock();
            now.0.next_deadline().is_some_and(|due| due <= now.1)
        };
        while is_due() {
            self.apply(Request::internal(Command::Pulse));
        }
    }

    /// Sets whether the registry responds like a server that has had no leader for some time and isn't ready.
    pub fn set_leaderless(&self, leaderless: bool) {
        self.led.send_replace(!leaderless);
    }

    /// Sets the time since the last contact with a leader that a leaderless registry reports. By default it has
    /// never heard one.
    pub fn set_silence(&self, silence: Duration) {
        *self.silence.lock() = Some(silence);
    }

    /// Number of the refusals that a server would have counted and logged.
    pub fn refusals(&self) -> u64 {
        self.refusals.0.load(Ordering::Relaxed)
    }

    /// Sets whether a server is a voter. The server doesn't need to exist.
    pub fn set_vote(&self, node_id: u64, votes: bool) {
        self.votes.lock().insert(node_id, votes);
    }

    fn apply(&self, request: Request) -> Applied {
        let mut now = self.now.lock();
        let (state, time) = &mut *now;
        let batch = state.apply(&Entry {
            time: *time,
            wall: WallTime(self.wall.load(Ordering::Relaxed)),
            requests: vec![request],
        });
        self.hub.publish(state.clone(), &batch.events);
        batch.applied.into_iter().next().expect("one request has one outcome")
    }

    /// The members in the state, of which only this server answers. All others are silent.
    fn report(&self) -> ServersReport {
        let (state, votes) = (self.hub.newest(), self.votes.lock());
        let silence_max = Duration::from_millis(state.autopilot().settings.silence_max.0);
        let last_log = state.index().0;
        let server = |member: &Arc<Member>| {
            let is_alive = state.liveness_of(&member.name).status == MemberStatus::Alive;
            let silent = if is_alive { Duration::ZERO } else { silence_max * 2 };
            ServerReport {
                id: member.id,
                uuid: member.node_uuid.clone(),
                name: member.name.as_str().into(),
                peer_address: member.peer_address.clone(),
                votes: votes.get(&member.id).copied().unwrap_or(true),
                leads: member.name == self.name && *self.led.borrow(),
                last_log: Some(last_log),
                last_contact: Some(silent),
                healthy: is_alive,
                since: Some(state.liveness_of(&member.name).wall),
            }
        };
        ServersReport { term: 1, members_index: 1, servers: state.members().map(server).collect() }
    }

    fn check_leader(&self) -> Result<(), Error> {
        if *self.led.borrow() { Ok(()) } else { Err(Error::NoLeader) }
    }
}

#[async_trait]
impl Registry for Local {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        self.check_leader()?;
        let state = self.hub.newest();
        let command = mark_remote_probes(command, cx.peer.as_deref(), &state);
        state.check_proposal(&command)?;
        self.access.prepare(&state, cx.credential.as_ref()).await;
        let authorization =
            self.access.authorize_numbered(&state, cx.into(), Write::Command(&command), cx.request)?;
        if let Some(id) = cx.request.filter(|_| !cx.dialect.is_cluster()) {
            state.check_clients_session(id.session)?;
        }
        let renewal = state.as_renewal(&command);
        if let Some(renewal) = renewal
            && let renewed @ Renewed::Until(_) = self.renew(cx, renewal).await?
        {
            return Ok(Applied {
                index: self.hub.newest().index(),
                result: Ok(Outcome::Renewed(vec![renewed])),
            });
        }
        state.check_work(&command)?;
        let applied = self.apply(Request { authorization, id: cx.request, ..Request::internal(command) });
        self.end_due();
        Ok(applied)
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.check_leader()?;
        let state = self.hub.newest();
        let authorization = self.access.authorize(&state, cx.into(), Write::Renewal(&renewal))?;
        let request = RenewalRequest { authorization, renewal };
        let applied = self.apply(Request::internal(Command::Renew(vec![request])));
        match applied.result? {
            Outcome::Renewed(mut renewed) => Ok(renewed.pop().expect("one renewal has one outcome")),
            other => unreachable!("renewals have no outcome {other:?}"),
        }
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        if cx.consistency == Consistency::Linearizable {
            self.check_leader()?;
            // Like a server of a cluster that lags, and no longer catches up.
            if self.hub.closed() {
                return Err(Error::ShuttingDown);
            }
        }
        self.access.prepare(&self.hub.newest(), cx.credential.as_ref()).await;
        Ok(self.hub.newest())
    }

    fn hub(&self) -> &Hub {
        &self.hub
    }

    fn access(&self) -> &Arc<AccessControl> {
        &self.access
    }

    fn status(&self) -> NodeStatus {
        let state = self.hub.newest();
        let leader = *self.led.borrow();
        NodeStatus {
            name: self.name.clone(),
            node_id: NODE,
            cluster_id: "11111111-2222-3333-4444-555555555555".into(),
            datacenter: "dc1".into(),
            role: if leader { Role::Leader } else { Role::Follower },
            leader: leader.then(|| self.name.clone()),
            last_contact: if leader { Some(Duration::ZERO) } else { *self.silence.lock() },
            term: 1,
            last_log: state.index().0,
            committed: state.index().0,
            applied: state.index().0,
            index: state.index(),
            time: state.time(),
            rules: state.rules(),
            state_bytes: state.bytes(),
            state_quota: state.quota(),
            ready: leader,
        }
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.led.subscribe()
    }

    fn votes(&self) -> BTreeMap<u64, bool> {
        self.votes.lock().clone()
    }

    fn seal_keys(&self) -> &SealKeys {
        &self.seal_keys
    }

    fn member_seal_keys(&self) -> Vec<MemberSealKeys> {
        self.member_seal_keys.lock().clone()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        let need = command.need(cx.dialect, &self.name);
        self.access.require(&self.hub.newest(), cx.into(), &[need])?;
        match command {
            AdminCommand::Checkpoint => {
                Err(Error::Unsupported("a registry in memory has no checkpoint".into()))
            }
            AdminCommand::UpgradeStatus | AdminCommand::FinalizeUpgrade => {
                Err(Error::Unsupported("a registry in memory is never upgraded".into()))
            }
            AdminCommand::ReportServers => {
                if cx.consistency == Consistency::Linearizable {
                    self.check_leader()?;
                }
                Ok(AdminOutcome::Servers(self.report()))
            }
            AdminCommand::RemoveServer { id } if id != NODE => Err(Error::NoMember(id.to_string().into())),
            AdminCommand::RemoveMember { name, .. } | AdminCommand::Transfer { name: Some(name) }
                if *name != *self.name.as_str() =>
            {
                Err(Error::NoMember(name))
            }
            AdminCommand::RemoveMember { .. }
            | AdminCommand::RemoveServer { .. }
            | AdminCommand::Leave
            | AdminCommand::Transfer { .. } => Err(Error::Unsafe(
                format!("{} is the only server, and a registry needs one", self.name).into(),
            )),
        }
    }
}
