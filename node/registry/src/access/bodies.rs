//! Memory of bodies and messages, from their first byte until their request is answered.
//!
//! A stranger is a sender who may write nothing. Strangers share a budget of their own, and count only with the
//! bytes that have arrived. So strangers can only delay each other's large requests. All bytes count for their
//! client, so one that fills the room gets no other one refused.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use super::Demand;
use crate::{
    fair::Client,
    limits::{STRANGER_BODIES_BYTES_MAX, UNCHECKED_BYTES_MAX},
    memory::{Budget, Reservation, UNCOUNTED_BODY_BYTES, Use},
    registry::{Context, Error, Registry},
};

/// Forms in which a write's body is in memory at once: as it arrived, as a command, and in a log entry.
const COPIES: u64 = 3;
/// Strangers' bodies take at most one in this many parts of a server's memory.
const STRANGER_PARTS: u64 = 64;

/// Meter for the body of one request. Dropping it returns its bytes to the budget.
pub struct BodyMeter {
    registry: Arc<dyn Registry>,
    cx: Context,
    /// `None` until the body is large. A small one costs no look at the credential.
    is_stranger: Option<bool>,
    /// `None` until the body counts.
    client: Option<Client>,
    /// Bytes that were in memory at the last look.
    held: usize,
    of_strangers: Option<OwnedSemaphorePermit>,
    /// Memory of a body that is never refused here: a small one, which may be a renewal, or a stranger's.
    counted: Option<Reservation>,
    reserved: Option<Reservation>,
}

impl BodyMeter {
    /// Creates the meter for a request with this context.
    pub fn new(registry: Arc<dyn Registry>, cx: Context) -> Self {
        Self {
            registry,
            cx,
            is_stranger: None,
            client: None,
            held: 0,
            of_strangers: None,
            counted: None,
            reserved: None,
        }
    }

    /// Waits for room for a body of this length, before it is read. Not for HTTP/2, where an unread body
    /// blocks the other requests of its connection.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no room in time.
    pub async fn wait_for_room(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > UNCHECKED_BYTES_MAX && !self.is_stranger() {
            let client = self.client();
            self.reserved = Some(self.memory().reserve(&client, Use::Bodies, COPIES * bytes as u64).await?);
        }
        Ok(())
    }

    /// Takes room for a message of this length before it is read, so that none fails when it is half read.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no room now.
    pub fn take_room(&mut self, bytes: usize) -> Result<(), Error> {
        let needed = COPIES * bytes as u64;
        if bytes <= UNCHECKED_BYTES_MAX || self.is_stranger() {
            return Ok(());
        }
        if let Some(reserved) = &mut self.reserved {
            return reserved.try_resize(needed.max(reserved.bytes()));
        }
        let client = self.client();
        self.reserved = Some(self.memory().try_reserve_for(&client, Use::Bodies, needed)?);
        Ok(())
    }

    /// Notes how many bytes of the request are in memory now.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no room for them.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        // A request that is refused ends, so it needn't keep what it had.
        (self.of_strangers, self.counted) = (None, None);
        let arrived = bytes.saturating_sub(std::mem::replace(&mut self.held, bytes));
        if bytes <= UNCOUNTED_BODY_BYTES {
            return Ok(());
        }
        let client = self.client();
        self.registry.hub().workload().add_bytes(&client, arrived);
        if bytes <= UNCHECKED_BYTES_MAX {
            if self.reserved.is_none() {
                self.counted = Some(self.memory().count_for(&client, Use::Requests, COPIES * bytes as u64));
            }
            return Ok(());
        }
        if !self.is_stranger() {
            return self.take_room(bytes);
        }
        let all = STRANGER_BODIES_BYTES_MAX as u64;
        let limit = all.min(self.memory().limit().0 / STRANGER_PARTS);
        // With a lower limit, each byte takes more of the same permits.
        let permits = u32::try_from(bytes as u64 * all / limit.max(1)).unwrap_or(u32::MAX);
        let held = self.registry.access().stranger_bytes.clone().try_acquire_many_owned(permits);
        let what = "bytes in large requests of clients that may write nothing";
        self.of_strangers = Some(held.map_err(|_| Error::Overloaded { what: what.into(), limit })?);
        self.counted = Some(self.memory().count_for(&client, Use::Bodies, bytes as u64));
        Ok(())
    }

    /// Returns the room of the messages so far, in a stream of them.
    pub fn release(&mut self) {
        self.reserved = None;
    }

    /// Returns the room of the bytes that haven't arrived. They need new room when they do.
    pub fn release_unused(&mut self) {
        if let Some(reserved) = &mut self.reserved {
            reserved.resize(reserved.bytes().min(COPIES * self.held as u64));
        }
    }

    fn client(&mut self) -> Client {
        self.client.get_or_insert_with(|| Client::of(&*self.registry, &self.cx)).clone()
    }

    fn memory(&self) -> &Budget {
        self.registry.hub().memory()
    }

    fn is_stranger(&mut self) -> bool {
        *self.is_stranger.get_or_insert_with(|| {
            let state = self.registry.hub().newest();
            self.registry.access().certain_refusal(&state, (&self.cx).into(), &Demand::AnyWrite).is_some()
        })
    }
}
