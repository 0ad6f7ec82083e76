//! File of a context: lines `KEY=VALUE` without quoting, and comments that begin with `#`.

use std::{
    collections::BTreeMap,
    path::{self, Path},
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

use super::{Context, unusable};
use crate::error::{Error, Result};

/// Reads the file of a context, or the one in a directory. Unknown keys are ignored, because a later release
/// may have written them.
pub(super) fn read(name: &str, path: &Path) -> Result<Context> {
    let path = if path.is_dir() { path.join(Context::FILE) } else { path.to_owned() };
    let file = path::absolute(&path).map_err(|error| unusable(&path, &error))?;
    let text = spine_file::read_text(&file, SMALL_FILE_BYTES_MAX).map_err(|error| unusable(&file, &error))?;
    let damaged = |problem: &str| Error::Config(format!("{}: {problem}", file.display()));
    let mut values = BTreeMap::new();
    for (number, line) in (1_u32..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // The line isn't shown: the path may be that of a credential.
        let (key, value) =
            line.split_once('=').ok_or_else(|| damaged(&format!("line {number} is not KEY=VALUE")))?;
        values.insert(key.trim_end().to_owned(), value.trim_start().to_owned());
    }
    let context = Context { name: name.to_owned(), file: file.clone(), values };
    if context.addresses().is_empty() {
        return Err(damaged("SPINE_ADDR is missing; add a line SPINE_ADDR=HOST:PORT"));
    }
    Ok(context)
}
