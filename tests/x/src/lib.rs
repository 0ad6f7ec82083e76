//! Code that `cargo x` shares with the tests.

pub mod cargo;
pub mod package;
pub mod version;
