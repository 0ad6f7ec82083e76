//! Credentials that are revoked while clients write with them.
//!
//! The simulated cluster is in the mode `writes`. An operator creates a token for a team of clients, lets
//! them write for a while, and revokes it through a random server: it deletes the token, or takes the rights
//! from its policy. Then the next round begins with another token. The team goes on with the revoked one
//! until then. No change that the team makes may come after the revocation.

use std::{cell::Cell, rc::Rc, time::Duration};

use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceUpdate,
    access::{Access, Mode, NamePattern, Policy, Resource, Rule, RuleSet, Token},
};
use spine_registry::{Context, Registry, access::hash_secret, registry::Credential};
use spine_replica::leader::{ConfiguredGovernance, ManagementToken};
use spine_tests::disk::Rng;

use crate::{
    audit::KeyHistory,
    fleet::Fleet,
    node::{CommandResult, ServerCommand, SimServer},
};

/// Secret of the first management token, which the operator and all other clients use.
pub(crate) const MANAGEMENT_SECRET: &str = "management";
/// Time after which the operator asks another server.
const ANSWERED_WITHIN: Duration = Duration::from_secs(6);

/// Settings of a new cluster.
pub(crate) fn configured() -> ConfiguredGovernance {
    ConfiguredGovernance {
        mode: Mode::Writes,
        management: Some(ManagementToken { secret: hash_secret(MANAGEMENT_SECRET), accessor: 1 }),
        ..ConfiguredGovernance::default()
    }
}

/// Round whose token the team uses. `None` before the first one.
#[derive(Debug, Default)]
pub(crate) struct TeamRound(Cell<Option<u64>>);

impl TeamRound {
    pub(crate) fn get(&self) -> Option<u64> {
        self.0.get()
    }
}

/// Secret of a round's token.
pub(crate) fn secret(round: u64) -> String {
    format!("team-{round}")
}

/// Prefix of the keys that the team writes in a round.
pub(crate) fn prefix(round: u64) -> String {
    format!("g/{round}/")
}

/// The operator, and the revocations so far.
pub(crate) struct Operator {
    team: Rc<TeamRound>,
    rng: Rng,
    round: u64,
    phase: Phase,
    /// Rounds whose tokens were revoked, each with an index that is not before the revocation.
    revoked: Vec<(u64, u64)>,
}

enum Phase {
    /// There is no token for this round yet.
    Begin,
    /// A server was asked to create or to revoke the token.
    Asked { command: ServerCommand, server: Rc<SimServer>, answer: CommandResult, until: Duration },
    /// The team uses the token until this time.
    Used { until: Duration },
}

impl Operator {
    pub(crate) fn new(seed: u64, team: Rc<TeamRound>) -> Self {
        Self { team, rng: Rng::new(seed), round: 0, phase: Phase::Begin, revoked: Vec::new() }
    }

    /// Number of revocations.
    pub(crate) fn revocations(&self) -> usize {
        self.revoked.len()
    }

    /// Continues after a step of the simulation.
    pub(crate) fn step(&mut self, now: Duration, fleet: &Fleet) {
        let (create, revoke) = (
            ServerCommand::CreateToken { round: self.round },
            ServerCommand::RevokeToken { round: self.round },
        );
        match &self.phase {
            Phase::Begin => self.ask(now, fleet, create),
            Phase::Used { until } if now < *until => {}
            Phase::Used { .. } => self.ask(now, fleet, revoke),
            Phase::Asked { command, server, answer, until } => {
                let is_created = *command == create;
                let answer = answer.borrow().clone();
                match answer {
                    None if now < *until => {}
                    Some(Ok(())) if is_created => {
                        self.team.0.set(Some(self.round));
                        let until = now + Duration::from_millis(300 + self.rng.below(3_000));
                        self.phase = Phase::Used { until };
                    }
                    Some(Ok(())) => {
                        self.revoked.push((self.round, server.revoked_at()));
                        self.begin_round();
                    }
                    // The request may still create the token, so this round's is never used.
                    _ if is_created => self.begin_round(),
                    _ => self.ask(now, fleet, revoke),
                }
            }
        }
    }

    fn begin_round(&mut self) {
        self.round += 1;
        self.phase = Phase::Begin;
    }

    fn ask(&mut self, now: Duration, fleet: &Fleet, command: ServerCommand) {
        let number = fleet.book.choose(&mut self.rng);
        let server = Rc::clone(fleet.subject(number));
        // A server that is down takes no command. The next step asks another one.
        if let Some(answer) = server.send(command) {
            self.phase = Phase::Asked { command, server, answer, until: now + ANSWERED_WITHIN };
        }
    }

    /// Checks that no change of the team came after the revocation of its token.
    ///
    /// # Errors
    /// The first such change.
    pub(crate) fn judge(&self, truth: &KeyHistory) -> Result<(), String> {
        for (round, revoked) in &self.revoked {
            let prefix = prefix(*round);
            let mut changes = truth.changes.iter();
            let late = changes.find(|change| change.key.starts_with(&prefix) && change.index > *revoked);
            if let Some(change) = late {
                return Err(format!(
                    "the credential of round {round} was revoked at index {revoked}, and wrote after that: {change:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Creates the token of a round, with a policy of its own.
pub(crate) async fn create_token(registry: &dyn Registry, round: u64) -> Result<(), String> {
    let rule = Rule {
        resource: Resource::Key,
        names: NamePattern::Prefix(prefix(round).into_bytes().into()),
        access: Access::Write,
    };
    change(registry, GovernanceChange::SetPolicy(policy(round, Some(rule)))).await?;
    let mut token = Token::default();
    token.accessor = accessor(round).into();
    token.secret = hash_secret(&secret(round));
    token.links.policies = vec![accessor(round).into()];
    change(registry, GovernanceChange::SetToken(token)).await
}

/// Revokes the token of a round: deletes it, or takes the rights from its policy.
pub(crate) async fn revoke_token(registry: &dyn Registry, round: u64) -> Result<(), String> {
    let revocation = if round.is_multiple_of(2) {
        GovernanceChange::RemoveToken(accessor(round).into())
    } else {
        GovernanceChange::SetPolicy(policy(round, None))
    };
    change(registry, revocation).await
}

/// Id of a round's token, and of its policy.
fn accessor(round: u64) -> String {
    format!("00000000-0000-4000-8000-{round:012}")
}

fn policy(round: u64, rule: Option<Rule>) -> Policy {
    let mut policy = Policy::default();
    policy.id = accessor(round).into();
    policy.name = format!("team-{round}").into();
    policy.rules = RuleSet::new(rule).expect("one rule is not too many");
    policy
}

async fn change(registry: &dyn Registry, change: GovernanceChange) -> Result<(), String> {
    let cx = Context {
        credential: Some(Credential::Secret(MANAGEMENT_SECRET.into())),
        ..Context::new(Dialect::Native)
    };
    let update = GovernanceUpdate::always(change);
    let applied = registry.propose(&cx, Command::Governance(Box::new(update))).await;
    let applied = applied.map_err(|error| error.to_string())?;
    applied.result.map(drop).map_err(|rejection| rejection.to_string())
}
