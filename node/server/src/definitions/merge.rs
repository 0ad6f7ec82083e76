//! Sum of all files, each in its present form or its last good one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    DefinitionError, Definitions, FileOptions,
    content::Content,
    memory::{GoodText, Memory, MemoryError},
    strict,
};
use crate::limits::{
    DEFINITION_ERRORS_MAX, DEFINITION_FILE_BYTES_MAX, DEFINITIONS_BYTES_MAX, IGNORED_SETTINGS_MAX,
};

/// File as it is now.
pub(super) struct SourceFile {
    pub(super) path: PathBuf,
    pub(super) text: io::Result<String>,
}

impl SourceFile {
    /// Reads files, and returns them in the given order. If they are too large together, the largest are
    /// refused, so that a stray dump doesn't displace a definition.
    pub(super) fn read_all(paths: Vec<PathBuf>) -> Vec<Self> {
        let mut paths: Vec<_> = paths.into_iter().enumerate().collect();
        paths.sort_by_cached_key(|(_, path)| fs::metadata(path).map_or(0, |metadata| metadata.len()));
        let mut left = DEFINITIONS_BYTES_MAX;
        let mut read = |path: &Path| {
            let bytes = spine_file::read(path, DEFINITION_FILE_BYTES_MAX)?;
            left = left.checked_sub(bytes.len() as u64).ok_or_else(|| {
                spine_file::too_large("with it, the definition files are", DEFINITIONS_BYTES_MAX)
            })?;
            spine_file::decode(&bytes)
        };
        let files: BTreeMap<_, _> =
            paths.into_iter().map(|(at, path)| (at, Self { text: read(&path), path })).collect();
        files.into_values().collect()
    }
}

/// Collects the content of files.
pub(super) struct Merger<'a> {
    options: &'a FileOptions,
    remembered: Memory,
    /// True if a used data directory remembers no texts: after a restore, or an upgrade from release 0.4.0.
    lacks_memory: bool,
    /// First wrong file that stops a start.
    inherited_error: Option<DefinitionError>,
    contents: BTreeMap<PathBuf, Content>,
    errors: Vec<DefinitionError>,
    result: Definitions,
}

impl<'a> Merger<'a> {
    pub(super) fn new(options: &'a FileOptions, memory: Result<Option<Memory>, MemoryError>) -> Self {
        let mut merger = Self {
            options,
            remembered: Memory::default(),
            lacks_memory: false,
            inherited_error: None,
            contents: BTreeMap::new(),
            errors: Vec::new(),
            result: Definitions {
                is_complete: true,
                memory: Some(Memory::default()),
                ..Definitions::default()
            },
        };
        match memory {
            Ok(Some(memory)) => merger.remembered = memory,
            Ok(None) => merger.lacks_memory = options.is_data_dir_used,
            Err(MemoryError::Damaged(path)) => merger.warn(format!(
                "can't read {}: it is damaged; the last good definition files are lost",
                path.display()
            )),
            Err(MemoryError::Unreadable(path, source)) => {
                let error = DefinitionError::Unreadable { path, source };
                merger.warn(format!("{error}. Nothing that the definition files lack is removed"));
                merger.errors.push(error);
                merger.result.is_complete = false;
                merger.result.memory = None;
            }
        }
        merger
    }

    pub(super) fn remembers_nothing(&self) -> bool {
        self.remembered.files.is_empty()
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.result.warnings.push(warning);
    }

    /// Adds the files. Of two that define the same ID, an unchanged one keeps it, and then a correct one.
    pub(super) fn add_all(&mut self, mut files: Vec<SourceFile>) {
        files.sort_by_key(|file| {
            !file.text.as_ref().is_ok_and(|text| self.unchanged(&file.path, text).is_some())
        });
        let mut wrong = Vec::new();
        for SourceFile { path, text } in files {
            let text = match text {
                Ok(text) => text,
                Err(source) => {
                    wrong.push((
                        path.clone(),
                        Content::default(),
                        DefinitionError::Unreadable { path, source },
                    ));
                    continue;
                }
            };
            let mut content = self.read(&path, &text);
            content.errors.extend(self.duplicates(&content));
            if content.errors.is_empty() {
                // Without the memory, the checks that an earlier form of the file had are unknown.
                if self.result.memory.is_some() {
                    let services = content.services.iter().map(|it| it.offer.service.id.clone());
                    self.result.whole_services.extend(services);
                }
                self.add_good(path, content, GoodText { text, is_from_0_4: false });
                continue;
            }
            let problem = first_of(&content.errors, DEFINITION_ERRORS_MAX, "; ");
            self.require_good_form(&path, &text, &problem);
            wrong.push((path.clone(), content, DefinitionError::Invalid { path, problem }));
        }
        for (path, readable, error) in wrong {
            if self.add_last_good(&path) {
                self.warn(format!("{error}. The last good form of the file stays in use"));
            } else if matches!(error, DefinitionError::Unreadable { .. }) {
                self.warn(format!("{error}. The file is left out"));
            } else {
                self.warn(format!("{error}. The file is used as far as it can be read"));
                self.add(path, readable);
            }
            // Even with the last good form: a service may have moved into the part that is wrong.
            self.result.is_complete = false;
            self.errors.push(error);
        }
    }

    /// Adds the remembered files of a directory that can't be read.
    pub(super) fn add_remembered(&mut self, directory: &Path, error: DefinitionError) {
        self.warn(format!("{error}. The last good files stay in use"));
        self.errors.push(error);
        self.result.is_complete = false;
        for (name, text) in self.remembered.files.clone() {
            let path = directory.join(name);
            let content = self.read(&path, &text.text);
            if let Some(problem) = content.errors.first() {
                self.require_good_form(&path, &text.text, problem);
            }
            self.add_good(path, content, text);
        }
    }

    /// Stops the start for a wrong text, if its file may have instances in the catalog, and no remembered text can
    /// stand in for it.
    fn require_good_form(&mut self, path: &Path, text: &str, problem: &str) {
        let inherited = self.remembered.files.get(&name_of(path)).filter(|it| it.is_from_0_4);
        if self.lacks_memory
            || inherited.is_some_and(|it| it.text == text || !self.read(path, &it.text).errors.is_empty())
        {
            let problem =
                format!("{problem}. That could take its instances down; correct the file, and start again");
            self.inherited_error.get_or_insert(DefinitionError::Invalid { path: path.to_owned(), problem });
        }
    }

    /// Fails for a wrong file whose instances come from release 0.4.0 or a backup. Its readable part would take them
    /// down.
    pub(super) fn check_inherited_files(&mut self) -> Result<(), DefinitionError> {
        self.inherited_error.take().map_or(Ok(()), Err)
    }

    /// Returns the definitions, and the errors in spite of which they were read.
    pub(super) fn finish(self) -> (Definitions, Vec<DefinitionError>) {
        let mut result = self.result;
        let mut ignored = Vec::new();
        for (path, content) in self.contents {
            result.services.extend(content.services);
            result.checks.extend(content.checks);
            result.scripts.extend(content.scripts);
            result.settings.merge(content.settings);
            ignored.extend(content.ignored);
            result.warnings.extend(content.warnings.iter().map(|text| format!("{}: {text}", path.display())));
        }
        for check in &result.checks {
            let is_defined = |id: &spine_core::InstanceId| {
                result.services.iter().any(|it| it.offer.service.id == *id || it.offer.has_sidecar(id))
            };
            if check.offer.definition.service.as_ref().is_some_and(|id| !is_defined(id)) {
                result.warnings.push(format!(
                    "{}: a check has a `service_id` that no file defines; it is refused unless a program has \
                     registered that service",
                    check.file.display()
                ));
            }
        }
        let mut seen = BTreeSet::new();
        ignored.retain(|name| seen.insert(name.clone()));
        if !ignored.is_empty() {
            result.warnings.push(format!(
                "these settings of the definition files have no effect: {}",
                first_of(&ignored, IGNORED_SETTINGS_MAX, ", ")
            ));
        }
        // The only check of a service may have moved into a file that is wrong.
        let checked =
            |id: &_| result.checks.iter().any(|it| it.offer.definition.service.as_ref() == Some(id));
        result.whole_services = result.whole_services.iter().filter(|id| checked(id)).cloned().collect();
        result.has_errors = !self.errors.is_empty();
        (result, self.errors)
    }

    fn unchanged(&self, path: &Path, text: &str) -> Option<&GoodText> {
        self.remembered.files.get(&name_of(path)).filter(|good| good.text == text)
    }

    fn read(&self, path: &Path, text: &str) -> Content {
        strict::read(path, text, self.options.scripts)
    }

    /// Errors for the IDs that other files have.
    fn duplicates(&self, content: &Content) -> Vec<String> {
        let mut errors = Vec::new();
        for (path, other) in &self.contents {
            if content.services.iter().any(|it| other.service(&it.offer.service.id).is_some()) {
                errors.push(format!("a service has the ID of one in {}", path.display()));
            } else if content.checks.iter().any(|it| other.check(&it.offer.definition.id).is_some()) {
                errors.push(format!("a check has the ID of one in {}", path.display()));
            }
        }
        errors
    }

    fn add_last_good(&mut self, path: &Path) -> bool {
        let Some(text) = self.remembered.files.get(&name_of(path)).cloned() else { return false };
        let content = self.read(path, &text.text);
        let is_good = content.errors.is_empty();
        if is_good {
            self.add_good(path.to_owned(), content, text);
        }
        is_good
    }

    fn add_good(&mut self, path: PathBuf, content: Content, text: GoodText) {
        if let Some(memory) = &mut self.result.memory {
            memory.files.insert(name_of(&path), text);
        }
        self.add(path, content);
    }

    /// Adds a content without the services and checks whose IDs are taken.
    fn add(&mut self, path: PathBuf, mut content: Content) {
        let mut taken = Vec::new();
        let mut lacking = Vec::new();
        for other in self.contents.values() {
            taken.extend(content.services.extract_if(.., |it| other.service(&it.offer.service.id).is_some()));
            let checks = content.checks.extract_if(.., |it| other.check(&it.offer.definition.id).is_some());
            lacking.extend(checks.filter_map(|check| check.offer.definition.service));
        }
        content.checks.retain(|check| {
            !taken.iter().any(|it| check.offer.definition.service.as_ref() == Some(&it.offer.service.id))
        });
        content.scripts.retain(|id, _| content.checks.iter().any(|check| check.offer.definition.id == *id));
        for service in &lacking {
            content.add_placeholder(service);
        }
        self.contents.insert(path, content);
    }
}

/// Joins the first texts, and counts the others.
fn first_of(texts: &[String], count_max: usize, between: &str) -> String {
    match texts.split_at_checked(count_max) {
        Some((first, rest @ [_, ..])) => format!("{}{between}and {} more", first.join(between), rest.len()),
        _ => texts.join(between),
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
