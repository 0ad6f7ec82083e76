//! Bounds on what the sync reads and reports. A test reaches each of them.

/// Greatest size of a page of a list, or of one event of a watch, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Greatest number of Services whose problems a report names.
pub const REPORTED_PROBLEMS_MAX: usize = 200;
/// Greatest length of one problem in a report, in characters.
pub const PROBLEM_CHARS_MAX: usize = 400;
/// Services without pods that a report names. Further ones keep their names only until another replica takes over.
pub const REPORTED_IDLE_MAX: usize = 1_000;
