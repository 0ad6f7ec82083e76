//! What `--setup-only` does for a systemd unit.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::{
    fd::OwnedFd,
    fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid},
};

use crate::config::{Options, combined};

/// Path of the server's configuration file.
pub(crate) const CONFIG_FILE: &str = "/etc/spine/spine.toml";

/// Data directory of the unit. systemd makes it a link to the second one.
pub(super) const DATA_DIR: &str = "/var/lib/spine";
const PRIVATE_DATA_DIR: &str = "/var/lib/private/spine";

/// Configuration file of the unit, if the machine has one.
pub fn config_file() -> Option<PathBuf> {
    Some(CONFIG_FILE.into()).filter(|file: &PathBuf| file.exists())
}

/// True if root sets up the data directory of a unit that systemd can start.
pub fn would_serve(setup: &super::Setup) -> bool {
    let has_unit = Path::new("/run/systemd/system").is_dir() && config_file().is_some();
    let is_default =
        setup.config.is_none() && setup.options.data_dir.as_ref().is_none_or(|it| it == DATA_DIR);
    has_unit && is_default && rustix::process::geteuid().is_root()
}

/// Data directory that a configuration file names.
pub fn data_dir_in(file: &Path) -> Option<PathBuf> {
    combined(Options::default(), Some(file)).ok()?.data_dir
}

/// Puts the link to the unit's data directory back. Whoever moves the directory away has moved only the link, and
/// systemd refuses to start with a directory in its place. If the link's target was moved, this makes a new one.
///
/// # Errors
/// The link can't be made.
pub fn restore_link() -> io::Result<()> {
    if Path::new(PRIVATE_DATA_DIR).is_dir() && Path::new(DATA_DIR).symlink_metadata().is_err() {
        std::os::unix::fs::symlink("private/spine", DATA_DIR)?;
    } else if fs::read_link(DATA_DIR).is_ok_and(|to| to.ends_with("private/spine"))
        && !Path::new(DATA_DIR).exists()
    {
        std::os::unix::fs::DirBuilderExt::mode(fs::DirBuilder::new().recursive(true), 0o700)
            .create(PRIVATE_DATA_DIR)?;
    }
    Ok(())
}

/// Gives root's files in the data directory to its owner. Root sets a machine up, and the unit has another user.
///
/// # Errors
/// A file can't be given away.
pub fn hand_over(data_dir: &Path) -> io::Result<()> {
    let owner = fs::metadata(data_dir)?;
    if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    let directory = rustix::fs::openat(CWD, data_dir, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    give_content(&directory, Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()))
}

/// No link is followed, because that user could make one lead to any file of root.
fn give_content(directory: &OwnedFd, user: Uid, group: Gid) -> io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        // A running server removes files.
        let Ok(file) = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        if [&b"."[..], b"..", b"lost+found"].contains(&name.to_bytes()) {
            continue;
        }
        if file.st_uid == 0 {
            rustix::fs::chownat(directory, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        if let Ok(inner) = rustix::fs::openat(directory, name, flags, Mode::empty()) {
            give_content(&inner, user, group)?;
        }
    }
    Ok(())
}
