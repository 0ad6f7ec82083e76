//! Service definitions in files: `--config-dir`, in the form that Consul's agents read.
//!
//! ```text
//! text ──► syntax ──► block ─► strict, settings ──► Content of a file ──► merge ──► Definitions
//!                                                                          ▲
//!                                             memory: last good texts ─────┘
//! ```
//!
//! This module only reads. A host agent or a server registers the result, and then accepts it.
//!
//! Invariants:
//! - No error or warning quotes a value of a file, because it could be a token.
//! - A service whose check isn't run, or may be missing, has a critical check in its place.

mod block;
mod content;
mod memory;
mod merge;
pub(crate) mod registrar;
mod settings;
mod strict;
mod validation;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use spine_consul::offer::{CheckOffer, ServiceOffer};
use spine_core::{CheckId, InstanceId};

use self::{
    memory::Memory,
    merge::{Merger, SourceFile},
};
pub use self::{
    settings::ClientSettings,
    validation::{DefinedItem, Validation},
};
use crate::config::{Secret, shown_path};

/// Place of the definition files, and the way to read them.
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// Directory of the files, if there is one.
    pub directory: Option<PathBuf>,
    /// Directory in which the last good texts are remembered.
    pub data_dir: PathBuf,
    /// True if the data directory was used before. It counts only while no files are remembered there.
    pub is_data_dir_used: bool,
    /// Lease of the host, if script checks may run.
    pub scripts: Option<Duration>,
}

/// Reader of the definition files of a directory.
#[derive(Clone, Debug)]
pub struct DefinitionFiles {
    options: FileOptions,
}

/// Everything that the files define.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    /// Services, in the order of their files.
    pub services: Vec<Defined<ServiceOffer>>,
    /// Checks. Those within a service have its token.
    pub checks: Vec<Defined<CheckOffer>>,
    /// Programs to run for the TTL checks with these ids.
    pub scripts: BTreeMap<CheckId, Script>,
    /// Settings of a Consul client that have an equivalent.
    pub settings: ClientSettings,
    /// False if a definition may be missing. Only checks of `whole_services` may be removed then.
    pub is_complete: bool,
    /// Services that a correct file defines with a check. Their former checks may be removed in any case.
    pub whole_services: BTreeSet<InstanceId>,
    /// Messages for the operator, errors included.
    pub warnings: Vec<String>,
    has_errors: bool,
    /// Texts to remember once these definitions are accepted. `None` if the stored ones couldn't be read, and
    /// must stay.
    memory: Option<Memory>,
}

/// Service or check of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Defined<T> {
    /// Service or check.
    pub offer: T,
    /// Credential with which it is registered, if it has one of its own.
    pub token: Option<Secret>,
    /// File that has it.
    pub file: PathBuf,
}

/// Program of a script check.
#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    /// Program and its arguments. Never empty.
    pub args: Vec<String>,
    /// Interval between runs.
    pub interval: Duration,
    /// Timeout of a run.
    pub timeout: Duration,
}

/// Error in a definition file.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionError {
    /// The file or the directory can't be read.
    #[error("can't read {}: {source}", shown_path(.path).display())]
    Unreadable {
        /// Its path.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The content of the file isn't valid.
    #[error("{}: {problem}", .path.display())]
    Invalid {
        /// Its path.
        path: PathBuf,
        /// Description of the error.
        problem: String,
    },
}

impl DefinitionFiles {
    /// Creates a reader. It reads nothing yet.
    pub fn new(options: FileOptions) -> Self {
        Self { options }
    }

    /// Reads the files at a start. A wrong file gives its last good form, or as much as can be read of it,
    /// and a warning. Writes nothing.
    ///
    /// # Errors
    /// The directory can't be read, and no file is remembered. Or a wrong file has no good form, because the data
    /// come from release 0.4.0 or a backup.
    pub fn read_at_start(&self) -> Result<Definitions, DefinitionError> {
        let mut merger = self.merger();
        match self.list(&mut merger) {
            Ok(files) => merger.add_all(files),
            Err(error) if merger.remembers_nothing() => return Err(error),
            Err(error) => {
                let directory = self.options.directory.as_deref().unwrap_or(Path::new(""));
                merger.add_remembered(directory, error);
            }
        }
        merger.check_inherited_files()?;
        Ok(merger.finish().0)
    }

    /// Reads the files for a reload: all or nothing. Writes nothing.
    ///
    /// # Errors
    /// The errors of the first wrong file, or the remembered texts can't be read.
    pub fn read(&self) -> Result<Definitions, DefinitionError> {
        let mut merger = self.merger();
        let files = self.list(&mut merger)?;
        merger.add_all(files);
        let (definitions, errors) = merger.finish();
        errors.into_iter().next().map_or(Ok(definitions), Err)
    }

    /// Logs the warnings, and remembers the last good texts. Without a directory it writes, too, so that a new
    /// installation isn't taken for one that has lost them.
    ///
    /// # Errors
    /// The data directory can't be written.
    pub fn accept(&self, definitions: &Definitions) -> io::Result<()> {
        for warning in &definitions.warnings {
            tracing::warn!("{warning}");
        }
        definitions.memory.as_ref().map_or(Ok(()), |memory| memory.store(&self.options.data_dir))
    }

    fn merger(&self) -> Merger<'_> {
        Merger::new(&self.options, Memory::load(&self.options.data_dir))
    }

    fn list(&self, merger: &mut Merger<'_>) -> Result<Vec<SourceFile>, DefinitionError> {
        let Some(directory) = &self.options.directory else {
            return Ok(Vec::new());
        };
        let (files, skipped): (Vec<_>, Vec<_>) =
            files_in(directory)?.into_iter().partition(|path| is_definition_file(path));
        for path in skipped {
            merger.warn(skipped_warning(&path));
        }
        Ok(SourceFile::read_all(files))
    }
}

impl Definitions {
    /// True for a script check, and for a check that stands for one that can't be run.
    pub fn takes_no_reports(&self, id: &CheckId) -> bool {
        let mut definitions = self.checks.iter().map(|check| &check.offer.definition);
        self.scripts.contains_key(id)
            || definitions.any(|check| check.id == *id && content::is_placeholder(check))
    }

    /// True if a file is wrong or can't be read. The warnings say which.
    pub fn has_errors(&self) -> bool {
        self.has_errors
    }
}

/// Files of a directory in the order of their names, without its subdirectories.
fn files_in(directory: &Path) -> Result<Vec<PathBuf>, DefinitionError> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> =
        paths.map_err(|source| DefinitionError::Unreadable { path: directory.to_owned(), source })?;
    paths.retain(|path| !path.is_dir());
    paths.sort();
    Ok(paths)
}

/// True if a file of a directory is read. As in Consul, the case counts: a skipped file must stay so.
fn is_definition_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "hcl" || extension == "json")
}

fn is_json(path: &Path) -> bool {
    has_extension(path, "json")
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|it| it.eq_ignore_ascii_case(extension))
}

fn skipped_warning(path: &Path) -> String {
    format!("{} is skipped, because its name doesn't end in .json or .hcl", path.display())
}
