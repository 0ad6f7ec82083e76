//! Links between clusters: one exports services, and another one keeps a copy of them.
//!
//! ```text
//!        exporter                                          importer
//!  feed ──► export ──── FollowExport, over TLS ────► import (on the leader) ──► log ──► copy
//!             ▲ patterns                                    ▲ identity
//!  invitation ┘ ◄────────────── Enroll ─────────────── AddLink
//! ```
//!
//! The rules of a copy are in [`spine_core::link`], and the dialects read it through a view. Only a `?consistent` read
//! waits for this crate.
//!
//! Invariants:
//! - A link is up only while everything that a recent beat covers is applied here.
//! - An importer trusts no row: it reduces each again, and bounds what it holds.
//! - An idle link writes nothing.

mod export;
mod identity;
mod import;
mod service;

pub use self::{import::import, service::service};

use spine_core::{Command, link::LinkChange};
use spine_registry::{Context, Error, Registry};

async fn propose(
    registry: &dyn Registry,
    cx: &Context,
    change: LinkChange,
) -> Result<spine_core::Index, Error> {
    let applied = registry.propose(cx, Command::Link(change.into())).await?;
    applied.result?;
    Ok(applied.index)
}
