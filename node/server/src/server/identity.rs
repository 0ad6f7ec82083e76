//! Steps of a server's start that concern its identity. For a server without one they do nothing, and its
//! services answer that invitations aren't supported.

use std::{sync::Arc, time::Duration};

use spine_registry::Registry;
use spine_replica::{
    Node, NodeSettings, Task, World,
    raft::Peer,
    startup::{
        WaitStatus,
        data_directory::{check_unused, has_cluster},
    },
};
use tonic::service::Routes;

use super::{ServeError, certificates::Certificates};
use crate::identity::{
    ServerIdentity,
    administration::Administration,
    check_founding_mode,
    discovery::{self, Found},
    enrollment::Enrollment,
    keeper::{Keeper, RunningNode},
};
use crate::{ca::CaError, config::Config};

/// Interval between two looks for a missing address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the identity, if there is one, and writes a certificate for the ports.
pub(super) async fn open(config: &Config, world: &World) -> Result<Option<Keeper>, ServeError> {
    let Some((identity, data_dir)) = config.identity.clone().zip(config.data_dir.as_ref()) else {
        return Ok(None);
    };
    check_unused(data_dir)?;
    identity.repair_modes();
    if let Some(problem) = identity.address_problem() {
        // Before the ports are bound, and before the others could take a copy for the newer disk.
        identity.check_no_original(config).await?;
        tracing::warn!("{problem}");
    }
    Ok(Some(Keeper::open(identity, config, world)?))
}

/// Names the identity's file in an error that its sealing key has caused.
pub(super) fn explain(error: CaError, config: &Config) -> ServeError {
    let file = config.identity.as_ref().map(ServerIdentity::seal_key_file);
    match file.filter(|file| config.seal_keys.contains(file)) {
        Some(file) if matches!(error, CaError::WrongSealKey(_)) => {
            ServeError::IdentitySealKey { error, file }
        }
        Some(_) | None => error.into(),
    }
}

/// Identity of a server that starts or runs.
pub(super) struct RunningIdentity {
    keeper: Option<Arc<Keeper>>,
    pub(super) enrollment: Enrollment,
    own: Peer,
    /// True if the server had no cluster before this start.
    is_new: bool,
    _keeping: Option<Task>,
    _explaining: Option<Task>,
}

impl RunningIdentity {
    /// Begins to keep the certificates current.
    pub(super) fn start(
        keeper: Option<Keeper>,
        settings: &NodeSettings,
        world: &World,
        certificates: &Certificates,
        status: &WaitStatus,
    ) -> Result<Self, ServeError> {
        let keeper = keeper.map(Arc::new);
        let is_new = keeper.is_some() && !has_cluster(world, &settings.data_dir, settings.log.clone())?;
        let own = Peer { name: settings.name.to_string(), address: settings.peer_address.to_string() };
        Ok(Self {
            enrollment: Enrollment::new(keeper.clone(), own.clone(), !is_new),
            _keeping: keeper.clone().map(|keeper| Task::spawn(keeper.run(certificates.clone()))),
            _explaining: keeper
                .as_ref()
                .map(|it| Task::spawn(explain_wait(it.identity.clone(), status.clone()))),
            keeper,
            own,
            is_new,
        })
    }

    /// Looks for the other servers if this one has a list of them and no cluster, and tells the node's settings.
    /// Refuses to found an open cluster.
    pub(super) async fn find_cluster(
        &self,
        settings: &mut NodeSettings,
        certificates: &Certificates,
        status: &WaitStatus,
    ) -> Result<(), ServeError> {
        let Some(keeper) = self.keeper.as_ref().filter(|_| self.is_new) else { return Ok(()) };
        if let Some(peers) = settings.peers.as_mut().filter(|_| !keeper.identity.settings.servers.is_empty())
        {
            match discovery::find(&keeper.identity, &self.own, status).await? {
                Found::Founders(founders) => peers.founders = founders,
                Found::Cluster(addresses) => {
                    keeper.reopen()?;
                    certificates.read_again()?;
                    peers.join = addresses;
                }
            }
        }
        if settings.peers.as_ref().is_none_or(|peers| peers.join.is_empty()) {
            check_founding_mode(settings.governance.mode, &settings.data_dir)?;
        }
        Ok(())
    }

    pub(super) fn keeper(&self) -> Option<&Keeper> {
        self.keeper.as_deref()
    }

    /// Waits until the cluster has recorded this server, and begins to answer newcomers.
    pub(super) async fn record(&self, node: &Node, status: &WaitStatus) {
        if let Some(keeper) = &self.keeper {
            let node = RunningNode { registry: node.registry(), condition: node.condition() };
            keeper.record(node, status).await;
        }
        self.enrollment.set_ready(node.registry());
    }

    pub(super) fn administration(&self, registry: Arc<dyn Registry>) -> Administration {
        Administration::new(registry, self.keeper.clone())
    }

    /// Services for the native API.
    pub(super) fn services(&self, registry: Arc<dyn Registry>) -> Routes {
        let keeper = self.keeper.clone();
        let links =
            spine_link::service(registry.clone(), move || Some(keeper.as_ref()?.authority().fingerprint()));
        Routes::new(self.enrollment.service())
            .add_service(self.administration(registry).service())
            .add_service(links)
    }
}

/// Names a missing address as the cause of each wait, until the machine has it. An interface may come up late.
async fn explain_wait(identity: ServerIdentity, status: WaitStatus) {
    while let Some(problem) = identity.address_problem() {
        status.set_cause(Some(problem.into()));
        tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
    }
    status.set_cause(None);
}
