//! Replaces the data of a server in its directory. The old data is moved to a subdirectory, and the prepared
//! data takes its place. The directory itself may be a mount point, so it can't be renamed.
//!
//! ```text
//!  DIR/log, checkpoint, …        ──1──►  DIR/before-recovery-…/
//!  DIR/recovering/log, checkpoint ──2──►  DIR/
//! ```
//!
//! One small file commits the switch. It is written atomically once `recovering` is durable. Before that,
//! nothing has changed. After that, the next process that opens the directory completes the switch
//! ([`finish`]). The file tells which of the two steps is in progress. A part that is missing at its source
//! was moved before a crash. All parts of the first step are moved before the second one begins, so old parts
//! are never mistaken for new ones.

use std::{io, path::Path, sync::Arc};

use prost::Message;
use spine_storage::{atomic_file::AtomicFile, files::Files};

use crate::startup::lineage;

const FILE: &str = "recovery";
/// Subdirectory in which the new data is prepared.
pub(super) const DRAFT: &str = "recovering";
/// Files and directories with a server's data, without the lock file.
const PARTS: [&str; 8] =
    ["log", "log-sled", "checkpoint", "founding", "boot", "starts", "peers", lineage::FILE];

#[derive(Clone, PartialEq, Eq, Message)]
struct Switch {
    /// Name of the subdirectory for the old parts.
    #[prost(string, tag = "1")]
    aside: String,
    /// True once the old parts are moved. Then the new ones are moved.
    #[prost(bool, tag = "2")]
    is_aside: bool,
}

/// Commits the switch and performs it. The old data is moved to `aside`. All of [`DRAFT`] must be durable
/// before.
///
/// # Errors
/// Errors of the disk. The switch may be committed or not. The next [`finish`] completes it if it is.
pub(super) fn make(files: &Arc<dyn Files>, directory: &Path, aside: String) -> io::Result<()> {
    let switch = Switch { aside, is_aside: false };
    AtomicFile::new(files.clone(), directory, FILE).write(&switch.encode_to_vec())?;
    finish(files, directory)
}

/// Completes a committed switch, if there is one.
pub(crate) fn finish(files: &Arc<dyn Files>, directory: &Path) -> io::Result<()> {
    let file = AtomicFile::new(files.clone(), directory, FILE);
    let Some(bytes) = file.read()? else {
        return Ok(());
    };
    let mut switch = Switch::decode(bytes).map_err(|_| file.damaged())?;
    if !switch.is_aside {
        let aside = directory.join(&switch.aside);
        files.create_dir(&aside)?;
        move_parts(&**files, directory, &aside)?;
        switch.is_aside = true;
        file.write(&switch.encode_to_vec())?;
    }
    let draft = directory.join(DRAFT);
    // After a crash, the draft directory may be missing. It was empty then.
    files.create_dir(&draft)?;
    move_parts(&**files, &draft, directory)?;
    files.remove(&file.path())?;
    files.sync_dir(directory)
}

/// Moves all existing parts. Durable on return.
fn move_parts(files: &dyn Files, from: &Path, to: &Path) -> io::Result<()> {
    for part in PARTS {
        match files.rename(&from.join(part), &to.join(part)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    files.sync_dir(to)?;
    files.sync_dir(from)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Collects the names of the files at the top of a data directory. The code has one constant for each.
    fn names(folder: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                names(&path, found);
            } else {
                let text = fs::read_to_string(&path).unwrap();
                let constants = text.lines().filter_map(|line| line.trim().split_once("FILE: &str = \""));
                found.extend(constants.map(|(_, name)| name.trim_end_matches("\";").to_owned()));
            }
        }
    }

    #[test]
    fn every_small_file_is_moved_with_the_others() {
        let mut found = Vec::new();
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for folder in ["startup", "raft"] {
            names(&sources.join(folder), &mut found);
        }
        let other: Vec<_> = found.iter().filter(|name| !PARTS.contains(&name.as_str())).collect();
        assert_eq!(other, [FILE], "only what decides the switch stays where it is");
        assert!(found.len() > 5, "{found:?}");
    }
}
