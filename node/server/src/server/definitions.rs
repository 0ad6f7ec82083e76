//! Definition files of a server. Their changes are authorized and recorded like those of a Consul client.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use spine_consul::{ServerTokens, offer::Row};
use spine_core::{
    Command, Deregister, Dialect, ExistingChecks, FindInstance, InstanceHealth, InstanceId, InstanceKey,
    Members, NodeChecks, NodeName, NodeServices, Register, Registration, Scope, Service, Target,
};
use spine_model::{catalog::DetailedCheck, objects::NO_SECRET};
use spine_registry::{
    Context, Error, Registry,
    read::Read,
    registration::Agent,
    registry::{Consistency, Credential},
};
use spine_replica::{Task, World};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::sleep,
};

use crate::{
    config::Config,
    definitions::{
        DefinitionError, DefinitionFiles, Definitions, FileOptions,
        registrar::{Change, OwnNode, Registrar},
    },
};

/// Pause before registrations that got no answer are sent again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval at which refused calls are repeated, and shared instances are looked for.
const REPAIR_INTERVAL: Duration = Duration::from_mins(1);

/// Files as they were read at the start, before the node runs.
pub(super) struct FilesAtStart {
    pub(super) files: DefinitionFiles,
    definitions: Definitions,
    data_dir: PathBuf,
    is_used: bool,
}

impl FilesAtStart {
    pub(super) fn read(config: &Config, data_dir: &Path, world: &World) -> Result<Self, DefinitionError> {
        let is_used = data_dir.join("checkpoint").exists();
        let files = DefinitionFiles::new(FileOptions {
            directory: config.definitions_dir.clone(),
            data_dir: data_dir.to_owned(),
            is_data_dir_used: is_used,
            scripts: None,
        });
        let definitions = files.read_at_start()?;
        // A first start may be interrupted while it waits for other servers. The next one must not take the
        // directory for one that has lost its good texts. A used directory is written only under the node's lock.
        if !is_used && world.files.create_dir(data_dir).is_ok() {
            accept(&files, &definitions);
        }
        Ok(Self { files, definitions, data_dir: data_dir.to_owned(), is_used })
    }

    /// Begins to keep the definitions registered on this server's node.
    pub(super) fn register(
        self,
        config: &Config,
        registry: Arc<dyn Registry>,
        tokens: watch::Receiver<ServerTokens>,
    ) -> ServerFiles {
        let Self { files, definitions, data_dir, is_used } = self;
        if is_used {
            accept(&files, &definitions);
        }
        let node = ServerNode {
            name: config.name.clone(),
            datacenter: config.datacenter.clone(),
            registry,
            tokens: tokens.clone(),
        };
        let registrar = Registrar::new(node, &data_dir, &definitions, is_used);
        let (requests, received) = mpsc::channel(1);
        let changed = Arc::new(Notify::new());
        let task = Task::spawn(keep_registered(files.clone(), registrar, received, changed.clone(), tokens));
        ServerFiles { files, requests, changed, _task: task }
    }
}

/// Sender of the result of a reload.
type Reloaded = oneshot::Sender<Result<(), String>>;

/// Files of a running server.
pub(super) struct ServerFiles {
    files: DefinitionFiles,
    requests: mpsc::Sender<Reloaded>,
    /// Asks for a reload for which nobody waits.
    changed: Arc<Notify>,
    _task: Task,
}

impl ServerFiles {
    pub(super) fn begin_reload(&self) -> Result<(), DefinitionError> {
        self.files.read()?;
        self.changed.notify_one();
        Ok(())
    }

    pub(super) async fn reload(&self) -> Result<(), String> {
        const STOPPED: &str = "the server is stopping";
        let (sender, reloaded) = oneshot::channel();
        self.requests.send(sender).await.map_err(|_| STOPPED)?;
        reloaded.await.map_err(|_| STOPPED)?
    }
}

async fn keep_registered(
    files: DefinitionFiles,
    mut registrar: Registrar<ServerNode>,
    mut requests: mpsc::Receiver<Reloaded>,
    changed: Arc<Notify>,
    mut tokens: watch::Receiver<ServerTokens>,
) {
    loop {
        let is_settled = registrar.settle().await;
        tokio::select! {
            Some(request) = requests.recv() => {
                let _ = request.send(reload(&files, &mut registrar).await);
            }
            () = changed.notified() => {
                if let Err(error) = reload(&files, &mut registrar).await {
                    tracing::error!("the definitions stay as they were: {error}");
                }
            }
            Ok(()) = tokens.changed(), if is_settled => registrar.repair().await,
            () = sleep(RETRY_DELAY), if !is_settled => {}
            () = sleep(REPAIR_INTERVAL), if is_settled => registrar.repair().await,
        }
    }
}

async fn reload(files: &DefinitionFiles, registrar: &mut Registrar<ServerNode>) -> Result<(), String> {
    let definitions = files.read().map_err(|error| error.to_string())?;
    registrar.replace(&definitions).await.map_err(|error| error.to_string())?;
    accept(files, &definitions);
    Ok(())
}

fn accept(files: &DefinitionFiles, definitions: &Definitions) {
    let settings = definitions.settings.names();
    if !settings.is_empty() {
        tracing::warn!(
            "these settings of the definition files have no effect on a server: {}",
            settings.join(", ")
        );
    }
    if let Err(error) = files.accept(definitions) {
        tracing::warn!(%error, "can't remember the definition files in the data directory");
    }
}

struct ServerNode {
    name: NodeName,
    datacenter: String,
    registry: Arc<dyn Registry>,
    tokens: watch::Receiver<ServerTokens>,
}

impl ServerNode {
    fn context(&self, token: Option<&str>) -> Context {
        let tokens = self.tokens.borrow();
        let credential = match token {
            Some(NO_SECRET) => None,
            Some(token) => Some(Credential::Secret(token.into())),
            None => tokens.registration.clone().or_else(|| tokens.default.clone()),
        };
        Context { credential, peer: Some("definition file".into()), ..Context::new(Dialect::Consul) }
    }

    /// Registration of a check on the node that has its service, which may be that of another server.
    async fn check_registration(&self, cx: &Context, check: DetailedCheck) -> Result<Command, Error> {
        let mut node = self.name.clone();
        if let Some(id) = &check.0.service {
            let find = FindInstance(InstanceKey { node: node.clone(), id: id.clone() });
            let cx = Context { consistency: Consistency::Stale, ..cx.clone() };
            if let Ok(Some(found)) = self.registry.read(&cx, &find, None).await?.value {
                node = found.node;
            }
        }
        let existing = ExistingChecks::Keep;
        let register = Register {
            node,
            node_update: None,
            service: None,
            checks: Vec::new(),
            existing,
            heartbeat: None,
        };
        Ok(Registration::from(register).with_checks([check]).into_command(self.registry.rules()))
    }

    async fn read_rows(&self) -> Result<BTreeMap<Row, Option<InstanceId>>, Error> {
        let view = self.registry.consistent_view(&Context::new(Dialect::Internal)).await?;
        let mut rows = BTreeMap::new();
        let node = view.ask(&NodeServices { node: self.name.as_str().into() })?.value;
        for instance in node.iter().flat_map(|node| &node.instances) {
            rows.insert(Row::Service(instance.service.id.clone()), None);
        }
        for found in view.ask(&NodeChecks(self.name.clone()))?.value {
            let check = &found.check.definition;
            rows.insert(Row::Check(check.id.clone()), check.service.clone());
        }
        Ok(rows)
    }

    async fn find_twin(&self, service: &Service) -> Result<bool, Error> {
        let view = self.registry.consistent_view(&Context::new(Dialect::Internal)).await?;
        let Some(own) = view.ask(&NodeServices { node: self.name.as_str().into() })?.value else {
            return Ok(false);
        };
        let identity = |service: &Service, node_address: &Arc<str>| {
            let address = if service.address.is_empty() { node_address } else { &service.address };
            (service.name.clone(), address.clone(), service.port)
        };
        let wanted = identity(service, &own.node.definition.address);
        for server in view.ask(&Members)?.value.iter().filter(|it| it.member.name != self.name) {
            let key = InstanceKey { node: server.member.name.clone(), id: service.id.clone() };
            let found = view.ask(&InstanceHealth(key))?.value;
            if found.is_some_and(|it| identity(&it.instance.service, &it.node.definition.address) == wanted) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[async_trait]
impl OwnNode for ServerNode {
    async fn rows(&self) -> Result<BTreeMap<Row, Option<InstanceId>>, String> {
        self.read_rows().await.map_err(|error| error.to_string())
    }

    async fn has_twin(&self, service: &Service) -> Result<bool, String> {
        self.find_twin(service).await.map_err(|error| error.to_string())
    }

    async fn apply(&self, change: &Change, token: Option<&str>) -> Result<(), Error> {
        let cx = self.context(token);
        let (node, scope) = (self.name.clone(), Scope::Servers);
        let command = match change.clone() {
            Change::Service(mut service, sidecar) => {
                service.details.is_from_server_file = true;
                let (existing, heartbeat) = (ExistingChecks::Keep, None);
                let agent = Agent { datacenter: &self.datacenter, node, scope, existing, heartbeat };
                return agent.register(&*self.registry, &cx, *service, sidecar.map(|it| *it)).await.map(drop);
            }
            Change::Check(check) => self.check_registration(&cx, *check).await?,
            // These rows belong to the cluster, even if a file has used their ids.
            Change::Removal(Row::Service(id)) if id.as_str() == "consul" => return Ok(()),
            Change::Removal(Row::Check(id)) if id.as_str() == "serfHealth" => return Ok(()),
            Change::Removal(Row::Service(id)) => {
                Command::Deregister(Deregister { node, target: Target::Instance(id), scope })
            }
            Change::Removal(Row::Check(id)) => {
                Command::Deregister(Deregister { node, target: Target::Check(id), scope })
            }
        };
        self.registry.propose(&cx, command).await?.result?;
        Ok(())
    }
}
