//! Storage of a node: the Raft log, and checkpoints of the state.
//!
//! Both store opaque bytes. Only their callers know the meaning.
//!
//! - [`log`]: interface of a log, which stores Raft's entries, vote and commit position.
//! - [`segment`]: default log engine. Pre-zeroed segment files on [`crate::files`], written by one thread and
//!   flushed in groups.
//! - [`sled_log`]: other log engine, which stores the same in sled.
//! - [`checkpoint`]: interface for checkpoints. A checkpoint is a verified copy of the whole state at one log
//!   position, written as a new generation.
//! - [`sled`]: checkpoints in sled. [`memory`]: checkpoints in memory, for the simulator.
//! - `atomic_file`: small files that are replaced atomically, for the identity of a node.
//!
//! A state change is durable once the log has it. From time to time, the caller writes a checkpoint and
//! purges the log up to the *older* of the two generations that are kept. So a damaged generation costs time,
//! not data. A start loads the newest generation that passes verification, and replays the log after it.
//!
//! The crate depends on no other crate of Spine. It reaches the disk through [`files`] and [`lock`], which a
//! simulation replaces.
//!
//! A write is acknowledged after a flush of its log group on a majority. A checkpoint is written once, flushed,
//! read back and compared by digest before it counts. Two are kept, and the log is cut behind the older one. A flush
//! that fails is never repeated, and nothing after it is acknowledged.

pub mod atomic_file;
pub mod checkpoint;
pub mod files;
pub mod lock;
pub mod log;
pub mod memory;
pub mod segment;
pub mod sled;
pub mod sled_log;

pub use self::sled::db::hide_caught_panics;
