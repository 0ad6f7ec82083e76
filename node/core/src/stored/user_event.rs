//! User events: short messages that clients send to all who wait for them. The newest ones are kept.

use std::sync::Arc;

use bytes::Bytes;

use super::StoredRow;
use crate::{
    codec,
    id::{Index, check_name},
    limits,
    outcome::Rejection,
    table::Table,
    tagged::tagged_fields,
};

tagged_fields! {
    /// User event.
    pub UserEvent encoded as UserEventField {
        /// Id: a UUID.
        id: Arc<str> => Id,
        /// Name by which clients choose events.
        name: Arc<str> => Name,
        /// Content.
        payload: Bytes => Payload,
        /// Regular expression for the nodes that the event is for. Whoever reads the events applies it, also
        /// the next two.
        node_filter: Arc<str> => NodeFilter,
        /// Regular expression for the services that the event is for.
        service_filter: Arc<str> => ServiceFilter,
        /// Regular expression for the tags that these services have.
        tag_filter: Arc<str> => TagFilter,
    }
}

impl UserEvent {
    /// Validates an event, regardless of the state.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        check_name("event name", &self.name)?;
        let size = codec::encoded_len(self);
        if size > limits::USER_EVENT_BYTES_MAX as u64 {
            return Err(Rejection::TooLarge {
                what: "event".into(),
                size,
                limit: limits::USER_EVENT_BYTES_MAX as u64,
            });
        }
        Ok(())
    }
}

/// Table of the newest user events, by the index at which they were sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserEvents {
    pub(crate) rows: Table<Index, Arc<StoredRow<UserEvent>>>,
}

impl UserEvents {
    /// Adds an event, and drops the oldest one if there are too many.
    pub(crate) fn push(&mut self, event: &UserEvent, index: Index) {
        let row = StoredRow { content: event.clone(), create_index: index, modify_index: index };
        self.rows.put(index, row.into());
        while self.rows.len() > limits::USER_EVENTS_MAX {
            let oldest = self.rows.iter().next().map(|(index, _)| *index);
            self.rows.remove(&oldest.unwrap_or_default());
        }
    }
}
