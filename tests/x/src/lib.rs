//! Code that `cargo x` shares with the tests.

pub mod cache;
pub mod cargo;
pub mod package;
pub mod version;
