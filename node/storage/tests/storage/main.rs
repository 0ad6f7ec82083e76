//! Tests of the logs and the checkpoints, on real disks and on a simulated one.

mod checkpoint;
mod close;
mod crash;
mod format;
mod log;
mod sled_log;
