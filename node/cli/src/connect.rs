//! `spine connect`: runs sidecars, writes bootstraps, and shows what the proxies have acknowledged.

mod agent;
mod drain;
pub(super) mod envoy;
mod process;
mod registration;
mod relay;
mod servers;
pub(super) mod status;

use std::net::Ipv4Addr;

use clap::{Args, Subcommand};
use futures::stream::BoxStream;
use spine_client::{Client, Error, proto};
use spine_core::{InstanceId, InstanceKey, NameError, NodeName};
use spine_xds::Identity;

pub use self::process::answer_envoy;
use self::{
    envoy::{EnvoyOptions, Proxy},
    registration::OwnRegistration,
};
use super::{Connection, Printing, Streams, exit::Failure, print};

/// Arguments of `spine connect`.
#[derive(Args, Debug)]
pub struct Connect {
    #[command(subcommand)]
    command: ConnectCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum ConnectCommand {
    /// Register a sidecar for an instance, and run Envoy as that sidecar
    Envoy(Box<Sidecar>),
    /// Print the bootstrap with which a gRPC client finds services without a proxy
    Grpc {
        /// Name of the client in the list of proxies
        #[arg(long, default_value = "grpc", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        id: String,
    },
    /// List the proxies of all servers, with what they have acknowledged and rejected
    Status(Printing),
}

#[derive(Args, Debug)]
pub(crate) struct Sidecar {
    /// Id of the instance that gets the sidecar
    #[arg(long = "sidecar-for", value_name = "ID", required_unless_present = "proxy_id")]
    instance: Option<String>,
    /// Id of a proxy that is registered already. Nothing is written
    #[arg(long, value_name = "ID", conflicts_with_all = ["instance", "port", "upstreams"])]
    proxy_id: Option<String>,
    /// Node of the instance [default: that of this host's agent if it has the instance, or else that of any
    /// server]
    #[arg(long)]
    node: Option<String>,
    /// HTTP address of this host's agent, which is asked for the node if --addr names servers
    /// [default: 127.0.0.1:8500, unless --addr is given]
    #[arg(long, env = "SPINE_AGENT_ADDR", value_name = "HOST:PORT")]
    agent_addr: Option<agent::AgentAddress>,
    /// Port for other proxies [default: the registered one, or the first free one from 21000]
    #[arg(long)]
    port: Option<u16>,
    /// Service that the instance calls, and the port for it on 127.0.0.1; may be repeated [default: the
    /// registered ones]
    #[arg(long = "upstream", value_name = "SERVICE[:PORTNAME]=PORT", value_parser = upstream)]
    upstreams: Vec<proto::Upstream>,
    #[command(flatten)]
    envoy: EnvoyOptions,
}

impl Connect {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let Self { command, connection } = self;
        let node = match &command {
            ConnectCommand::Envoy(sidecar) => Some(sidecar.node.as_deref().unwrap_or_default()),
            ConnectCommand::Grpc { .. } | ConnectCommand::Status(_) => None,
        };
        let client = connection.client_for_node(node, streams).await?;
        match command {
            ConnectCommand::Envoy(mut sidecar) => {
                sidecar.envoy.validate()?;
                sidecar.envoy.prepare(&client, streams).await;
                if sidecar.node.is_none() {
                    sidecar.node = sidecar.node_on_host(&client, &connection).await?;
                }
                let proxy = sidecar.register(&client).await?;
                sidecar.envoy.run(proxy, &connection, &client, streams).await
            }
            ConnectCommand::Grpc { id } => {
                let servers = servers::find(&connection, &client).await?;
                writeln!(
                    streams.err,
                    "note: such a client calls instances directly, without mutual TLS and intentions"
                )?;
                Ok(print::json(streams, &servers.grpc_bootstrap(&id))?)
            }
            ConnectCommand::Status(printing) => {
                status::print(&connection, &client, printing.output, streams).await
            }
        }
    }
}

impl Sidecar {
    /// Sidecar that was registered together with its instance.
    pub(crate) fn of(node: &str, instance: &str, envoy: EnvoyOptions) -> Self {
        Self {
            instance: Some(instance.to_owned()),
            proxy_id: None,
            node: Some(node.to_owned()),
            agent_addr: None,
            port: None,
            upstreams: Vec::new(),
            envoy,
        }
    }

    /// Runs Envoy as the registered proxy, until it ends or has been drained after the first of the `stops`.
    pub(crate) async fn run_until(
        &self,
        stops: BoxStream<'_, ()>,
        proxy: Proxy,
        connection: &Connection,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        self.envoy.prepare(client, streams).await;
        self.envoy.run_until(stops, proxy, connection, client, streams).await
    }

    /// Node that the command has to name so that it means this host's instance.
    async fn node_on_host(
        &self,
        client: &Client,
        connection: &Connection,
    ) -> Result<Option<String>, Failure> {
        // Any answer shows an agent, also an error.
        let _ = client.members.server_status().await;
        if let Some(host) = client.host().filter(|_| self.agent_addr.is_none()) {
            // The agent finds an instance itself. For a proxy, xDS looks on this node and then on the servers'.
            return Ok(self.proxy_id.is_some().then(|| host.to_owned()));
        }
        let id = self.instance.as_deref().or(self.proxy_id.as_deref()).unwrap_or_default();
        agent::node_with(id, self.agent_addr.as_ref(), connection).await
    }

    /// Registers the sidecar, unless it is named by its own id.
    pub(crate) async fn register(&mut self, client: &Client) -> Result<Proxy, Failure> {
        let any = Ipv4Addr::UNSPECIFIED.into();
        if let Some(id) = &self.proxy_id {
            let node = match self.node.clone() {
                Some(node) => node,
                None => client.members.server_status().await?.name,
            };
            let key = key(&node, id)?;
            let registration = Some(OwnRegistration::read(client.clone(), key.clone()).await);
            return Ok(Proxy { identity: Identity::Sidecar(key), address: any, registration });
        }
        let request = proto::RegisterSidecarRequest {
            node: self.node.clone().unwrap_or_default(),
            instance_id: self.instance.clone().unwrap_or_default(),
            port: self.port.unwrap_or_default().into(),
            upstreams: self.upstreams.clone(),
            metrics_port: self.envoy.metrics_port.unwrap_or_default().into(),
        };
        let sidecar =
            client.mesh.register_sidecar(request).await.map_err(|error| self.explained(error, client))?;
        self.envoy.metrics_port = u16::try_from(sidecar.metrics_port).ok().filter(|port| *port != 0);
        let (key, address) = (key(&sidecar.node, &sidecar.id)?, sidecar.address.parse().unwrap_or(any));
        let registration = Some(OwnRegistration::of(client.clone(), key.clone(), sidecar));
        Ok(Proxy { identity: Identity::Sidecar(key), address, registration })
    }

    /// Says where an unknown instance was looked for. It may be registered on another node.
    fn explained(&self, mut error: Error, client: &Client) -> Error {
        if let Error::Refused(refusal) = &mut error
            && refusal.code == "unknown_instance"
        {
            let place = match (&self.node, client.host()) {
                (Some(node), _) => format!("node {node}"),
                (None, Some(host)) => format!("node {host} or on the node of a server"),
                (None, None) => "the node of a server".to_owned(),
            };
            refusal.message = format!("{} on {place}", refusal.message);
            refusal.remedy =
                format!("if it is on another node, name that with --node; otherwise {}", refusal.remedy);
        }
        error
    }
}

fn key(node: &str, id: &str) -> Result<InstanceKey, Failure> {
    let usage = |error: NameError| Failure::Usage(error.to_string());
    Ok(InstanceKey { node: NodeName::parse(node).map_err(usage)?, id: InstanceId::parse(id).map_err(usage)? })
}

/// Client for ports of this machine. It uses no proxy, and trusts no certificate.
fn local_http_client() -> reqwest::ClientBuilder {
    // This fails if the process has a provider already, which works as well.
    let _ = spine_net::crypto_provider().install_default();
    reqwest::Client::builder().no_proxy().tls_certs_only([]).redirect(reqwest::redirect::Policy::none())
}

/// Parses `SERVICE[:PORTNAME]=PORT`, or `SERVICE:PORT`.
pub(crate) fn upstream(text: &str) -> Result<proto::Upstream, &'static str> {
    let form = "write a service and a local port, such as api=9001 or api:admin=9002";
    let (service, port) = text.rsplit_once('=').or_else(|| text.rsplit_once(':')).ok_or(form)?;
    let (service, port_name) = service.split_once(':').unwrap_or((service, ""));
    Ok(proto::Upstream {
        service: service.into(),
        port_name: port_name.into(),
        bind_port: port.parse::<u16>().map_err(|_| form)?.into(),
        ..proto::Upstream::default()
    })
}
