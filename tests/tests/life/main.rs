//! Life of a cluster of real processes: it grows and shrinks, changes its addresses, loses its leaders, and
//! is restored from a snapshot, while clients use it.
//!
//! Needs root: run by `cargo x faults`. The figures of a debug build on a busy machine mean little.

mod counter;
mod grown;
mod restored;

use std::time::Duration;

/// Time limit for a condition.
const PATIENCE: Duration = Duration::from_mins(2);
