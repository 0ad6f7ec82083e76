//! Quotas of teams. A command that could take a team beyond its quota is first tried on a copy of the state. So only
//! real growth is refused: a smaller value, or a transaction that deletes more than it writes, goes on.

use std::sync::Arc;

use super::{State, team_use::UsePart};
use crate::{
    access::{Access, Need, RequestAuthor, Resource, Team},
    codec,
    command::{Command, GovernanceChange, SecretUpdate},
    etcd::EtcdUpdate,
    limits,
    outcome::Rejection,
    stored::ConfigKind,
    writer::Writer,
};

/// Parts of a team's use that a refusal names.
const LARGEST_PARTS: usize = 3;

impl UsePart {
    /// Greatest number of a team's rows: a quarter of the cluster's. `None` if the cluster has no such limit.
    const fn rows_max(&self) -> Option<usize> {
        let of_cluster = match self {
            Self::Secrets => limits::SECRETS_MAX,
            Self::ConfigEntries => limits::CONFIG_ENTRIES_MAX,
            Self::Queries => limits::PREPARED_QUERIES_MAX,
            Self::Leases => limits::LEASES_MAX,
            Self::Keys(_) | Self::Instances | Self::Tokens => return None,
        };
        Some(of_cluster.div_ceil(4))
    }
}

impl State {
    /// Checks that a command with these needs fits into the quotas of the teams whose rows it writes.
    pub(super) fn check_team_quotas(
        &self,
        w: &Writer,
        author: &RequestAuthor,
        command: &Command,
        needs: &[Need],
    ) -> Result<(), Rejection> {
        let mut teams = self.teams_written_by(author, command, needs);
        if teams.is_empty() {
            return Ok(());
        }
        // Small rows count with several times their encoded size.
        let growth = limits::TEAM_QUOTA_MIN + 16 * codec::encoded_len(command);
        teams.retain(|team| self.team_bytes(team) + growth > team.quota || self.has_most_rows(team));
        if teams.is_empty() {
            return Ok(());
        }
        let (mut after, mut trial) = (self.clone(), Writer { events: Vec::new(), ..*w });
        after.execute(&mut trial, author, command)?;
        after.count_team_use(author, &trial.events);
        teams.into_iter().try_for_each(|team| self.check_growth(team, &after, command))
    }

    fn teams_written_by(&self, author: &RequestAuthor, command: &Command, needs: &[Need]) -> Vec<&Team> {
        let tables = &self.governance;
        let of_author = match command {
            Command::LeaseGrant(_)
            | Command::LeaseOpen(_)
            | Command::SpelledLeaseOpen(_)
            | Command::Etcd(EtcdUpdate::GrantLongLease(_))
            | Command::PreparedQuery(_) => tables.team_behind(author),
            Command::Governance(update) => match &update.change {
                GovernanceChange::SetToken(token) => token.team.as_ref().and_then(|id| tables.team(id)),
                _ => None,
            },
            _ => None,
        };
        let owners = needs.iter().filter(|need| need.access == Access::Write).filter_map(|need| {
            let resource =
                if need.resource == Resource::Intention { Resource::Service } else { need.resource };
            tables.owner_of(resource, need.names.first())
        });
        let mut teams: Vec<_> = owners.chain(of_author).collect();
        teams.sort_unstable_by_key(|team| &team.name);
        teams.dedup_by(|one, other| one.id == other.id);
        teams
    }

    fn has_most_rows(&self, team: &Team) -> bool {
        self.use_parts(&team.id)
            .any(|(part, amount)| part.rows_max().is_some_and(|max| amount.rows >= max as u64))
    }

    fn check_growth(&self, team: &Team, after: &Self, command: &Command) -> Result<(), Rejection> {
        for (part, amount) in after.use_parts(&team.id) {
            let has_more =
                || self.use_parts(&team.id).all(|(before, had)| before != part || had.rows < amount.rows);
            if let Some(max) = part.rows_max().filter(|max| amount.rows > *max as u64 && has_more()) {
                return Err(Rejection::too_many(&format!("{part} of the team {}", team.name), max));
            }
        }
        let (used, wanted) = (self.team_bytes(team), after.team_bytes(team));
        if wanted <= used.max(team.quota + self.reserve(team, command)) {
            return Ok(());
        }
        let largest = self.team_use(team).into_iter().take(LARGEST_PARTS);
        Err(Rejection::TeamQuotaExceeded {
            team: team.name.clone(),
            used,
            limit: team.quota,
            largest: largest.map(|(part, amount)| (Arc::from(part.to_string()), amount.bytes)).collect(),
        })
    }

    /// Bytes beyond its quota up to which a team may grow by a command.
    fn reserve(&self, team: &Team, command: &Command) -> u64 {
        let least = self.team_uses.totals.get(&team.id).map_or(0, |total| total.least);
        let excess = (least + self.governance.teams.token_total(&team.id).bytes).saturating_sub(team.quota);
        let reserve = (team.quota / 8).clamp(limits::TEAM_QUOTA_MIN, limits::TEAM_RESERVE_BYTES_MAX);
        if self.is_upkeep(command) {
            excess + reserve
        } else if command.is_registration() || mends_security(command) {
            excess + reserve / 2
        } else {
            0
        }
    }
}

/// True for what a team must do after a leak: replace a secret or a token, or deny a caller.
fn mends_security(command: &Command) -> bool {
    match command {
        Command::Secret(update) => matches!(&**update, SecretUpdate::Put(put) if put.version > 1),
        Command::ConfigEntry(update) => update.change.key().kind == ConfigKind::ServiceIntentions,
        Command::Governance(update) => matches!(update.change, GovernanceChange::SetToken(_)),
        _ => false,
    }
}
