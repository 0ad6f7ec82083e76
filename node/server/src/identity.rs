//! Identity of a server that `spine init` or `spine join` has set up: the folder `identity` in its data
//! directory.
//!
//! | file | content |
//! |---|---|
//! | `settings.toml` | [`Settings`]. It is written last, so the identity exists once this file does |
//! | `authority.json` | the cluster's CA with its private key; a copy of the replicated one, for starts without a quorum |
//! | `key.pem`, `certificate.pem`, `ca.pem` | TLS of all ports. The [`keeper`] replaces the last two |
//! | `seal.key`, `old-seal.key` | sealing keys |
//! | `wrapping.key` | key with which it opens the sealing key of a [`rotation`] |
//! | `token`, `context.env` | management token of this server, and the context that uses it |
//! | `founding-invitation` | with which a founder joins if the cluster exists; removed once it is a member |

pub(crate) mod address;
pub(crate) mod administration;
pub(crate) mod context;
pub(crate) mod discovery;
pub(crate) mod enrollment;
mod etcd_user;
pub(crate) mod keeper;
mod people;
pub(crate) mod rotation;
mod settings;

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use spine_core::{
    WallTime,
    access::{Mode, SecretHash},
    identity::{IdentityRole, KeyHash, Newcomer},
};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_identity::{
    ClusterAuthority, Error, FoundingSecret, IdentityDirectory, InvitationSecret, Role, key_hash,
    write_private,
};
use spine_proto::v1;
use spine_replica::world::rng::Rng;
use time::OffsetDateTime;

pub(crate) use self::settings::Settings;

/// Identity of a server: its keys and certificate, and the settings that use them.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerIdentity {
    pub(crate) directory: IdentityDirectory,
    pub(crate) settings: Settings,
}

impl ServerIdentity {
    /// Reads the identity in a data directory. `None` if there is none.
    pub(crate) fn read(data_dir: &Path) -> Result<Option<Self>, Error> {
        let directory = IdentityDirectory::within(data_dir);
        // A data directory that can't be entered is reported when the node starts.
        if !directory.path().is_dir() {
            return Ok(None);
        }
        let settings = directory.read(&settings_file(&directory), Settings::parse)?;
        Ok(settings.map(|settings| Self { directory, settings }))
    }

    /// Writes the settings. From then on the identity exists.
    pub(crate) fn save(&self) -> Result<(), Error> {
        write_private(&settings_file(&self.directory), self.settings.text().as_bytes())
    }

    /// Stores the keys that follow from a founding secret.
    pub(crate) fn store_founding(&self, secret: &FoundingSecret) -> Result<(), Error> {
        let authority = secret.authority()?;
        write_private(&self.founding_file(), hex::encode(secret.invitation_secret().expose()).as_bytes())?;
        write_private(&self.seal_key_file(), &secret.seal_key())?;
        self.store_authority(&authority, &authority.roots(false))
    }

    /// Stores the keys that the cluster has sent.
    pub(crate) fn store_enrollment(&self, response: &v1::EnrollResponse) -> Result<(), Error> {
        let authority = ClusterAuthority::parse(response.authority.as_bytes())?;
        self.store_seal_keys(&response.seal_keys)?;
        self.store_authority(&authority, &response.ca_certificates)
    }

    /// Stores the first two of these sealing keys, the newest first.
    pub(crate) fn store_seal_keys(&self, keys: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        // The older one first, because its only copy may be in the file of the newer one.
        let mut files = keys.iter().zip([self.seal_key_file(), self.old_seal_key_file()]).rev();
        files.try_for_each(|(key, file)| write_private(&file, key.as_ref()))
    }

    /// Takes the rights of other users away from the files that this user owns. Kubernetes gives the group all
    /// rights on a volume, and an image has no shell to undo that.
    pub(crate) fn repair_modes(&self) {
        for entry in fs::read_dir(self.directory.path()).into_iter().flatten().flatten() {
            let Ok(file) = entry.metadata() else { continue };
            let is_own = file.is_file() && file.uid() == rustix::process::geteuid().as_raw();
            // A key that everybody could read must be replaced, which the refusal to start says.
            let (group, others) = (file.mode() & 0o070, file.mode() & 0o007);
            let is_open_to_group = group != 0 && others == 0;
            if is_own
                && is_open_to_group
                && fs::set_permissions(entry.path(), PermissionsExt::from_mode(0o600)).is_ok()
            {
                tracing::warn!(file = %entry.path().display(), "its group could read this file, and can no longer");
            }
        }
    }

    /// Stores a CA and the roots to trust.
    pub(crate) fn store_authority(&self, authority: &ClusterAuthority, roots: &str) -> Result<(), Error> {
        // The roots first: a start after a crash signs with the stored CA, and must trust it.
        write_private(&self.directory.ca_file(), roots.as_bytes())?;
        write_private(&self.authority_file(), authority.expose().as_bytes())
    }

    pub(crate) fn authority(&self) -> Result<ClusterAuthority, Error> {
        let file = self.authority_file();
        let found = match self.directory.read(&file, |text| ClusterAuthority::parse(text.as_bytes()).ok()) {
            // All servers have the same file, so this one needn't join again.
            Err(Error::Malformed(_)) => {
                let text =
                    format!("{} is damaged; put it back, or copy it from another server", file.display());
                return Err(Error::Malformed(text));
            }
            found => found?,
        };
        found.ok_or_else(|| Error::File { path: file, source: std::io::ErrorKind::NotFound.into() })
    }

    /// Writes the roots to trust again, unless they are those of this CA. With damaged ones the server would
    /// never reach the cluster, from which it learns whether a rotation lasts.
    fn repair_roots(&self, authority: &ClusterAuthority) -> Result<(), Error> {
        let file = self.directory.ca_file();
        let is_whole =
            |roots: Vec<u8>| [false, true].iter().any(|it| authority.roots(*it).as_bytes() == roots);
        if spine_file::read(&file, SMALL_FILE_BYTES_MAX).is_ok_and(is_whole) {
            return Ok(());
        }
        tracing::warn!(file = %file.display(), "the file lacks the cluster's CA, and is written again");
        write_private(&file, authority.roots(false).as_bytes())
    }

    /// Secret of the founding invitation. `None` once this server is recorded in its cluster.
    fn founding_invitation(&self) -> Result<Option<InvitationSecret>, Error> {
        let parse = |text: &str| InvitationSecret::from_bytes(&hex::decode(text).ok()?);
        self.directory.read(&self.founding_file(), parse)
    }

    pub(crate) fn forget_founding_invitation(&self) -> Result<(), Error> {
        let path = self.founding_file();
        match fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(Error::File { path, source }),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Files with the sealing keys, the newest first. The cluster may have sent an older key after the
    /// configuration was read.
    fn seal_keys(&self, configured: &[PathBuf]) -> Vec<PathBuf> {
        let old =
            Some(self.old_seal_key_file()).filter(|old| configured == [self.seal_key_file()] && old.exists());
        configured.iter().cloned().chain(old).collect()
    }

    fn founding_file(&self) -> PathBuf {
        self.directory.path().join("founding-invitation")
    }

    fn authority_file(&self) -> PathBuf {
        self.directory.path().join("authority.json")
    }

    pub(crate) fn seal_key_file(&self) -> PathBuf {
        self.directory.path().join("seal.key")
    }

    fn old_seal_key_file(&self) -> PathBuf {
        self.directory.path().join("old-seal.key")
    }
}

/// Refuses to found a cluster with identities in the mode `open`. Its ports face the network, and the option may
/// be left over from a trial on loopback. A restored cluster keeps the mode of its backup.
pub(crate) fn check_founding_mode(mode: Mode, data_dir: &Path) -> Result<(), Error> {
    if mode != Mode::Open || has_backup(data_dir) {
        return Ok(());
    }
    Err(Error::Refused(
        "--governance: a cluster with identities is never founded in the mode open; remove that setting from the \
         flags, the variables and the configuration file. `spine governance mode open` opens a running cluster"
            .to_owned(),
    ))
}

/// True if a data directory without a cluster holds a restored backup.
pub(crate) fn has_backup(data_dir: &Path) -> bool {
    data_dir.join("checkpoint").exists()
}

fn settings_file(directory: &IdentityDirectory) -> PathBuf {
    directory.path().join("settings.toml")
}

/// Converts a claim whose signature holds. `None` if it has no role, or no hash of a token.
fn newcomer(
    claim: &v1::IdentityClaim,
    datacenter: Arc<str>,
    now: WallTime,
    rng: &dyn Rng,
) -> Option<Newcomer> {
    Some(Newcomer {
        role: core_role(Role::of(claim.role())?),
        name: claim.name.as_str().into(),
        key: KeyHash(key_hash(&claim.public_key)),
        accessor: uuid::Builder::from_random_bytes(rng.wide_bits().to_le_bytes())
            .into_uuid()
            .to_string()
            .into(),
        token: SecretHash(claim.token_hash[..].try_into().ok()?),
        authority_key: Some(claim.authority_key.clone()).filter(|key| !key.is_empty()),
        datacenter,
        now,
    })
}

fn core_role(role: Role) -> IdentityRole {
    match role {
        Role::Server => IdentityRole::Server,
        Role::Host => IdentityRole::Host,
        Role::Operator => IdentityRole::Operator,
        Role::Cluster => IdentityRole::Cluster,
    }
}

fn date_time(wall: WallTime) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(wall.0) * 1_000_000)
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
