//! Validation of definition files, and of a server's own file, without starting anything.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;

use super::{
    FileOptions, files_in, has_extension, is_definition_file,
    merge::{Merger, SourceFile},
    skipped_warning,
};
use crate::config::{Config, ConfigError, Mode, Options};

/// Result of a validation. Only errors and warnings are free of the values of the files.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Validation {
    /// Reasons why a reload or a server's start would fail.
    pub errors: Vec<String>,
    /// Warnings that a start would log.
    pub warnings: Vec<String>,
    /// Services, checks and settings.
    pub defined: Vec<DefinedItem>,
}

/// Service, check or setting of the files.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct DefinedItem {
    /// `service`, `check`, `script check`, `setting` or `server`.
    pub kind: &'static str,
    /// Its id or name.
    pub id: String,
    /// File that has it. `None` for a setting, which is the sum of all files.
    pub file: Option<String>,
}

impl Validation {
    /// Validates files and directories. All definition files together are those of one host. A file that ends
    /// in `.toml` is that of a server, and its `config-dir` is validated, too.
    pub fn of(paths: &[PathBuf], may_run_scripts: bool) -> Self {
        let mut validation = Self::default();
        let is_toml = |path: &&PathBuf| has_extension(path, "toml") && !path.is_dir();
        let (servers, others): (Vec<_>, Vec<_>) = paths.iter().partition(is_toml);
        for path in servers {
            validation.add_server(path);
        }
        // The lease only lengthens the TTL of a script check.
        validation.add_definitions(&others, may_run_scripts.then_some(Duration::ZERO));
        validation
    }

    fn add_definitions(&mut self, paths: &[&PathBuf], scripts: Option<Duration>) {
        let files = SourceFile::read_all(self.list(paths));
        let options =
            FileOptions { directory: None, data_dir: PathBuf::new(), is_data_dir_used: false, scripts };
        let mut merger = Merger::new(&options, Ok(None));
        merger.add_all(files);
        let (mut definitions, errors) = merger.finish();
        for error in errors.iter().map(ToString::to_string) {
            definitions.warnings.retain(|warning| !warning.starts_with(&error));
            self.errors.push(error);
        }
        self.warnings.append(&mut definitions.warnings);
        for service in &definitions.services {
            self.define("service", service.offer.service.id.as_str(), Some(&service.file));
        }
        for check in &definitions.checks {
            let id = &check.offer.definition.id;
            let kind = if definitions.scripts.contains_key(id) { "script check" } else { "check" };
            self.define(kind, id.as_str(), Some(&check.file));
        }
        for name in definitions.settings.names() {
            self.define("setting", name, None);
        }
    }

    fn list(&mut self, paths: &[&PathBuf]) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for path in paths {
            if path.is_dir() {
                let found = files_in(path).map_err(|error| self.errors.push(error.to_string()));
                let (read, skipped): (Vec<_>, Vec<_>) =
                    found.into_iter().flatten().partition(|path| is_definition_file(path));
                self.warnings.extend(skipped.iter().map(|path| skipped_warning(path)));
                files.extend(read);
            } else if is_definition_file(path) {
                files.push((*path).clone());
            } else if has_extension(path, "hcl") || has_extension(path, "json") {
                self.warnings.push(format!(
                    "agents and servers skip {}; write its extension in lower case",
                    path.display()
                ));
                files.push((*path).clone());
            } else {
                self.errors.push(format!(
                    "{} is no directory, and its name doesn't end in .json, .hcl or .toml",
                    path.display()
                ));
            }
        }
        files.sort();
        files.dedup();
        files
    }

    /// The two options without a default may be flags, so their absence is only a warning. A server that `spine init` has
    /// set up needs neither.
    fn add_server(&mut self, path: &Path) {
        let mut flags =
            Options { data_dir: crate::setup::default_identity(Some(path)), ..Options::default() };
        let config = loop {
            let missing = match Config::resolve(Mode::Serve, flags.clone(), Some(path)) {
                Ok(config) => break config,
                Err(ConfigError::Ungoverned) if flags.governance.is_none() => {
                    flags.governance = Some("open".to_owned());
                    "governance"
                }
                Err(ConfigError::Invalid { option: "--data-dir", .. }) if flags.data_dir.is_none() => {
                    flags.data_dir = Some("data".into());
                    "data-dir"
                }
                Err(error) => return self.errors.push(server_error(path, &error)),
            };
            self.warnings.push(format!(
                "{}: `{missing}` isn't set; spine serve then needs --{missing}",
                path.display()
            ));
        };
        let protection = config.protection_warning().filter(|_| flags.governance.is_none());
        let warnings = [config.warning(), protection].into_iter().flatten().chain(config.side_effects());
        self.warnings.extend(warnings.map(|warning| format!("{}: {warning}", path.display())));
        self.define("server", config.name.as_str(), Some(path));
        if let Some(directory) = &config.definitions_dir {
            self.add_definitions(&[directory], None);
        }
    }

    fn define(&mut self, kind: &'static str, id: &str, file: Option<&Path>) {
        let file = file.map(|file| file.display().to_string());
        self.defined.push(DefinedItem { kind, id: id.to_owned(), file });
    }
}

/// Names the file once: the text of [`ConfigError::File`] has it, too.
fn server_error(path: &Path, error: &ConfigError) -> String {
    match error {
        ConfigError::File { problem, .. } => format!("{}: {}", path.display(), problem.message()),
        _ => format!("{}: {error}", path.display()),
    }
}
