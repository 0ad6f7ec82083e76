//! Machine on which a check runs. Any server reaches most targets. But `localhost` means the machine of the instance, and
//! another server would find its own program there. So a server elsewhere that is assigned such a check asks a server on
//! that machine to run it, and nobody gives a second [opinion](super::opinion).

use std::sync::Arc;

use spine_core::{Check, Member, MemberStatus, NodeName, State};

/// Place of a check's runs, as one server sees it.
#[derive(Clone, Debug)]
pub(super) enum ProbeSite {
    /// Any server may run it.
    Anywhere,
    /// Only this machine may.
    Here,
    /// Only another machine may. These are its live servers.
    Elsewhere(Vec<Arc<Member>>),
}

impl ProbeSite {
    pub(super) fn of(state: &State, check: &Check, me: &NodeName) -> Self {
        match state.servers_beside(check) {
            None => Self::Anywhere,
            Some(servers) if servers.iter().any(|server| server.name == *me) => Self::Here,
            Some(servers) => {
                let is_alive =
                    |server: &&Arc<Member>| state.liveness_of(&server.name).status == MemberStatus::Alive;
                Self::Elsewhere(servers.into_iter().filter(is_alive).cloned().collect())
            }
        }
    }

    pub(super) fn is_elsewhere(&self) -> bool {
        matches!(self, Self::Elsewhere(_))
    }
}
