//! Memory that strangers hold with bodies and messages that are still arriving.
//!
//! A stranger is a sender who may write nothing. Strangers share one budget, and others don't use it. So
//! strangers can only delay each other's large requests.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use super::Demand;
use crate::{
    limits::{STRANGER_BODIES_BYTES_MAX, UNCHECKED_BYTES_MAX},
    registry::{Context, Error, Registry},
};

/// Meter for the body of one request. Dropping it returns its bytes to the budget.
pub struct BodyMeter {
    registry: Arc<dyn Registry>,
    cx: Context,
    /// `None` until the body is large. A small one costs no look at the credential.
    is_stranger: Option<bool>,
    held: Option<OwnedSemaphorePermit>,
}

impl BodyMeter {
    /// Creates the meter for a request with this context.
    pub fn new(registry: Arc<dyn Registry>, cx: Context) -> Self {
        Self { registry, cx, is_stranger: None, held: None }
    }

    /// Notes how many bytes of the request are in memory now.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if the sender is a stranger, and the budget has no room for them.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes <= UNCHECKED_BYTES_MAX {
            self.held = None;
            return Ok(());
        }
        let access = self.registry.access();
        let may_write_nothing = || {
            let state = self.registry.hub().newest();
            access.certain_refusal(&state, (&self.cx).into(), &Demand::AnyWrite).is_some()
        };
        if !*self.is_stranger.get_or_insert_with(may_write_nothing) {
            return Ok(());
        }
        // A request that is refused ends, so it needn't keep what it had.
        self.held = None;
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let held = access.stranger_bytes.clone().try_acquire_many_owned(permits);
        self.held = Some(held.map_err(|_| Error::Overloaded {
            what: "bytes in large requests of clients that may write nothing".into(),
            limit: STRANGER_BODIES_BYTES_MAX as u64,
        })?);
        Ok(())
    }
}
