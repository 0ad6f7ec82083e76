//! Runs the scripts in `tests/bounds` and `tests/replay/bounds` with lowered limits: see [`crate::limits`].

#[path = "../tests/script/mod.rs"]
mod script;

use std::path::Path;

use self::script::Script;

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn bounds_hold() {
    script::run_all(&Path::new(CRATE).join("tests/bounds"), Script::newest);
}

#[test]
fn old_entries_keep_their_bounds() {
    script::run_all(&Path::new(CRATE).join("tests/replay/bounds"), Script::default);
}
