//! `spine service` and `spine nodes`: register, find and remove services.

mod placement;
mod replaced;
mod update;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;
use spine_client::{
    Client, Registration,
    proto::{self as v1, check_definition::Kind},
};
use spine_core::access::{is_loopback, names_loopback};
use spine_model::names;

use self::placement::{Placement, is_foreign};
use super::{
    Connection, Format, Printing, Streams, duration,
    effects::{self, Consent},
    exit::Failure,
    history::History,
    outages, print,
    rows::{EndpointRow, ServiceRow, TargetRow, ValuesRow},
};

/// Register, find and remove services.
#[derive(Args, Debug)]
pub struct Service {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// Register an instance of a service
    Register(Box<Register>),
    /// Change the weights, tags or metadata of an instance, and keep the rest
    Update(Box<update::Update>),
    /// Remove an instance
    Deregister {
        /// Id of the instance
        id: String,
        /// Name of its node [default: the agent's host, or any server's node that has the instance]
        #[arg(long)]
        node: Option<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Report the status of an instance that has a check with --ttl
    Heartbeat(Heartbeat),
    /// List the services, or the instances of one
    List {
        /// Name of a service, to list its instances
        service: Option<String>,
        /// Name of a link, to list what another cluster exports
        #[arg(long, value_name = "LINK", default_value = "", alias = "dc")]
        datacenter: String,
    },
    /// Show recent changes of status, instances and config entries
    History(History),
    /// Show the targets for a service's traffic: its passing instances
    Resolve {
        /// Name of the service
        service: String,
        /// Only instances of this version
        #[arg(long, default_value = "")]
        version: String,
        /// Only instances with this tag; may be repeated
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
        /// Include instances with a warning
        #[arg(long)]
        include_warning: bool,
        /// Name of a link, to resolve a service of another cluster
        #[arg(long, value_name = "LINK", default_value = "", alias = "dc")]
        datacenter: String,
    },
}

#[derive(Args, Debug)]
struct Register {
    /// Name of the service
    service: String,
    /// Name or IP address of the instance [default: the address of its node]
    #[arg(long, default_value = "")]
    address: String,
    /// Port of the instance
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Id, unique on its node [default: SERVICE@ADDRESS:PORT, or the service's name without --address]
    #[arg(long)]
    id: Option<String>,
    /// Name of its node [default: the agent's host, unless --address is another machine's; else the node of
    /// the server that gets the request]
    #[arg(long, default_value = "")]
    node: String,
    #[command(flatten)]
    labels: Labels,
    #[command(flatten)]
    check: Check,
}

/// Options by which callers choose among instances.
#[derive(Args, Debug)]
pub(crate) struct Labels {
    /// Version, which `resolve` can select
    #[arg(long)]
    version: Option<String>,
    /// Weight in the distribution of traffic, 0 to 65535
    #[arg(long, default_value_t = 1)]
    weight: u16,
    /// Tag; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Metadata; may be repeated
    #[arg(long = "meta", value_name = "KEY=VALUE", value_parser = pair)]
    meta: Vec<(String, String)>,
}

impl Labels {
    pub(crate) fn add_to(&self, mut registration: Registration) -> Registration {
        if let Some(version) = &self.version {
            registration = registration.version(version);
        }
        registration = self.tags.iter().fold(registration.weight(self.weight), |it, tag| it.tag(tag));
        self.meta.iter().fold(registration, |it, (key, value)| it.meta(key, value))
    }
}

#[derive(Args, Debug)]
struct Heartbeat {
    /// Id of the instance, or of its check
    id: String,
    /// Name of its node [default: the agent's host, or any server's node that has the instance]
    #[arg(long)]
    node: Option<String>,
    /// Status to report
    #[arg(long, value_enum, default_value_t = Status::Passing)]
    status: Status,
    /// Output of the check, for people
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Status {
    Passing,
    Warning,
    Critical,
}

/// Health check of an instance.
#[derive(Args, Debug)]
struct Check {
    /// Check by heartbeat: the instance becomes critical if it doesn't report within this time
    #[arg(long, value_parser = duration, value_name = "TIME", group = "check")]
    ttl: Option<Duration>,
    /// Check by an HTTP request to this URL
    #[arg(long, value_name = "URL", group = "check")]
    http: Option<String>,
    /// Check by a TCP connection to this address
    #[arg(long, value_name = "HOST:PORT", group = "check")]
    tcp: Option<String>,
    /// Check by gRPC's health service at this address
    #[arg(long, value_name = "HOST:PORT", group = "check")]
    grpc: Option<String>,
    /// Interval between two checks [default: 10s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    interval: Option<Duration>,
    /// Deregister the instance after it has been critical for this long
    #[arg(long, value_parser = duration, value_name = "TIME", requires = "check")]
    deregister_after: Option<Duration>,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

impl ServiceCommand {
    /// Node to which it writes, if that may be an agent's. An empty name means the recipient's own.
    fn written_node(&self) -> Option<&str> {
        let node = match self {
            // An agent would pass it to a server.
            Self::Register(arguments) if arguments.node.is_empty() && is_foreign(&arguments.address) => {
                return None;
            }
            Self::Register(arguments) => return Some(&arguments.node),
            Self::Update(arguments) => &arguments.node,
            Self::Deregister { node, .. } | Self::Heartbeat(Heartbeat { node, .. }) => node,
            Self::List { .. } | Self::History(_) | Self::Resolve { .. } => return None,
        };
        Some(node.as_deref().unwrap_or_default())
    }
}

impl Service {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client_for_node(self.command.written_node(), streams).await?;
        let format = self.printing.output;
        match self.command {
            ServiceCommand::Register(arguments) => register(&client, streams, format, *arguments).await,
            ServiceCommand::Update(arguments) => arguments.run(&client, streams, format).await,
            ServiceCommand::Deregister { id, node, consent } => {
                let meant = match &node {
                    Some(node) => node.clone(),
                    None => effects::default_node(&client).await,
                };
                consent.ask(&client, streams, [effects::deregister(&meant, &id)]).await?;
                deregister(&client, streams, format, &id, node.as_deref()).await
            }
            ServiceCommand::Heartbeat(arguments) => heartbeat(&client, streams, format, arguments).await,
            ServiceCommand::List { service: None, datacenter } => {
                let services = client.catalog.datacenter(&datacenter).services().await?;
                if datacenter.is_empty() {
                    outages::note(&client, streams, "").await;
                }
                let rows: Vec<_> = services.into_iter().map(ServiceRow::from).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            ServiceCommand::List { service: Some(service), datacenter } => {
                let endpoints = client.catalog.datacenter(&datacenter).instances(&service).await?;
                if datacenter.is_empty() {
                    outages::note(&client, streams, &service).await;
                } else {
                    let service = service.clone();
                    let first =
                        v1::ServiceInstancesRequest { service, datacenter, limit: 1, ..Default::default() };
                    crate::link::warn_if_old(streams, client.catalog.instances_page(first).await?.header)?;
                }
                if endpoints.is_empty() {
                    return Err(unregistered(&client, &service).await);
                }
                let rows: Vec<_> = endpoints.into_iter().map(EndpointRow::from).collect();
                if rows.iter().any(EndpointRow::has_values) {
                    return Ok(print::rows(
                        streams,
                        format,
                        &Vec::from_iter(rows.into_iter().map(ValuesRow)),
                    )?);
                }
                Ok(print::rows(streams, format, &rows)?)
            }
            ServiceCommand::History(history) => history.run(&client, streams, format).await,
            ServiceCommand::Resolve { service, version, tags, include_warning, datacenter } => {
                let request = v1::ResolveRequest {
                    service,
                    version,
                    tags,
                    include_warning,
                    datacenter,
                    ..v1::ResolveRequest::default()
                };
                resolve(&client, streams, format, request).await
            }
        }
    }
}

/// A server leaves out unreadable instances without a sign, so an empty answer has two possible causes.
pub(super) async fn unregistered(client: &Client, service: &str) -> Failure {
    let known = client.within(LOOK_WITHIN).stale().catalog.services().await.unwrap_or_default();
    let similar = known.iter().find(|it| names::distance(&it.name, service) == 1);
    let advice = similar.map_or_else(
        || "spine service list shows the services that you may read".to_owned(),
        |it| format!("did you mean {}?", it.name),
    );
    Failure::NotFound(format!(
        "no instance of {service:?} is registered, or you may not read the service or its nodes; {advice}"
    ))
}

/// Says so if an agent has answered a change without a server. Its response then has the index 0.
pub(super) fn note_if_deferred(streams: &mut Streams<'_>, index: u64) -> Result<(), Failure> {
    if index == 0 {
        let line = "no server has confirmed it yet; the agent keeps it, and sends it later";
        writeln!(streams.err, "note: {line}")?;
    }
    Ok(())
}

/// Prints a server's warning that the agent of a node may undo a write. That agent passes a write on to a server
/// only if it won't.
fn warn_of_agent(
    client: &Client,
    streams: &mut Streams<'_>,
    node: &str,
    warning: Option<String>,
) -> Result<(), Failure> {
    let came_through_it = client.host().is_some_and(|host| host.eq_ignore_ascii_case(node));
    if let Some(line) = warning.filter(|_| !came_through_it) {
        writeln!(streams.err, "warning: {line}")?;
    }
    Ok(())
}

/// Time for a look at the instance that a registration replaces.
const LOOK_WITHIN: Duration = Duration::from_secs(2);

async fn register(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    arguments: Register,
) -> Result<(), Failure> {
    if let Check { interval: Some(_), http: None, tcp: None, grpc: None, .. } = arguments.check {
        let _ = writeln!(streams.err, "warning: --interval has no effect without --http, --tcp or --grpc");
    }
    let is_named_for_service = arguments.id.is_none() && arguments.address.is_empty();
    let has_nodes_address = arguments.node.is_empty() && arguments.address.is_empty();
    let Check { http, tcp, grpc, .. } = &arguments.check;
    let probes_named_nodes_loopback =
        !arguments.node.is_empty() && [http, tcp, grpc].into_iter().flatten().any(|it| names_loopback(it));
    let request = v1::RegisterRequest::from(registration(arguments));
    let v1::Service { name, id, address, port, .. } = request.service.clone().unwrap_or_default();
    // Only needed for warnings, so an error doesn't matter.
    let before = client.within(LOOK_WITHIN).stale().catalog.instances(&name).await.unwrap_or_default();
    let replacement = request.clone();
    let (v1::RegisterResponse { index, node, changed, .. }, warning) =
        client.catalog.register_with_warning(request).await?;
    // An agent passes no warning on. An overview costs more than a registration, so only a split is worth one.
    let is_told = warning.is_some() && client.host().is_none();
    if changed
        && !is_told
        && client.within(LOOK_WITHIN).stale().mesh.get_split(&name).await.is_ok_and(|it| it.is_some())
    {
        outages::warn(client, streams, |service| service.eq_ignore_ascii_case(&name)).await;
    }
    warn_of_agent(client, streams, &node, warning)?;
    if let Some(replaced) = replaced::find(&before, &node, &id).filter(|_| changed) {
        let old_port = replaced.instance.as_ref().and_then(|it| Some(it.service.as_ref()?.port));
        if let Some(port) = old_port.filter(|old| is_named_for_service && *old != port) {
            writeln!(
                streams.err,
                "note: it replaces the instance on port {port}, which had the same ID; --id keeps both"
            )?;
        }
        for line in replaced::losses(replaced, &replacement) {
            writeln!(streams.err, "warning: {line}")?;
        }
    }
    note_if_deferred(streams, index)?;
    if index != 0 && has_nodes_address {
        for line in (Placement { service: &name, id: &id, node: &node }).warnings(client).await {
            writeln!(streams.err, "warning: {line}")?;
        }
    }
    if index != 0
        && probes_named_nodes_loopback
        && let Some(line) = (Placement { service: &name, id: &id, node: &node }).foreign_probe(client).await
    {
        writeln!(streams.err, "warning: {line}")?;
    }
    if is_loopback(&address) && !client.servers().iter().all(|it| names_loopback(it)) {
        writeln!(
            streams.err,
            "warning: callers on other machines can't reach {address}; unless they use a sidecar, give the host's address"
        )?;
    }
    let word = if changed { "registered" } else { "was registered already" };
    let result = json!({ "id": id, "node": node, "changed": changed, "index": index });
    print::brief(streams, format, &result, format_args!("{id} {word} on {node}"))
}

fn registration(arguments: Register) -> Registration {
    let Register { service, address, port, id, node, labels, check } = arguments;
    let mut registration = labels.add_to(Registration::new(&service, &address, port).node(&node));
    if let Some(id) = id.or_else(|| address.is_empty().then(|| service.clone())) {
        registration = registration.id(&id);
    }
    match check_definition(check) {
        Some(check) => registration.check(check),
        None => registration,
    }
}

fn check_definition(check: Check) -> Option<v1::CheckDefinition> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let pace = Some(v1::Pace {
        interval_ms: millis(check.interval.unwrap_or(Duration::from_secs(10))),
        timeout_ms: 0,
    });
    let Check { ttl, http, tcp, grpc, deregister_after, .. } = check;
    let ttl = ttl.map(|ttl| Kind::TtlMs(millis(ttl)));
    let http = http.map(|url| {
        let has_scheme = url.contains("://");
        Kind::Http(v1::HttpProbe {
            url: if has_scheme { url } else { format!("http://{url}") },
            pace,
            ..v1::HttpProbe::default()
        })
    });
    let tcp = tcp.map(|address| Kind::Tcp(v1::TcpProbe { address, pace, ..v1::TcpProbe::default() }));
    let grpc = grpc.map(|address| Kind::Grpc(v1::GrpcProbe { address, pace, ..v1::GrpcProbe::default() }));
    Some(v1::CheckDefinition {
        kind: Some(ttl.or(http).or(tcp).or(grpc)?),
        deregister_after_ms: deregister_after.map_or(0, millis),
        replaces_secrets: true,
        ..v1::CheckDefinition::default()
    })
}

async fn deregister(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    id: &str,
    node: Option<&str>,
) -> Result<(), Failure> {
    let target = Some(v1::deregister_request::Target::Instance(id.to_owned()));
    let request = v1::DeregisterRequest { node: node.unwrap_or_default().to_owned(), target };
    let (v1::DeregisterResponse { index, found }, warning) =
        client.catalog.deregister_with_warning(request).await?;
    warn_of_agent(client, streams, node.unwrap_or_default(), warning)?;
    if !found {
        return Err(Failure::NotFound(format!(
            "there is no instance with ID {id:?}; list them with spine service list SERVICE"
        )));
    }
    note_if_deferred(streams, index)?;
    print::brief(streams, format, &json!({ "id": id }), format_args!("{id} deregistered"))
}

async fn heartbeat(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    Heartbeat { id, node, status, note }: Heartbeat,
) -> Result<(), Failure> {
    let (status, word) = match status {
        Status::Passing => (v1::Status::Passing, "passing"),
        Status::Warning => (v1::Status::Warning, "warning"),
        Status::Critical => (v1::Status::Critical, "critical"),
    };
    let report = async |check| {
        let (node, output) = (node.clone().unwrap_or_default(), note.clone().unwrap_or_default());
        let request = v1::UpdateCheckRequest { node, check, status: status.into(), output };
        match client.health.report_with(request).await {
            Err(spine_client::Error::Refused(refusal)) if refusal.code == "unknown_check" => Ok(false),
            answer => answer.map(|_| true),
        }
    };
    // The only check of an instance is called `service:ID`, unless it was given another id.
    if !report(format!("service:{id}")).await? && !report(id.clone()).await? {
        return Err(Failure::NotFound(format!(
            "there is no check {id:?} or \"service:{id}\"; give the ID of the check, and --node unless it is on this host or on a server"
        )));
    }
    let result = json!({ "id": id, "status": word });
    print::brief(streams, format, &result, format_args!("{id} reported as {word}"))
}

async fn resolve(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    request: v1::ResolveRequest,
) -> Result<(), Failure> {
    let service = request.service.clone();
    let is_narrowed = !request.version.is_empty() || !request.tags.is_empty();
    let catalog = client.catalog.datacenter(&request.datacenter);
    let v1::ResolveResponse { targets, registered, more, header, .. } =
        client.catalog.resolve_with(request).await?;
    crate::link::warn_if_old(streams, header)?;
    match (targets.len(), registered) {
        (0, 0) if is_narrowed && !catalog.instances(&service).await?.is_empty() => {
            Err(Failure::NotFound(format!(
                "{service:?} is registered, and no instance of it has this version and these tags; see spine service \
                 list {service}"
            )))
        }
        (0, 0) => Err(unregistered(client, &service).await),
        (0, registered) => Err(Failure::Other(format!(
            "no instance of {service:?} passes, {registered} registered; see spine service list {service}"
        ))),
        _ => {
            if more {
                let shown = targets.len();
                writeln!(
                    streams.err,
                    "note: these are the first {shown}; spine service list {service} has all"
                )?;
            }
            let rows: Vec<_> = targets.into_iter().map(TargetRow::from).collect();
            Ok(print::rows(streams, format, &rows)?)
        }
    }
}
