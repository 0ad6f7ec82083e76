//! Code that several tests share.
//!
//! - [`spine_process`] runs `spine dev`, [`server`] one server with any arguments, [`cluster`] the
//!   servers of one cluster. All of them are built on [`spine_testbed`], which also has disks whose power can
//!   be cut.
//! - [`writers`] write to a cluster, and check afterwards that nothing is lost.
//! - [`namespace`] runs a test in namespaces of its own, [`compat`] installs third-party programs.
//! - [`tutorial`] reads the two tutorials, which must run as they are printed.
//! - [`wait`] waits for conditions, [`http`] sends requests.
//! - [`disk`] is a disk in memory whose power fails; [`crash`] checks the data after a crash.
//! - [`cargo`] builds programs for tests, [`release`] servers of earlier releases, [`embedded`] the example
//!   with an embedded registry.
//! - [`local_api`] serves the native API in this process, on a registry in memory.
//! - [`mirror`] runs `spine mirror`, and moves clients from one registry to another.
//! - [`prometheus`] runs a Prometheus server.
//! - [`rounds`] sets how long tests of faults and searches take.
//! - [`world`] is the machine of a simulated server. [`trace`] records the events of a simulation, so that two
//!   runs can be compared.

pub mod cluster;
pub mod compat;
pub mod console;
pub mod crash;
pub mod embedded;
pub mod envoy;
pub mod http;
pub mod local_api;
pub mod mirror;
pub mod namespace;
pub mod prometheus;
pub mod release;
pub mod rounds;
pub mod server;
pub mod sidecar_metrics;
pub mod spine_process;
pub mod trace;
pub mod tutorial;
pub mod wait;
pub mod world;
pub mod writers;

pub use spine_fixtures::disk;
pub use spine_x::cargo;
