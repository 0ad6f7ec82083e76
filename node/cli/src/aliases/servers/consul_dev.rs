//! Consul's `agent -dev`, converted to `spine dev`.
//!
//! A flag is accepted if an option does the same, or if `spine dev` already does what it asks. Other words are
//! passed on, so that Spine's own options work, and the rest is refused.

use std::{
    ffi::{OsStr, OsString},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use spine_server::config::defaults::{DNS_PORT, GRPC_PORT, HTTP_PORT};

use super::{Flag, ServerLine};

/// Ports that `-client` applies to. `NAME` has the flag `-NAME-port` and the option `--NAME-addr`.
const PORTS: [(&str, u16); 3] = [("http", HTTP_PORT), ("grpc", GRPC_PORT), ("dns", DNS_PORT)];

/// Flags with a value that are read here.
const WITH_VALUE: &str = "advertise alt-domain bind bootstrap-expect client data-dir datacenter dns-port domain \
    grpc-port http-port https-port log-level node node-meta recursor serf-lan-bind serf-lan-port serf-wan-bind \
    serf-wan-port server-port";

const NO_SETTINGS: &str = "Spine doesn't read Consul's settings, and would run without their access control \
    and TLS; give options instead (`spine dev --help`)";

/// Converts a command line that begins with the program's name and `agent`.
pub(super) fn convert(words: &[OsString], local_config: Option<&OsStr>) -> Result<ServerLine, String> {
    if local_config.is_some_and(|config| !matches!(config.to_string_lossy().trim(), "" | "{}")) {
        return Err(format!("CONSUL_LOCAL_CONFIG: {NO_SETTINGS}"));
    }
    let given = Given::read(&words[2..])?;
    if given.last("bootstrap-expect").is_some_and(|servers| !matches!(servers, "0" | "1")) {
        return Err("-bootstrap-expect: a development server is alone; `spine init` creates a cluster".into());
    }
    if given.port("https")?.is_some_and(|port| port != Port::Off) {
        return Err("-https-port: use --https-addr HOST:PORT with --tls-cert and --tls-key".into());
    }
    let options = [given.addresses()?, given.renamed()?].concat();
    let no_data = "-data-dir has no effect: as with Consul's -dev, the data ends with the server; \
                   `spine dev --data-dir` keeps it";
    let start = [words[0].clone(), "dev".into()].into_iter();
    Ok(ServerLine {
        warnings: given.last("data-dir").map(|_| no_data).into_iter().collect(),
        words: start.chain(options.into_iter().map(OsString::from)).chain(given.rest).collect(),
        is_consul_dev: true,
    })
}

/// Flags of the command line.
#[derive(Default)]
struct Given<'a> {
    /// Names and values of those in [`WITH_VALUE`].
    values: Vec<(&'a str, &'a str)>,
    logs_json: bool,
    /// Words that aren't converted.
    rest: Vec<OsString>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Off,
    At(u16),
}

impl<'a> Given<'a> {
    fn read(words: &'a [OsString]) -> Result<Self, String> {
        let mut given = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let Some(flag) = Flag::of(word) else {
                given.rest.push(word.clone());
                continue;
            };
            match (flag.name, flag.switch()) {
                (name, _) if WITH_VALUE.split(' ').any(|known| known == name) => {
                    // The next word may be a port's -1, but no flag.
                    let is_value = |word: &&str| !word.starts_with('-') || word.parse::<i64>().is_ok();
                    let value = flag.value.or_else(|| words.next()?.to_str().filter(is_value));
                    given.values.push((name, value.ok_or_else(|| format!("-{name} needs a value"))?));
                }
                // `spine dev` has an option of this name, which would skip the settings in the files.
                ("config-dir", _) => {
                    return Err(format!(
                        "-config-dir: {NO_SETTINGS}; `spine dev --config-dir` reads services and checks"
                    ));
                }
                ("log-json", Some(is_on)) => given.logs_json = is_on,
                // `spine dev` is like this anyway.
                ("dev" | "server" | "ui" | "bootstrap" | "disable-keyring-file", Some(true))
                | ("enable-script-checks" | "enable-local-script-checks", Some(false)) => {}
                _ => given.rest.push(word.clone()),
            }
        }
        Ok(given)
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &'a str> {
        self.values.iter().filter(move |(given, _)| *given == name).map(|(_, value)| *value)
    }

    /// Value of a flag that has only one. As in Consul, the last counts.
    fn last(&self, name: &str) -> Option<&'a str> {
        self.all(name).last()
    }

    fn port(&self, name: &str) -> Result<Option<Port>, String> {
        let Some(text) = self.last(&format!("{name}-port")) else { return Ok(None) };
        match text.parse::<i64>() {
            Ok(..=0) => Ok(Some(Port::Off)),
            _ => match text.parse() {
                Ok(port) => Ok(Some(Port::At(port))),
                Err(_) => Err(format!("-{name}-port: give a number up to 65535, or -1 to close the port")),
            },
        }
    }

    /// Options for the addresses of the ports. The flags for gossip and for other servers need none, because
    /// a development server has no such port.
    fn addresses(&self) -> Result<Vec<String>, String> {
        let hosts = match self.last("client").map(str::trim) {
            Some("") => return Err("-client needs a value".into()),
            Some(list) => list.split_whitespace().map(|host| ip("client", host)).collect::<Result<_, _>>()?,
            None => vec![IpAddr::from(Ipv4Addr::LOCALHOST)],
        };
        let advertised = self.advertised(&hosts)?;
        let mut options = Vec::new();
        for (name, default) in PORTS {
            let given = self.port(name)?;
            let Port::At(port) = given.unwrap_or(Port::At(default)) else {
                options.push(format!("--{name}-addr=off"));
                continue;
            };
            // Without a flag, a variable, a file or an option of Spine may give the address.
            let option = format!("{name}-addr");
            let is_own = self.rest.iter().filter_map(|word| Flag::of(word)).any(|flag| flag.name == option);
            if given.is_none() && (is_own || self.last("client").is_none()) {
                continue;
            }
            let at = |host: &IpAddr| SocketAddr::new(*host, port).to_string();
            options.push(format!("--{option}={}", hosts.iter().map(at).collect::<Vec<_>>().join(",")));
            options.extend(advertised.map(|host| format!("--advertise-{option}={}", at(&host))));
        }
        Ok(options)
    }

    /// Address that `-advertise` or `-bind` gives the node. In Spine, that is an address for clients.
    fn advertised(&self, hosts: &[IpAddr]) -> Result<Option<IpAddr>, String> {
        let given = ["advertise", "bind"].into_iter().find_map(|name| Some((name, self.last(name)?)));
        let Some((name, text)) = given else { return Ok(None) };
        match ip(name, text)? {
            host if host.is_unspecified() => Ok(None),
            host if hosts.contains(&host) || hosts.iter().any(IpAddr::is_unspecified) => Ok(Some(host)),
            host if host.is_loopback() => Ok(None),
            host => Err(format!("-{name}: a server's address is one for its clients; add -client {host}")),
        }
    }

    /// Options that differ only in their names, or in the form of their values.
    fn renamed(&self) -> Result<Vec<String>, String> {
        let level = self.last("log-level").map(|level| match level.to_lowercase().as_str() {
            "err" => "error".to_owned(),
            "warning" => "warn".to_owned(),
            level => level.to_owned(),
        });
        let domains = match (self.last("domain"), self.last("alt-domain")) {
            (domain, Some(other)) => Some(format!("{},{other}", domain.unwrap_or("consul"))),
            (domain, None) => domain.map(str::to_owned),
        };
        let mut options = vec![
            ("name", self.last("node").map(str::to_owned)),
            ("datacenter", self.last("datacenter").map(str::to_lowercase)),
            ("log-level", level),
            ("log-format", self.logs_json.then(|| "json".to_owned())),
            ("dns-domain", domains),
        ];
        options.extend(self.all("recursor").map(|server| ("dns-recursors", Some(server.to_owned()))));
        for pair in self.all("node-meta") {
            let (key, value) = pair.split_once(':').unwrap_or((pair, ""));
            // The option would split the pair at these signs.
            if pair.contains(',') || key.contains('=') {
                return Err("-node-meta: give KEY:VALUE, without a comma".into());
            }
            options.push(("node-meta", Some(format!("{key}={value}"))));
        }
        Ok(options.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?))).collect())
    }
}

fn ip(flag: &str, text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| format!("-{flag}: give an IP address; names, templates and sockets aren't read"))
}
