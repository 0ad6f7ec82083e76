//! Finds and reads the files that a command names.

use std::{
    collections::BTreeSet,
    env, fs, io,
    path::{Path, PathBuf},
};

use spine_file::limits::DOCUMENT_BYTES_MAX;

use super::document::{self, Document};
use crate::{Streams, exit::Failure};

/// Content of the files.
#[derive(Default)]
pub(crate) struct Files {
    pub(crate) documents: Vec<Document>,
    /// Errors in the files, each with its place.
    pub(crate) problems: Vec<String>,
    /// Arguments that define nothing.
    pub(crate) empty: Vec<String>,
}

/// One file, read as documents.
struct Source {
    /// Path without links. `None` for the standard input.
    real: Option<PathBuf>,
    shown: String,
    /// `None` if it is skipped for its name.
    documents: Option<Vec<Document>>,
    problems: Vec<String>,
}

/// Files that documents name as their content.
struct Attachments {
    /// Their paths, without links.
    files: BTreeSet<PathBuf>,
    /// Directories in which they are expected: the working directory, and those of the arguments.
    roots: Vec<PathBuf>,
}

impl Attachments {
    fn new(arguments: &[PathBuf]) -> Self {
        let real = arguments.iter().filter_map(|path| fs::canonicalize(path).ok());
        let given =
            real.filter_map(|path| if path.is_dir() { Some(path) } else { path.parent().map(Into::into) });
        // A container's working directory may be that of the whole machine.
        let working = env::current_dir().ok().filter(|directory| directory.parent().is_some());
        Self { files: BTreeSet::new(), roots: given.chain(working).collect() }
    }

    /// True for a file that a reviewer of the documents doesn't see, such as a pipeline's credential. Hidden
    /// files count too, because `.git/config` may have one.
    fn is_foreign(&self, real: &Path) -> bool {
        let is_visible = |path: &Path| path.iter().all(|name| !name.as_encoded_bytes().starts_with(b"."));
        !self.roots.iter().any(|root| real.strip_prefix(root).is_ok_and(is_visible))
    }
}

/// Reads files, directories with their subdirectories, and `-`. A file that a document names as its content
/// has no documents of its own.
pub(crate) fn read(paths: &[PathBuf], streams: &mut Streams<'_>) -> Result<Files, Failure> {
    let mut attached = Attachments::new(paths);
    let mut arguments = Vec::new();
    for path in paths {
        let mut sources = Vec::new();
        if path == Path::new("-") {
            let bytes = spine_file::read_from(&mut *streams.input, DOCUMENT_BYTES_MAX)
                .map_err(|error| unreadable(path, &error))?;
            sources.push(Source::parse(path, None, &bytes, &mut attached));
        } else {
            visit(path, true, &mut BTreeSet::new(), &mut sources, &mut attached)?;
        }
        arguments.push((path, sources));
    }
    let mut files = Files::default();
    let mut seen = BTreeSet::new();
    for (path, sources) in arguments {
        let mut is_empty = true;
        for Source { real, shown, documents, problems } in sources {
            let is_attached = real.as_ref().is_some_and(|real| attached.files.contains(real));
            is_empty &= !is_attached && documents.as_ref().is_none_or(Vec::is_empty);
            if is_attached || !seen.insert(real) {
                continue;
            }
            let warning = match &documents {
                None => Some("is skipped, because its name doesn't end in .json or .hcl"),
                Some(none) if none.is_empty() && problems.is_empty() && path.is_dir() => {
                    Some("defines nothing")
                }
                Some(_) => None,
            };
            if let Some(warning) = warning {
                let _ = writeln!(streams.err, "warning: {shown} {warning}");
            }
            files.documents.extend(documents.into_iter().flatten());
            files.problems.extend(problems);
        }
        if is_empty {
            files.empty.push(shown(path));
        }
    }
    Ok(files)
}

/// Reads a file or a directory. `directories` has those that were visited, so that a loop of links ends.
fn visit(
    path: &Path,
    is_argument: bool,
    directories: &mut BTreeSet<PathBuf>,
    sources: &mut Vec<Source>,
    attached: &mut Attachments,
) -> Result<(), Failure> {
    let failed = |error| unreadable(path, &error);
    // A pipe of the shell has no other name.
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    if fs::metadata(path).map_err(failed)?.is_dir() {
        if !directories.insert(real) {
            return Ok(());
        }
        let names =
            fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let names: BTreeSet<_> = names.map_err(failed)?;
        let mut visible = names.iter().filter(|name| !name.as_encoded_bytes().starts_with(b"."));
        return visible.try_for_each(|name| visit(&path.join(name), false, directories, sources, attached));
    }
    let extension = path.extension().unwrap_or_default();
    if is_argument || extension.eq_ignore_ascii_case("hcl") || extension.eq_ignore_ascii_case("json") {
        let bytes = spine_file::read(path, DOCUMENT_BYTES_MAX).map_err(failed)?;
        sources.push(Source::parse(path, Some(real), &bytes, attached));
    } else {
        sources.push(Source { real: Some(real), shown: shown(path), documents: None, problems: Vec::new() });
    }
    Ok(())
}

impl Source {
    /// Parses a file, and reads the files that it names. These are added to `attached`.
    fn parse(path: &Path, real: Option<PathBuf>, bytes: &[u8], attached: &mut Attachments) -> Self {
        let shown = shown(path);
        let mut problems = Vec::new();
        let mut documents = match spine_file::decode(bytes) {
            Ok(text) => document::parse(&shown, &text, &mut problems),
            Err(error) => {
                problems.push(format!("{shown}: {error}"));
                Vec::new()
            }
        };
        documents.retain_mut(|document| {
            let Some((name, line)) = document.attachment_name() else {
                return true;
            };
            let file = path.with_file_name(name);
            let target = fs::canonicalize(&file).ok();
            document.is_attachment_foreign = target.as_ref().is_none_or(|it| attached.is_foreign(it));
            attached.files.extend(target.filter(|file| Some(file) != real.as_ref()));
            let failed = |error| format!("{shown}: line {line}: can't read {}: {error}", file.display());
            let content = spine_file::read(&file, DOCUMENT_BYTES_MAX);
            document.attachment = content.map_err(|error| problems.push(failed(error))).ok();
            document.attachment.is_some()
        });
        Self { real, shown, documents: Some(documents), problems }
    }
}

fn shown(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::Other(format!("can't read {}: {error}", shown(path)))
}
