//! The guard that keeps an instance registered.
