//! Gives a server another address.

use std::path::PathBuf;

use futures::future::BoxFuture;
use spine_identity::Error;

use super::{SetupError, checked_host, default_data_dir, unit};
use crate::{
    config::{self, Config, HostPort, Mode, Options, ServerIdentity, defaults, invalid},
    own_address,
};

/// Options of `spine move`.
#[derive(Clone, Debug, clap::Args)]
pub struct Move {
    /// New address or DNS name of this machine [default: the machine's address]
    #[arg(value_name = "HOST")]
    host: Option<String>,
    /// New addresses of the other servers, if they have all moved too
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    others: Vec<String>,
    /// Accept an address that this machine doesn't have, because the network translates it
    #[arg(long, requires = "host")]
    translated: bool,
    /// Data directory of the server [default: that of `spine init`]
    #[arg(long, env = "SPINE_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Configuration file of the server [default: /etc/spine/spine.toml, if it exists]
    #[arg(long, env = "SPINE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
}

impl Move {
    /// Stores the new address, and returns lines for the user.
    ///
    /// # Errors
    /// There is no server, the address isn't this machine's, or the server still answers at its old one.
    pub fn run(self) -> BoxFuture<'static, Result<Vec<String>, SetupError>> {
        Box::pin(async move {
            let file = self.config.clone().or_else(unit::config_file);
            let flags = Options { data_dir: self.data_dir.clone(), ..Options::default() };
            let data_dir =
                config::combined(flags, file.as_deref())?.data_dir.map_or_else(default_data_dir, Ok)?;
            let none = || {
                format!(
                    "{} has no server of `spine init` or `spine join`; run this on the server's machine, as its user or as root",
                    data_dir.display()
                )
            };
            let before = ServerIdentity::read(&data_dir)?.ok_or_else(|| invalid("--data-dir", none()))?;
            let flags = Options { data_dir: Some(data_dir.clone()), ..Options::default() };
            let config = Config::resolve(Mode::Serve, flags, file.as_deref())?;
            let (old, new) = (&before.settings.advertise, self.new_host(&before)?);
            let is_running = spine_replica::startup::data_directory::check_unused(&data_dir).is_err();
            // A server that runs here answers at an address that the machine still has.
            let mut addresses = tokio::net::lookup_host((old.as_str(), 0)).await.into_iter().flatten();
            let answers_itself =
                is_running && addresses.any(|address| !own_address::is_missing(address.ip()));
            if *old != new && !answers_itself {
                before.check_no_original(&config).await?;
            }
            if let Some(grpc) = config.grpc.as_ref().filter(|_| *old != new) {
                let address = HostPort::new(&new, grpc.bind.port).to_string();
                let found = spine_identity::describe(&address, before.authority()?.fingerprint()).await;
                if let Some(other) = found.ok().filter(|server| server.name != config.name.as_str()) {
                    return Err(Error::Refused(format!(
                        "the server {} answers at {address}; name another address",
                        other.name
                    ))
                    .into());
                }
            }
            let port = config.peer.as_ref().map_or(defaults::PEER_PORT, |peer| peer.bind.port);
            let mut moved = before.clone();
            moved.settings.options.replace_host(old, &new);
            moved.settings.translated = self.translated;
            if !self.others.is_empty() {
                let address = |text: &String| match text.parse::<HostPort>() {
                    Ok(address) => Ok(address.to_string()),
                    Err(_) => {
                        checked_host("--others", text).map(|host| HostPort::new(&host, port).to_string())
                    }
                };
                moved.settings.options.join = self.others.iter().map(address).collect::<Result<_, _>>()?;
            }
            moved.settings.advertise.clone_from(&new);
            moved.save()?;
            unit::hand_over(&data_dir).map_err(|source| Error::File { path: data_dir, source })?;

            let mut lines = vec![format!("{} advertises {new} from its next start on.", config.name)];
            if is_running && moved.place() != before.place() {
                lines.push("It restarts by itself now.".to_owned());
            }
            if !self.others.is_empty() {
                lines.push(format!(
                "Hosts and operators know only the old addresses. Start each agent once with --join {new}, and let \
                 each operator run: spine context refresh --addr {new}"
            ));
            }
            Ok(lines)
        })
    }

    fn new_host(&self, identity: &ServerIdentity) -> Result<String, SetupError> {
        let Some(host) = &self.host else {
            let found = own_address::find(identity.settings.advertise.parse().ok());
            let problem = "this machine's address can't be found; name it";
            return Ok(found.ok_or_else(|| invalid("HOST", problem))?.to_string());
        };
        let host = checked_host("HOST", host)?;
        if host.parse().is_ok_and(own_address::is_missing) && !self.translated {
            let problem =
                format!("this machine doesn't have {host}; if the network translates it, add --translated");
            return Err(invalid("HOST", problem).into());
        }
        Ok(host)
    }
}
