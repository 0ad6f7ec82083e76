//! Settings that `spine init` and `spine join` store, and the options that follow from them.

use std::{net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};
use spine_identity::checksum;
use spine_replica::tls::TlsMode;

use super::ServerIdentity;
use crate::config::{HostPort, Listen, Malformed, Options, OrOff, defaults};

/// Lifetime of certificates. A server that can't write its new one is noticed two weeks before it matters.
const LIFETIME: Duration = Duration::from_hours(30 * 24);

/// First line of `settings.toml`.
const HEAD: &str =
    "# Written by `spine init` or `spine join`. Flags, variables and --config take precedence.";
/// Beginning of its second line. Most damage leaves valid TOML, with other addresses or default values.
const CHECKSUM: &str = "# Remove this line if you edit the file. Checksum of the rest: ";

/// Content of `settings.toml`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Settings {
    /// Host under which other machines reach this server.
    pub(crate) advertise: String,
    /// True if that is an address which the network translates to one of this machine.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) translated: bool,
    /// Further names in its certificate.
    pub(crate) certificate_names: Vec<String>,
    pub(crate) certificate_seconds: Option<u64>,
    /// Addresses of the servers with which a founder looks for its cluster.
    pub(crate) servers: Vec<String>,
    /// Number of founders.
    pub(crate) expect: usize,
    /// Public key of the root authority, in hexadecimal.
    pub(crate) root: Option<String>,
    /// Public recovery key of a cluster that this server founds, in hexadecimal.
    pub(crate) recovery: Option<String>,
    /// ID of the invitation by which this server has joined.
    pub(crate) invitation: Option<String>,
    pub(crate) options: StoredOptions,
}

/// Options of the server that are stored, as their flags take them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct StoredOptions {
    pub(crate) name: Option<String>,
    pub(crate) datacenter: Option<String>,
    pub(crate) governance: Option<String>,
    /// True if the stored mode is the default one, `all` with public discovery.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keep_discovery: bool,
    pub(crate) join: Vec<String>,
    log_engine: Option<String>,
    http_addr: Option<String>,
    https_addr: Option<String>,
    grpc_addr: Option<String>,
    peer_addr: Option<String>,
    etcd_addr: Option<String>,
    dns_addr: Option<String>,
    metrics_addr: Option<String>,
}

impl StoredOptions {
    /// Stores what it can of the given options, and returns the others.
    pub(crate) fn take(&mut self, given: Options) -> Options {
        let mut given = given.with_address_lists();
        self.keep_discovery &= given.governance.is_none();
        let texts = [
            (&mut self.name, given.name.take()),
            (&mut self.datacenter, given.datacenter.take()),
            (&mut self.governance, given.governance.take()),
            (&mut self.log_engine, given.log_engine.take().map(|engine| engine.to_string())),
        ];
        for (stored, given) in texts {
            *stored = given.or(stored.take());
        }
        let addresses = [
            (&mut self.http_addr, given.http_addrs.take()),
            (&mut self.https_addr, given.https_addrs.take()),
            (&mut self.grpc_addr, given.grpc_addrs.take()),
            (&mut self.peer_addr, given.peer_addr.take().map(|one| vec![one])),
            (&mut self.etcd_addr, given.etcd_addrs.take()),
            (&mut self.dns_addr, given.dns_addrs.take()),
            (&mut self.metrics_addr, given.metrics_addr.take()),
        ];
        let text = |one: Listen| one.on().map_or_else(|| "off".to_owned(), |address| address.to_string());
        for (stored, given) in addresses {
            if let Some(given) = given {
                *stored = Some(given.into_iter().map(text).collect::<Vec<_>>().join(","));
            }
        }
        given
    }

    /// Replaces a host in the addresses to listen on.
    pub(crate) fn replace_host(&mut self, old: &str, new: &str) {
        let Self { http_addr, https_addr, grpc_addr, peer_addr, etcd_addr, dns_addr, metrics_addr, .. } =
            self;
        let moved = |text: &str| match text.parse::<HostPort>() {
            Ok(address) if address.host == old => HostPort::new(new, address.port).to_string(),
            Ok(_) | Err(_) => text.to_owned(),
        };
        let lists = [http_addr, https_addr, grpc_addr, peer_addr, etcd_addr, dns_addr, metrics_addr];
        for list in lists.into_iter().flatten() {
            *list = list.split(',').map(moved).collect::<Vec<_>>().join(",");
        }
    }
}

impl Settings {
    /// Reads the text of the file. `None` if it is damaged.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if let Some((_, rest)) = text.split_once(CHECKSUM) {
            rest.split_once('\n').filter(|(stored, rest)| *stored == checksum(rest))?;
        }
        // A file that was cut before its checksum has no settings at all.
        toml::from_str(text).ok().filter(|settings: &Self| !settings.advertise.is_empty())
    }

    /// Text of the file.
    pub(super) fn text(&self) -> String {
        let text = toml::to_string(self).expect("texts and numbers have a TOML form");
        format!("{HEAD}\n{CHECKSUM}{}\n{text}", checksum(&text))
    }

    pub(crate) fn certificate_lifetime(&self) -> Duration {
        self.certificate_seconds.map_or(LIFETIME, Duration::from_secs)
    }

    pub(crate) fn root_key(&self) -> Option<[u8; 32]> {
        hex::decode(self.root.as_ref()?).ok()?.try_into().ok()
    }

    /// Hosts to listen on: for plain HTTP, and for the ports with TLS.
    fn bind_hosts(&self) -> (&str, &str) {
        match self.advertise.parse::<IpAddr>() {
            // So several servers can run on one machine.
            Ok(address) if address.is_loopback() => (&self.advertise, &self.advertise),
            Ok(IpAddr::V6(_)) => (defaults::BIND_HOST, "::"),
            Ok(IpAddr::V4(_)) | Err(_) => (defaults::BIND_HOST, "0.0.0.0"),
        }
    }
}

impl ServerIdentity {
    /// Completes the given options, whose addresses are in their lists, with those of this identity.
    ///
    /// # Errors
    /// A stored address or engine is malformed.
    pub(crate) fn complete(&self, given: Options) -> Result<Options, Malformed> {
        let stored = &self.settings.options;
        let (plain, secure) = self.settings.bind_hosts();
        let list = |stored: &Option<String>| -> Result<Option<Vec<Listen>>, _> {
            stored.as_deref().map(|text| text.split(',').map(str::parse).collect()).transpose()
        };
        let on = |host: &str, port| Some(vec![OrOff::On(HostPort::new(host, port))]);
        let join: Vec<HostPort> =
            stored.join.iter().map(|address| address.parse()).collect::<Result<_, _>>()?;
        // A list of founders has this server's address already.
        let peer_addr =
            given.initial_cluster.is_none().then(|| OrOff::On(HostPort::new(secure, defaults::PEER_PORT)));
        let engine = |text: &str| text.parse().map_err(|_| Malformed::new(text, "a log engine"));
        let has_seal_key = given.ca_seal_key.is_some();
        let options = given.or(Options {
            name: stored.name.clone(),
            datacenter: stored.datacenter.clone(),
            governance: stored.governance.clone(),
            log_engine: stored.log_engine.as_deref().map(engine).transpose()?,
            join: Some(join).filter(|join| !join.is_empty()),
            http_addrs: list(&stored.http_addr)?,
            https_addrs: list(&stored.https_addr)?.or(on(secure, defaults::HTTPS_PORT)),
            grpc_addrs: list(&stored.grpc_addr)?.or(on(secure, defaults::GRPC_PORT)),
            peer_addr: stored.peer_addr.as_deref().map(str::parse).transpose()?.or(peer_addr),
            etcd_addrs: list(&stored.etcd_addr)?,
            dns_addrs: list(&stored.dns_addr)?,
            metrics_addr: list(&stored.metrics_addr)?,
            tls_cert: Some(self.directory.certificate_file()),
            tls_key: Some(self.directory.key_file()),
            peer_tls: Some(OrOff::On(TlsMode::Require)),
            peer_tls_cert: Some(self.directory.certificate_file()),
            peer_tls_key: Some(self.directory.key_file()),
            peer_tls_ca: Some(self.directory.ca_file()),
            seal_key: (!has_seal_key).then(|| self.seal_key_file()),
            ..Options::default()
        });
        // The plain port is a default only where something else than a certificate guards it.
        let http = on(plain, defaults::HTTP_PORT).filter(|_| !options.relies_on_certificates());
        let has_grpc = options.grpc_addrs.as_deref() != Some(&[OrOff::Off]);
        let grpc_tls = has_grpc.then_some(OrOff::On(TlsMode::Require));
        Ok(options.or(Options { http_addrs: http, grpc_tls, ..Options::default() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_and_no_flipped_bit_yields_other_settings() {
        let options = StoredOptions { governance: Some("all".into()), ..StoredOptions::default() };
        let settings = Settings { advertise: "10.0.0.1".into(), options, ..Settings::default() };
        let text = settings.text();
        assert_eq!(Settings::parse(&text).as_ref(), Some(&settings));
        for at in 0..text.len() {
            assert_eq!(Settings::parse(&text[..at]), None);
            for bit in 0..7 {
                let mut bytes = text.clone().into_bytes();
                bytes[at] ^= 1 << bit;
                assert!(Settings::parse(&String::from_utf8(bytes).unwrap()).is_none_or(|it| it == settings));
            }
        }
        let edited: Vec<_> = text.lines().filter(|line| !line.starts_with(CHECKSUM)).collect();
        let edited = Settings::parse(&edited.join("\n").replace("10.0.0.1", "10.0.0.2"));
        assert_eq!(edited.unwrap().advertise, "10.0.0.2");
    }
}
