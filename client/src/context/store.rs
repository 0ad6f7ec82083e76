//! Directory with a user's contexts, and the choice of the current one.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder},
    io::{self, Write},
    path::{Path, PathBuf},
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

use super::{Context, file, unusable};
use crate::error::{Error, Result};

/// Length limit of a context's name.
const NAME_BYTES_MAX: usize = 64;

/// Directory with a user's contexts.
pub(super) struct Store {
    pub(super) directory: PathBuf,
}

impl Store {
    pub(super) fn of(variable: &dyn Fn(&str) -> Option<OsString>) -> Result<Self> {
        let absolute = |name: &str| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let config = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
        let config = config.ok_or_else(|| {
            Error::Config("there is no directory for contexts; set HOME or XDG_CONFIG_HOME".into())
        })?;
        Ok(Self { directory: config.join("spine") })
    }

    pub(super) fn directory_of(&self, name: &str) -> Result<PathBuf> {
        if !is_name(name) {
            // The name isn't shown: an invitation may stand in its place.
            return Err(Error::Config(format!(
                "the name of a context has up to {NAME_BYTES_MAX} letters, digits, dots, dashes and underscores, \
                 begins with a letter or a digit, and isn't `none`"
            )));
        }
        Ok(self.contexts().join(name))
    }

    pub(super) fn names(&self) -> Result<Vec<String>> {
        let contexts = self.contexts();
        let entries = match fs::read_dir(&contexts) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| unusable(&contexts, &error))?,
        };
        let is_context =
            |name: &String| is_name(name) && (self.has(name) || contexts.join(name).is_symlink());
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<_> = names.filter(is_context).collect();
        names.sort();
        Ok(names)
    }

    pub(super) fn read(&self, name: &str) -> Result<Context> {
        let directory = self.directory_of(name)?;
        if self.has(name) {
            return file::read(name, &directory);
        }
        Err(Error::Config(match fs::read_link(&directory) {
            Ok(target) => format!(
                "the context {name} is gone from {}; `spine context remove {name}` forgets it",
                target.display()
            ),
            Err(_) => format!(
                "there is no context {name}; `spine context list` shows them, and `spine context use` chooses one"
            ),
        }))
    }

    pub(super) fn read_current(&self) -> Result<Option<Context>> {
        self.current()?.map(|name| self.read(&name)).transpose()
    }

    pub(super) fn current(&self) -> Result<Option<String>> {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let file = self.current_file();
        match spine_file::read_text(&file, SMALL_FILE_BYTES_MAX) {
            Ok(text) => {
                Ok(Some(text.trim().to_owned()).filter(|name| !name.is_empty() && name != Context::NONE))
            }
            // A service may run with the `HOME` of another user, or with `/dev/null`.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => Ok(None),
            Err(error) => Err(unusable(&file, &error)),
        }
    }

    pub(super) fn set_current(&self, name: &str) -> Result<()> {
        if name != Context::NONE {
            self.read(name)?;
        }
        let file = self.current_file();
        let written = self.replace(&file, |draft| {
            let mut draft = fs::File::create_new(draft)?;
            writeln!(draft, "{name}")?;
            draft.sync_all()
        });
        written.map_err(|error| unusable(&file, &error))
    }

    pub(super) fn set_current_if_first(&self, name: &str) -> Result<bool> {
        match self.current()? {
            Some(current) if self.has(&current) => Ok(current == name),
            _ => self.set_current(name).map(|()| true),
        }
    }

    #[cfg(unix)]
    pub(super) fn link(&self, name: &str, directory: &Path) -> Result<bool> {
        let link = self.directory_of(name)?;
        let target = fs::canonicalize(directory).map_err(|error| unusable(directory, &error))?;
        file::read(name, &target.join(Context::FILE))?;
        if link.exists() && !link.is_symlink() {
            return Err(Error::Config(format!(
                "the context {name} exists; `spine context remove {name}` makes room for the new one"
            )));
        }
        let linked = self.replace(&link, |draft| std::os::unix::fs::symlink(&target, draft));
        linked.map_err(|error| unusable(&link, &error))?;
        self.set_current_if_first(name)
    }

    /// Makes a file under another name and renames it, so that a reader sees the old or the new one.
    fn replace(&self, path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let mut directories = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut directories, 0o700);
        directories.recursive(true).create(self.contexts())?;
        let draft = path.with_file_name(format!(".{:x}", rand::random::<u64>()));
        make(&draft)
            .and_then(|()| fs::rename(&draft, path))
            .inspect_err(|_| drop(fs::remove_file(&draft)))?;
        // Not every system can flush a directory, and the file is in place.
        let _ = path.parent().map(|directory| fs::File::open(directory)?.sync_all());
        Ok(())
    }

    /// Returns true if the context exists. One that can't be looked at counts, so that its error is shown.
    fn has(&self, name: &str) -> bool {
        self.contexts().join(name).join(Context::FILE).try_exists().unwrap_or(true)
    }

    fn contexts(&self) -> PathBuf {
        self.directory.join("contexts")
    }

    fn current_file(&self) -> PathBuf {
        self.directory.join("current-context")
    }
}

fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name != Context::NONE
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_link_replaces_a_link_and_never_a_directory() {
        let home = tempfile::tempdir().unwrap();
        let store = Store { directory: home.path().join("spine") };
        let write = |directory: PathBuf, host: &str| {
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(Context::FILE), format!("SPINE_ADDR={host}")).unwrap();
            directory
        };
        let [a, b] = ["a", "b"].map(|host| write(home.path().join(host), host));
        assert_eq!(store.link("local", &a), Ok(true));
        assert_eq!(store.link("local", &b), Ok(true));
        assert_eq!(store.read_current().unwrap().unwrap().addresses(), "b");
        assert_eq!(store.link("other", &a), Ok(false));
        assert!(store.link("local", home.path()).is_err(), "it has no context");

        write(store.directory_of("prod").unwrap(), "c");
        assert!(store.link("prod", &a).unwrap_err().to_string().contains("the context prod exists"));
        assert_eq!(store.read("prod").unwrap().addresses(), "c");

        fs::remove_dir_all(b).unwrap();
        assert!(store.read_current().unwrap_err().to_string().contains("the context local is gone"));
        assert_eq!(store.names().unwrap(), ["local", "other", "prod"]);
        assert_eq!(store.link("other", &a), Ok(true), "the current context is gone");
    }
}
