//! Options of governance: which requests need a credential, and the first credential.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use serde::Deserialize;
use spine_core::access::Mode;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_grant::{KeyFileError, PublicKey};
use spine_registry::access::hash_secret;
use spine_replica::{
    leader::{ConfiguredGovernance, ManagementToken},
    owner_only,
    world::rng::Rng,
};

use super::{Config, ConfigError, Malformed, Options, ServerIdentity, invalid, shown_path};

/// Shortest secret of the first management token, in bytes. Consul's tokens have 36.
const SECRET_BYTES_MIN: usize = 16;

/// Secret in a configuration. Its `Debug` output doesn't contain it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct Secret(Arc<str>);

impl Secret {
    /// The secret itself.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl FromStr for Secret {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        Ok(Self(text.into()))
    }
}

/// Governance as configured. It sets up a new cluster. From then on the cluster's own settings hold, unless this server
/// is given a stricter mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct GovernanceConfig {
    /// Requests that need rights.
    pub mode: Mode,
    /// Origin of the mode.
    pub mode_source: ModeSource,
    /// True if a cluster that this server founds has public discovery.
    pub public_discovery: bool,
    /// True if refusals are only counted and logged.
    pub dry_run: bool,
    /// Secret of the first management token.
    pub management_token: Option<Secret>,
    /// Public key of the root authority.
    pub root: Option<PublicKey>,
    /// True if the modes `writes` and `all` are allowed although other machines reach a port without TLS.
    pub without_tls: bool,
    /// True if clients need no certificate of `--tls-client-ca` only because the mode seems to protect the cluster.
    pub waives_certificates: bool,
    /// File with the token for the Kubernetes API, for logins of service accounts.
    pub kubernetes_token_file: Option<PathBuf>,
}

/// Origin of a server's access mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModeSource {
    /// `spine serve` is given no mode. It takes any mode of its cluster, and founds a governed one.
    Cluster,
    /// The command has a default, or an identity has stored the mode. That is only for the founding.
    #[default]
    Founding,
    /// A flag, a variable or the file gives the mode.
    Given,
}

impl GovernanceConfig {
    pub(super) fn resolve(
        command: super::Mode,
        options: &Options,
        is_given: bool,
        identity: Option<&ServerIdentity>,
    ) -> Result<Self, ConfigError> {
        let mode_source = match options.governance {
            None if command == super::Mode::Serve => ModeSource::Cluster,
            _ if is_given => ModeSource::Given,
            _ => ModeSource::Founding,
        };
        let has_stored_default = !is_given && identity.is_some_and(|it| it.settings.options.keep_discovery);
        let mode = match options.governance.as_deref() {
            None => Mode::Open,
            Some(word) => Mode::parse(word)
                .ok_or_else(|| invalid("--governance", format!("{word:?} is not open, writes or all")))?,
        };
        Ok(Self {
            mode,
            mode_source,
            public_discovery: mode_source == ModeSource::Cluster || has_stored_default,
            dry_run: options.governance_dry_run.unwrap_or_default(),
            management_token: management_token(options)?,
            root: options.governance_root.as_deref().map(read_root).transpose()?,
            without_tls: options.governance_without_tls.unwrap_or_default(),
            waives_certificates: options.tls_client_ca.is_some() && options.tls_client_auth.is_none(),
            kubernetes_token_file: options.kubernetes_token_file.clone(),
        })
    }

    /// Mode of a cluster that this server founds.
    pub(crate) fn founding_mode(&self) -> Mode {
        if self.mode_source == ModeSource::Cluster { Mode::All } else { self.mode }
    }

    /// Settings for a node. The random numbers are for the id of the first management token.
    pub(crate) fn for_node(&self, rng: &dyn Rng) -> ConfiguredGovernance {
        let management = self.management_token.as_ref().map(|secret| ManagementToken {
            secret: hash_secret(secret.expose()),
            accessor: rng.wide_bits(),
        });
        ConfiguredGovernance {
            mode: self.founding_mode(),
            public_discovery: self.public_discovery,
            only_at_founding: self.mode_source != ModeSource::Given,
            dry_run: self.dry_run,
            management,
            root: self.root.map(PublicKey::to_bytes),
        }
    }
}

/// Secret of the first management token, from the environment or from its file.
fn management_token(options: &Options) -> Result<Option<Secret>, ConfigError> {
    let (option, secret) = match (&options.initial_management_token, &options.initial_management_token_file) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err(invalid(
                "--initial-management-token-file",
                "SPINE_INITIAL_MANAGEMENT_TOKEN gives a token as well; leave one of them out",
            ));
        }
        (Some(secret), None) => ("SPINE_INITIAL_MANAGEMENT_TOKEN", secret.clone()),
        (None, Some(path)) => ("--initial-management-token-file", read_secret(path)?),
    };
    if secret.expose().len() < SECRET_BYTES_MIN {
        let problem = format!(
            "the secret is shorter than {SECRET_BYTES_MIN} characters; use a random one, such as from `uuidgen`"
        );
        return Err(invalid(option, problem));
    }
    Ok(Some(secret))
}

/// Reads the public key of the root authority.
fn read_root(path: &Path) -> Result<PublicKey, ConfigError> {
    PublicKey::read(path).map_err(|mut error| {
        if let KeyFileError::Unreadable { path, .. } = &mut error {
            *path = shown_path(path).to_owned();
        }
        invalid("--governance-root", error.to_string())
    })
}

/// Reads a secret from a file, which nobody else may read.
fn read_secret(path: &Path) -> Result<Secret, ConfigError> {
    let wrong = |problem: String| invalid("--initial-management-token-file", problem);
    let unreadable = |error| wrong(format!("can't read {}: {error}", shown_path(path).display()));
    let checked = owner_only::check(path).map_err(unreadable)?;
    checked.map_err(|error| wrong(error.to_string()))?;
    let text = spine_file::read_text(path, SMALL_FILE_BYTES_MAX).map_err(unreadable)?;
    Ok(Secret(text.trim().into()))
}

impl Config {
    /// Ports that other machines reach without TLS, if the configuration doesn't say that this is intended.
    /// Credentials could be read there on the network.
    pub fn unprotected_ports(&self) -> Vec<&'static str> {
        if self.governance.without_tls { Vec::new() } else { self.plain_ports() }
    }

    /// Refuses a new server whose mode needs credentials that could be read on the network. A member that
    /// restarts only warns.
    pub(super) fn check_protection(&self) -> Result<(), ConfigError> {
        let ports = self.unprotected_ports();
        if self.governance.founding_mode() == Mode::Open
            || ports.is_empty()
            || !is_new(self.data_dir.as_deref())
        {
            return Ok(());
        }
        Err(invalid("--governance", self.protection_problem(&ports)))
    }

    /// Warning about credentials that could be read on the network.
    pub fn protection_warning(&self) -> Option<String> {
        let ports = self.unprotected_ports();
        (self.governance.mode != Mode::Open && !ports.is_empty())
            .then(|| format!("--governance: {}", self.protection_problem(&ports)))
    }

    fn protection_problem(&self, ports: &[&str]) -> String {
        format!(
            "the mode {} needs credentials, and other machines would send them without TLS ({}); set up TLS, listen on \
             127.0.0.1 only, or give --governance-without-tls if the network itself is protected",
            self.governance.founding_mode().as_str(),
            ports.join(", ")
        )
    }
}

/// True if a server with this data directory has never run.
fn is_new(data_dir: Option<&Path>) -> bool {
    let Some(data_dir) = data_dir else { return true };
    let identity = spine_identity::IdentityDirectory::within(data_dir);
    match fs::read_dir(data_dir) {
        Ok(mut entries) => entries
            .all(|entry| entry.is_ok_and(|entry| entry.path() == identity.path() && entry.path().is_dir())),
        Err(_) => !data_dir.exists(),
    }
}
