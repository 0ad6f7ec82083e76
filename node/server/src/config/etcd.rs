//! Options of etcd's API.

use std::{io, path::Path, time::Duration};

use spine_etcd::{Settings, TokenSettings};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_replica::owner_only;

use super::{
    ConfigError, Endpoint, GrpcTls, Mode, Options, Span, advertised, at_home, defaults, endpoint, invalid,
    shown_path,
};

/// etcd's API as configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConfig {
    /// Address for gRPC and HTTP. `None`: the API is off.
    pub endpoint: Option<Endpoint>,
    /// True if nobody has asked for this address. If it is in use, the server starts without the API.
    pub is_optional: bool,
    /// TLS on that address. `None`: plain text only.
    pub tls: Option<GrpcTls>,
    /// Behaviour of the API.
    pub settings: Settings,
}

impl EtcdConfig {
    pub(super) fn resolve(mode: Mode, options: &Options, tls: Option<GrpcTls>) -> Result<Self, ConfigError> {
        let default_port = (mode == Mode::Dev).then_some(defaults::ETCD_PORT);
        let endpoint = endpoint("--etcd-addr", options.etcd_addrs.as_deref(), default_port)?;
        let endpoint = advertised(endpoint, "--advertise-etcd-addr", options.advertise_etcd_addr.as_ref())?;
        let settings = settings(options)?;
        if endpoint.is_none() && (tls.is_some() || settings != Settings::default()) {
            return Err(invalid(
                "--etcd-addr",
                "there are options for etcd's API, but it is off; give an address",
            ));
        }
        Ok(Self { endpoint, is_optional: options.etcd_addrs.is_none(), tls, settings })
    }
}

fn settings(options: &Options) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    if let Some(version) = &options.etcd_version {
        settings.version = version.parse().map_err(|problem: &str| invalid("--etcd-version", problem))?;
    }
    if let Some(Span(interval)) = options.etcd_progress_interval {
        if !(Duration::from_millis(100)..=Duration::from_hours(24)).contains(&interval) {
            return Err(invalid("--etcd-progress-interval", "it must be from 100ms to 24h"));
        }
        settings.progress_interval = interval;
    }
    if let Some(kind) = &options.etcd_auth_token {
        // The parser's own text would show the path.
        let mut unreadable = None;
        let tokens = TokenSettings::parse(kind, |path| {
            let path = at_home(Path::new(path));
            read_key(&path).inspect_err(|error| {
                unreadable = Some(format!("can't use {}: {error}", shown_path(&path).display()));
            })
        });
        settings.tokens =
            tokens.map_err(|problem| invalid("--etcd-auth-token", unreadable.unwrap_or(problem)))?;
    }
    Ok(settings)
}

fn read_key(path: &Path) -> io::Result<Vec<u8>> {
    owner_only::check(path)?.map_err(io::Error::other)?;
    spine_file::read(path, SMALL_FILE_BYTES_MAX)
}
