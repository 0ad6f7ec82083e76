//! Steps of a server's start that concern its identity. For a server without one they do nothing, and its
//! services answer that invitations aren't supported.

use std::sync::Arc;

use spine_registry::Registry;
use spine_replica::{
    NodeSettings, Task, World,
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
    discovery::{self, Found},
    enrollment::Enrollment,
    keeper::Keeper,
};
use crate::{ca::CaError, config::Config};

/// Reads the identity, if there is one, and writes a certificate for the ports.
pub(super) fn open(config: &Config, world: &World) -> Result<Option<Keeper>, ServeError> {
    let Some((identity, data_dir)) = config.identity.clone().zip(config.data_dir.as_ref()) else {
        return Ok(None);
    };
    check_unused(data_dir)?;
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
}

impl RunningIdentity {
    /// Begins to keep the certificates current.
    pub(super) fn start(
        keeper: Option<Keeper>,
        settings: &NodeSettings,
        world: &World,
        certificates: &Certificates,
    ) -> Result<Self, ServeError> {
        let keeper = keeper.map(Arc::new);
        let is_new = keeper.is_some() && !has_cluster(world, &settings.data_dir, settings.log.clone())?;
        let own = Peer { name: settings.name.to_string(), address: settings.peer_address.to_string() };
        Ok(Self {
            enrollment: Enrollment::new(keeper.clone(), own.clone(), !is_new),
            _keeping: keeper.clone().map(|keeper| Task::spawn(keeper.run(certificates.clone()))),
            keeper,
            own,
            is_new,
        })
    }

    /// Looks for the other servers if this one has a list of them and no cluster, and tells the node's settings.
    pub(super) async fn find_cluster(
        &self,
        settings: &mut NodeSettings,
        certificates: &Certificates,
        status: &WaitStatus,
    ) -> Result<(), ServeError> {
        let keeper =
            self.keeper.as_ref().filter(|keeper| self.is_new && !keeper.identity.settings.servers.is_empty());
        let Some((keeper, peers)) = keeper.zip(settings.peers.as_mut()) else { return Ok(()) };
        match discovery::find(&keeper.identity, &self.own, status).await? {
            Found::Founders(founders) => peers.founders = founders,
            Found::Cluster(addresses) => {
                keeper.reopen()?;
                certificates.read_again()?;
                peers.join = addresses;
            }
        }
        Ok(())
    }

    pub(super) fn keeper(&self) -> Option<&Keeper> {
        self.keeper.as_deref()
    }

    /// Waits until the cluster has recorded this server, and begins to answer newcomers.
    pub(super) async fn record(&self, registry: &Arc<dyn Registry>, status: &WaitStatus) {
        if let Some(keeper) = &self.keeper {
            keeper.record(registry.clone(), self.is_new, status).await;
        }
        self.enrollment.set_ready(registry.clone());
    }

    pub(super) fn administration(&self, registry: Arc<dyn Registry>) -> Administration {
        Administration::new(registry, self.keeper.clone())
    }

    /// Services for the native API.
    pub(super) fn services(&self, registry: Arc<dyn Registry>) -> Routes {
        Routes::new(self.enrollment.service()).add_service(self.administration(registry).service())
    }
}
