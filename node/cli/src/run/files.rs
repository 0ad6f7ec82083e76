//! Files of the program. New content is written beside each file, validated there, and then renamed.

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use super::values::{Binding, Source, Values};
use crate::exit::Failure;

/// Files of `--file`. Dropping this removes the secrets that it has written.
pub(super) struct Files(Vec<File>);

struct File {
    binding: Binding,
    path: PathBuf,
    /// Path of the new content. It is hidden from patterns such as `*.conf`, and keeps the extension for validators.
    staged: PathBuf,
    /// Name that is the same for each path to the file, and differs between containers.
    claim: String,
    is_written: bool,
}

impl Files {
    /// # Errors
    /// A file's folder doesn't exist, or a file is named twice.
    pub(super) fn new(bindings: &[Binding]) -> Result<Self, Failure> {
        let files = bindings.iter().map(|binding| {
            File::new(binding).map_err(|error| Failure::Usage(format!("--file {}: {error}", binding.name)))
        });
        let (files, mut claims) = (files.collect::<Result<Vec<_>, _>>()?, BTreeSet::new());
        if let Some(file) = files.iter().find(|file| !claims.insert(&file.claim)) {
            return Err(Failure::Usage(format!("--file {} has two sources; give it one", file.binding.name)));
        }
        Ok(Self(files))
    }

    /// Names for a [`Claim`](crate::claim::Claim) on each file.
    pub(super) fn claims(&self) -> impl Iterator<Item = (String, &Path)> {
        self.0.iter().map(|file| (file.claim.clone(), &*file.path))
    }

    /// Paths that must not outlast the command.
    pub(super) fn private(&self) -> Vec<PathBuf> {
        let secrets = self.0.iter().filter(|file| file.is_secret()).map(|file| &file.path);
        secrets.chain(self.0.iter().map(|file| &file.staged)).cloned().collect()
    }

    /// Writes the values beside the files, and returns these paths.
    pub(super) fn stage(&mut self, values: &Values) -> Result<Vec<PathBuf>, String> {
        self.0.iter_mut().map(|file| file.stage(values).map_err(|error| file.problem(&error))).collect()
    }

    /// Copies the staged files whose targets don't exist yet. A file that is validated may include another one.
    pub(super) fn place_missing(&self) -> Result<(), String> {
        let mut missing = self.0.iter().filter(|file| !file.path.exists() && !file.path.is_symlink());
        missing.try_for_each(|file| {
            fs::copy(&file.staged, &file.path).map(drop).map_err(|error| file.problem(&error))
        })
    }

    /// Replaces each file by what was staged.
    pub(super) fn commit(&self) -> Result<(), String> {
        self.0
            .iter()
            .try_for_each(|file| fs::rename(&file.staged, &file.path).map_err(|error| file.problem(&error)))
    }

    /// Removes what was staged.
    pub(super) fn discard(&self) {
        for file in self.0.iter().filter(|file| file.is_written) {
            let _ = fs::remove_file(&file.staged);
        }
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        self.discard();
        for file in self.0.iter().filter(|file| file.is_written && file.is_secret()) {
            let _ = fs::remove_file(&file.path);
        }
    }
}

impl File {
    fn new(binding: &Binding) -> io::Result<Self> {
        // A link stays, and its target is replaced.
        let path = fs::canonicalize(&binding.name).or_else(|_| std::path::absolute(&binding.name))?;
        let (Some(folder), Some(name), false) = (path.parent(), path.file_name(), path.is_dir()) else {
            return Err(io::Error::other("it is a folder; name a file"));
        };
        let of_folder =
            fs::metadata(folder).map_err(|error| io::Error::other(format!("its folder: {error}")))?;
        let identity = format!("{} {} {}", of_folder.dev(), of_folder.ino(), name.display());
        Ok(Self {
            binding: binding.clone(),
            staged: folder.join(format!(".spine-new.{}", name.display())),
            claim: format!("file {}", hex::encode(Sha256::digest(identity))),
            path,
            is_written: false,
        })
    }

    fn is_secret(&self) -> bool {
        matches!(self.binding.source, Source::Secret(_))
    }

    fn stage(&mut self, values: &Values) -> io::Result<PathBuf> {
        self.is_written = true;
        // A file or a link that is there already could show a secret to its owner.
        let _ = fs::remove_file(&self.staged);
        let mode = if self.is_secret() { 0o600 } else { 0o666 };
        let mut staged = OpenOptions::new().write(true).create_new(true).mode(mode).open(&self.staged)?;
        if let (false, Ok(former)) = (self.is_secret(), fs::metadata(&self.path)) {
            staged.set_permissions(former.permissions())?;
            // Only root may give a file away.
            let _ = std::os::unix::fs::fchown(&staged, Some(former.uid()), Some(former.gid()));
        }
        staged.write_all(values.of(&self.binding))?;
        Ok(self.staged.clone())
    }

    fn problem(&self, error: &io::Error) -> String {
        format!("can't write {}: {error}", self.path.display())
    }
}
