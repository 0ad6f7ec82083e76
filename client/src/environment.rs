//! Settings from files and from the environment, under the names that the command `spine` uses.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use spine_file::limits::DOCUMENT_BYTES_MAX;

use crate::{
    Builder, Client, Context, context,
    error::{Error, Result},
};

/// Address of the native API on this machine, for a missing `SPINE_ADDR`.
const ADDRESS: &str = "127.0.0.1:8502";

/// Files for TLS with the servers, all in PEM form. Each is read once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// CAs that sign the certificates of the servers. `None`: the CAs of the machine.
    pub ca: Option<PathBuf>,
    /// Certificate that the client shows to the servers.
    pub certificate: Option<PathBuf>,
    /// Private key of that certificate. Only its owner may read the file.
    pub key: Option<PathBuf>,
    /// Name that the certificates of the servers must carry. `None`: the host in the address of each server.
    pub server_name: Option<String>,
}

impl Builder {
    /// Reads the certificates for TLS from files. See [`ca_certificates`](Self::ca_certificates) for when TLS
    /// is used.
    ///
    /// # Errors
    /// [`Error::Config`] if a file can't be read, if a certificate comes without its key, or if other users
    /// of the machine can read the key.
    pub fn tls_files(mut self, files: &TlsFiles) -> Result<Self> {
        if let Some(ca) = &files.ca {
            self = self.ca_certificates(read(ca)?);
        }
        self = match (&files.certificate, &files.key) {
            (Some(certificate), Some(key)) => self.client_certificate(read(certificate)?, read_key(key)?),
            (None, None) => self,
            (Some(alone), None) => return Err(incomplete("certificate", alone, "private key")),
            (None, Some(alone)) => return Err(incomplete("private key", alone, "certificate")),
        };
        Ok(match &files.server_name {
            Some(name) => self.tls_server_name(name),
            None => self,
        })
    }

    /// Creates a builder with the settings in the environment:
    ///
    /// | variable | content |
    /// |---|---|
    /// | `SPINE_ADDR` | addresses of the servers, `HOST:PORT,…`; default: `127.0.0.1:8502` |
    /// | `SPINE_TOKEN`, `SPINE_TOKEN_FILE` | credential, or a file that holds it |
    /// | `SPINE_CA_FILE` | file with the CAs that sign the certificates of the servers |
    /// | `SPINE_CLIENT_CERT`, `SPINE_CLIENT_KEY` | files with the client's certificate and its private key |
    /// | `SPINE_TLS_SERVER_NAME` | name that the certificates of the servers must carry |
    /// | `SPINE_CONTEXT` | [`Context`] for all missing settings |
    ///
    /// An empty variable counts as not set. The current context of the command line is never used, so that a test
    /// doesn't reach the cluster that its developer operates.
    ///
    /// # Errors
    /// The same as for [`tls_files`](Self::tls_files), [`Context::find`] and [`Context::default_token_file`]:
    /// an empty variable for the credential doesn't select that of a context.
    pub fn from_env() -> Result<Self> {
        Self::from_variables(context::variable)
    }

    /// Creates a builder with the settings of a [`Context`], by its name or the path of its file. Variables
    /// such as `SPINE_ADDR` don't change them.
    ///
    /// # Errors
    /// The same as for [`from_env`](Self::from_env).
    pub fn from_context(name: &str) -> Result<Self> {
        let found = if name.trim().is_empty() { None } else { Context::find(Some(name))? };
        let context = found.ok_or_else(|| Error::Config(format!("{name:?} names no context")))?;
        let builder = Client::builder(context.addresses()).context_name(context.name());
        let builder = match context.token_file() {
            Some(file) => builder.token_file(file),
            None => builder,
        };
        builder.tls_files(&context.tls_files())
    }

    fn from_variables(read: impl Fn(&str) -> Option<OsString>) -> Result<Self> {
        let variable = |name: &str| read(name).filter(|value| !value.is_empty());
        let text = |name: &str| {
            let value = variable(name).map(OsString::into_string).transpose();
            value.map_err(|_| Error::Config(format!("{name} is no valid text")))
        };
        let addresses = text("SPINE_ADDR")?;
        let token = text("SPINE_TOKEN")?;
        let mut token_file = variable("SPINE_TOKEN_FILE").map(PathBuf::from);
        let mut tls = TlsFiles {
            ca: variable("SPINE_CA_FILE").map(Into::into),
            certificate: variable("SPINE_CLIENT_CERT").map(Into::into),
            key: variable("SPINE_CLIENT_KEY").map(Into::into),
            server_name: text("SPINE_TLS_SERVER_NAME")?,
        };
        let mut builder = match Context::named(None, &variable)? {
            Some(context) => {
                if token.is_none() && token_file.is_none() {
                    token_file = context.default_token_file_with(&read)?;
                }
                tls = context.complete_tls(tls);
                Client::builder(&context.complete_addresses(addresses.as_deref()))
                    .context_name(context.name())
            }
            None => Client::builder(addresses.as_deref().unwrap_or(ADDRESS)),
        };
        if let Some(token) = token {
            builder = builder.token(token);
        } else if let Some(file) = token_file {
            builder = builder.token_file(file);
        }
        builder.tls_files(&tls)
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    spine_file::read(path, DOCUMENT_BYTES_MAX)
        .map_err(|error| Error::Config(format!("can't read {}: {error}", path.display())))
}

/// Reads a private key, unless other users can read it as well.
fn read_key(path: &Path) -> Result<Vec<u8>> {
    let key = read(path)?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let mode = std::fs::metadata(path).map_or(0, |file| file.permissions().mode() & 0o777);
        if mode & 0o077 != 0 {
            let path = path.display();
            return Err(Error::Config(format!(
                "the private key {path} may be read by others (mode {mode:03o}): chmod 600 it"
            )));
        }
    }
    Ok(key)
}

fn incomplete(given: &str, path: &Path, missing: &str) -> Error {
    Error::Config(format!("the client's {given} {} needs its {missing}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn built(variables: &[(&str, &str)]) -> std::result::Result<String, String> {
        let value = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).into())
        };
        let builder = Builder::from_variables(value).map_err(|error| error.to_string())?;
        let tls = &builder.0.tls;
        Ok(format!(
            "{} token={} ca={} certificate={} name={:?}",
            builder.0.addresses.join(" "),
            builder.0.token.is_some(),
            tls.authorities.is_some(),
            tls.identity.is_some(),
            tls.server_name
        ))
    }

    #[test]
    fn the_environment_sets_up_a_client() {
        // Only its owner can read a temporary file.
        let key = tempfile::NamedTempFile::new().unwrap();
        let (key, file) = (key.path().to_str().unwrap(), concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
        assert_eq!(
            built(&[("SPINE_ADDR", ""), ("SPINE_CA_FILE", "")]).unwrap(),
            "127.0.0.1:8502 token=false ca=false certificate=false name=None"
        );
        let all = [
            ("SPINE_ADDR", "a:1,b:2"),
            ("SPINE_TOKEN", "secret"),
            ("SPINE_CA_FILE", file),
            ("SPINE_CLIENT_CERT", file),
            ("SPINE_CLIENT_KEY", key),
            ("SPINE_TLS_SERVER_NAME", "server.dc1.spine"),
        ];
        assert_eq!(
            built(&all).unwrap(),
            "a:1 b:2 token=true ca=true certificate=true name=Some(\"server.dc1.spine\")"
        );
        let error = built(&all[..4]).unwrap_err();
        assert!(error.contains("certificate") && error.contains("needs its private key"), "{error}");
        let error = built(&[("SPINE_CA_FILE", "/absent/ca.pem")]).unwrap_err();
        assert!(error.contains("can't read /absent/ca.pem"), "{error}");
    }

    #[test]
    fn only_a_named_context_has_what_no_variable_has() {
        let home = tempfile::tempdir().unwrap();
        let prod = home.path().join(".config/spine/contexts/prod");
        fs::create_dir_all(&prod).unwrap();
        fs::write(home.path().join(".config/spine/current-context"), "prod\n").unwrap();
        fs::write(prod.join("ca.pem"), "").unwrap();
        let settings = "SPINE_ADDR=https://a:1,b:1\nSPINE_TOKEN_FILE=token\nSPINE_CA_FILE=ca.pem\n";
        fs::write(prod.join("context.env"), settings).unwrap();
        let home = ("HOME", home.path().to_str().unwrap());
        let (used, unused) = ("token=true ca=true", "token=false ca=false");
        for (address, context, addresses, rest) in [
            ("", "", "127.0.0.1:8502", unused),
            ("b:1", "", "b:1", unused),
            ("", "prod", "https://a:1 b:1", used),
            ("c:1", "prod", "https://c:1", used),
            ("", "none", "127.0.0.1:8502", unused),
        ] {
            let built = built(&[home, ("SPINE_ADDR", address), ("SPINE_CONTEXT", context)]).unwrap();
            assert_eq!(built, format!("{addresses} {rest} certificate=false name=None"));
        }
        let prod = ("SPINE_CONTEXT", "prod");
        for (empty, other) in [("SPINE_TOKEN", "SPINE_TOKEN_FILE"), ("SPINE_TOKEN_FILE", "SPINE_TOKEN")] {
            let error = built(&[home, prod, (empty, "")]).unwrap_err();
            assert!(error.contains(&format!("{empty} is set but empty")), "{error}");
            assert!(built(&[home, prod, (empty, ""), (other, "x")]).unwrap().contains("token=true"));
            assert!(built(&[home, (empty, ""), ("SPINE_CONTEXT", "none")]).unwrap().contains("token=false"));
        }
        assert!(built(&[home, ("SPINE_CONTEXT", "test")]).unwrap_err().contains("there is no context test"));
    }

    #[cfg(unix)]
    #[test]
    fn a_key_that_others_can_read_is_refused() {
        use std::os::unix::fs::PermissionsExt;
        let key = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(key.path(), fs::Permissions::from_mode(0o640)).unwrap();
        let path = key.path().to_str().unwrap();
        let error = built(&[("SPINE_CLIENT_CERT", path), ("SPINE_CLIENT_KEY", path)]).unwrap_err();
        assert!(error.contains("mode 640"), "{error}");
    }
}
