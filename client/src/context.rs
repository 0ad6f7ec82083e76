//! Contexts: named clusters with their addresses, CA and credential, as the command `spine` keeps them.
//!
//! ```text
//! ~/.config/spine/current-context             name of the context that commands use unless another is named
//! ~/.config/spine/contexts/NAME/context.env   lines KEY=VALUE, with the names of the variables as keys
//! ```

mod file;
mod store;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
};

use self::store::Store;
use crate::{
    TlsFiles,
    address::{self, Scheme},
    error::{Error, Result},
};

/// Named cluster with its addresses, CA and credential. `spine context add` makes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    name: String,
    /// Absolute path of its file.
    file: PathBuf,
    values: BTreeMap<String, String>,
}

impl Context {
    /// Name that stands for no context.
    pub const NONE: &str = "none";
    /// Name of the file with the settings, in the directory of a context.
    pub const FILE: &str = "context.env";

    /// Reads the context with this name, or else the one that `SPINE_CONTEXT` names, or else the current one.
    /// A name with a `/` is the path of a context's file. `None` if there is no current context, if the
    /// name is `none`, or if `SPINE_CONTEXT` has a path at which there is no file.
    ///
    /// # Errors
    /// [`Error::Config`] if the context doesn't exist or is damaged.
    pub fn find(name: Option<&str>) -> Result<Option<Self>> {
        Self::find_for(name, None)
    }

    /// Reads the context for addresses that the user may have given, as [`find`](Self::find) does. The
    /// current context is left out unless it [covers](Self::covers) them, so that its credential goes nowhere
    /// else.
    ///
    /// # Errors
    /// As for [`find`](Self::find).
    pub fn find_for(name: Option<&str>, addresses: Option<&str>) -> Result<Option<Self>> {
        if Self::is_named(name) {
            return Self::named(name, &variable);
        }
        // A service without a home directory has no contexts.
        let current = Store::of(&variable).map_or(Ok(None), |store| store.read_current());
        match addresses {
            // A damaged context doesn't stop a command that names its servers.
            Some(addresses) => Ok(current.ok().flatten().filter(|context| context.covers(addresses))),
            None => current,
        }
    }

    /// Returns true if this name or `SPINE_CONTEXT` takes the place of the current context.
    #[doc(hidden)]
    pub fn is_named(name: Option<&str>) -> bool {
        chosen_name(name, &variable).is_some()
    }

    /// Reads the context with this name, or else the one that `SPINE_CONTEXT` names. Never the current one.
    pub(crate) fn named(
        name: Option<&str>,
        variable: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Option<Self>> {
        let is_from_variable = name.is_none_or(|name| name.trim().is_empty());
        match chosen_name(name, variable).as_deref() {
            None | Some(Self::NONE) => Ok(None),
            // An image names the file that its server writes, and also runs servers that write none.
            Some(path)
                if is_from_variable
                    && path.contains('/')
                    && matches!(Path::new(path).try_exists(), Ok(false)) =>
            {
                Ok(None)
            }
            Some(path) if path.contains('/') => file::read(path, Path::new(path)).map(Some),
            Some(name) => Store::of(variable)?.read(name).map(Some),
        }
    }

    /// Directory with the user's contexts: `$XDG_CONFIG_HOME/spine`, by default `~/.config/spine`.
    ///
    /// # Errors
    /// [`Error::Config`] if the user has no home directory.
    pub fn directory() -> Result<PathBuf> {
        Ok(Store::of(&variable)?.directory)
    }

    /// Directory of the context with this name. It may not exist.
    ///
    /// # Errors
    /// [`Error::Config`] if the name is invalid, or the user has no home directory.
    pub fn directory_of(name: &str) -> Result<PathBuf> {
        Store::of(&variable)?.directory_of(name)
    }

    /// Names of the user's contexts, in order. Links that lead nowhere are among them.
    ///
    /// # Errors
    /// [`Error::Config`] if their directory can't be read.
    pub fn names() -> Result<Vec<String>> {
        Store::of(&variable)?.names()
    }

    /// Name of the current context.
    ///
    /// # Errors
    /// [`Error::Config`] if its file can't be read.
    pub fn current() -> Result<Option<String>> {
        Store::of(&variable)?.current()
    }

    /// Makes a context the current one. After `none` there is no current context.
    ///
    /// # Errors
    /// [`Error::Config`] if the context can't be read, or the choice can't be written.
    pub fn set_current(name: &str) -> Result<()> {
        Store::of(&variable)?.set_current(name)
    }

    /// Makes a context the current one, unless another one that exists is. Returns whether it is current.
    ///
    /// # Errors
    /// As for [`set_current`](Self::set_current).
    pub fn set_current_if_first(name: &str) -> Result<bool> {
        Store::of(&variable)?.set_current_if_first(name)
    }

    /// Makes a directory that has a `context.env` the context with this name, by a symbolic link, which
    /// replaces an earlier link. It becomes the current context if there is none. Returns whether it is.
    ///
    /// # Errors
    /// [`Error::Config`] if the directory has no context, if a context that is no link has the name, or if
    /// the link can't be made.
    #[cfg(unix)]
    pub fn link(name: &str, directory: &Path) -> Result<bool> {
        Store::of(&variable)?.link(name, directory)
    }

    /// Name, or the path by which it was found.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Absolute path of its file.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Addresses of the servers' native API, as `HOST:PORT,…` or `https://HOST:PORT,…`.
    pub fn addresses(&self) -> &str {
        self.text("SPINE_ADDR").unwrap_or_default()
    }

    /// File with the credential.
    pub fn token_file(&self) -> Option<PathBuf> {
        self.path("SPINE_TOKEN_FILE")
    }

    /// File with the credential, for a program whose flags and variables give it none.
    ///
    /// # Errors
    /// [`Error::Config`] if there is such a file, and `SPINE_TOKEN` or `SPINE_TOKEN_FILE` is set but empty. A
    /// script that has failed to get its own credential must not go on with the rights of the context.
    pub fn default_token_file(&self) -> Result<Option<PathBuf>> {
        self.default_token_file_with(&variable)
    }

    pub(crate) fn default_token_file_with(
        &self,
        variable: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Option<PathBuf>> {
        let is_empty =
            |name: &&str| variable(name).is_some_and(|value| value.to_string_lossy().trim().is_empty());
        match (self.token_file(), ["SPINE_TOKEN", "SPINE_TOKEN_FILE"].into_iter().find(is_empty)) {
            (Some(_), Some(name)) => Err(Error::Config(format!(
                "{name} is set but empty: give it a value, or unset it to use the credential of the context {}",
                self.name
            ))),
            (file, _) => Ok(file),
        }
    }

    /// Settings for TLS.
    pub fn tls_files(&self) -> TlsFiles {
        TlsFiles {
            ca: self.path("SPINE_CA_FILE"),
            certificate: self.path("SPINE_CLIENT_CERT"),
            key: self.path("SPINE_CLIENT_KEY"),
            server_name: self.text("SPINE_TLS_SERVER_NAME").map(str::to_owned),
        }
    }

    /// URLs of the HTTP API, separated by commas.
    pub fn urls(&self) -> Option<&str> {
        self.text("SPINE_URL")
    }

    /// URLs of etcd's API, separated by commas.
    pub fn etcd_urls(&self) -> Option<&str> {
        self.text("SPINE_ETCD_URL")
    }

    /// File with the key that signs the user's grants.
    pub fn signing_key(&self) -> Option<PathBuf> {
        self.path("SPINE_AUTHORITY")
    }

    /// Returns true if all of these addresses have hosts of the context, and don't turn its TLS off.
    pub fn covers(&self, addresses: &str) -> bool {
        let own: Vec<_> = self.addresses().split(',').filter_map(address::host).collect();
        let is_own = |address| address::host(address).is_some_and(|host| own.contains(&host));
        let drops_tls = self.uses_tls() && Scheme::of(addresses) == Some(Scheme::Plain);
        addresses.split(',').all(is_own) && !drops_tls
    }

    /// Returns the given addresses, or else those of the context. Given ones without a scheme get the
    /// context's.
    pub fn complete_addresses(&self, given: Option<&str>) -> String {
        match (given, Scheme::of(self.addresses())) {
            (None, _) => self.addresses().to_owned(),
            (Some(given), Some(scheme)) if Scheme::of(given).is_none() => {
                format!("{}{}", scheme.prefix(), given.trim_start())
            }
            (Some(given), _) => given.to_owned(),
        }
    }

    /// Returns the given settings for TLS, with those of the context in place of missing ones.
    pub fn complete_tls(&self, given: TlsFiles) -> TlsFiles {
        let own = self.tls_files();
        TlsFiles {
            ca: given.ca.or(own.ca),
            certificate: given.certificate.or(own.certificate),
            key: given.key.or(own.key),
            server_name: given.server_name.or(own.server_name),
        }
    }

    fn uses_tls(&self) -> bool {
        let files = self.tls_files();
        let has_files = files.ca.is_some() || files.certificate.is_some();
        Scheme::of(self.addresses()).map_or(has_files, |scheme| scheme == Scheme::Secure)
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        Some(self.file.parent()?.join(self.text(key)?))
    }
}

/// The given name, or else that in `SPINE_CONTEXT`. A blank one counts as missing.
fn chosen_name(given: Option<&str>, variable: &dyn Fn(&str) -> Option<OsString>) -> Option<String> {
    let in_variable = variable("SPINE_CONTEXT").map(|name| name.to_string_lossy().into_owned());
    let mut names = [given, in_variable.as_deref()].into_iter().flatten().map(str::trim);
    names.find(|name| !name.is_empty()).map(str::to_owned)
}

pub(crate) fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name)
}

fn unusable(path: &Path, error: &std::io::Error) -> Error {
    Error::Config(format!("can't use {}: {error}", path.display()))
}
