//! Answers of an agent about its own host, while no server gives them. The usual handlers run on a registry
//! in memory, so filters and formats are those of a server.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use http::HeaderValue;
use spine_core::{
    Check, CheckDefinition, Command, Dialect, ExistingChecks, GovernanceChange, GovernanceUpdate, Instance,
    NodeDefinition, NodeName, RULES_KNOWN, Register, Registration, WallTime,
    access::{AccessSettings, Mode},
};
use spine_registry::registration::HeartbeatTtl;
use spine_registry::{Context, Registry, local::Local};

use crate::{ConsulService, HOST, Host, Metric, Settings, routes};

/// Host with everything on it.
#[derive(Clone, Debug)]
pub struct HostDescription {
    /// Name of its datacenter.
    pub datacenter: Arc<str>,
    /// Name of its node.
    pub name: NodeName,
    /// Its node.
    pub node: NodeDefinition,
    /// Its services.
    pub instances: Vec<Arc<Instance>>,
    /// Its checks.
    pub checks: Vec<Arc<Check>>,
    /// False if the sender may see only the part of `agent/self` that public discovery shows.
    pub shows_settings: bool,
}

/// Answers a read below `/v1/agent/`. The caller has left out what the sender may not read.
pub async fn answer(host: HostDescription, mut request: Request) -> Response {
    let empty = || {
        Registration::from(Register {
            node: host.name.clone(),
            node_update: None,
            service: None,
            checks: Vec::new(),
            existing: ExistingChecks::Overwrite,
            heartbeat: None,
        })
    };
    let mut node = empty();
    node.register.node_update = Some(host.node);
    let instances = host.instances.iter().map(|row| {
        let mut registration = empty();
        registration.register.service = Some(row.service.clone());
        registration.service = row.details.clone();
        registration
    });
    let checks = host.checks.iter().map(|row| {
        let definition = CheckDefinition {
            status: Some(row.status),
            output: row.output.clone(),
            ..row.definition.clone()
        };
        empty().with_checks([(definition, row.details.clone())])
    });
    let registrations = [node].into_iter().chain(instances).chain(checks);
    let commands = registrations.map(|registration| registration.into_command(RULES_KNOWN));
    let commands: Vec<_> = [Command::RulesRaise(RULES_KNOWN)].into_iter().chain(commands).collect();

    let local = Local::new(host.name.clone());
    let cx = Context::new(Dialect::Internal);
    for command in commands {
        // A row that no catalog accepts, such as a check of a missing service, isn't shown.
        let _ = local.propose(&cx, command).await;
    }
    if !host.shows_settings && request.uri().path() == "/v1/agent/self" {
        let mut settings = AccessSettings::default();
        (settings.mode, settings.public_discovery) = (Mode::All, true);
        let update = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
        let _ = local.propose(&cx, Command::Governance(update.into())).await;
    }
    if let Ok(name) = HeaderValue::from_str(host.name.as_str()) {
        request.headers_mut().insert(HOST, name);
    }
    let settings = Settings {
        datacenter: host.datacenter,
        node: host.name,
        default_service_ttl: HeartbeatTtl::Off,
        version: env!("CARGO_PKG_VERSION").into(),
        host: Arc::new(NoServer),
    };
    routes::answer(ConsulService::new(Arc::new(local), settings).0, request).await
}

/// Reads below `/v1/agent/` that an agent answers need nothing of a server's process.
struct NoServer;

impl Host for NoServer {
    fn metrics(&self) -> String {
        String::new()
    }

    fn metric_values(&self) -> Vec<Metric> {
        Vec::new()
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn random_bits(&self) -> u128 {
        unreachable!("only new tokens need random bits, and this registry gets no writes from clients")
    }
}
