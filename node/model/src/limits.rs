//! Limits on what the author of an object or a filter can make this crate do. A test reaches each of them.

/// Ignored fields that are named. Further ones are counted.
pub const IGNORED_FIELDS_MAX: usize = 16;
/// Characters of a field's path that a report repeats.
pub const SHOWN_PATH_CHARS_MAX: usize = 96;
/// Wrong values of one object after which a reader looks for no further ones.
pub const WRONG_VALUES_MAX: usize = 64;

/// Length of a filter expression in bytes.
pub const FILTER_BYTES_MAX: usize = 8 << 10;
/// Nesting depth of parentheses and `not` in a filter expression.
pub const FILTER_DEPTH_MAX: usize = 64;
/// Regular expressions in one filter.
pub const FILTER_REGEXES_MAX: usize = 16;
/// Large Unicode classes (`\w`, `\p`) in all regular expressions of a filter, with repetitions written out.
/// Each takes about 50 KiB.
pub const FILTER_CLASSES_MAX: usize = 128;
/// Steps for evaluating the filter of one request on all elements. A step takes up to 25 nanoseconds.
pub const FILTER_STEPS_MAX: usize = 1 << 28;
/// Regular expressions in the routes or the permissions of one config entry.
pub const ROUTE_REGEXES_MAX: usize = 1_000;
/// Regular expressions in the filters of all subsets of one config entry.
pub const SUBSET_REGEXES_MAX: usize = 32;
/// Pairs of host and path in one `ingress-gateway`, and its listeners.
pub const GATEWAY_ROUTES_MAX: usize = 512;

/// Bytes of the names in the rules of a policy, each counted once for each rule with it.
pub const POLICY_NAMES_BYTES_MAX: usize = 2 * spine_core::limits::VALUE_BYTES_MAX;
/// Length of the name in a binding rule, in bytes, before its variables are replaced.
pub const BIND_NAME_BYTES_MAX: usize = 1 << 10;
