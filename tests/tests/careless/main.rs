//! A careless program, whose servers are paused, killed and restarted.
