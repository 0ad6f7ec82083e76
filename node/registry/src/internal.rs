//! Code that only Spine's own crates use. It is no part of the promise to programs.

pub mod filter;
