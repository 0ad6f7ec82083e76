//! Limits on what clients can make the web page use. `spine_registry::limits` has those that
//! several dialects share. A test reaches each of them.

use spine_core::limits::VALUE_BYTES_MAX;
pub(crate) use spine_registry::limits::BODY_TIME_MAX;

/// Rows of a table that the web page shows at once. Links lead to the others.
pub const UI_ROWS_MAX: usize = 100;
/// Size of a form of the web page. A browser sends up to six bytes for one byte of a value.
pub const UI_FORM_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;
/// Size of the form of a login or a logout. A cookie has at most 4 KiB.
pub const UI_LOGIN_BYTES_MAX: usize = 8 << 10;
/// Bytes of a check's output, or of a value, in a table of the web page. Its own page shows all of it.
pub const UI_OUTPUT_BYTES_MAX: usize = 300;
/// Size of a value that the history of a key compares with the one before it.
pub const UI_DIFF_BYTES_MAX: usize = 64 << 10;
/// Lines from the first difference between two versions of a value to the last, up to which they are
/// compared.
pub const UI_DIFF_LINES_MAX: usize = 300;
/// Permissions that one row of the list of intentions shows.
pub const UI_PERMISSIONS_MAX: usize = 8;
/// Proxies after which their list counts no further service, so that it never reads a whole catalog.
pub const UI_PROXIES_COUNTED_MAX: usize = 10_000;
