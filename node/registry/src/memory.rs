//! Memory of a server: one limit, from which everything that clients can make grow takes its part.
//!
//! ```text
//! |<------------------------------------- limit ------------------------------------->|
//! | reserve: program, Raft, | state: live | state: past |  pool: connections, requests, |
//! | checkpoints, allocator  |             |             |  watches, responses, caches   |
//! ```
//!
//! [`MemoryLimit`] has the sizes. The pool is what the newest state leaves, so a small state lends its room.
//! Each [`Use`] takes a [`Reservation`] from the [`Budget`] before it allocates, and waits or is refused if the
//! pool has no room. The numbers are estimates. A server that has its process to itself corrects the pool by
//! the resident size.
//!
//! Invariants:
//! - Raft and renewals are counted, and never refused.
//! - Each use has a part of the pool that is lent to no other, so no flood of one kind stops the rest.
//! - A client that fills a use doesn't get others refused: those that hold less may exceed the room by a margin.
//!   Clients that wait for room get it in turns, by their bytes.
//! - A reader whose state has become too expensive to keep is told to end ([`HeldState`]).

mod budget;
mod held_states;
mod holders;
mod limit;

pub use self::{
    budget::{
        Budget, HeldState, REQUEST_BYTES, Reservation, SHORT_MESSAGE_BYTES, UNCOUNTED_BODY_BYTES, Use,
        with_priority,
    },
    limit::MemoryLimit,
};

use crate::Registry;

/// True while the leader refuses new data, because most servers have no memory for it.
pub fn is_state_full(registry: &dyn Registry) -> bool {
    registry.state_capacity().is_some_and(|capacity| registry.hub().newest().memory().live >= capacity)
}

#[cfg(test)]
mod tests;

/// Size from which the cluster refuses new data: its quota, or the memory that most servers have for the state.
pub fn state_limit(registry: &dyn Registry) -> u64 {
    registry.hub().newest().quota().min(registry.state_capacity().unwrap_or(u64::MAX))
}
