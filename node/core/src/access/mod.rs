//! Access rules: who may read and write which names.
//!
//! A request has [`Need`]s. Its credential stands for a [`Principal`], whose [`RuleSet`] says what it may
//! access. The answer is a [`Decision`] with its reason and the rule that decided.
//!
//! ```text
//! credential ──► Principal { rules } ─┐
//!                                     ├─► Decision { allowed, reason, rule }
//! command or query ──► needs ─────────┘
//! ```
//!
//! Everything here is a value or a pure function. The leader decides about a write and puts the
//! [`Authorization`] into the log entry. Applying the entry checks that it still holds, without a clock and
//! without the credential's secret.

mod addresses;
mod authority;
mod authorization;
mod authorizer;
mod ceiling;
mod consul;
mod decision;
mod discovery;
mod etcd;
mod governance;
mod login;
mod loopback;
mod mode;
mod need;
mod needs;
mod owner;
mod pattern;
mod principal;
mod reader;
mod resolve;
mod resource;
mod rule;
mod rule_set;
mod rules_origin;
mod stale;
mod steps;
mod team;
mod template;

pub(crate) use self::owner::Owner;
pub use self::{
    addresses::registered_addresses,
    authority::{Authority, GrantBlock, GrantClaims, Revocation},
    authorization::{Authorization, AuthorizedRange, RequestAuthor},
    authorizer::Authorizer,
    consul::{
        ANONYMOUS, BUILTIN_POLICIES, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, NodeIdentity, Policy, PolicyLinks,
        Role, SecretHash, ServiceIdentity, Token, builtin_policies, read_only_rules,
    },
    decision::{Decision, Reason, Refusal},
    discovery::PublicDiscovery,
    etcd::{AuthChange, Permission, PermissionKind, ROOT, RoleChange, User, UserChange, UserLogin, UserRole},
    governance::{Amount, Creator, Governance, GovernanceRow, GovernanceTable},
    login::{
        AuthMethod, AuthMethodKind, BindingKind, BindingRule, BoundIdentity, Login, LoginSecret, TokenOrigin,
    },
    loopback::{check_loopback_targets, is_loopback, mark_remote_probes, names_loopback},
    mode::{AccessSettings, Mode, Secrecy},
    need::Need,
    needs::{Needs, needs, needs_no_credential, renewal_needs},
    pattern::NamePattern,
    principal::{CredentialId, Principal},
    reader::Reader,
    resolve::{GrantRulesVersion, StoredCredential},
    resource::Resource,
    rule::{Access, Rule},
    rule_set::{RuleSet, Verdict},
    rules_origin::RulesOrigin,
    stale::Stale,
    team::Team,
    template::{PolicyTemplate, TemplatedPolicy},
};
