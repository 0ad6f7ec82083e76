//! Steps of a start, in their order: see [`startup`](super).

use std::{sync::Arc, time::Duration};

use spine_core::RULES_MIN;
use spine_storage::log::{LogHooks, LogStore};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    StartError, WaitStatus,
    cluster_formation::ClusterFormation,
    data_directory::{self, DirectoryContent, EmptyDirectory, FirstStart, OpenedNode},
    founders::Founders,
    hello::{ClusterMembership, HelloService},
    old_disk::DurabilityReport,
    peer_reports::PeerReports,
    refusal::StartRefusal,
    reporter::DurabilityReporter,
    tls_transition::{MemberTls, TlsTransition},
};
use crate::{
    condition::{FlushTimer, PeerStatus, root_key::RootKeyFile},
    embedded::occupancy::has_running_node,
    members::changes::Members,
    metrics_sink::NodeMetrics,
    node::{NodeSettings, PeerPort},
    peer::{Links, PeerTls, Port, Services, tls::RequiredRecord},
    raft::{
        Gate, Leader, OpenGate, log_tail,
        roster::{Roster, Rosters},
    },
    tasks::{NodeFailure, Task},
    world::{World, net::Listener},
};

/// Longest wait for a directory that is in use. A node that is ending may still be writing there.
const IN_USE_MAX: Duration = Duration::from_secs(5);
/// Pause between two attempts to open a directory that is in use.
const IN_USE_RETRY: Duration = Duration::from_millis(20);

/// A node that is ready to take part in its cluster.
pub(crate) struct PreparedNode {
    pub(crate) opened: OpenedNode,
    pub(crate) links: Arc<Links>,
    pub(crate) services: Services,
    pub(crate) gate: Arc<dyn Gate>,
    pub(crate) port: Option<Port>,
    /// Reports to the other members, which have to go on while the node runs. `None` without a port for
    /// peers.
    pub(crate) reporter: Option<DurabilityReporter>,
    /// TLS with the other members. `None`: plain text.
    pub(crate) peer_tls: Option<MemberTls>,
    /// End of plain text between servers, if that is still to come.
    pub(crate) tls_transition: Option<TlsTransition>,
}

/// Keeps reporting to the other servers what is durable here. Ends the node if one of them remembers more
/// than that, or reports that this node was removed without having asked for it.
pub(crate) fn keep_reporting(
    reporter: DurabilityReporter,
    log: Arc<dyn LogStore>,
    leader: watch::Receiver<Option<Leader>>,
    members: &Members,
    fatal: &NodeFailure,
) -> Task {
    let end = fatal.clone();
    let departure = members.departure();
    fatal.spawn("reporting to the other servers", async move {
        let reason = reporter.run(log, leader).await;
        let is_removed = matches!(reason, StartError::Refused(StartRefusal::Removed { .. }));
        if !(is_removed && departure.is_over()) {
            end.refuse(reason.to_string());
        }
    })
}

/// Start of a node, with what the node was given.
pub(crate) struct StartSequence<'a> {
    pub(crate) settings: &'a NodeSettings,
    pub(crate) world: &'a World,
    pub(crate) metrics: &'a Arc<dyn NodeMetrics>,
    pub(crate) condition: &'a Arc<PeerStatus>,
    pub(crate) fatal: &'a NodeFailure,
    pub(crate) wait_status: &'a WaitStatus,
    /// Runtime of the port for peers.
    pub(crate) raft_runtime: &'a Handle,
}

impl StartSequence<'_> {
    /// Runs all steps. Waits for other servers as long as that takes.
    pub(crate) async fn run(self) -> Result<PreparedNode, StartError> {
        let founders = self.founders()?;
        let files = self.world.files.clone();
        let directory = &self.settings.data_dir;
        self.condition.watch_root_key(RootKeyFile::new(files, directory, self.world.raft_home));
        let tls = self.settings.peer_tls.as_ref().map(PeerTls::new).transpose()?;
        let tls = tls.map(Arc::new).inspect(|tls| self.wait_status.set_peer_tls(tls.clone()));
        let services = Services::default();
        // The port is bound first. Its `Hello` service begins as soon as this server can introduce itself.
        let port = match self.listener().await? {
            Some(listener) => {
                let port = Port::serve(listener, services.routes(), tls.clone(), self.raft_runtime);
                Some(port.map_err(StartError::io("listening for peers"))?)
            }
            None => None,
        };
        let links = Links::new(self.world.net.clone(), self.settings.timing).with_tls(tls.clone());
        let links = Arc::new(links);
        let (content, peer_reports) = self.open_directory(founders.len(), tls.as_ref()).await?;
        let mut peer_tls = None;
        let (opened, gate, reporter) = match &self.settings.peers {
            None => (self.open_without_peers(content).await?, Arc::new(OpenGate) as Arc<dyn Gate>, None),
            Some(peers) => {
                let hello = HelloService::new(
                    self.settings.peer(),
                    content.node(),
                    founders,
                    peer_reports,
                    links.clone(),
                    self.world.raft_home,
                );
                let (opened, reporter) =
                    self.enter_cluster(content, &hello, &peers.join, &services, &links).await?;
                peer_tls = tls.map(|tls| MemberTls { hello: hello.clone(), tls });
                (opened, Arc::new(hello) as Arc<dyn Gate>, Some(reporter))
            }
        };
        Ok(PreparedNode {
            opened: self.place_restored_state(opened).await?,
            links,
            services,
            gate,
            port,
            reporter,
            tls_transition: self.tls_transition(peer_tls.clone()),
            peer_tls,
        })
    }

    fn tls_transition(&self, members: Option<MemberTls>) -> Option<TlsTransition> {
        let transition = members.map(|members| TlsTransition {
            members,
            record: self.tls_record(),
            home: self.world.raft_home,
        });
        transition.filter(TlsTransition::is_due)
    }

    fn tls_record(&self) -> RequiredRecord {
        RequiredRecord::new(self.world.files.clone(), &self.settings.data_dir)
    }

    /// List of founders. Without other founders it holds this server alone.
    fn founders(&self) -> Result<Founders, StartError> {
        let own = self.settings.peer();
        let list = match &self.settings.peers {
            Some(peers) if !peers.founders.is_empty() => peers.founders.clone(),
            Some(_) | None => vec![own.clone()],
        };
        Ok(Founders::new(&own.name, list)?)
    }

    async fn listener(&self) -> Result<Option<Arc<dyn Listener>>, StartError> {
        let Some(peers) = &self.settings.peers else {
            return Ok(None);
        };
        let listener = match &peers.port {
            PeerPort::Bound(listener) => listener.clone(),
            PeerPort::At(address) => {
                self.world.net.listen(*address).await.map_err(StartError::io("listening for peers"))?
            }
        };
        Ok(Some(listener))
    }

    /// Opens the data directory. Waits for a while if it is in use, unless a node of this process runs there.
    async fn open_directory(
        &self,
        founders: usize,
        tls: Option<&Arc<PeerTls>>,
    ) -> Result<(DirectoryContent, PeerReports), StartError> {
        let failed = self.fatal.clone();
        let hooks = LogHooks {
            fatal: Arc::new(move |error| failed.report(error.to_string())),
            observer: Arc::new(FlushTimer::new(self.condition.clone(), self.metrics.clone())),
            held: None,
        };
        let joins = self.settings.peers.as_ref().is_some_and(|peers| !peers.join.is_empty());
        let first = if founders > 1 || joins { FirstStart::Together } else { FirstStart::Alone };
        let until = Instant::now() + IN_USE_MAX;
        let may_get_free = |directory| Instant::now() < until && !has_running_node(directory);
        loop {
            match self.try_open_directory(hooks.clone(), first, tls).await {
                Err(StartError::InUse(_)) if may_get_free(&self.settings.data_dir) => {
                    sleep(IN_USE_RETRY).await;
                }
                opened => return opened,
            }
        }
    }

    async fn try_open_directory(
        &self,
        hooks: LogHooks,
        first: FirstStart,
        tls: Option<&Arc<PeerTls>>,
    ) -> Result<(DirectoryContent, PeerReports), StartError> {
        let home = self.world.raft_home;
        let world = self.world.clone();
        let directory = self.settings.data_dir.clone();
        let options = self.settings.log.clone();
        let tls = tls.cloned();
        let tls_record = self.tls_record();
        let opened = home.blocking(move || {
            let content = data_directory::open(&world, &directory, options, hooks, first)?;
            let reports = PeerReports::open(world.files.clone(), &directory);
            let reports = reports.map_err(StartError::io("reading what is known of the peers"))?;
            let reports = reports.with_lock(content.lock());
            let is_new = match &content {
                DirectoryContent::Empty(_) => true,
                DirectoryContent::Node(opened) => opened.is_just_restored(),
            };
            let settled = tls_record.settle(tls.as_deref(), is_new);
            settled.map_err(StartError::io("reading whether TLS between servers is required"))?;
            Ok((content, reports))
        });
        opened.await.map_err(StartError::io("opening the storage"))?
    }

    /// Opens a server without a port for peers. It must be the only member of its cluster.
    async fn open_without_peers(&self, content: DirectoryContent) -> Result<OpenedNode, StartError> {
        let members = match content {
            DirectoryContent::Node(opened) => {
                let roster = self.rosters(&opened).await?.newest;
                if roster.others(opened.identity.node).next().is_none() {
                    return Ok(*opened);
                }
                roster.list()
            }
            DirectoryContent::Empty(directory) => directory.members(),
        };
        Err(StartError::NoPeerPort { directory: self.settings.data_dir.clone(), members })
    }

    /// Creates a cluster with the other founders, joins one, or returns to the cluster that this directory
    /// belongs to. Then has another voter confirm that the disk is no old copy.
    async fn enter_cluster(
        &self,
        content: DirectoryContent,
        hello: &HelloService,
        seeds: &[String],
        services: &Services,
        links: &Arc<Links>,
    ) -> Result<(OpenedNode, DurabilityReporter), StartError> {
        let formation = ClusterFormation::new(hello.clone(), links.clone(), self.wait_status.clone());
        if let DirectoryContent::Node(opened) = &content {
            self.return_to_cluster(opened, hello).await?;
        }
        services.hello.begin(hello.service());
        let rng = &*self.world.rng;
        let home = self.world.raft_home;
        // The server that admits a new one has been asked for its release.
        let is_admitted_now =
            matches!(&content, DirectoryContent::Empty(directory) if joins_cluster(directory, seeds));
        let opened = match content {
            DirectoryContent::Node(opened) => *opened,
            DirectoryContent::Empty(directory) if is_admitted_now => {
                formation.join(directory, seeds, home).await?
            }
            DirectoryContent::Empty(directory) => {
                formation.bootstrap(directory, &self.founders()?, rng, home).await?
            }
        };
        let report = DurabilityReport::of(opened.boots.current(), &opened.log.durable());
        let report = report.map_err(|error| StartError::Raft(error.to_string()))?;
        let reporter = formation.confirm_disk(report, opened.boots.clone(), seeds).await?;
        if !is_admitted_now && self.awaits_migration(&opened).await? {
            formation.await_migration(seeds).await?;
        }
        Ok((opened, reporter))
    }

    /// True if the cluster may be below the lowest feature level that this release serves.
    async fn awaits_migration(&self, opened: &OpenedNode) -> Result<bool, StartError> {
        // Its first entry has that level, even if it isn't written yet.
        if opened.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.rules >= RULES_MIN) {
            return Ok(false);
        }
        let (checkpoint, log) = (opened.loaded.applied.clone(), opened.log.clone());
        let read =
            self.world.raft_home.blocking(move || log_tail::awaits_migration(&checkpoint, &*log)).await;
        Ok(read.map_err(StartError::io("reading the feature level in the log"))??)
    }

    /// Prepares a member to introduce itself. It must still have the name that it has in its cluster.
    async fn return_to_cluster(&self, opened: &OpenedNode, hello: &HelloService) -> Result<(), StartError> {
        let own = self.settings.peer();
        let identity = opened.identity;
        let rosters = self.rosters(opened).await?;
        if let Some(member) = rosters.newest.member(identity.node)
            && member.peer.name != own.name
        {
            return Err(StartError::Refused(StartRefusal::Renamed {
                founded: member.peer.name.clone(),
                own: own.name,
            }));
        }
        let bootstrap = match (&opened.bootstrap, &opened.joined) {
            (Some(bootstrap), _) => bootstrap.clone(),
            (None, Some(joined)) => joined.as_bootstrap(),
            (None, None) => Roster::alone(identity, own).as_bootstrap(),
        };
        hello.set_cluster(ClusterMembership { bootstrap, rosters, lineage: opened.lineage.clone() });
        hello.rules_are(opened.loaded.applied.state.rules());
        hello.removal().map_or(Ok(()), |removal| Err(removal.into()))
    }

    /// Members of this server's cluster, read from its own disk.
    async fn rosters(&self, opened: &OpenedNode) -> Result<Rosters, StartError> {
        let base = match (&opened.joined, &opened.bootstrap) {
            (Some(joined), _) => joined.clone(),
            (None, Some(bootstrap)) => Roster::founded(bootstrap),
            (None, None) => Roster::alone(opened.identity, self.settings.peer()),
        };
        let checkpoint = opened.loaded.applied.clone();
        let log = opened.log.clone();
        let read = move || Rosters::on_disk(base, &checkpoint, &*log);
        let read = self.world.raft_home.blocking(read).await;
        read.map_err(StartError::io("reading the members in the log"))?
    }

    /// Puts a restored state after the entry that creates its cluster, before Raft begins.
    async fn place_restored_state(&self, opened: OpenedNode) -> Result<OpenedNode, StartError> {
        let own = self.settings.peer();
        let done = self.world.raft_home.blocking(move || opened.place_restored_state(own));
        done.await.map_err(StartError::io("writing the restored state"))?
    }
}

/// Returns whether an empty directory has to join a cluster, or has been admitted to one already. If it has
/// agreed to create one, it continues with that.
fn joins_cluster(directory: &EmptyDirectory, seeds: &[String]) -> bool {
    directory.bootstrap().is_none() && (directory.joined().is_some() || !seeds.is_empty())
}
