//! `spine maint`: takes an instance or a node out of the traffic. As in Consul, a maintenance is a critical
//! check with a fixed ID.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::{CheckScope, Client, Error, proto as v1};
use spine_core::CheckId;
use spine_registry::maintenance;

use crate::{
    Connection, Format, Printing, Streams,
    effects::{self, Consent, Planned},
    exit::Failure,
    print::{self, Row},
    service::note_if_deferred,
};

/// Time for a read without which a change can still be made.
const OPTIONAL_READ_TIME: Duration = Duration::from_secs(1);

/// Take an instance or a node out of the traffic.
#[derive(Args, Debug)]
pub struct Maint {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List what is in maintenance
    List,
    /// Show the maintenance of an instance or a node. The exit code is 3 if there is none
    Show(Subject),
    /// Begin a maintenance: the instance, or all instances of the node, count as critical
    Write {
        #[command(flatten)]
        subject: Subject,
        /// Reason, for people
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// End a maintenance
    Delete(Subject),
}

#[derive(Args, Clone, Debug)]
struct Subject {
    /// ID of an instance. Leave it out for the whole node
    #[arg(value_name = "SERVICE-ID")]
    instance: Option<String>,
    // The option of `consul maint`.
    #[arg(long, hide = true, conflicts_with = "instance")]
    service: Option<String>,
    /// Name of the node [default: the agent's host if it has the instance, or else the only node that has it]
    #[arg(long)]
    node: Option<String>,
}

/// Maintenance of an instance, or of a node if there is no instance.
#[derive(Serialize)]
struct Maintenance {
    node: String,
    instance: Option<String>,
    reason: String,
}

impl Maint {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let format = self.printing.output;
        let (maintenance, state) = match self.command {
            Command::List => {
                return Ok(print::rows(streams, format, &list(&client, CheckScope::All).await?)?);
            }
            Command::Show(subject) => {
                let found = subject.maintenance(&client).await?;
                return print::result(streams, format, &found, |streams| {
                    print::rows(streams, format, std::slice::from_ref(&found))
                });
            }
            Command::Write { subject, reason, consent } => {
                consent.ask(&client, streams, subject.planned(&client).await).await?;
                let set = subject.set(&client, Some(&reason)).await?;
                note_if_deferred(streams, set.index)?;
                (Maintenance { node: set.node, instance: subject.id(), reason }, "is in maintenance")
            }
            Command::Delete(subject) => {
                let before = if format == Format::Table {
                    None
                } else {
                    subject.clone().maintenance(&client.within(OPTIONAL_READ_TIME)).await.ok()
                };
                let set = subject.set(&client, None).await?;
                let reason = before.map_or_default(|before| before.reason);
                let ended = Maintenance { node: set.node, instance: subject.id(), reason };
                if !set.changed {
                    return Err(ended.absent());
                }
                note_if_deferred(streams, set.index)?;
                (ended, "is out of maintenance")
            }
        };
        print::brief(streams, format, &maintenance, format_args!("{} {state}", maintenance.subject()))
    }
}

impl Subject {
    fn id(&self) -> Option<String> {
        self.instance.clone().or_else(|| self.service.clone())
    }

    /// Beginning of the maintenance, for its preview.
    async fn planned(&self, client: &Client) -> Option<Planned> {
        let node = match (&self.node, self.id()) {
            (Some(node), _) => node.clone(),
            (None, id) => {
                let own = effects::default_node(client).await;
                only_node(&client.within(OPTIONAL_READ_TIME), &id?).await.unwrap_or(own)
            }
        };
        Some(effects::maintenance(node, self.id()))
    }

    /// Begins the maintenance with a reason, or ends it without one. It needs no right to read.
    async fn set(
        &self,
        client: &Client,
        reason: Option<&str>,
    ) -> Result<v1::SetMaintenanceResponse, Failure> {
        let on = |node: &str| Maintenance {
            node: node.to_owned(),
            instance: self.id(),
            reason: reason.unwrap_or_default().to_owned(),
        };
        let enable = reason.is_some();
        let id = match (&self.node, self.id()) {
            (Some(node), _) => {
                return match on(node).set(client, enable).await {
                    Err(error) if !enable && is_unknown(&error) => Err(on(node).absent()),
                    result => Ok(result?),
                };
            }
            (None, Some(id)) => id,
            (None, None) => return Err(no_subject()),
        };
        let host = effects::default_node(client).await;
        if !host.is_empty() {
            match on(&host).set(client, enable).await {
                // Another node may have the instance.
                Err(Error::Refused(_)) => {}
                result => return Ok(result?),
            }
        }
        let node = match only_node(client, &id).await {
            Ok(node) => node,
            // The credential may not read it. A server then looks on the nodes of the servers.
            Err(Failure::NotFound(_) | Failure::Client(Error::Refused(_))) => String::new(),
            Err(failure) => return Err(failure),
        };
        match on(&node).set(client, enable).await {
            Err(error) if is_unknown(&error) => Err(no_instance(&id)),
            result => Ok(result?),
        }
    }

    /// Finds the node. The reason of the result is empty.
    async fn located(self, client: &Client) -> Result<Maintenance, Failure> {
        let instance = self.instance.or(self.service);
        let node = match (self.node, &instance) {
            (Some(node), _) => node,
            (None, Some(id)) => only_node(client, id).await?,
            (None, None) => return Err(no_subject()),
        };
        Ok(Maintenance { node, instance, reason: String::new() })
    }

    /// Maintenance that is in force.
    async fn maintenance(self, client: &Client) -> Result<Maintenance, Failure> {
        let meant = self.located(client).await?;
        let on_node = list(client, CheckScope::Node(meant.node.clone())).await?;
        let found = on_node.into_iter().find(|found| found.instance == meant.instance);
        found.ok_or_else(|| meant.absent())
    }
}

fn is_unknown(error: &Error) -> bool {
    matches!(error, Error::Refused(it) if it.code == "unknown_instance" || it.code == "unknown_node")
}

fn no_subject() -> Failure {
    Failure::Usage("name an instance, or a node with --node".to_owned())
}

fn no_instance(id: &str) -> Failure {
    Failure::NotFound(format!(
        "there is no instance with ID {id:?}; list them with spine service list SERVICE"
    ))
}

/// Node of the instance with an ID. IDs are unique only on their node.
async fn only_node(client: &Client, id: &str) -> Result<String, Failure> {
    // An ID usually contains the name of its service, which saves reading the whole catalog.
    let (likely, others): (Vec<_>, Vec<_>) =
        client.catalog.services().await?.into_iter().partition(|service| id.contains(&service.name));
    let mut nodes = BTreeSet::new();
    for services in [likely, others] {
        for service in services {
            let instances =
                client.catalog.instances(&service.name).await?.into_iter().filter_map(|it| it.instance);
            let named = instances.filter(|it| it.service.as_ref().is_some_and(|service| service.id == id));
            nodes.extend(named.map(|instance| instance.node));
        }
        if !nodes.is_empty() {
            break;
        }
    }
    if let Some(host) = client.host().filter(|host| nodes.contains(*host)) {
        return Ok(host.to_owned());
    }
    match &Vec::from_iter(nodes)[..] {
        [] => Err(no_instance(id)),
        [node] => Ok(node.clone()),
        [first, second, ..] => Err(Failure::Usage(format!(
            "several nodes have {id:?}, such as {first} and {second}; name one with --node"
        ))),
    }
}

async fn list(client: &Client, scope: CheckScope) -> Result<Vec<Maintenance>, Failure> {
    let of_check = |check: v1::Check| {
        let definition = check.definition.filter(|_| check.status == i32::from(v1::Status::Critical))?;
        let instance = definition.id.strip_prefix(CheckId::MAINTENANCE_PREFIX).map(str::to_owned);
        let is_maintenance = instance.is_some() || definition.id == CheckId::NODE_MAINTENANCE;
        let is_default = definition.notes == maintenance::default_reason(instance.is_some());
        let reason = if is_default { String::new() } else { definition.notes };
        is_maintenance.then_some(Maintenance { node: check.node, instance, reason })
    };
    Ok(client.health.checks(scope).await?.into_iter().filter_map(of_check).collect())
}

impl Maintenance {
    /// Begins or ends it.
    async fn set(&self, client: &Client, enable: bool) -> Result<v1::SetMaintenanceResponse, Error> {
        let call = match &self.instance {
            Some(id) => client.catalog.maintenance(Some(&self.node), id),
            None => client.catalog.node_maintenance(Some(&self.node)),
        };
        if enable { call.begin(&self.reason).await } else { call.end().await }
    }

    fn absent(&self) -> Failure {
        Failure::NotFound(format!("{} isn't in maintenance", self.subject()))
    }

    fn subject(&self) -> String {
        match &self.instance {
            Some(id) => format!("{id} on {}", self.node),
            None => format!("node {}", self.node),
        }
    }
}

impl Row for Maintenance {
    const HEADER: &'static [&'static str] = &["NODE", "INSTANCE", "REASON"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.node.clone(),
            self.instance.clone().unwrap_or_else(|| "(all)".to_owned()),
            self.reason.clone(),
        ]
    }
}
