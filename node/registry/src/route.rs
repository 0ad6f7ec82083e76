//! Properties that the routes of all dialects declare in their tables. Ports and agents ask a dialect for them, and
//! keep no lists of its paths.

/// Treatment of a request by the limits for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Every limit applies.
    Ordinary,
    /// DNS question that an agent passes on. It has no rate limit, like those at the DNS port.
    Unmetered,
    /// Never refused. Without renewals, a healthy service would be removed or a lock lost, and without the probes of
    /// monitoring a server would be restarted.
    Vital,
    /// Never refused, and may keep its connection in a reserve: a call of an agent for its own host.
    HostCall,
    /// Blocking query or stream of an agent, treated like its calls. Anybody may open one, so only a few of each address
    /// are exempt from the rate limit.
    HostQuery,
}

impl Priority {
    /// True if the request is served although connections or memory are short.
    pub fn is_served_in_shortage(self) -> bool {
        self == Self::Vital || self.is_of_host()
    }

    /// True for the requests that an agent makes on its own behalf.
    pub fn is_of_host(self) -> bool {
        matches!(self, Self::HostCall | Self::HostQuery)
    }
}

/// Part of the state that a request may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// None.
    Read,
    /// Only rows that no lookup of a service shows, such as keys and deadlines.
    KeyWrite,
    /// Instances, their health, or the rights to see them.
    CatalogWrite,
    /// The operations in the body decide.
    Transaction,
}

impl Effect {
    /// True if an agent's copy of the services must catch up after the request.
    pub fn may_change_lookups(self) -> bool {
        matches!(self, Self::CatalogWrite | Self::Transaction)
    }

    /// True if a sender without any right to write may send the request.
    pub fn may_only_read(self) -> bool {
        matches!(self, Self::Read | Self::Transaction)
    }
}
