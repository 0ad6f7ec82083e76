//! Use of the state by each team, counted from the events of each request.
//!
//! | rows | count for |
//! |---|---|
//! | keys, secrets, instances with their checks, config entries | the owner of their name, whoever writes them |
//! | leases, prepared queries | the team behind their creator |
//! | tokens | the team to which they belong |
//!
//! A key is counted from its event, which has both of its rows. Every other row has a stored [`Charge`], which is
//! compared with the row after each change. Tokens are counted in the governance tables.
//!
//! Invariant: the totals are replicated rows, so all servers refuse the same writes.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::State;
use crate::{
    access::{Amount, RequestAuthor, Resource, Team},
    codec,
    command::GovernanceRowId,
    event::{Change, Delta, Event},
    id::{Index, InstanceKey, LeaseId},
    kv::{DeletedKeys, KvRow, Record},
    limits,
    stored::{ConfigKey, StoredItem},
    table::Table,
    tree::Stamped,
};

/// Tables of the teams' use.
#[derive(Clone, Debug, Default)]
pub(super) struct TeamUses {
    /// Totals by the id of the team.
    pub(super) totals: Table<Arc<str>, Arc<TeamUse>>,
    pub(super) charges: Table<ChargedRow, Charge>,
}

/// Totals of one team, without its tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TeamUse {
    pub(super) parts: BTreeMap<UsePart, Amount>,
    /// Fewest bytes that it has had since an administrator last wrote it. If they exceed its quota, its reserve begins
    /// after them.
    pub(super) least: u64,
    /// Hash of the names with which it was counted.
    names: u64,
}

/// Part of a team's use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UsePart {
    /// Keys of one of its prefixes.
    Keys(Bytes),
    /// Secrets, with all their versions.
    Secrets,
    /// Instances, with the definitions of their checks.
    Instances,
    /// Config entries.
    ConfigEntries,
    /// Prepared queries.
    Queries,
    /// Leases.
    Leases,
    /// Tokens.
    Tokens,
}

impl std::fmt::Display for UsePart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Keys(prefix) => return write!(f, "keys {}", String::from_utf8_lossy(prefix)),
            Self::Secrets => "secrets",
            Self::Instances => "instances",
            Self::ConfigEntries => "config entries",
            Self::Queries => "prepared queries",
            Self::Leases => "leases",
            Self::Tokens => "tokens",
        })
    }
}

/// Row that counts for a team, other than a key or a token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ChargedRow {
    Secret(Arc<str>),
    Instance(InstanceKey),
    ConfigEntry(ConfigKey),
    Query(Arc<str>),
    Lease(LeaseId),
}

/// Team for which a row counts, and with how many bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Charge {
    team: Arc<str>,
    bytes: u64,
}

impl Stamped for TeamUse {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for Charge {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl ChargedRow {
    /// Row whose size a change may alter.
    fn of(change: &Change) -> Option<Self> {
        Some(match change {
            Change::Secret(name) => Self::Secret(name.clone()),
            Change::Instance(key, _) => Self::Instance(key.clone()),
            Change::Check(_, _, Delta { before: Some(before), after: Some(after) })
                if before.definition_index == after.definition_index =>
            {
                return None;
            }
            Change::Check(_, _, Delta { before, after }) => {
                Self::Instance(after.as_ref().or(before.as_ref())?.instance_key()?)
            }
            Change::Stored(StoredItem::ConfigEntry(key), _) => Self::ConfigEntry(key.clone()),
            Change::Stored(StoredItem::Query { id, .. }, _) => Self::Query(id.clone()),
            Change::Lease(id, _) => Self::Lease(*id),
            _ => return None,
        })
    }

    const fn part(&self) -> UsePart {
        match self {
            Self::Secret(_) => UsePart::Secrets,
            Self::Instance(_) => UsePart::Instances,
            Self::ConfigEntry(_) => UsePart::ConfigEntries,
            Self::Query(_) => UsePart::Queries,
            Self::Lease(_) => UsePart::Leases,
        }
    }
}

impl TeamUses {
    fn replace(&mut self, team: &Arc<str>, part: UsePart, removed: Amount, added: Amount) {
        if removed == added {
            return;
        }
        let mut total = self.totals.get(team).map_or_default(|total| TeamUse::clone(total));
        let amount = total.parts.remove(&part).unwrap_or_default().replaced(removed, added);
        if amount != Amount::default() {
            total.parts.insert(part, amount);
        }
        total.least = total.least.min(total.bytes());
        self.totals.put(team.clone(), total.into());
    }
}

impl TeamUse {
    fn bytes(&self) -> u64 {
        self.parts.values().map(|amount| amount.bytes).sum()
    }
}

impl State {
    /// Parts of a team's use, the largest first.
    pub fn team_use(&self, team: &Team) -> Vec<(UsePart, Amount)> {
        let mut parts: Vec<_> =
            self.use_parts(&team.id).map(|(part, amount)| (part.clone(), amount)).collect();
        parts.sort_by_key(|(_, amount)| std::cmp::Reverse(amount.bytes));
        parts
    }

    /// Bytes that count towards a team's quota.
    pub fn team_bytes(&self, team: &Team) -> u64 {
        self.use_parts(&team.id).map(|(_, amount)| amount.bytes).sum()
    }

    pub(super) fn use_parts(&self, team: &Arc<str>) -> impl Iterator<Item = (&UsePart, Amount)> {
        static TOKENS: UsePart = UsePart::Tokens;
        let stored = self.team_uses.totals.get(team).into_iter().flat_map(|total| &total.parts);
        let tokens = Some((&TOKENS, self.governance.teams.token_total(team)));
        stored.map(|(part, amount)| (part, *amount)).chain(tokens.filter(|(_, amount)| amount.rows > 0))
    }

    /// Counts the changes of a request.
    pub(super) fn count_team_use(&mut self, author: &RequestAuthor, events: &[Event]) {
        if self.governance.teams().is_empty() && self.team_uses.totals.is_empty() {
            return;
        }
        let mut charged = None;
        for Event { change, .. } in events {
            match change {
                Change::Key(key, delta) => self.count_key(key, delta),
                Change::KeysDeleted(keys) => self.count_deleted_keys(keys),
                Change::Governance(GovernanceRowId::Team(id)) => self.recount(id),
                // An instance and its checks are one row here, and their events follow each other.
                _ => {
                    let row = ChargedRow::of(change).filter(|row| charged.as_ref() != Some(row));
                    if let Some(row) = row {
                        self.charge(&row, Some(author));
                        charged = Some(row);
                    }
                }
            }
        }
    }

    fn count_key(&mut self, key: &[u8], Delta { before, after }: &Delta<Arc<KvRow>>) {
        let [removed, added] =
            [before, after].map(|row| row.as_ref().map_or_default(|row| key_amount(key, &row.value)));
        if removed != added
            && let Some(owner) = self.governance.teams.owner(Resource::Key, key)
        {
            self.team_uses.replace(
                &owner.team,
                UsePart::Keys(owner.owned.names.first().clone()),
                removed,
                added,
            );
        }
    }

    fn count_deleted_keys(&mut self, keys: &DeletedKeys) {
        let (first, last) = keys.span().into_inner();
        for owner in self.governance.teams.owned_keys() {
            let start = owner.owned.names.first();
            if start <= last && (start >= first || owner.owned.contains(first)) {
                let removed = amount_of(keys.records(&owner.owned.names.range()));
                self.team_uses.replace(&owner.team, UsePart::Keys(start.clone()), removed, Amount::default());
            }
        }
    }

    /// Brings the charge of a row up to date. `author` has just changed the row.
    fn charge(&mut self, row: &ChargedRow, author: Option<&RequestAuthor>) {
        let before = self.team_uses.charges.get(row).cloned();
        let after = self.due_charge(row, before.as_ref(), author);
        if before == after {
            return;
        }
        // The addition comes first, so that the team's use has no dip.
        let none = Amount::default();
        if let Some(charge) = after {
            self.team_uses.replace(&charge.team, row.part(), none, Amount::one(charge.bytes));
            self.team_uses.charges.put(row.clone(), charge);
        } else {
            self.team_uses.charges.remove(row);
        }
        if let Some(Charge { team, bytes }) = before {
            self.team_uses.replace(&team, row.part(), Amount::one(bytes), none);
        }
    }

    fn due_charge(
        &self,
        row: &ChargedRow,
        before: Option<&Charge>,
        author: Option<&RequestAuthor>,
    ) -> Option<Charge> {
        let tables = &self.governance;
        let owner = |resource, name: &str| Some(&tables.teams.owner(resource, name.as_bytes())?.team);
        let creator = || match before {
            Some(charge) => tables.team(&charge.team).map(|team| &team.id),
            None => tables.team_behind(author?).map(|team| &team.id),
        };
        let (team, bytes) = match row {
            ChargedRow::Secret(name) => {
                (owner(Resource::Secret, name)?, codec::encoded_len(&(name, self.secrets.get(name)?)))
            }
            ChargedRow::Instance(key) => {
                let instance = self.catalog.instance(key)?;
                let team = owner(Resource::Service, instance.service.name.as_str())?;
                let checks = self.health.of(&key.node, Some(&key.id));
                let checks = checks
                    .map(|it| limits::TEAM_ROW_BYTES + codec::encoded_len(&(&it.definition, &it.details)));
                (team, codec::encoded_len(&(&instance.service, &instance.details)) + checks.sum::<u64>())
            }
            ChargedRow::ConfigEntry(key) => {
                let is_of_service =
                    matches!(key.write_need().resource, Resource::Service | Resource::Intention);
                let team = owner(Resource::Service, &key.name).filter(|_| is_of_service)?;
                (team, codec::encoded_len(&self.stored.config.get(key)?.content))
            }
            ChargedRow::Query(id) => (creator()?, codec::encoded_len(&self.stored.queries.get(id)?.content)),
            ChargedRow::Lease(id) => {
                self.leases.get(*id)?;
                (creator()?, codec::encoded_len(&self.leases.terms(*id)))
            }
        };
        Some(Charge { team: team.clone(), bytes: limits::TEAM_ROW_BYTES + bytes })
    }

    /// Follows a change of a team's row. If it has other names now, this visits all rows that it has or may have.
    fn recount(&mut self, id: &Arc<str>) {
        let team = self.governance.teams().get(id).cloned();
        let names =
            team.as_ref().map(|row| codec::content_hash(&(&row.content.services, &row.content.prefixes)));
        if self.team_uses.totals.get(id).map(|total| total.names) != names {
            for row in self.rows_that_may_count_for(id) {
                self.charge(&row, None);
            }
        }
        let total = self.team_uses.totals.remove(id);
        let (Some(team), Some(names)) = (team, names) else { return };
        let mut total = total.map_or_default(Arc::unwrap_or_clone);
        if std::mem::replace(&mut total.names, names) != names {
            total.parts.retain(|part, _| !matches!(part, UsePart::Keys(_)));
            for owned in team.content.owned().iter().filter(|owned| owned.resource == Resource::Key) {
                let amount = amount_of(self.kv.records(&owned.names.range()));
                total
                    .parts
                    .extend((amount.rows > 0).then(|| (UsePart::Keys(owned.names.first().clone()), amount)));
            }
        }
        total.least = total.bytes();
        self.team_uses.totals.put(id.clone(), total.into());
    }

    fn rows_that_may_count_for(&self, id: &Arc<str>) -> Vec<ChargedRow> {
        let owns = |resource, name: &str| {
            self.governance.teams.owner(resource, name.as_bytes()).is_some_and(|owner| owner.team == *id)
        };
        let charged = self.team_uses.charges.iter().filter(|(_, charge)| charge.team == *id);
        let secrets = self.secrets.rows.iter().filter(|(name, _)| owns(Resource::Secret, name));
        let instances =
            self.catalog.instances().filter(|row| owns(Resource::Service, row.service.name.as_str()));
        let entries = self.stored.config.rows.iter().filter(|(key, _)| owns(Resource::Service, &key.name));
        charged
            .map(|(row, _)| row.clone())
            .chain(secrets.map(|(name, _)| ChargedRow::Secret(name.clone())))
            .chain(instances.map(|row| ChargedRow::Instance(row.key())))
            .chain(entries.map(|(key, _)| ChargedRow::ConfigEntry(key.clone())))
            .collect()
    }
}

fn key_amount(key: &[u8], value: &[u8]) -> Amount {
    Amount::one(limits::TEAM_KEY_BYTES + (key.len() + value.len()) as u64)
}

fn amount_of<'a>(keys: impl Iterator<Item = &'a Record>) -> Amount {
    keys.map(|record| key_amount(record.key(), record.value())).sum()
}
