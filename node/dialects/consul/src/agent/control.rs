//! `/v1/agent/`: data about this server's machine, and control of the server.
//!
//! The server process does these things, and [`Process`] is its interface. Members join and leave through the
//! registry, as with every other API.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::StatusCode;
use serde::Serialize;
use spine_core::{
    MemberStatus, MemberView, Members,
    access::{Access, Need, Resource},
};
use spine_registry::{
    read::Read,
    registry::{AdminCommand, Consistency, Error},
};
use tracing::Level;

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
};

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/agent/host" GET host as MACHINE_READ;
    "/v1/agent/monitor" GET super::monitor::follow as MACHINE_READ;
    "/v1/agent/reload" PUT reload as WRITE;
    "/v1/agent/leave" PUT leave as WRITE;
    "/v1/agent/join/" PUT join as MACHINE_WRITE;
    "/v1/agent/force-leave/" PUT force_leave as MACHINE_WRITE;
};

/// Server process, as the Consul API controls it.
#[async_trait]
pub trait Process: Send + Sync {
    /// Lines of the log from now on, at this level and above.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if too many clients follow the log.
    fn log(&self, level: Level, json: bool) -> Result<BoxStream<'static, Bytes>, Error>;

    /// Reads the settings again that can change while the server runs.
    ///
    /// # Errors
    /// The text says what is wrong with them. The server keeps the old ones.
    async fn reload(&self) -> Result<(), Error>;

    /// Data about the machine.
    fn machine(&self) -> Machine;
}

/// Data about the machine of a server, with Consul's field names. A number that the system doesn't give is 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Machine {
    /// Memory.
    #[serde(rename = "Memory")]
    pub memory: Memory,
    /// Processors.
    #[serde(rename = "CPU")]
    pub processors: Vec<Processor>,
    /// Operating system.
    #[serde(rename = "Host")]
    pub system: OperatingSystem,
    /// File system of the data directory.
    #[serde(rename = "Disk")]
    pub disk: DiskSpace,
    /// Time of the measurement, in nanoseconds since 1970.
    #[serde(rename = "CollectionTime")]
    pub measured_at: u64,
    /// Errors of the measurement: always `null`, because missing numbers are 0.
    #[serde(rename = "Errors")]
    pub errors: (),
}

/// Memory in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Memory {
    /// All memory.
    pub total: u64,
    /// Memory that programs can still get.
    pub available: u64,
    /// Memory in use.
    pub used: u64,
    /// Memory in use, in percent.
    pub used_percent: f64,
    /// Memory without any use.
    pub free: u64,
}

/// Processor.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Processor {
    /// Number.
    pub cpu: u32,
    /// Manufacturer.
    pub vendor_id: String,
    /// Model.
    pub model_name: String,
    /// Clock rate in megahertz.
    pub mhz: f64,
}

/// Operating system.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OperatingSystem {
    /// Name of the machine.
    pub hostname: String,
    /// Seconds since the machine started.
    pub uptime: u64,
    /// Time at which it started, in seconds since 1970.
    pub boot_time: u64,
    /// Number of processes.
    pub procs: u64,
    /// Kind of the operating system, such as `linux`.
    pub os: String,
    /// Distribution, such as `debian`.
    pub platform: String,
    /// Release of the distribution.
    pub platform_version: String,
    /// Release of the kernel.
    pub kernel_version: String,
    /// Architecture.
    pub kernel_arch: String,
}

/// File system with its space in bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskSpace {
    /// Directory in it.
    pub path: String,
    /// Type, such as `ext4`.
    pub fstype: String,
    /// Size.
    pub total: u64,
    /// Available space.
    pub free: u64,
    /// Space in use.
    pub used: u64,
    /// Space in use, in percent.
    pub used_percent: f64,
}

impl Call {
    pub(super) fn process(&self) -> Result<Arc<dyn Process>, Failure> {
        let embedded =
            || Failure::Unsupported("this server is part of another program, which controls it".into());
        self.settings().host.process().ok_or_else(embedded)
    }

    pub(super) fn require(&self, need: Need) -> Result<(), Failure> {
        let view = self.registry().newest_view(&self.context(Consistency::Stale));
        Ok(view.require(need)?)
    }

    /// Checks the right to control this server.
    pub(super) fn require_agent_write(&self) -> Result<(), Failure> {
        let node = self.settings().node.as_str();
        self.require(Need::named(Access::Write, Resource::Agent, node))
    }
}

/// Describes this server's machine.
async fn host(call: Call) -> HandlerResult {
    call.require(Need::unnamed(Access::Read, Resource::Operator))?;
    let process = call.process()?;
    Ok(call.json(&process.machine()))
}

/// Reads the settings again that can change while the server runs, and answers when they are in effect.
async fn reload(call: Call) -> HandlerResult {
    call.require_agent_write()?;
    match call.process()?.reload().await {
        Ok(()) => Ok(Reply::empty(StatusCode::OK)),
        // As in Consul: the request is right, and the server's files are wrong.
        Err(Error::Unsafe(why)) => Ok(Reply::text(StatusCode::INTERNAL_SERVER_ERROR, why.to_string())),
        Err(other) => Err(other.into()),
    }
}

/// Removes this server from its cluster and stops it.
async fn leave(call: Call) -> HandlerResult {
    call.admin(Consistency::Linearizable, AdminCommand::Leave).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Accepts the address of a server that is a member already, this one included. Other servers join by
/// themselves.
async fn join(call: Call) -> HandlerResult {
    call.require_agent_write()?;
    let address = call.name_or(Failure::bad_request("Missing address to join"))?;
    if call.params.switch("wan")?.unwrap_or(false) {
        return Err(Failure::Unsupported("other datacenters (?wan)".into()));
    }
    let members = call.query_local(&Members).await?;
    let is_named = |view: &MemberView| {
        let host = view.member.peer_address.rsplit_once(':').map(|(host, _)| host);
        [Some(&*view.member.peer_address), Some(&*view.member.host), host].contains(&Some(&*address))
            || *view.member.name.as_str() == *address
    };
    if members.iter().any(is_named) {
        return Ok(Reply::empty(StatusCode::OK));
    }
    let own = members
        .iter()
        .find(|view| view.member.name == call.settings().node)
        .map_or("HOST:PORT", |view| &view.member.peer_address);
    Err(Failure::bad_request(format!(
        "{address} is no server of this cluster, and a server only joins when it starts: run `spine join {own}` there, with an \
         empty data directory"
    )))
}

/// Removes a lost server from the cluster. Like with Consul, one that is alive stays.
async fn force_leave(call: Call) -> HandlerResult {
    call.require(Need::unnamed(Access::Write, Resource::Operator))?;
    let name = call.name_or(Failure::MissingNodeName)?;
    let members = call.query_local(&Members).await?;
    let called = |view: &&MemberView| view.member.name.as_str().eq_ignore_ascii_case(&name);
    let Some(member) = members.iter().find(called) else {
        let text = format!("agent: No node found with name '{name}'");
        return Err(Failure::bad_request(text));
    };
    if member.liveness.status == MemberStatus::Alive {
        let text = format!("{name} is alive and stays a member; to remove it, use /v1/agent/leave there\n");
        return Ok(Reply::text(StatusCode::OK, text));
    }
    let id = member.member.id;
    call.admin(Consistency::Linearizable, AdminCommand::RemoveServer { id }).await?;
    Ok(Reply::empty(StatusCode::OK))
}
