//! Mode: which requests need rights.

use serde::{Deserialize, Serialize};

use super::{Access, Need, Resource};
use crate::{tagged::tagged_fields, time::WallTime};

/// Requests that need rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Mode {
    /// None: every client may do everything.
    #[default]
    Open,
    /// Writes, and reads of secrets and of the governance tables.
    Writes,
    /// All.
    All,
}

impl Mode {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::Open, Self::Writes, Self::All];

    /// Name of the mode in flags and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Writes => "writes",
            Self::All => "all",
        }
    }

    /// Parses the name of a mode.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == word)
    }

    /// True if a need must be met in this mode.
    pub fn requires(self, need: &Need) -> bool {
        self.governs(need.access, need.resource)
    }

    /// True if an access to a resource needs a right in this mode.
    pub fn governs(self, access: Access, resource: Resource) -> bool {
        match self {
            Self::Open => false,
            Self::Writes => {
                !access.is_reading()
                    || matches!(resource, Resource::Secret | Resource::Governance | Resource::Keyring)
            }
            Self::All => true,
        }
    }
}

/// Protection of the answer to a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    /// Everybody may read it, also with a credential that isn't valid.
    Public,
    /// Reading it needs rights in the mode `all`, except for the rows that [public discovery](super::PublicDiscovery)
    /// shows. That treats a credential which isn't valid like none.
    Discovery,
    /// Reading it needs rights in the mode `all`.
    Governed,
    /// Reading it needs rights in the modes `writes` and `all`, because it contains secrets or credentials.
    Secret,
}

impl Mode {
    /// True if reading an answer needs rights in this mode.
    pub const fn restricts(self, secrecy: Secrecy) -> bool {
        match secrecy {
            Secrecy::Public => false,
            Secrecy::Discovery | Secrecy::Governed => matches!(self, Self::All),
            Secrecy::Secret => !matches!(self, Self::Open),
        }
    }
}

impl Access {
    const fn is_reading(self) -> bool {
        match self {
            Self::Read | Self::List => true,
            Self::Deny | Self::Write | Self::WriteOnly => false,
        }
    }
}

tagged_fields! {
    /// Replicated settings of the authorizer.
    pub AccessSettings encoded as SettingsField {
        /// Requests that need rights.
        mode: Mode => Mode,
        /// True if refusals are only counted and logged.
        dry_run: bool => DryRun,
        /// True if tokens may access names for which they have no rule (`default_policy = "allow"` of
        /// Consul). Users and grants never may.
        tokens_allow_by_default: bool => TokensAllowByDefault,
        /// Time from which grants are accepted. Those that were issued before are refused. 0 means that all
        /// are accepted.
        grants_accepted_from: WallTime => GrantsAcceptedFrom,
        /// True if the mode `all` has [public discovery](super::PublicDiscovery). Since level 11.
        public_discovery: bool => PublicDiscovery,
    }
}

impl AccessSettings {
    /// Reason why no dry run begins while a mode is enforced. A request session may store it, so another text
    /// needs a new feature level.
    pub const DRY_RUN_REFUSAL: &str = "a dry run enforces no mode, so every client could write and read secrets; \
        switch the mode without a dry run, or first turn access control off with `spine governance mode open`";

    /// True if requests without their rights are refused.
    pub fn is_enforced(&self) -> bool {
        self.mode != Mode::Open && !self.dry_run
    }

    /// True if everybody may find services, and other reads need a right.
    pub fn has_public_discovery(&self) -> bool {
        self.mode == Mode::All && self.public_discovery
    }

    /// Mode as `spine governance mode` takes it.
    pub fn mode_words(&self) -> &'static str {
        if self.has_public_discovery() { "all --keep-discovery" } else { self.mode.as_str() }
    }

    /// True if these settings refuse requests that `other` allows. A dry run refuses none.
    pub fn is_stricter_than(&self, other: &Self) -> bool {
        let strictness = |settings: &Self| match settings.mode {
            _ if settings.dry_run => 0,
            Mode::Open => 0,
            Mode::Writes => 1,
            Mode::All if settings.public_discovery => 2,
            Mode::All => 3,
        };
        strictness(self) > strictness(other)
    }

    /// These settings, with the mode of `least` if that is stricter.
    #[must_use]
    pub fn at_least(&self, least: &Self) -> Self {
        if !least.is_stricter_than(self) {
            return self.clone();
        }
        Self { mode: least.mode, public_discovery: least.public_discovery, dry_run: false, ..self.clone() }
    }
}
