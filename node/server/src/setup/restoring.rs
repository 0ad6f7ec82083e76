//! Sets up the first server of a cluster from a backup and its recovery file
//! ([reasons](../../../decisions/0025-recovery-key.md)).

use std::{
    fs::File,
    io::BufReader,
    path::{Path, PathBuf},
};

use futures::future::{LocalBoxFuture, join_all};
use spine_core::{
    Command, Entry, Rejection, Request, State, WallTime,
    access::{Mode, SecretHash},
    identity::{IdentityChange, IdentityRole, KeysChange, NewKeys},
};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{
    ClusterAuthority, Error, Fingerprint, FoundingSecret, RecoveryFile, RecoveryKey, RestoreTerms, describe,
    describe_unverified, write_private,
};
use spine_registry::{
    seal::{SealKeys, SecretKey, sealing_key},
    secrets::reseal_state,
};
use spine_replica::{
    World, predecessors_ended,
    raft::{checkpoint::Progress, recovery::NUMBERS_SKIPPED},
};

use super::{Draft, Prepared, Setup, SetupError};
use crate::{
    backup::{self, LoadedSnapshot},
    config::{self, invalid},
    identity::{
        keeper::{open_ca, seal_ca},
        rotation::wrapped_for,
    },
    seal::read_keys,
};

/// Options of `spine restore`.
#[derive(Clone, Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Restoring {
    /// Backup of the cluster, from `spine snapshot save` or --backup-to
    pub backup: PathBuf,
    /// Recovery file of the cluster
    #[arg(long, value_name = "FILE")]
    pub recovery_file: PathBuf,
    /// Only prove that the two would restore, and change nothing
    #[arg(long)]
    pub check: bool,
    /// Set the data in the data directory aside, if it has any
    #[arg(long)]
    pub replace_data: bool,
    /// Restore although the original cluster runs, as a rehearsal. No host or operator follows the copy
    #[arg(long)]
    pub beside_original: bool,
    /// Let hosts return that have joined since the backup. Give this only if no server was removed since then,
    /// because such a server could pass for any host
    #[arg(long, conflicts_with = "beside_original")]
    pub admit_later_hosts: bool,
    /// New founding secret for servers that start unattended. The restore writes this file
    #[arg(long, value_name = "FILE")]
    pub founding_secret_file: Option<PathBuf>,
    /// Further indexes, revisions and fencing numbers to skip, so that none is used twice: one billion for each
    /// `spine recover` since the backup
    #[arg(long, value_name = "N",
          value_parser = clap::value_parser!(u64).range(NUMBERS_SKIPPED..=backup::NUMBERS_SKIPPED_MAX))]
    pub skip_numbers: Option<u64>,
}

/// Backup with the keys that open it.
pub struct OpenedBackup {
    /// Content of the backup.
    pub loaded: LoadedSnapshot,
    file: RecoveryFile,
    keys: SealKeys,
    authority: ClusterAuthority,
}

/// State of a restored cluster, and the keys of its servers.
struct RestoredState {
    state: State,
    authority: ClusterAuthority,
    /// The newest first.
    seal_keys: Vec<SecretKey>,
    warning: Option<&'static str>,
}

impl Restoring {
    /// Reads the backup, and opens all its keys. `progress` gets the number of bytes that are read.
    ///
    /// # Errors
    /// A file is unusable, or the two don't belong together.
    #[expect(clippy::disallowed_methods, reason = "this is the user's file, not the node's")]
    pub fn open(
        &self,
        setup: &Setup,
        world: &World,
        progress: &mut dyn FnMut(u64),
    ) -> Result<OpenedBackup, SetupError> {
        let file = RecoveryFile::read(&self.recovery_file)?;
        let backup =
            File::open(&self.backup).map_err(|source| Error::File { path: self.backup.clone(), source })?;
        let loaded = backup::read(BufReader::new(backup), progress);
        let loaded = loaded.map_err(|error| Error::Refused(format!("{}: {error}", self.backup.display())))?;
        let identities = loaded.state.identities();
        let ca = identities.ca().ok_or_else(|| {
            let problem =
                "its cluster has no identities, and so no recovery file; use `spine snapshot restore`";
            Error::Refused(format!("{}: {problem}", self.backup.display()))
        })?;
        let stored_key = identities.recovery().and_then(|it| RecoveryKey::from_bytes(&it.public_key));
        if stored_key.is_some_and(|key| !file.has(&key)) {
            return Err(self.mismatch(
                "the backup names another recovery key; take the newest recovery file of its cluster, which `spine init` \
                 or `spine rotate --new-recovery-file` has written",
            ));
        }
        let wrapped: Vec<_> =
            identities.recovery().iter().flat_map(|it| &it.seal_keys).map(|(_, key)| &key[..]).collect();
        let given = config::combined(setup.options.clone(), setup.config.as_deref())?;
        let given: Vec<_> = [given.seal_key, given.old_seal_key].into_iter().flatten().collect();
        let given =
            read_keys(&given, world.rng.clone()).map_err(|error| Error::Malformed(error.to_string()))?;
        let keys =
            file.seal_keys(&wrapped).into_iter().map(SecretKey::from).chain(given.all().iter().cloned());
        let rng = world.rng.clone();
        let keys = SealKeys::new(keys.collect(), move || rng.bits());
        let authority = open_ca(&keys, ca).map_err(|_| {
            let id = sealing_key(&ca.sealed).map_or_default(|id| id.to_string());
            self.mismatch(&format!(
                "it lacks the sealing key {id}. Either it is of another cluster, or that key was made by hand: then name \
                 its file with --seal-key"
            ))
        })?;
        reseal_state(&loaded.state, &keys, &keys.generate())
            .map_err(|error| self.mismatch(&error.to_string()))?;
        Ok(OpenedBackup { loaded, file, keys, authority })
    }

    fn mismatch(&self, reason: &str) -> SetupError {
        let (file, backup) = (self.recovery_file.display(), self.backup.display());
        Error::Refused(format!("{file} doesn't open {backup}: {reason}")).into()
    }

    /// Makes the state of the new cluster. It gets fresh keys, unless the recovery file couldn't open them.
    fn restored(&self, backup: &OpenedBackup, now: WallTime) -> Result<RestoredState, SetupError> {
        let OpenedBackup { loaded, file, keys, authority } = backup;
        let (state, warning) = backup::resume(&loaded.state, now, self.skip_numbers.unwrap_or(0));
        let mut state = state.migrated(now);
        let Some(recovery_key) = file.key() else {
            let of_ca = state.identities().ca().and_then(|ca| keys.key_of(&ca.sealed)).cloned();
            let of_ca = of_ca.expect("it has opened the CA");
            let commands =
                reseal_state(&state, keys, &of_ca).map_err(|error| self.mismatch(&error.to_string()))?;
            apply(&mut state, commands, now)?;
            return Ok(RestoredState {
                state,
                authority: authority.clone(),
                seal_keys: vec![of_ca],
                warning,
            });
        };
        let terms = match (self.beside_original, self.admit_later_hosts) {
            (true, _) => RestoreTerms::BesideOriginal,
            (false, true) => RestoreTerms::LaterHostsToo,
            (false, false) => RestoreTerms::KnownHosts,
        };
        let founding = self.founding_secret(backup)?;
        let authority = authority.restored(file, now, terms)?.with_founding(founding.as_ref())?;
        let seal_key = keys.generate();
        let root =
            state.governance().root_authority().filter(|root| file.has_replaced_root(&root.content.key));
        let new = NewKeys {
            seal_key: seal_key.id().as_str().into(),
            members: Vec::new(),
            ca: seal_ca(keys, &seal_key, &authority),
            recovery: Some(wrapped_for(&recovery_key, [&seal_key])),
            root: root.and(file.root()).map(spine_grant::PublicKey::to_bytes),
            founding: founding.map(|secret| SecretHash(secret.invitation_secret().hash())),
            now,
        };
        let mut commands =
            reseal_state(&state, keys, &seal_key).map_err(|error| self.mismatch(&error.to_string()))?;
        commands.push(Command::Identity(Box::new(IdentityChange::Keys(KeysChange::Restore(new)))));
        apply(&mut state, commands, now)?;
        Ok(RestoredState { state, authority, seal_keys: vec![seal_key], warning })
    }

    /// Writes the new founding secret, or reads that of an earlier attempt. No other is taken, because the backup
    /// can't tell whether a server had it that was removed later.
    fn founding_secret(&self, backup: &OpenedBackup) -> Result<Option<FoundingSecret>, SetupError> {
        let Some(file) = &self.founding_secret_file else { return Ok(None) };
        let (cluster, index) = (&backup.loaded.head.cluster, backup.loaded.state.index());
        let origin = format!("# Written by the restore of {cluster} at index {index}.\n");
        if spine_file::read_text(file, SMALL_FILE_BYTES_MAX).is_ok_and(|text| text.starts_with(&origin)) {
            return Ok(Some(FoundingSecret::read(file)?));
        }
        if file.symlink_metadata().is_ok() {
            let problem = "it exists, and former servers may know its secret; name a new file";
            return Err(invalid("--founding-secret-file", problem).into());
        }
        let secret = FoundingSecret::plain();
        if !self.check {
            write_private(file, format!("{origin}{}\n", secret.expose()).as_bytes())?;
        }
        Ok(Some(secret))
    }

    /// Does everything that a restore does in memory.
    ///
    /// # Errors
    /// The restore would fail.
    pub fn rehearse(&self, backup: &OpenedBackup, world: &World) -> Result<(), SetupError> {
        self.check_options(backup)?;
        self.restored(backup, world.clock.wall()).map(drop)
    }

    /// Refuses options whose promise the restore couldn't keep.
    fn check_options(&self, backup: &OpenedBackup) -> Result<(), SetupError> {
        let former = backup.loaded.state.identities().ca_key_known_to();
        if self.admit_later_hosts && !former.is_empty() {
            let problem = format!(
                "these removed servers could pass for any host: {}; leave the option out, and invite the hosts again",
                former.join(", ")
            );
            return Err(invalid("--admit-later-hosts", problem).into());
        }
        let needs_new_keys =
            self.admit_later_hosts || self.beside_original || self.founding_secret_file.is_some();
        if needs_new_keys && !backup.gets_new_keys() {
            let problem = "a file of release 0.5.0 restores the cluster with its former keys and its founding secret; leave \
                           out --admit-later-hosts, --beside-original and --founding-secret-file";
            return Err(invalid("--recovery-file", problem).into());
        }
        Ok(())
    }

    /// Refuses to let two clusters serve the same hosts.
    async fn check_original(
        &self,
        backup: &OpenedBackup,
        say: &(dyn Fn(&str) + Sync),
    ) -> Result<(), SetupError> {
        if self.beside_original {
            return Ok(());
        }
        let answering = answering_members(&backup.loaded.state, Some(backup.authority.fingerprint())).await;
        let names = |is_ready| {
            answering.iter().filter(|it| it.1 == is_ready).map(|it| &*it.0).collect::<Vec<_>>().join(", ")
        };
        if !names(true).is_empty() {
            return Err(Error::Refused(format!(
                "the cluster of the backup still serves at {}, and both would take writes; stop those servers, or rehearse \
                 with --beside-original. To get lost keys back, see `spine kv restore`",
                names(true)
            ))
            .into());
        }
        if !names(false).is_empty() {
            say(&format!(
                "servers of the former cluster still run without a quorum: {}; stop them, and add each with `spine join \
                 INVITATION --replace-data`",
                names(false)
            ));
        }
        Ok(())
    }
}

impl OpenedBackup {
    /// True if the cluster gets a new CA and a new sealing key. A recovery file of release 0.5.0 couldn't open them.
    pub fn gets_new_keys(&self) -> bool {
        self.file.key().is_some()
    }
}

impl Setup {
    /// Makes this server the first one of a cluster with the state of a backup. `say` gets notes for the user.
    ///
    /// # Errors
    /// [`SetupError`]. No server starts from what was written then, and the call can be repeated.
    #[doc(hidden)]
    pub fn restore<'a>(
        mut self,
        options: &'a Restoring,
        backup: &'a OpenedBackup,
        world: &'a World,
        progress: Progress<'a>,
        say: &'a (dyn Fn(&str) + Sync),
    ) -> LocalBoxFuture<'a, Result<Prepared, SetupError>> {
        Box::pin(async move {
            predecessors_ended().await;
            // They have opened the backup. The restored server stores its own sealing key.
            let given = [
                self.options.seal_key.take(),
                self.options.old_seal_key.take(),
                self.options.ca_seal_key.take(),
            ];
            let mut draft = Draft::anew(self)?;
            if draft.given.seal_key.is_some() || draft.given.ca_seal_key.is_some() {
                let problem = "a restored server stores its own sealing key; remove `seal-key` and `old-seal-key` from the \
                           file, and give them to this command alone";
                return Err(invalid("--config", problem).into());
            }
            let directory = draft.data_dir().to_owned();
            if !options.replace_data && backup::has_data(world, &directory) {
                return Err(not_empty(&directory));
            }
            draft.take_settings_of(&backup.loaded.state)?;
            options.check_options(backup)?;
            options.check_original(backup, say).await?;
            let RestoredState { state, authority, seal_keys, warning } =
                options.restored(backup, world.clock.wall())?;
            draft.replace_data(world, say)?;
            let mut prepared = None;
            backup::create_with(world, &state, &directory, progress, || {
                draft
                    .identity
                    .store_seal_keys(&seal_keys.iter().map(SecretKey::expose).collect::<Vec<_>>())?;
                draft.identity.store_authority(&authority, &authority.roots(false))?;
                prepared = Some(draft.save()?);
                Ok::<_, SetupError>(())
            })?;
            warning.into_iter().for_each(say);
            if let Some(file) = &options.founding_secret_file {
                // Without the line of its origin, no later restore takes it for that of an unfinished attempt.
                write_private(file, format!("{}\n", FoundingSecret::read(file)?.expose()).as_bytes())?;
            }
            if given.iter().any(Option::is_some) {
                say("this server has stored its sealing key: start it without --seal-key from now on");
            }
            Ok(prepared.expect("the directory is complete"))
        })
    }
}

impl Draft {
    /// Takes the datacenter and the mode from a backup, and checks the configuration.
    fn take_settings_of(&mut self, state: &State) -> Result<(), SetupError> {
        let access = &state.governance().settings().content;
        let server =
            state.members().find_map(|it| state.identities().get(IdentityRole::Server, it.name.as_str()));
        let datacenter = server.map(|server| server.datacenter.to_string());
        if let Some((given, stored)) =
            self.given.datacenter.as_ref().zip(datacenter.as_ref()).filter(|(a, b)| a != b)
        {
            return Err(invalid(
                "--datacenter",
                format!("{given:?}, but the backup is of {stored:?}; leave the option out"),
            )
            .into());
        }
        let stored = &mut self.identity.settings.options;
        stored.datacenter = datacenter.or(stored.datacenter.take());
        stored
            .governance
            .get_or_insert_with(|| if access.dry_run { Mode::Open } else { access.mode }.as_str().to_owned());
        self.find_address(None)?;
        if self.given.join.is_some() || self.given.initial_cluster.is_some() {
            return Err(invalid(
                "--config",
                "a restored server begins alone; remove `join` and `initial-cluster`",
            )
            .into());
        }
        self.config()?;
        Ok(())
    }
}

fn not_empty(directory: &Path) -> SetupError {
    let text = format!(
        "{} has the data of a server; to restore in its place, give --replace-data, which sets them aside",
        directory.display()
    );
    Error::Refused(text).into()
}

/// Applies commands of the cluster itself.
fn apply(state: &mut State, commands: Vec<Command>, wall: WallTime) -> Result<(), Error> {
    for command in commands {
        let is_of_secrets = matches!(command, Command::Secret(_));
        let batch =
            state.apply(&Entry { time: state.time(), wall, requests: vec![Request::internal(command)] });
        match batch.applied.into_iter().find_map(|applied| applied.result.err()) {
            // With too many data keys in use, the newest one goes on.
            Some(Rejection::TooMany { .. }) if is_of_secrets => {}
            Some(rejection) => {
                return Err(Error::Refused(format!("the backup can't get new keys: {rejection}")));
            }
            None => {}
        }
    }
    Ok(())
}

/// Members of a backup's cluster that answer: each with its address, and with true if it serves. A server counts if
/// it has the member's name, or a certificate from the CA.
pub async fn answering_members(state: &State, ca: Option<Fingerprint>) -> Vec<(String, bool)> {
    let asked = state.members().filter(|member| !member.grpc_address.is_empty()).map(|member| async move {
        let address = &*member.grpc_address;
        let server = describe_unverified(address).await.ok().filter(|server| server.has_cluster)?;
        if server.name != member.name.as_str() {
            describe(address, ca?).await.ok()?;
        }
        // Release 0.5.0 doesn't say whether it serves.
        Some((format!("{} ({address})", server.name), server.ready.unwrap_or(true)))
    });
    join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().collect()
}
