//! Network: listeners and connections. Their streams are trait objects, so that a simulator can pass its own.

pub use spine_net::{Listener, Net, OsNet, Stream, host_and_port};
