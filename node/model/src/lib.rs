//! The objects that users write, and their readers for JSON and HCL.
//!
//! Dialects, the agent, the mirror and the command line share these types. The crate has no I/O.
