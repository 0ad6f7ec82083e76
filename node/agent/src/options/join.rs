//! Options that lead to the cluster: addresses of servers, an invitation, or the identity from an earlier
//! start. No error repeats an invitation.

use std::{env, path::Path};

use spine_identity::{Enrolled, IdentityDirectory, Invitation, Role};
use spine_server::config::Secret;

use super::{InvalidOption, invalid};
use crate::servers::ServerAddress;

/// Ways to the cluster that an agent has.
pub(super) struct Join {
    /// Addresses in `--join`.
    addresses: Vec<ServerAddress>,
    /// True if one of them begins with `http://`.
    asks_for_plain_text: bool,
    pub(super) invitation: Option<Invitation>,
    pub(super) enrolled: Option<Enrolled>,
}

impl Join {
    /// Reads `--join`, `--invitation-file`, the variables with an invitation, and the identity.
    pub(super) fn read(
        words: &[Secret],
        file: Option<&Path>,
        data_dir: &Path,
    ) -> Result<Self, InvalidOption> {
        let enrolled = IdentityDirectory::within(data_dir).enrolled();
        let enrolled = enrolled.map_err(|error| invalid("--data-dir", error.to_string()))?;
        if enrolled.as_ref().is_some_and(|enrolled| enrolled.role != Role::Host) {
            return Err(invalid(
                "--data-dir",
                "it holds the identity of an operator; name another directory",
            ));
        }
        let words: Vec<_> = words.iter().map(Secret::expose).collect();
        // An address has no `@`, so a line that has lost its beginning is recognized, too.
        if words.iter().any(|word| Invitation::is_meant_by(word) || word.contains('@')) {
            // The addresses in an invitation are separated by commas, at which it was split.
            let invitation = of_host("--join", words.join(",").parse())?;
            return Ok(Self {
                addresses: Vec::new(),
                asks_for_plain_text: false,
                invitation: Some(invitation),
                enrolled,
            });
        }
        let addresses = words.iter().map(|word| word.parse().map_err(|text| invalid("--join", text)));
        let invitation = match file {
            // The file may be gone once it has served.
            Some(file) if enrolled.is_some() && !file.exists() => None,
            Some(file) => Some(of_host("--invitation-file", Invitation::read(file))?),
            None => from_environment()?,
        };
        let asks_for_plain_text = words.iter().any(|word| word.trim().starts_with("http://"));
        Ok(Self {
            addresses: addresses.collect::<Result<_, _>>()?,
            asks_for_plain_text,
            invitation,
            enrolled,
        })
    }

    /// Addresses of servers. None if the identity has them. An agent with a credential gets no address to which that would
    /// cross the network in plain text, unless `http://` asks for it.
    pub(super) fn servers(
        &self,
        retry_join: &[String],
        has_credential: bool,
    ) -> Result<Vec<ServerAddress>, InvalidOption> {
        // An identity brings TLS.
        if self.invitation.is_some() || self.enrolled.is_some() {
            return Ok(self.addresses.clone());
        }
        let (servers, asks_for_plain_text) = if self.addresses.is_empty() {
            let servers =
                retry_join.iter().map(|host| host.parse().map_err(|text| invalid("retry_join", text)));
            (servers.collect::<Result<_, _>>()?, retry_join.iter().any(|host| host.starts_with("http://")))
        } else {
            (self.addresses.clone(), self.asks_for_plain_text)
        };
        if servers.is_empty() {
            let problem = "name at least one server, here or in retry_join of --config-dir, or give the line \
                           that `spine invite host` prints";
            return Err(invalid("--join", problem));
        }
        match servers.iter().find(|server| !server.tls && !server.at.is_loopback()) {
            Some(server) if has_credential && !asks_for_plain_text => Err(invalid(
                "--join",
                format!(
                    "tokens would go to {server} in plain text; give an invitation or an address with https://, or \
                     http://{server} if the network is protected"
                ),
            )),
            _ => Ok(servers),
        }
    }
}

fn from_environment() -> Result<Option<Invitation>, InvalidOption> {
    let variable = |name| Some((name, env::var(name).ok().filter(|text| !text.trim().is_empty())?));
    // Addresses in SPINE_JOIN are those of a server on this machine.
    let shared = || variable("SPINE_JOIN").filter(|(_, text)| Invitation::is_meant_by(text));
    variable("SPINE_INVITATION").or_else(shared).map(|(name, text)| of_host(name, text.parse())).transpose()
}

fn of_host(
    option: &'static str,
    read: Result<Invitation, spine_identity::Error>,
) -> Result<Invitation, InvalidOption> {
    let invitation = read.and_then(|invitation| invitation.expect_role(Role::Host));
    invitation.map_err(|error| invalid(option, error.to_string()))
}
