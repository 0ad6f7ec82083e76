//! Audit trail: which requests changed something, when, and with which credential.
//!
//! In the modes `writes` and `all`, each request that changed something gets an [`AuditRecord`]. The records
//! form a hash chain. The hash of a record covers the hash before it, so a record can't be changed, removed
//! or inserted without breaking the chain there:
//!
//! ```text
//! hash 7 = SHA-256(hash 6, record 7)      hash 9 = SHA-256(hash 7, record 9)
//! ```
//!
//! Old records are dropped by number, age and size. The hash before the oldest one is kept, so that the rest
//! can still be verified. Reads of secrets have a second trail (`reads.rs`). `visible.rs` says who sees which items.

mod chain;
mod items;
mod readable;
mod reads;
mod record;
mod rights;
mod trail;
mod visible;

pub use self::{
    chain::{BrokenLink, ChainHash, ChainVerifier, LinkedRecord},
    readable::{ReadableItem, ReadableName, ReadableRecord},
    reads::{AuditUpdate, ReadId, SecretRead},
    record::{AuditRecord, ChangedItem, ItemKind, ItemRange},
    trail::{AuditRetention, AuditTrail},
};
pub(crate) use self::{
    items::{changed_items, describing_items, shortened},
    readable::to_hex,
    reads::SecretReads,
    rights::Rights,
    trail::TrailBounds,
    visible::AuditReader,
};
