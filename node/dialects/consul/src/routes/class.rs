//! Classes of routes. Each method of a route names one in its row.

use spine_registry::route::{Effect, Priority};

/// Properties of a route that ports, agents and the shared steps of a request need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteClass {
    /// Treatment by the limits for clients.
    pub priority: Priority,
    /// Part of the state that it may change.
    pub effect: Effect,
    /// Size that its response may have.
    pub size: ResponseSize,
    /// Treatment by a host agent.
    pub at_agent: AtAgent,
    pub(crate) filtering: Filtering,
    pub(crate) other_datacenter: OtherDatacenter,
}

impl RouteClass {
    /// True for the renewal of a session. It only moves a deadline, so it does no harm twice.
    pub fn is_session_renewal(self) -> bool {
        self == RENEWAL
    }
}

/// Size that a response may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseSize {
    /// That of one object, or of one service or node.
    Item,
    /// That of a whole table.
    Table,
    /// That of one key, or of all with `?recurse` or `?keys`. The rest of the path is the key.
    Keys,
}

/// Treatment of a request by a host agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtAgent {
    /// No earlier response is ever used. With sessions, access control and secrets, an old one does harm.
    Passed,
    /// The last response serves while no server can be reached.
    Kept,
    /// The last response also serves after a restart of the agent: it says where services are.
    KeptOnDisk,
    /// A server would answer for its own machine.
    NotSupported,
}

/// Place at which `?filter` is compiled and evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filtering {
    /// The router compiles none.
    None,
    /// The filter runs where shared responses are made.
    Shared,
    /// The handler filters its list itself, and never waits.
    InHandler,
}

/// Answer to a request with the name of another datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherDatacenter {
    Refused,
    /// The copy of that datacenter's link answers.
    FromLink,
    /// Clients send the name with every request, and Consul's agents answer this one themselves.
    Ignored,
}

pub(crate) const READ: RouteClass = RouteClass {
    priority: Priority::Ordinary,
    effect: Effect::Read,
    size: ResponseSize::Item,
    at_agent: AtAgent::Passed,
    filtering: Filtering::None,
    other_datacenter: OtherDatacenter::Refused,
};
pub(crate) const TABLE_READ: RouteClass = RouteClass { size: ResponseSize::Table, ..READ };
pub(crate) const KEPT_READ: RouteClass = RouteClass { at_agent: AtAgent::Kept, ..READ };
pub(crate) const KEPT_TABLE: RouteClass = RouteClass { size: ResponseSize::Table, ..KEPT_READ };
pub(crate) const KEY_READ: RouteClass = RouteClass { size: ResponseSize::Keys, ..KEPT_READ };

/// Lookup of something that links don't copy.
pub(crate) const LOCAL_LOOKUP: RouteClass =
    RouteClass { at_agent: AtAgent::KeptOnDisk, filtering: Filtering::Shared, ..READ };
pub(crate) const LOOKUP: RouteClass =
    RouteClass { other_datacenter: OtherDatacenter::FromLink, ..LOCAL_LOOKUP };
pub(crate) const TABLE_LOOKUP: RouteClass = RouteClass { size: ResponseSize::Table, ..LOOKUP };
pub(crate) const DATACENTERS: RouteClass =
    RouteClass { other_datacenter: OtherDatacenter::Ignored, ..LOCAL_LOOKUP };

pub(crate) const AGENT_READ: RouteClass =
    RouteClass { other_datacenter: OtherDatacenter::Ignored, ..KEPT_READ };
pub(crate) const AGENT_LIST: RouteClass = RouteClass { filtering: Filtering::InHandler, ..AGENT_READ };
pub(crate) const MACHINE_READ: RouteClass = RouteClass { at_agent: AtAgent::NotSupported, ..AGENT_READ };

pub(crate) const WRITE: RouteClass = RouteClass { effect: Effect::CatalogWrite, ..READ };
pub(crate) const KEY_WRITE: RouteClass = RouteClass { effect: Effect::KeyWrite, ..READ };
pub(crate) const TRANSACTION: RouteClass = RouteClass { effect: Effect::Transaction, ..READ };
pub(crate) const MACHINE_WRITE: RouteClass = RouteClass { at_agent: AtAgent::NotSupported, ..WRITE };

/// Report of a check, or a registration, which services repeat as their heartbeat.
pub(crate) const HEARTBEAT: RouteClass = RouteClass { priority: Priority::Vital, ..WRITE };
pub(crate) const RENEWAL: RouteClass = RouteClass { priority: Priority::Vital, ..KEY_WRITE };

pub(crate) const HOST_WRITE: RouteClass = RouteClass { priority: Priority::HostCall, ..WRITE };
/// It may revive the host's instances, but no program waits to see that.
pub(crate) const HOST_RENEWAL: RouteClass = RouteClass { priority: Priority::HostCall, ..KEY_WRITE };
pub(crate) const HOST_READ: RouteClass = RouteClass { priority: Priority::HostCall, ..READ };
pub(crate) const HOST_QUERY: RouteClass = RouteClass { priority: Priority::HostQuery, ..READ };
pub(crate) const HOST_DNS: RouteClass = RouteClass { priority: Priority::Unmetered, ..READ };
