//! Address that a server advertises, after the machine has got another one.

use std::{net::IpAddr, path::Path};

use spine_identity::{Error, describe};

use super::ServerIdentity;
use crate::{
    config::{Config, HostPort},
    own_address,
    setup::default_data_dir,
};

impl ServerIdentity {
    /// Address that the server advertises, if its machine doesn't have it.
    pub fn missing_address(&self) -> Option<IpAddr> {
        let address = self.settings.advertise.parse().ok().filter(|_| !self.settings.translated)?;
        own_address::is_missing(address).then_some(address)
    }

    /// True if `spine move` has stored something else since this identity was read.
    pub fn has_moved(&self) -> bool {
        let now = self.data_dir().and_then(|data_dir| Self::read(data_dir).ok().flatten());
        now.is_some_and(|now| now.place() != self.place())
    }

    /// Says that the advertised address is missing, and how to mend that. `None` if it isn't.
    pub(crate) fn address_problem(&self) -> Option<String> {
        let old = self.missing_address()?;
        let new =
            own_address::find(Some(old)).map_or_else(|| "NEW-ADDRESS".to_owned(), |new| new.to_string());
        let data_dir = self.data_dir().filter(|it| default_data_dir().ok().as_deref() != Some(it));
        let data_dir = data_dir.map_or_default(|it| format!(" --data-dir {}", it.display()));
        Some(format!(
            "this server advertises {old}, which its machine doesn't have; run there: spine move {new}{data_dir} \
             (if all servers have moved, add --others with their new addresses; if the network translates the \
             address: spine move {old} --translated)"
        ))
    }

    /// Refuses if this member answers at the advertised address, although that isn't this machine's.
    pub(crate) async fn check_no_original(&self, config: &Config) -> Result<(), Error> {
        let Some(grpc) = &config.grpc else { return Ok(()) };
        let address = HostPort::new(&self.settings.advertise, grpc.bind.port).to_string();
        match describe(&address, self.authority()?.fingerprint()).await {
            Ok(server) if server.name == config.name.as_str() => Err(Error::Refused(format!(
                "the server {} answers at {address}, so this machine has a copy of its data; stop that one first, or \
                 add this machine as a new server: spine join INVITATION --replace-data --name NAME",
                server.name
            ))),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Settings that `spine move` changes.
    pub(crate) fn place(&self) -> impl PartialEq {
        let settings = &self.settings;
        (settings.advertise.clone(), settings.translated, settings.options.join.clone())
    }

    fn data_dir(&self) -> Option<&Path> {
        self.directory.path().parent()
    }
}
