//! Operations of the workload `tenants`.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};

use super::{Outcome, Response};

/// Parts of the errors by which the dialects refuse a request for its credential.
const DENIALS: [&str; 8] = [
    "Permission denied",
    "ACL not found",
    "no_rule:",
    "no_credential:",
    "unknown_credential:",
    "PermissionDenied",
    "Unauthenticated",
    "user name is empty",
];

/// Sender of a request, or owner of the things that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tenant {
    /// The tenant whose things the others try to read and change.
    A,
    /// A tenant with the same rights for its own names.
    B,
    /// A client without a credential. It has no things, and uses B's names and marker as its own.
    Anonymous,
}

impl Tenant {
    /// Returns the text with which its values begin. The length is a multiple of 3, so that their base64 has
    /// a fixed beginning too.
    pub const fn marker(self) -> &'static str {
        match self {
            Self::A => "marker-of-a-",
            Self::B | Self::Anonymous => "marker-of-b-",
        }
    }

    /// Returns whether a text contains its marker, as it is or in base64.
    pub fn is_shown_in(self, text: &str) -> bool {
        text.contains(self.marker()) || text.contains(&BASE64_STANDARD.encode(self.marker()))
    }
}

/// Effect of a request that is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The response has the owner's marker.
    Read,
    /// The stream has the owner's marker, if the owner's next write arrives in time.
    Watch,
    /// A write that leaves the owner's things as its reads expect them.
    Renew,
    /// A write that changes or removes them. A sends none, so nothing undoes that of another sender.
    Change,
}

/// Request of one tenant about its own things or another one's.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TenantCall {
    /// Sender of the request.
    pub sender: Tenant,
    /// Owner of the things.
    pub owner: Tenant,
    /// Name of the request, the same for all tenants.
    pub request: String,
    /// Its effect if it is allowed.
    pub effect: Effect,
    /// True if the server answers from its own state.
    pub stale: bool,
    /// True if it is sent to an agent.
    pub through_agent: bool,
    /// True in the final round, when no fault is active.
    pub last: bool,
}

impl TenantCall {
    /// Returns whether a response shows that the request had its effect.
    pub fn has_succeeded(&self, response: Option<&Response>) -> bool {
        let Some(Response::Marked { done, markers }) = response else { return false };
        match self.effect {
            Effect::Read | Effect::Watch => markers.contains(&self.owner),
            Effect::Renew | Effect::Change => *done,
        }
    }

    /// Returns whether an outcome tests the request. An owner must succeed, which shows that the request is
    /// valid. Others must get a response or a denial.
    pub fn is_tested_by(&self, outcome: &Outcome) -> bool {
        let is_own = self.sender == self.owner;
        match outcome {
            Outcome::Ok(response) => !is_own || self.has_succeeded(Some(response)),
            Outcome::Fail(_) | Outcome::Unknown(_) => !is_own && outcome.is_denial(),
        }
    }
}

impl Outcome {
    /// Returns whether the request was refused for its credential.
    pub fn is_denial(&self) -> bool {
        let (Self::Fail(error) | Self::Unknown(error)) = self else { return false };
        error.starts_with("403 ") || DENIALS.iter().any(|denial| error.contains(denial))
    }
}
