//! Limits on what the author of an object can make a reader keep or repeat. A test reaches each of them.

/// Ignored fields that are named. Further ones are counted.
pub const IGNORED_FIELDS_MAX: usize = 16;
/// Characters of a field's path that a report repeats.
pub const SHOWN_PATH_CHARS_MAX: usize = 96;
/// Wrong values of one object after which a reader looks for no further ones.
pub const WRONG_VALUES_MAX: usize = 64;
