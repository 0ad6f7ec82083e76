//! Reads a file whole, within a bound.
