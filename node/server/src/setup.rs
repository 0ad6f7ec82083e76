//! Sets a server up, as `spine init`, `spine join` and `spine restore` do: it gets an identity in its data directory, from
//! which TLS, governance and a sealing key follow. A step that is repeated keeps what is there.
//!
//! [`Setup::found`] and [`Setup::join`] return a [`Prepared`] server, whose [`config`](Prepared::config) is for
//! [`Server::start`](crate::server::Server::start).

mod founding;
mod joining;
mod moving;
mod options;
mod restoring;
pub mod unit;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use spine_identity::IdentityDirectory;
pub use spine_identity::{FoundingSecret, Invitation};
use spine_replica::{
    World,
    startup::{
        StartError,
        data_directory::{check_unused, has_cluster},
    },
};
use spine_storage::log::LogOptions;

#[doc(hidden)]
pub use self::{
    founding::new_founding_secret,
    moving::Move,
    restoring::{OpenedBackup, Restoring, answering_members},
};
pub use self::{
    founding::prepare,
    options::{Founding, Setup},
};
use crate::{
    Exit,
    backup::{RestoreError, has_data, set_aside},
    config::{self, Config, ConfigError, Endpoint, Mode, Options, ServerIdentity, invalid},
    identity::{Settings, context},
    own_address,
};

/// Shortest lifetime of certificates, in seconds. They are looked at once a second, and renewed at half of it.
const CERTIFICATE_SECONDS_MIN: u64 = 10;
/// Longest one: ten years.
const CERTIFICATE_SECONDS_MAX: u64 = 10 * 366 * 24 * 60 * 60;

/// Error that keeps a server from being set up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// An option is wrong or missing.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file of the identity is unusable, or the cluster doesn't accept this server.
    #[error(transparent)]
    Identity(#[from] spine_identity::Error),
    /// The data directory is unusable.
    #[error(transparent)]
    Data(#[from] StartError),
    /// The data directory can't be restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl SetupError {
    /// Exit status of the process.
    pub fn exit(&self) -> Exit {
        use spine_identity::Error::{Malformed, OtherCluster, Refused};
        match self {
            Self::Config(_) | Self::Identity(Malformed(_)) => Exit::Usage,
            Self::Identity(Refused(_) | OtherCluster(_))
            | Self::Restore(RestoreError::NotEmpty(_) | RestoreError::InUse(_)) => Exit::Refused,
            Self::Data(error) if error.is_refusal() => Exit::Refused,
            Self::Identity(_) | Self::Data(_) | Self::Restore(_) => Exit::Error,
        }
    }
}

/// Server that is set up.
#[derive(Clone, Debug)]
pub struct Prepared {
    flags: Options,
    file: Option<PathBuf>,
    /// Options of a server that stays without an identity.
    fallback: Option<Options>,
    /// Recovery file that has just been written.
    pub recovery_file: Option<PathBuf>,
}

impl Prepared {
    /// Reads the configuration. Call it again for a reload.
    ///
    /// # Errors
    /// As for [`Config::resolve`].
    pub fn config(&self) -> Result<Config, ConfigError> {
        let (flags, file) = (self.flags.clone(), self.file.as_deref());
        match self.fallback.clone() {
            None => Config::resolve(Mode::Serve, flags, file),
            Some(fallback) => Config::resolve_with(flags, file, |options| {
                Config::of(Mode::Serve, options.or(fallback), None)
            }),
        }
    }
}

impl ServerIdentity {
    /// Directory of the identity. It is also a context, with this server's management token.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Setup {
    /// Returns true if the data directory belongs to a cluster, or can't be examined.
    pub fn has_data(&self) -> bool {
        !Draft::open(self.clone(), &World::real()).is_ok_and(|draft| !draft.has_cluster)
    }

    /// Folder with the identity in the data directory, if a server is set up there.
    #[doc(hidden)]
    pub fn identity_directory(&self) -> Option<PathBuf> {
        let data_dir = self.data_dir().ok().filter(|_| self.has_data())?;
        Some(ServerIdentity::read(&data_dir).ok()??.path().to_owned())
    }

    /// Data directory that the options name, or the default one.
    fn data_dir(&self) -> Result<PathBuf, ConfigError> {
        config::combined(self.options.clone(), self.config.as_deref())?
            .data_dir
            .map_or_else(default_data_dir, Ok)
    }
}

/// Default data directory, if `spine init` or `spine join` has set a server up there, and the configuration file
/// names no other.
#[doc(hidden)]
pub fn default_identity(file: Option<&Path>) -> Option<PathBuf> {
    let is_named = config::combined(Options::default(), file).ok()?.data_dir.is_some();
    let is_set_up = |data_dir: &PathBuf| ServerIdentity::read(data_dir).is_ok_and(|found| found.is_some());
    default_data_dir().ok().filter(|data_dir| !is_named && is_set_up(data_dir))
}

/// Identity that is being made or changed. Nothing is written before its configuration is known to be valid.
struct Draft {
    identity: ServerIdentity,
    /// Identity as it was found.
    before: Option<Box<ServerIdentity>>,
    /// True if the data directory had no identity.
    is_new: bool,
    has_cluster: bool,
    /// Flags together with the file.
    given: Options,
    prepared: Prepared,
}

impl Draft {
    /// Reads the data directory, and lets the given options replace the stored ones.
    fn open(setup: Setup, world: &World) -> Result<Self, SetupError> {
        let data_dir = setup.data_dir()?;
        let given = config::combined(setup.options.clone(), setup.config.as_deref())?;
        let engine = given.log_engine.unwrap_or_else(|| config::kept_log_engine(Some(&data_dir), None));
        check_unused(&data_dir)?;
        let has_cluster = has_cluster(world, &data_dir, LogOptions { engine, ..LogOptions::default() })?;
        Self::with(setup, ServerIdentity::read(&data_dir)?, has_cluster)
    }

    /// Begins as if the data directory were empty.
    fn anew(setup: Setup) -> Result<Self, SetupError> {
        check_unused(&setup.data_dir()?)?;
        Self::with(setup, None, false)
    }

    fn with(setup: Setup, found: Option<ServerIdentity>, has_cluster: bool) -> Result<Self, SetupError> {
        let data_dir = setup.data_dir()?;
        let Setup {
            config: file,
            options: mut flags,
            advertise,
            certificate_names,
            certificate_lifetime,
            setup_only,
        } = setup;
        let given = config::combined(flags.clone(), file.as_deref())?;
        let stored_name = found.as_ref().and_then(|found| found.settings.options.name.as_ref());
        if let Some((stored, name)) =
            stored_name.zip(given.name.as_ref()).filter(|(stored, name)| has_cluster && stored != name)
        {
            let problem = format!(
                "{name:?}, but the data directory is that of {stored:?}; give each server its own --data-dir"
            );
            return Err(invalid("--name", problem).into());
        }
        let (is_new, before) = (found.is_none(), found.clone().map(Box::new));
        let mut identity = found.unwrap_or_else(|| ServerIdentity {
            directory: IdentityDirectory::within(&data_dir),
            settings: Settings::default(),
        });
        let settings = &mut identity.settings;
        let others = settings.options.take(Options { data_dir: None, ..flags.clone() });
        if setup_only && others != Options::default() {
            let problem = "it stores only the name, the datacenter, the mode, the log's engine and the addresses to \
                           listen on; write the other options into the configuration file";
            return Err(invalid("--setup-only", problem).into());
        }
        if let Some(host) = advertise {
            let host = checked_host("--advertise", &host)?;
            // The option may stand in the unit of a machine that has moved since.
            if host != settings.advertise {
                settings.translated = host.parse().is_ok_and(own_address::is_missing);
                settings.advertise = host;
            }
        }
        if !certificate_names.is_empty() {
            let names = certificate_names.iter().map(|name| checked_host("--certificate-names", name));
            settings.certificate_names = names.collect::<Result<_, _>>()?;
        }
        settings.certificate_seconds =
            certificate_lifetime.map(|span| span.0.as_secs()).or(settings.certificate_seconds);
        if settings
            .certificate_seconds
            .is_some_and(|seconds| !(CERTIFICATE_SECONDS_MIN..=CERTIFICATE_SECONDS_MAX).contains(&seconds))
        {
            return Err(invalid("--certificate-lifetime", "give between 10s and 10y").into());
        }
        flags.data_dir = Some(data_dir);
        let prepared = Prepared { flags, file, fallback: None, recovery_file: None };
        Ok(Self { identity, before, is_new, has_cluster, given, prepared })
    }

    /// Finds this machine's address, unless it is known. `other` is a server that it must reach.
    fn find_address(&mut self, other: Option<IpAddr>) -> Result<(), ConfigError> {
        if !self.identity.settings.advertise.is_empty() {
            return Ok(());
        }
        let listening = self.given.peer_addr.clone().and_then(config::OrOff::on);
        let peer = self.given.advertise_peer_addr.clone().or(listening).map(Endpoint::at);
        let named = peer.as_ref().and_then(Endpoint::reachable_host).map(str::to_owned);
        let problem = "this machine's address can't be found; give the address or the name under which other \
                       machines reach it, or 127.0.0.1 for a cluster on this machine alone";
        let host = named.or_else(|| Some(own_address::find(other)?.to_string()));
        self.identity.settings.advertise = host.ok_or_else(|| invalid("--advertise", problem))?;
        self.identity.settings.translated =
            self.identity.settings.advertise.parse().is_ok_and(own_address::is_missing);
        Ok(())
    }

    /// Refuses to give a member another address while it answers at its former one.
    async fn check_move(&self) -> Result<(), SetupError> {
        // Boxed, because a configuration is large, and so would be the futures of an embedding program.
        let moved =
            self.before.as_ref().filter(|it| it.settings.advertise != self.identity.settings.advertise);
        if let Some(before) = moved.filter(|_| self.has_cluster) {
            Box::pin(async { Ok::<_, SetupError>(before.check_no_original(&self.config()?).await?) }).await?;
        }
        Ok(())
    }

    fn data_dir(&self) -> &Path {
        self.prepared.flags.data_dir.as_deref().expect("a draft has its data directory")
    }

    /// Moves the data in the directory to a folder within it, and tells `say` where they are.
    fn replace_data(&self, world: &World, say: &dyn Fn(&str)) -> Result<Option<PathBuf>, SetupError> {
        let folder = set_aside(world, self.data_dir())?;
        if let Some(folder) = &folder {
            say(&format!("the former data are in {}; remove that once the server works", folder.display()));
        }
        Ok(folder)
    }

    /// Configuration that the server would have.
    fn config(&self) -> Result<Config, ConfigError> {
        let Prepared { flags, file, .. } = &self.prepared;
        let identity = Some(self.identity.clone());
        Config::resolve_with(flags.clone(), file.as_deref(), |options| {
            Config::of(Mode::Serve, options, identity)
        })
    }

    fn save(mut self) -> Result<Prepared, SetupError> {
        let config = self.config()?;
        // The host name may change, and the cluster knows this one.
        self.identity.settings.options.name = Some(config.name.to_string());
        context::write(&self.identity, &config, None)?;
        self.identity.save()?;
        Ok(self.prepared)
    }
}

/// Checks a DNS name or an IP address, and removes the brackets of an IPv6 address.
fn checked_host(option: &'static str, text: &str) -> Result<String, ConfigError> {
    let host = text.trim().trim_start_matches('[').trim_end_matches(']');
    let is_valid = match host.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => rustls::pki_types::DnsName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok(),
    };
    let problem = || format!("{text:?} is no DNS name or address of one machine; give it without a port");
    is_valid.then(|| host.to_owned()).ok_or_else(|| invalid(option, problem()))
}

pub(crate) fn default_data_dir() -> Result<PathBuf, ConfigError> {
    if rustix::process::geteuid().is_root() {
        return Ok(unit::DATA_DIR.into());
    }
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        state.or_else(|| Some(std::env::home_dir().filter(|home| home.is_absolute())?.join(".local/state")));
    let state =
        state.ok_or_else(|| invalid("--data-dir", "this user has no home directory; name a directory"))?;
    Ok(state.join("spine/server"))
}
