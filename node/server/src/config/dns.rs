//! Options of DNS.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    str::FromStr,
    time::Duration,
};

use serde::Deserialize;
use spine_dns::{Domain, ServiceTtls};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_replica::owner_only;

use super::{
    ConfigError, Endpoint, Malformed, Mode, Options, Secret, Span, advertised, defaults, endpoint, invalid,
    shown_path,
};

/// Port of DNS servers.
const RECURSOR_PORT: u16 = 53;
/// Longest time for which a client may keep an answer: a day. A longer one is a mistake.
const TTL_MAX: Duration = Duration::from_hours(24);

/// DNS as configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsConfig {
    /// Address for datagrams and connections. `None`: DNS is answered only through host agents.
    pub endpoint: Option<Endpoint>,
    /// True if nobody has asked for this address. If it is in use, the server starts without DNS.
    pub is_optional: bool,
    /// Domains whose names are answered.
    pub domains: Vec<Domain>,
    /// DNS servers for all other names, in the order in which they are asked.
    pub recursors: Vec<SocketAddr>,
    /// Times for which clients may keep the answers about services.
    pub service_ttls: ServiceTtls,
    /// Time for which clients may keep the answers about nodes.
    pub node_ttl: Duration,
    /// True if instances with warnings are left out, too.
    pub only_passing: bool,
    /// True if clients are told to use TCP if an answer has only some of a service's addresses.
    pub truncate: bool,
    /// Token with which the registry is read.
    pub token: Option<Secret>,
}

impl DnsConfig {
    pub(super) fn resolve(mode: Mode, options: &Options) -> Result<Self, ConfigError> {
        // Several servers may run on one machine, and not every one is to serve DNS.
        let default_port = (mode == Mode::Dev).then_some(defaults::DNS_PORT);
        let endpoint = endpoint("--dns-addr", options.dns_addrs.as_deref(), default_port)?;
        let endpoint = advertised(endpoint, "--advertise-dns-addr", options.advertise_dns_addr.as_ref())?;
        let domains = match &options.dns_domain {
            None => defaults::DNS_DOMAINS.map(str::to_owned).into(),
            Some(given) => given.clone(),
        };
        let domains = domains.iter().map(|domain| domain.parse::<Domain>());
        let domains = domains.collect::<Result<Vec<_>, _>>();
        let domains = domains.map_err(|error| invalid("--dns-domain", error.to_string()))?;
        if domains.is_empty() {
            return Err(invalid("--dns-domain", "needs at least one domain"));
        }
        let recursors = options.dns_recursors.iter().flatten();
        let service_ttls = options.dns_service_ttl.iter().flatten();
        let service_ttls = service_ttls
            .map(|ServiceTtl { service, ttl }| Ok((service.clone(), checked("--dns-service-ttl", *ttl)?)));
        Ok(Self {
            endpoint,
            is_optional: options.dns_addrs.is_none(),
            domains,
            recursors: recursors.map(|Recursor(address)| *address).collect(),
            service_ttls: service_ttls.collect::<Result<_, ConfigError>>()?,
            node_ttl: match options.dns_node_ttl {
                None => Duration::ZERO,
                Some(Span(ttl)) => checked("--dns-node-ttl", ttl)?,
            },
            only_passing: options.dns_only_passing.unwrap_or_default(),
            truncate: options.dns_truncate.unwrap_or_default(),
            token: options.dns_token_file.as_deref().map(read_token).transpose()?,
        })
    }
}

fn checked(option: &'static str, ttl: Duration) -> Result<Duration, ConfigError> {
    if ttl > TTL_MAX {
        return Err(invalid(option, format!("{ttl:?} is too long; the most is 24h")));
    }
    Ok(ttl)
}

/// Reads a token from a file, which nobody else may read.
fn read_token(path: &Path) -> Result<Secret, ConfigError> {
    let wrong = |problem: String| invalid("--dns-token-file", problem);
    let unreadable = |error| wrong(format!("can't read {}: {error}", shown_path(path).display()));
    let checked = owner_only::check(path).map_err(unreadable)?;
    checked.map_err(|error| wrong(error.to_string()))?;
    let text = spine_file::read_text(path, SMALL_FILE_BYTES_MAX).map_err(unreadable)?;
    match text.trim() {
        "" => Err(wrong(format!("{} is empty", path.display()))),
        token => Ok(token.parse().expect("a secret has any form")),
    }
}

/// Address of a DNS server for other names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Recursor(pub SocketAddr);

impl FromStr for Recursor {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let text = text.trim();
        let alone = || text.parse::<IpAddr>().map(|address| (address, RECURSOR_PORT).into());
        let address = text.parse().or_else(|_| alone());
        address.map(Self).map_err(|_| Malformed::new(text, "an IP address such as 10.0.0.2 or 10.0.0.2:53"))
    }
}

/// Time for which clients may keep the answers about some services.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ServiceTtl {
    /// Name of a service, or its beginning and `*`.
    pub service: String,
    /// The time.
    pub ttl: Duration,
}

impl FromStr for ServiceTtl {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let (service, ttl) = text.trim().rsplit_once('=').unwrap_or(("*", text.trim()));
        let malformed = |_| Malformed::new(text, "a duration such as 5s, or NAME=5s");
        let Span(ttl) = ttl.parse().map_err(malformed)?;
        Ok(Self { service: service.to_owned(), ttl })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, OrOff};

    fn dns(mode: Mode, options: Options) -> Result<DnsConfig, String> {
        let options =
            Options { governance: Some("open".to_owned()), data_dir: Some("data".into()), ..options };
        let config = Config::resolve(mode, options, None);
        config.map(|config| config.dns).map_err(|error| error.to_string())
    }

    #[test]
    fn only_a_development_server_has_dns_without_an_option() {
        let shown =
            |mode, options| dns(mode, options).unwrap().endpoint.map(|endpoint| endpoint.bind.to_string());
        assert_eq!(shown(Mode::Dev, Options::default()).as_deref(), Some("127.0.0.1:8600"));
        assert_eq!(shown(Mode::Serve, Options::default()), None);
        let asked = Options { dns_addr: Some("10.0.0.1:53".parse().unwrap()), ..Options::default() };
        assert!(!dns(Mode::Dev, asked.clone()).unwrap().is_optional, "it must not be missing then");
        assert_eq!(shown(Mode::Serve, asked).as_deref(), Some("10.0.0.1:53"));
    }

    #[test]
    fn options_of_dns_are_read_and_checked() {
        let good = Options {
            dns_domain: Some(vec!["sd.example.com.".to_owned()]),
            dns_recursors: Some(
                ["10.0.0.2", "10.0.0.3:5353", "fd00::2"].map(|text| text.parse().unwrap()).into(),
            ),
            dns_service_ttl: Some(["1s", "web-*=5s"].map(|text| text.parse().unwrap()).into()),
            ..Options::default()
        };
        let config = dns(Mode::Dev, good.clone()).unwrap();
        let recursors: Vec<_> = config.recursors.iter().map(ToString::to_string).collect();
        assert_eq!(recursors, ["10.0.0.2:53", "10.0.0.3:5353", "[fd00::2]:53"]);
        assert_eq!(config.service_ttls.to_string(), "*=1s,web-*=5s");
        assert_eq!(config.domains[0].to_string(), "sd.example.com");

        let off = Options { dns_addr: Some(OrOff::Off), ..good };
        assert_eq!(dns(Mode::Dev, off).unwrap().domains, config.domains, "host agents ask without the port");
        let long = Options { dns_node_ttl: Some("2d".parse().unwrap()), ..Options::default() };
        assert!(dns(Mode::Dev, long).unwrap_err().contains("--dns-node-ttl"));
        for wrong in ["dns.example.com", "10.0.0.2:x"] {
            assert!(wrong.parse::<Recursor>().is_err(), "{wrong}");
        }
        assert!("web=soon".parse::<ServiceTtl>().is_err());
    }

    #[test]
    fn only_its_owner_may_read_the_token() {
        use std::{fs, os::unix::fs::PermissionsExt};
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "secret\n").unwrap();
        let options = || Options { dns_token_file: Some(file.path().into()), ..Options::default() };
        let token = dns(Mode::Dev, options()).unwrap().token.unwrap();
        assert_eq!(token.expose(), "secret");
        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644)).unwrap();
        assert!(dns(Mode::Dev, options()).unwrap_err().contains("--dns-token-file"));
    }
}
