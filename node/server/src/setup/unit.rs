//! What `--setup-only` does for a systemd unit.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid};
use spine_identity::{Error, IdentityDirectory};

/// Path of the server's configuration file.
pub const CONFIG_FILE: &str = "/etc/spine/spine.toml";

/// Lines of the packaged file that would undo an identity. The package can't leave them out, because an upgrade
/// would replace the file of every server whose operator hasn't edited it.
const OPEN_SERVER: [&str; 2] = [r#"grpc-addr = "127.0.0.1:8502""#, r#"governance = "open""#];

/// Configuration file in which those lines have become comments.
#[derive(Debug)]
pub struct EditedFile {
    /// Path of the file.
    pub path: PathBuf,
    /// Lines that were changed.
    pub lines: Vec<&'static str>,
    before: String,
}

impl EditedFile {
    /// Edits a file. `None` if it has none of the lines.
    ///
    /// # Errors
    /// The file can't be read or written.
    pub fn edit(path: &Path) -> Result<Option<Self>, Error> {
        let failed = |source| Error::File { path: path.to_owned(), source };
        let before = crate::definitions::encoding::read(path).map_err(failed)?;
        let (mut text, mut lines) = (String::new(), Vec::new());
        for line in before.split_inclusive('\n') {
            if let Some(packaged) = OPEN_SERVER.into_iter().find(|packaged| *packaged == line.trim()) {
                text.push_str("# ");
                lines.push(packaged);
            }
            text.push_str(line);
        }
        if lines.is_empty() {
            return Ok(None);
        }
        // In place, so that the file keeps its owner and its mode.
        fs::write(path, text).map_err(failed)?;
        Ok(Some(Self { path: path.to_owned(), lines, before }))
    }

    /// Puts the lines back.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn undo(self) -> Result<(), Error> {
        fs::write(&self.path, self.before).map_err(|source| Error::File { path: self.path, source })
    }
}

/// Gives the identity to the owner of the data directory. Root sets a machine up, and the unit has another user.
///
/// # Errors
/// A file can't be given away.
pub fn hand_over(data_dir: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(data_dir)?;
    let (user, group) = (Some(Uid::from_raw(owner.uid())), Some(Gid::from_raw(owner.gid())));
    let directory = IdentityDirectory::within(data_dir);
    // No link is followed, because that user could make one lead to any file of root.
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = rustix::fs::open(directory.path(), flags, Mode::empty())?;
    for entry in fs::read_dir(directory.path())? {
        rustix::fs::chownat(&opened, entry?.file_name(), user, group, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(rustix::fs::fchown(&opened, user, group)?)
}
