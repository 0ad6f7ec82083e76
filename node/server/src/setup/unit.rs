//! Configuration file of the systemd unit. As packaged, it describes an open server on the loopback interface,
//! and it takes precedence over an identity. The package can't change that, because an upgrade would replace the
//! file of every server whose operator hasn't edited it.

use std::{fs, path::Path};

use spine_identity::Error;

/// Path of the file.
pub const CONFIG_FILE: &str = "/etc/spine/spine.toml";

/// Packaged lines that would undo an identity.
const OPEN_SERVER: [&str; 2] = [r#"grpc-addr = "127.0.0.1:8502""#, r#"governance = "open""#];

/// Turns those lines into comments. Returns the lines that it has changed.
///
/// # Errors
/// The file can't be read or written.
#[expect(clippy::disallowed_methods, reason = "no node runs yet")]
pub fn leave_to_identity(file: &Path) -> Result<Vec<&'static str>, Error> {
    let failed = |source| Error::File { path: file.to_owned(), source };
    let (mut text, mut changed) = (String::new(), Vec::new());
    for line in crate::definitions::encoding::read(file).map_err(failed)?.split_inclusive('\n') {
        if let Some(packaged) = OPEN_SERVER.into_iter().find(|packaged| *packaged == line.trim()) {
            text.push_str("# ");
            changed.push(packaged);
        }
        text.push_str(line);
    }
    if !changed.is_empty() {
        // In place, so that the file keeps its owner and its mode.
        fs::write(file, text).map_err(failed)?;
    }
    Ok(changed)
}
