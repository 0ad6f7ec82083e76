//! Copies of keys that follow their changes.
