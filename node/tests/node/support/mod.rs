//! The program `spine` as a process, and the screen that it draws on.

#![allow(clippy::unwrap_used, unreachable_pub, reason = "a test that can't go on fails")]

pub mod process;
pub mod screen;
pub mod user;
