//! Processes, namespaces and disks for tests with real servers.
//!
//! - [`process`] runs a program, several times if needed, and keeps its output.
//! - [`server`] is a `spine` server as such a process.
//! - [`http`] sends blocking requests.
//! - [`relay`] holds TCP traffic back, or breaks connections.
//! - [`namespace`] runs a program in PID, mount and network namespaces of its own.
//! - [`ext4`] is a disk whose power can be cut.
//! - [`directory`] copies and measures data directories.
//! - [`wait`] waits for conditions.
//! - [`sys`] has the system calls that no safe library offers.

pub mod directory;
pub mod ext4;
pub mod http;
pub mod namespace;
pub mod process;
pub mod relay;
pub mod server;
pub mod sys;
pub mod wait;
