//! Replacement of a cluster's recovery file, as a part of a rotation.

use std::path::{Path, PathBuf};

use clap::Args;
use spine_client::{Client, proto as v1};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_grant::SigningKey;
use spine_identity::{RecoveryFile, RecoveryKey, write_private};
use spine_replica::world::clock::{Clock, OsClock};

use super::founding_invitation;
use crate::{
    Connection,
    exit::Failure,
    used_credentials::{UsedCredentials, describe},
};

/// Beginning of the line that says where a new file comes from.
const ORIGIN: &str = "It was written by `spine rotate`";

#[derive(Args, Debug)]
pub(super) struct Replacement {
    /// Replace the recovery file too, and write the new one here. Do this when its holder leaves
    #[arg(long, value_name = "FILE")]
    new_recovery_file: Option<PathBuf>,
    /// Present recovery file. The new one takes its keys over, and so opens earlier backups too
    #[arg(long, value_name = "FILE", requires = "new_recovery_file")]
    recovery_file: Option<PathBuf>,
    /// Go on without the present recovery file. The new one opens only later backups
    #[arg(long, requires = "new_recovery_file", conflicts_with = "recovery_file")]
    without_old_file: bool,
    /// Keep the key of the root authority, because no recovery file has it
    #[arg(long, requires = "without_old_file")]
    keep_root: bool,
}

/// New recovery file that isn't written yet.
pub(super) struct Plan<'a> {
    path: &'a Path,
    file: RecoveryFile,
    /// Line by which a repeated command recognizes the file.
    origin: String,
    /// Things that end with the old file.
    pub(super) effects: Vec<String>,
}

impl Replacement {
    pub(super) fn path(&self) -> Option<&Path> {
        self.new_recovery_file.as_deref()
    }

    /// Refuses a file that exists, unless an earlier attempt at this replacement may have written it.
    pub(super) fn check_is_new(&self) -> Result<(), Failure> {
        let Some(path) = self.path().filter(|path| path.symlink_metadata().is_ok()) else { return Ok(()) };
        let key_of = |path: &Path| RecoveryFile::read(path).ok()?.key();
        let is_of_rotation =
            spine_file::read_text(path, SMALL_FILE_BYTES_MAX).is_ok_and(|it| it.contains(ORIGIN));
        let is_old_file = self.recovery_file.as_deref().is_some_and(|old| key_of(old) == key_of(path));
        if is_of_rotation && !is_old_file { Ok(()) } else { Err(exists(path)) }
    }

    /// Whether the cluster has the key of the new file already. `None` if no new file is asked for.
    pub(super) fn is_in_use(&self, keys: &v1::GetClusterCaResponse) -> Option<bool> {
        let key = RecoveryFile::read(self.path()?).ok().and_then(|file| file.key());
        Some(key.is_some_and(|key| *key.as_bytes() == *keys.recovery_key))
    }

    /// Makes the keys of the new file. `None` if the cluster's file stays.
    pub(super) async fn plan(
        &self,
        connection: &Connection,
        client: &Client,
        keys: &v1::GetClusterCaResponse,
    ) -> Result<Option<Plan<'_>>, Failure> {
        if self.is_in_use(keys) == Some(true) {
            return Ok(None);
        }
        let Some(path) = self.path() else {
            // Until now the founding secret opens the backups, and it would stop doing so.
            let problem = "this cluster has no recovery key, so no file would open its later backups; add --new-recovery-file \
                           NEW, and --recovery-file with the file that `spine init` has written";
            return if keys.recovery_key.is_empty() {
                Err(Failure::GuardFailed(problem.into()))
            } else {
                Ok(None)
            };
        };
        let old = self.old_file(client, keys).await?;
        let authorities = client.governance.authorities().await?;
        let root = authorities.iter().find(|authority| authority.parent.is_none() && !authority.is_revoked);
        // A root whose key is elsewhere is that of a governance layer, and its grants must go on.
        let replaces_root = match (&old, root) {
            (_, None) => true,
            (Some(old), Some(root)) => old.root().is_some_and(|key| key.to_bytes()[..] == *root.public_key),
            (None, Some(_)) => !self.keep_root,
        };
        // An attempt with other options has written other keys.
        let origin = format!(
            "{ORIGIN}, to follow the CA {}, {} the former file's keys and {} the root's.",
            keys.fingerprint,
            if old.is_some() { "with" } else { "without" },
            if replaces_root { "with" } else { "without" },
        );
        let file = match spine_file::read_text(path, SMALL_FILE_BYTES_MAX) {
            // An earlier attempt has written it.
            Ok(text) if text.contains(&origin) => RecoveryFile::read(path)?,
            _ if path.symlink_metadata().is_ok() => return Err(exists(path)),
            _ => RecoveryFile::create(old.as_ref(), replaces_root.then(SigningKey::generate)),
        };
        let mut effects = Vec::new();
        if old.is_some() && !replaces_root {
            effects.push(
                "the root authority keeps its key, because the present file doesn't have it".to_owned(),
            );
        }
        if let Some(root) = root.filter(|_| file.root().is_some()) {
            let used = UsedCredentials::read(connection, client).await?;
            let grants = used.signed_by(&root.name, OsClock.wall());
            effects.extend(
                grants
                    .iter()
                    .map(|grant| format!("the root authority gets a new key; this ends {}", describe(grant))),
            );
        }
        Ok(Some(Plan { path, file, origin, effects }))
    }

    async fn old_file(
        &self,
        client: &Client,
        keys: &v1::GetClusterCaResponse,
    ) -> Result<Option<RecoveryFile>, Failure> {
        let Some(path) = &self.recovery_file else {
            let problem = "name the present recovery file with --recovery-file, so that the new one opens earlier backups too; \
                           if it is lost, give --without-old-file";
            return if self.without_old_file { Ok(None) } else { Err(Failure::Usage(problem.into())) };
        };
        let file = RecoveryFile::read(path)?;
        let is_present = match RecoveryKey::from_bytes(&keys.recovery_key) {
            Some(key) => file.has(&key),
            // A file of release 0.5.0 has the cluster's founding secret.
            None => founding_invitation(client, path).await?.is_some(),
        };
        if !is_present {
            return Err(Failure::GuardFailed(format!(
                "{} isn't the present recovery file of this cluster",
                path.display()
            )));
        }
        Ok(Some(file))
    }
}

impl Plan<'_> {
    /// Writes the file, and then gives its public keys to the request.
    pub(super) fn write(self, request: &mut v1::RotateKeysRequest) -> Result<(), Failure> {
        write_private(self.path, self.file.text(&self.origin).as_bytes())?;
        request.recovery_key = self.file.key().map_or_default(|key| key.as_bytes().to_vec().into());
        request.root_key = self.file.root().map_or_default(|key| key.to_bytes().to_vec().into());
        Ok(())
    }
}

fn exists(path: &Path) -> Failure {
    Failure::GuardFailed(format!(
        "{} exists, and may hold the only keys of a backup; name another file",
        path.display()
    ))
}
