//! Rust programs that release 0.7.0 shows in its manual and its examples. They must still compile, so these copies are
//! never edited. A release replaces them by its own.
//!
//! The test is the compilation. Today's examples run in `embedding` and `outside`.

#![allow(
    dead_code,
    unused_variables,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "copies"
)]

mod balanced;
mod election;
mod embedded;
mod lock;
mod lookup;
mod pages;
mod register;
mod resolve;
mod secure_node;
mod watch;
