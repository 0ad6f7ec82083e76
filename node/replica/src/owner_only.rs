//! Check that only the owner of a file may read it, for files with keys, tokens and passwords.
//!
//! There is one exception. Kubernetes and systemd give an unprivileged process its secrets in files that
//! belong to root and have mode 0440. The process can't change that, so it accepts a file of root that the
//! group may read.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// File with a secret that other users than its owner may read or change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{path} may be read by others (mode {mode:03o}): chmod 600 it, and make a new key if other users may have read it",
    path = .path.display()
)]
pub struct ReadableByOthers {
    /// Path of the file.
    pub path: PathBuf,
    /// Mode of the file.
    pub mode: u32,
}

/// Checks that only the owner of a file has access to it.
///
/// # Errors
/// The mode of the file can't be read.
pub fn check(path: &Path) -> io::Result<Result<(), ReadableByOthers>> {
    let metadata = fs::metadata(path)?;
    let mode = metadata.mode() & 0o777;
    let reader = rustix::process::geteuid().as_raw();
    Ok(if mode & forbidden_bits(metadata.uid(), reader) != 0 {
        let path = path.to_owned();
        Err(ReadableByOthers { path, mode })
    } else {
        Ok(())
    })
}

/// Permissions that a file must not have, by the user ids of its owner and of the process that reads it.
fn forbidden_bits(owner: u32, reader: u32) -> u32 {
    if owner == 0 && reader != 0 { 0o037 } else { 0o077 }
}

#[cfg(test)]
mod tests {
    use super::forbidden_bits;

    #[test]
    fn the_group_may_read_only_a_file_that_root_gives_to_another_user() {
        let accepts = |mode: u32, owner, reader| mode & forbidden_bits(owner, reader) == 0;
        assert!(accepts(0o440, 0, 1000));
        assert!(!accepts(0o460, 0, 1000));
        assert!(!accepts(0o444, 0, 1000));
        assert!(!accepts(0o440, 1000, 1000));
        assert!(!accepts(0o440, 1001, 1000));
        assert!(!accepts(0o440, 0, 0));
    }
}
