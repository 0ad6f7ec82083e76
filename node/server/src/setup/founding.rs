//! Founds a cluster: alone, or with the other servers that have the same founding secret.

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use spine_identity::{FoundingSecret, write_private};
use spine_replica::{World, predecessors_ended};

use super::{Draft, Founding, Prepared, Setup, SetupError};
use crate::{
    config::{ConfigError, Options, invalid},
    identity::{check_founding_mode, has_backup},
    unquoted::toml_error,
};

const RECOVERY_FILE: &str = "spine-recovery.txt";

impl Setup {
    /// Gives this server the identity of a founder, unless it has an identity.
    ///
    /// # Errors
    /// [`SetupError`].
    pub fn found<'a>(
        self,
        founding: &'a Founding,
        world: &'a World,
    ) -> BoxFuture<'a, Result<Prepared, SetupError>> {
        Box::pin(async move {
            predecessors_ended().await;
            let mut draft = Draft::open(self, world)?;
            let fallback = founding.fallback()?;
            let is_member = draft.has_cluster && !draft.is_new;
            if draft.has_cluster && draft.is_new && fallback.is_some() {
                return Ok(Prepared { fallback, ..draft.prepared });
            }
            // A member's keys are those of its cluster, and the secret may have been removed from the machine.
            let secret = if is_member { None } else { founding.secret()? };
            if draft.is_new && secret.is_none() {
                founding.check_alone(&draft)?;
            }
            if let Some(expect) = founding.expected()? {
                draft.identity.settings.servers.clone_from(&founding.servers);
                draft.identity.settings.expect = expect;
            }
            let stored = &mut draft.identity.settings.options;
            if stored.governance.is_none() {
                // A running cluster keeps its mode.
                stored.governance = Some(if draft.has_cluster { "open" } else { "all" }.to_owned());
                stored.keep_discovery = !draft.has_cluster;
            }
            draft.find_address(None)?;
            draft.check_mode()?;
            draft.check_move().await?;
            if let Some(secret) = secret {
                draft.store_founding(&secret)?;
            } else if draft.is_new {
                let file = founding.recovery_file.clone().unwrap_or_else(|| RECOVERY_FILE.into());
                let (secret, recovery) = create_secret(&file)?;
                // First the data directory. If it is unusable, a recovery file would be in the way of the next attempt.
                draft.store_founding(&secret)?;
                write_private(&file, recovery.as_bytes())?;
                draft.prepared.recovery_file = Some(file);
            }
            draft.save()
        })
    }
}

/// Writes a founding secret into `directory`, and its recovery file, unless the secret exists. Returns their
/// paths.
///
/// # Errors
/// A file can't be written, or the recovery file of another secret is in the way.
pub fn prepare(directory: &Path, recovery_file: Option<PathBuf>) -> Result<[PathBuf; 2], SetupError> {
    let secret_file = directory.join("founding-secret");
    let recovery_file = recovery_file.unwrap_or_else(|| directory.join(RECOVERY_FILE));
    if secret_file.exists() {
        FoundingSecret::read(&secret_file)?;
    } else {
        let (secret, recovery) = create_secret(&recovery_file)?;
        write_private(&recovery_file, recovery.as_bytes())?;
        write_private(&secret_file, format!("{}\n", secret.expose()).as_bytes())?;
    }
    Ok([secret_file, recovery_file])
}

/// Reads the founding secret that is to follow a cluster's first one. If the file doesn't exist, this writes a
/// random secret into it.
///
/// # Errors
/// The file can't be read or written, or has no secret.
pub fn new_founding_secret(file: &Path) -> Result<FoundingSecret, spine_identity::Error> {
    if file.symlink_metadata().is_err() {
        write_private(file, format!("{}\n", FoundingSecret::plain().expose()).as_bytes())?;
    }
    FoundingSecret::read(file)
}

/// Creates a secret with the text of its recovery file, unless that file exists.
fn create_secret(recovery_file: &Path) -> Result<(FoundingSecret, String), SetupError> {
    if recovery_file.symlink_metadata().is_ok() {
        let problem = format!(
            "{} exists, and may hold the only keys of another cluster; move it away, or name another file",
            recovery_file.display()
        );
        return Err(invalid("--recovery-file", problem).into());
    }
    Ok(FoundingSecret::create())
}

impl Draft {
    /// Checks the configuration, and the mode if this server is going to found a cluster. One with a list of
    /// servers learns that only when it starts.
    fn check_mode(&self) -> Result<(), SetupError> {
        let config = self.config()?;
        if !self.has_cluster && config.join.is_empty() && self.identity.settings.servers.is_empty() {
            check_founding_mode(config.governance.mode, self.data_dir())?;
        }
        Ok(())
    }

    fn store_founding(&mut self, secret: &FoundingSecret) -> Result<(), spine_identity::Error> {
        self.identity.settings.root = secret.root().map(|root| hex::encode(root.to_bytes()));
        self.identity.settings.recovery = secret.recovery_key().map(|key| hex::encode(key.as_bytes()));
        self.identity.store_founding(secret)
    }
}

impl Founding {
    fn secret(&self) -> Result<Option<FoundingSecret>, spine_identity::Error> {
        match &self.founding_secret_file {
            Some(file) => FoundingSecret::read(file).map(Some),
            None => self.founding_secret.as_ref().map(|secret| secret.expose().parse()).transpose(),
        }
    }

    fn fallback(&self) -> Result<Option<Options>, ConfigError> {
        let parse = |text| {
            toml::from_str(text)
                .map_err(|error| invalid("--fallback-settings", toml_error(text, &error).to_string()))
        };
        self.fallback_settings.as_deref().map(parse).transpose()
    }

    /// Number of founders, if there is a list of servers.
    fn expected(&self) -> Result<Option<usize>, ConfigError> {
        match (self.servers.is_empty(), self.expect) {
            (true, None) | (false, Some(1..)) => Ok(self.expect),
            (true, Some(_)) => {
                Err(invalid("--servers", "--expect needs the servers' addresses, or a DNS name for them"))
            }
            (false, _) => Err(invalid("--expect", "--servers needs the number of founders, such as 3")),
        }
    }

    /// Refuses to make a new secret for a backup, whose keys are others, and for a server that has peers. Each
    /// of them would make a CA of its own.
    fn check_alone(&self, draft: &Draft) -> Result<(), ConfigError> {
        let has_peers =
            !self.servers.is_empty() || draft.given.initial_cluster.is_some() || draft.given.join.is_some();
        if has_backup(draft.data_dir()) && !draft.has_cluster {
            let problem = "the data directory holds a restored backup, which needs the keys of its cluster; name \
                           the recovery file of that cluster. If it had none, use `spine serve`";
            return Err(invalid("--founding-secret-file", problem));
        }
        let reason = match (draft.has_cluster, has_peers) {
            (true, _) => {
                "the data directory has a cluster without identities, and all its servers need the same secret"
            }
            (false, true) => "servers that found a cluster together need the same secret",
            (false, false) => return Ok(()),
        };
        Err(invalid("--founding-secret-file", format!("{reason}; `spine init --prepare` writes one")))
    }
}
