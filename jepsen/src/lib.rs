//! Harness that injects faults into real server processes, and checkers of the histories that it records.
//!
//! A run starts a cluster of the real binary ([`db`]). Clients work on it ([`workload`]) while faults
//! ([`nemesis`]) break it, by a schedule that a seed decides ([`schedule`]). The harness records every call
//! and response ([`history`]) and every fault ([`fault`]). At the end the checkers ([`checker`]) read these
//! records and report every broken promise. They see nothing else: no memory, no log and no code of a server.
//! So a history can be checked again at any time, on any machine ([`run::replay`]).
//!
//! A checker proves nothing until it has found an error. So [`self_test`] plants errors in valid histories,
//! and the checkers must find every one.

pub mod access;
pub mod checker;
pub mod client;
pub mod clock;
pub mod db;
pub mod doctor;
pub mod endpoint;
pub mod fault;
pub mod governance;
pub mod history;
pub mod holders;
pub mod hosts;
pub mod links;
pub mod load;
pub mod matrix;
pub mod nemesis;
pub mod net;
pub mod operate;
pub mod report;
pub mod run;
pub mod schedule;
pub mod self_test;
mod site;
pub mod soak;
mod trials;
pub mod truth;
pub mod workload;

pub use spine_testbed::http;
