//! Names, ports and directories of the servers of a development cluster.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use spine_server::config::{
    Config, ConfigError, Endpoint, Founder, HostPort, Listen, Mode, Options, OrOff, defaults, is_pipe,
};

use crate::program::server::ServerArgs;

/// Difference between a port of one server and the same port of the next.
const PORT_STEP: u16 = 10;

/// Cluster that a command line describes.
pub(super) struct Layout {
    servers: u16,
    given: ServerArgs,
    /// Configuration of a single server with the same options. It has the first server's addresses.
    single: Config,
}

impl Layout {
    /// Validates the options, so that a mistake is reported once and before any process starts.
    pub(super) fn new(servers: u16, given: ServerArgs) -> Result<Self, ConfigError> {
        if given.config.as_deref().is_some_and(is_pipe) {
            let problem = "a pipe can't be used with --servers, because each server reads it; give a file";
            return Err(ConfigError::Invalid { option: "--config", problem: problem.to_owned() });
        }
        let single = Config::resolve(Mode::Dev, given.options.clone(), given.config.as_deref())?;
        let layout = Self { servers, given, single };
        layout.refuse_options_of_one_server()?;
        layout.options(servers, Path::new(""))?;
        Ok(layout)
    }

    pub(super) fn numbers(&self) -> RangeInclusive<u16> {
        1..=self.servers
    }

    /// Directory that the user has given for all servers. `None`: the data is temporary.
    pub(super) fn kept_directory(&self) -> Option<&PathBuf> {
        self.single.data_dir.as_ref()
    }

    /// Configuration of a server, whose data is below `directory`.
    pub(super) fn config(&self, number: u16, directory: &Path) -> Result<Config, ConfigError> {
        let options = self.options(number, directory)?;
        let mut config = Config::resolve(Mode::Dev, options, self.given.config.as_deref())?;
        // Each server would register the same services on its own node.
        config.definitions_dir.take_if(|_| number > 1);
        Ok(config)
    }

    /// Every address is given, because a server would start without a default port for DNS or etcd that is in use.
    fn options(&self, number: u16, directory: &Path) -> Result<Options, ConfigError> {
        let Config { http, https, grpc, etcd, dns, metrics, .. } = &self.single;
        let port = |option, endpoint: Option<&Endpoint>| addresses(option, endpoint, number).map(Some);
        let founders =
            self.numbers().map(|number| Ok(Founder { name: name(number), peer: self.peer(number)? }));
        let mut options = self.given.options.clone();
        options.name = Some(name(number));
        options.data_dir = Some(directory.join(name(number)));
        options.initial_cluster = Some(founders.collect::<Result<_, ConfigError>>()?);
        options.peer_addr = Some(OrOff::On(self.peer(number)?));
        options.http_addrs = port("--http-addr", http.as_ref())?;
        options.https_addrs = port("--https-addr", https.as_ref().map(|https| &https.endpoint))?;
        options.grpc_addrs = port("--grpc-addr", grpc.as_ref())?;
        options.etcd_addrs = port("--etcd-addr", etcd.endpoint.as_ref())?;
        options.dns_addrs = port("--dns-addr", dns.endpoint.as_ref())?;
        options.metrics_addr = port("--metrics-addr", metrics.as_ref())?;
        Ok(options)
    }

    fn peer(&self, number: u16) -> Result<HostPort, ConfigError> {
        let default = HostPort::new(defaults::BIND_HOST, defaults::PEER_PORT);
        shifted("--peer-addr", self.single.peer.as_ref().map_or(&default, |peer| &peer.bind), number)
    }

    fn refuse_options_of_one_server(&self) -> Result<(), ConfigError> {
        let Config { http, grpc, etcd, dns, peer, founders, join, http_socket, .. } = &self.single;
        let is_advertised = |endpoint: &Option<Endpoint>| endpoint.iter().any(|it| it.advertise.is_some());
        let options = [
            ("--name", self.given.options.name.is_some()),
            ("--initial-cluster", !founders.is_empty()),
            ("--join", !join.is_empty()),
            ("--http-socket", http_socket.is_some()),
            ("--advertise-http-addr", is_advertised(http)),
            ("--advertise-grpc-addr", is_advertised(grpc)),
            ("--advertise-etcd-addr", is_advertised(&etcd.endpoint)),
            ("--advertise-dns-addr", is_advertised(&dns.endpoint)),
            ("--advertise-peer-addr", is_advertised(peer)),
        ];
        let problem = "this describes one server, so it can't be used with --servers; leave it out";
        let given = options.into_iter().find(|(_, is_given)| *is_given);
        given.map_or(Ok(()), |(option, _)| Err(ConfigError::Invalid { option, problem: problem.to_owned() }))
    }
}

pub(super) fn name(number: u16) -> String {
    format!("n{number}")
}

pub(super) fn log(directory: &Path, number: u16) -> PathBuf {
    directory.join(format!("{}.log", name(number)))
}

/// Addresses of a server's port, from those of the first server.
fn addresses(
    option: &'static str,
    first: Option<&Endpoint>,
    number: u16,
) -> Result<Vec<Listen>, ConfigError> {
    let Some(Endpoint { bind, further, .. }) = first else { return Ok(vec![OrOff::Off]) };
    [bind].into_iter().chain(further).map(|address| shifted(option, address, number).map(OrOff::On)).collect()
}

fn shifted(option: &'static str, first: &HostPort, number: u16) -> Result<HostPort, ConfigError> {
    // With port 0, a server would come back at another address.
    let port = first.port.checked_add(PORT_STEP * (number - 1)).filter(|_| first.port != 0);
    let problem = || {
        format!("with --servers, each further server adds {PORT_STEP} to this port; give one from 1 to 65000")
    };
    port.map(|port| HostPort::new(&first.host, port))
        .ok_or_else(|| ConfigError::Invalid { option, problem: problem() })
}
