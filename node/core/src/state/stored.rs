//! Items that clients store for others to use: prepared queries, config entries and user events.

use super::State;
use crate::{
    command::Guard,
    event::{Change, Topic},
    id::{Index, LeaseId},
    limits,
    outcome::{Outcome, Rejection},
    replay,
    stored::{ConfigUpdate, PreparedQuery, PreparedQueryUpdate, Stored, StoredDone, StoredItem, UserEvent},
    writer::Writer,
};

impl State {
    /// Items that clients store for others to use.
    pub fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Creates, replaces or removes a prepared query.
    pub(super) fn update_prepared_query(
        &mut self,
        w: &mut Writer,
        update: &PreparedQueryUpdate,
    ) -> Result<Outcome, Rejection> {
        let queries = &mut self.stored.queries;
        let before = queries.rows.get(update.id()).cloned();
        match update {
            PreparedQueryUpdate::Create(query) if before.is_some() => {
                return Err(Rejection::invalid(format!("a prepared query has ID '{}' already", query.id)));
            }
            PreparedQueryUpdate::Create(_) if queries.rows.len() >= limits::PREPARED_QUERIES_MAX => {
                return Err(Rejection::too_many("prepared queries", limits::PREPARED_QUERIES_MAX));
            }
            PreparedQueryUpdate::Replace(_) | PreparedQueryUpdate::Remove(_) if before.is_none() => {
                return Ok(Outcome::Stored(StoredDone::Missing));
            }
            PreparedQueryUpdate::ReplaceAt(_, index) | PreparedQueryUpdate::RemoveAt(_, index)
                if before.as_ref().is_none_or(|row| row.modify_index != *index) =>
            {
                return Ok(Outcome::Stored(StoredDone::GuardFailed));
            }
            PreparedQueryUpdate::Remove(id) | PreparedQueryUpdate::RemoveAt(id, _) => {
                queries.remove(id);
                let name = before.map_or_default(|row| row.content.name.clone());
                w.emit(Change::Stored(StoredItem::Query { id: id.clone(), name }, false));
                return Ok(Outcome::Stored(StoredDone::Removed));
            }
            PreparedQueryUpdate::Create(query)
            | PreparedQueryUpdate::Replace(query)
            | PreparedQueryUpdate::ReplaceAt(query, _) => {
                if before.is_none_or(|row| row.content != *query) {
                    self.put_prepared_query(w, query)?;
                }
            }
        }
        Ok(Outcome::Stored(StoredDone::Stored))
    }

    fn put_prepared_query(&mut self, w: &mut Writer, query: &PreparedQuery) -> Result<(), Rejection> {
        if let Some(session) = query.session
            && !self.leases.holds(session)
        {
            return Err(Rejection::UnknownLease(session));
        }
        self.stored.queries.check_name(query)?;
        self.stored.queries.put(query, w.index);
        let item = StoredItem::Query { id: query.id.clone(), name: query.name.clone() };
        w.emit(Change::Stored(item, true));
        Ok(())
    }

    /// Stores or removes a config entry, unless a discovery chain wouldn't compile any more.
    pub(super) fn update_config_entry(
        &mut self,
        w: &mut Writer,
        update: &ConfigUpdate,
    ) -> Result<Outcome, Rejection> {
        let key = update.change.key();
        // The clone shares all rows.
        let mut config = self.stored.config.clone();
        let before = config.rows.get(&key);
        let holds = match update.guard {
            Guard::Always => true,
            Guard::Absent => before.is_none(),
            Guard::ModifyIndex(index) => before.is_some_and(|row| row.modify_index == index),
            // Such a guard is refused before.
            Guard::ModRevision(_) => false,
        };
        if !holds {
            return Ok(Outcome::Stored(StoredDone::GuardFailed));
        }
        let changes_chains = config.changes_chains(&update.change) && !update.change.is_restoring();
        let is_bounded = self.had(replay::WORK_IS_BOUNDED);
        let done = match update.change.entry() {
            Some(entry) if before.is_some_and(|row| row.content == *entry) => {
                return Ok(Outcome::Stored(StoredDone::Stored));
            }
            Some(_) if before.is_none() && config.rows.len() >= limits::CONFIG_ENTRIES_MAX => {
                return Err(Rejection::too_many("config entries", limits::CONFIG_ENTRIES_MAX));
            }
            Some(entry) => {
                config.put(entry, w.index);
                if changes_chains && is_bounded {
                    config.check_bounded_chains(&key)?;
                } else if changes_chains {
                    config.check_chains(&key).map_err(Rejection::invalid)?;
                }
                StoredDone::Stored
            }
            None if before.is_none() => return Ok(Outcome::Stored(StoredDone::Missing)),
            None => {
                config.remove(&key);
                if changes_chains && let Err(reason) = config.check_chains(&key) {
                    return Ok(Outcome::Stored(StoredDone::Needed(reason.into())));
                }
                StoredDone::Removed
            }
        };
        self.stored.config = config;
        w.emit(Change::Stored(StoredItem::ConfigEntry(key), done == StoredDone::Stored));
        Ok(Outcome::Stored(done))
    }

    /// Index of the last change of a config entry, or of those of a kind. A removal leaves no row, so a
    /// missing entry has the index of the last change of any.
    pub(super) fn newest_config(&self, topic: &Topic) -> Index {
        if let Topic::ConfigEntry(key) = topic
            && let Some(row) = self.stored.config.get(key)
        {
            // After a restore the floor is above all indexes that clients may have.
            return row.modify_index.max(self.touched.gone.floor);
        }
        self.touched.newest(&Topic::ConfigEntries)
    }

    /// Adds a user event.
    pub(super) fn fire_event(&mut self, w: &mut Writer, event: &UserEvent) -> Outcome {
        self.stored.events.push(event, w.index);
        w.emit(Change::Stored(StoredItem::Event(event.name.clone()), true));
        Outcome::Stored(StoredDone::Stored)
    }

    /// Removes the prepared queries that end with a session.
    pub(super) fn end_prepared_queries(&mut self, w: &mut Writer, session: LeaseId) {
        for id in self.stored.queries.of_session(session) {
            if let Some(row) = self.stored.queries.remove(&id) {
                let name = row.content.name.clone();
                w.emit(Change::Stored(StoredItem::Query { id, name }, false));
            }
        }
    }
}
