//! Commands that administer access control, prepared queries, intentions and maintenance.

mod app;
mod definitions;
pub(crate) mod files;
mod habits;
mod intention;
mod maint;
mod objects;
mod rights;
mod team;
mod who_can;

use clap::Subcommand;

use self::objects::Objects;
pub(crate) use self::{files::SecretFile, habits::converted};
use crate::{
    Streams,
    exit::{Exit, Failure},
};

/// Length of an ID, and of an accessor ID.
const UUID_CHARS: usize = 36;

/// Command of the administration.
#[derive(Debug, Subcommand)]
#[expect(private_interfaces, reason = "only clap and this module look into the variants")]
pub enum Administration {
    /// Give an application a token, or a user for etcd's API
    App(Box<app::App>),
    /// Manage teams, which own services, keys, tokens and a quota
    Team(Box<Objects<team::Team>>),
    /// Manage policies: named sets of access rules
    Policy(Box<Objects<definitions::Policy>>),
    /// Manage roles: named sets of policies
    Role(Box<Objects<definitions::Role>>),
    /// Manage tokens: credentials with policies and roles
    Token(Box<Objects<definitions::Token>>),
    /// Manage auth methods: the issuers whose JWTs can log in
    AuthMethod(Box<Objects<definitions::AuthMethod>>),
    /// Manage binding rules: the rights of a login
    BindingRule(Box<Objects<definitions::BindingRule>>),
    /// Manage prepared queries
    Query(Box<Objects<definitions::Query>>),
    /// Allow or deny calls between services of the mesh
    Intention(Box<intention::Intention>),
    /// Put an instance or a node into maintenance, without traffic
    Maint(Box<maint::Maint>),
    /// Show your credential's holder, expiry and rules
    Whoami(Box<rights::Whoami>),
    /// Say whether a credential allows an access, and by which rule
    #[command(after_help = "The exit code is 4 if the access isn't allowed.")]
    Can(Box<rights::Can>),
}

impl Administration {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        match self {
            Self::App(app) => app.run(streams).await,
            Self::Team(team) => team.run(streams).await,
            Self::Policy(policy) => policy.run(streams).await,
            Self::Role(role) => role.run(streams).await,
            Self::Token(token) => token.run(streams).await,
            Self::AuthMethod(method) => method.run(streams).await,
            Self::BindingRule(rule) => rule.run(streams).await,
            Self::Query(query) => query.run(streams).await,
            Self::Intention(intention) => intention.run(streams).await,
            Self::Maint(maint) => maint.run(streams).await,
            Self::Whoami(whoami) => whoami.run(streams).await,
            Self::Can(can) => can.run(streams).await,
        }
    }
}

/// Ends a command that has printed a decision, with the exit code of a refusal if that is "no".
fn verdict(allowed: bool) -> Result<(), Failure> {
    if allowed { Ok(()) } else { Err(Failure::Command(Exit::Refused.code())) }
}
