//! Operations on the cluster that the servers carry out in their own name, or outside of the state.

use serde::{Deserialize, Serialize};

use crate::{
    access::{Access, Need, Resource},
    id::NodeName,
};

/// Operation that an operator has asked for. As a command it changes nothing, and leaves an audit record with
/// its author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Remove a server.
    Remove(NodeName),
    /// Remove a server, even if too few of the others respond.
    ForceRemove(NodeName),
    /// Make a server leave the cluster.
    Leave(NodeName),
    /// The same through Consul's API, where the right to control that server suffices.
    AgentLeave(NodeName),
    /// Transfer leadership to a server, or to the most suitable one.
    Transfer(Option<NodeName>),
    /// Seal the keys of the cluster with a new sealing key.
    RotateSeal,
}

impl Operation {
    /// Name of the command in audit records.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Remove(_) => "operator_remove",
            Self::ForceRemove(_) => "operator_force_remove",
            Self::Leave(_) | Self::AgentLeave(_) => "operator_leave",
            Self::Transfer(_) => "operator_transfer",
            Self::RotateSeal => "operator_rotate_seal",
        }
    }

    /// Server that the operator has named.
    pub(crate) fn server(&self) -> Option<&NodeName> {
        match self {
            Self::Remove(name) | Self::ForceRemove(name) | Self::Leave(name) | Self::AgentLeave(name) => {
                Some(name)
            }
            Self::Transfer(name) => name.as_ref(),
            Self::RotateSeal => None,
        }
    }

    /// Right that the operation needs.
    pub(crate) fn need(&self) -> Need {
        match self {
            Self::AgentLeave(name) => Need::named(Access::Write, Resource::Agent, name.as_str()),
            Self::Remove(_)
            | Self::ForceRemove(_)
            | Self::Leave(_)
            | Self::Transfer(_)
            | Self::RotateSeal => Need::unnamed(Access::Write, Resource::Operator),
        }
    }
}
