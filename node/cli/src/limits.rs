//! Limits on what a command holds and prints. A test reaches each of them.

use std::time::Duration;

/// Bytes of a list or an import that a command keeps in memory. The rest passes in pieces.
pub const HELD_BYTES_MAX: usize = 8 << 20;
/// Size of an export that `kv import` reads. It ends the copy of an endless pipe.
pub const KEY_IMPORT_BYTES_MAX: u64 = 16 << 30;
/// Bytes of JSON for one key of an import. The largest value takes 2 MiB in base64.
pub const IMPORTED_KEY_BYTES_MAX: u64 = 4 << 20;
/// Connections that `spine ui` serves at once. Further ones wait until an idle one is closed.
pub const UI_CONNECTIONS_MAX: usize = 100;
/// Errors in files that a command prints. Further ones are counted.
pub const PRINTED_ERRORS_MAX: usize = 20;
/// Time for finding the smallest difference of two texts. After it, more lines are shown as changed.
pub const DIFF_TIME_MAX: Duration = Duration::from_millis(200);
