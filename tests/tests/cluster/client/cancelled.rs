//! Calls that their callers give up, and streams that they don't read.
