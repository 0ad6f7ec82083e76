//! Listeners for clients, and the steps that a connection takes before its first request.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use spine_consul::host::MULTIPLEXED;
use spine_identity::x509;
use spine_net::{Accepted, Descriptor, OpenFiles};
use spine_registry::fair::{Client, counted_address};
use spine_replica::{
    World,
    limits::HANDSHAKE_TIME_MAX,
    preface::Prefaced,
    tls::TlsMode,
    world::net::{Listener, Stream},
};
use tokio_rustls::TlsAcceptor;

use super::{
    ServeError, ServerLocations, TlsError,
    bind::{self, PortListener},
    dns::DnsListener,
    handshakes::Handshakes,
    in_process::PipeListener,
    socket::SocketFile,
    tls::Acceptor,
};
use crate::config::{Config, DnsConfig, Endpoint, GrpcTls};

/// All listeners of a server: bound, but not answering yet.
pub(super) struct Listeners {
    /// Consul's HTTP API, the web UI and the metrics.
    pub(super) http: Option<ClientListener>,
    /// The same services over TLS.
    pub(super) https: Option<ClientListener>,
    /// The same services on a Unix socket.
    pub(super) socket: Option<ClientListener>,
    /// Metrics and health alone.
    pub(super) metrics: Option<ClientListener>,
    /// The native gRPC API.
    pub(super) grpc: Option<ClientListener>,
    /// etcd's API.
    pub(super) etcd: Option<ClientListener>,
    /// DNS.
    pub(super) dns: Option<DnsListener>,
    /// Port for the other servers.
    pub(super) peer: Option<Arc<dyn Listener>>,
}

impl Listeners {
    /// Binds every address of the configuration. If one fails, the others are released.
    pub(super) async fn open(world: &World, config: &Config) -> Result<Self, ServeError> {
        // First, because a wrong certificate can be found without any port.
        let cluster_ca = || config.identity.as_ref().map(|identity| identity.directory.ca_file());
        let https_tls = config
            .https
            .as_ref()
            .map(|https| Acceptor::new(&https.tls, &[MULTIPLEXED, "http/1.1"], cluster_ca()));
        let https_tls = https_tls.transpose()?;
        let grpc_tls = PortSecurity::of(config.grpc_tls.as_ref(), &["h2"], cluster_ca())?;
        // Agents don't use this port, and here the name in a certificate is that of a user.
        let etcd_tls = PortSecurity::of(config.etcd.tls.as_ref(), &["h2", "http/1.1"], None)?;
        let http = bind(world, "--http-addr", config.http.as_ref()).await?;
        let https = config.https.as_ref().map(|https| &https.endpoint);
        let https = bind(world, "--https-addr", https).await?;
        let grpc = bind(world, "--grpc-addr", config.grpc.as_ref()).await?;
        let peer = bind(world, "--peer-addr", config.peer.as_ref()).await?;
        let etcd = match bind(world, "--etcd-addr", config.etcd.endpoint.as_ref()).await {
            Err(ServeError::InUse { address, .. }) if config.etcd.is_optional => {
                tracing::warn!(
                    "another process uses {address}, so etcd's API is off; choose another address with --etcd-addr"
                );
                None
            }
            bound => bound?,
        };
        let metrics = bind(world, "--metrics-addr", config.metrics.as_ref()).await?;
        let dns = bind_dns(world, &config.dns).await?;
        let socket = match &config.http_socket {
            Some(path) => Some(SocketFile::bind(path).await?),
            None => None,
        };
        Ok(Self {
            http: http.map(ClientListener::Tcp),
            https: https.zip(https_tls).map(|(listener, acceptor)| {
                let security = PortSecurity { acceptor, plain: None };
                ClientListener::Tls(listener, security)
            }),
            socket: socket.map(ClientListener::Unix),
            grpc: grpc.map(|listener| ClientListener::new(listener, grpc_tls)),
            etcd: etcd.map(|listener| ClientListener::new(listener, etcd_tls)),
            metrics: metrics.map(ClientListener::Tcp),
            dns,
            peer: peer.map(|listener| Arc::new(listener) as _),
        })
    }

    /// Addresses of the listeners, with the data directory of their server.
    pub(super) fn locations(&self, data_dir: PathBuf) -> ServerLocations {
        let [http, https, metrics, grpc, etcd] =
            [&self.http, &self.https, &self.metrics, &self.grpc, &self.etcd]
                .map(|listener| listener.as_ref().map_or_default(ClientListener::addresses));
        let dns = self.dns.as_ref().map_or_default(DnsListener::addresses);
        let mut further = Vec::new();
        let mut first = |option, addresses: Vec<SocketAddr>| {
            further.extend(addresses.iter().skip(1).map(|address| (option, *address)));
            addresses.first().copied()
        };
        ServerLocations {
            http: first("--http-addr", http),
            https: first("--https-addr", https),
            http_socket: self.socket.as_ref().and_then(ClientListener::path).map(Into::into),
            metrics: first("--metrics-addr", metrics),
            grpc: first("--grpc-addr", grpc),
            etcd: first("--etcd-addr", etcd),
            dns: first("--dns-addr", dns),
            further,
            peer: self.peer.as_ref().and_then(|peer| peer.address().ok()),
            data_dir,
        }
    }
}

/// A listener for clients.
pub(super) enum ClientListener {
    /// A TCP port without encryption.
    Tcp(PortListener),
    /// A TCP port with TLS.
    Tls(PortListener, PortSecurity),
    /// A Unix socket.
    Unix(SocketFile),
    /// Pipes from clients in this process.
    InProcess(PipeListener),
}

/// TLS of a port.
#[derive(Clone)]
pub(super) struct PortSecurity {
    acceptor: Acceptor,
    /// Treatment of clients that speak plain text: they are served, or told to use TLS. `None`: their
    /// connection ends.
    plain: Option<TlsMode>,
}

impl PortSecurity {
    fn of(
        tls: Option<&GrpcTls>,
        protocols: &'static [&'static str],
        cluster_ca: Option<PathBuf>,
    ) -> Result<Option<Self>, TlsError> {
        let Some(GrpcTls { mode, tls }) = tls else {
            return Ok(None);
        };
        let acceptor = Acceptor::new(tls, protocols, cluster_ca)?;
        let plain = Some(*mode);
        Ok(Some(Self { acceptor, plain }))
    }
}

impl ClientListener {
    fn new(listener: PortListener, security: Option<PortSecurity>) -> Self {
        match security {
            Some(security) => Self::Tls(listener, security),
            None => Self::Tcp(listener),
        }
    }

    /// Addresses of a TCP port. Other listeners have none.
    fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Tcp(listener) | Self::Tls(listener, _) => listener.addresses(),
            Self::Unix(_) | Self::InProcess(_) => Vec::new(),
        }
    }

    /// TLS acceptor, if the listener uses TLS.
    pub(super) fn acceptor(&self) -> Option<Acceptor> {
        match self {
            Self::Tls(_, security) => Some(security.acceptor.clone()),
            Self::Tcp(_) | Self::Unix(_) | Self::InProcess(_) => None,
        }
    }

    /// Path of a Unix socket. `None` for other listeners.
    pub(super) fn path(&self) -> Option<&Path> {
        match self {
            Self::Tcp(_) | Self::Tls(..) | Self::InProcess(_) => None,
            Self::Unix(socket) => Some(socket.path()),
        }
    }

    /// Accepts the next connection. Nothing has been read from it yet.
    pub(super) async fn accept(&self) -> io::Result<AcceptedConnection> {
        let over_tcp = |Accepted { stream, peer, descriptor }, tls| AcceptedConnection {
            stream,
            peer: ClientAddress::Address(peer),
            descriptor,
            tls,
        };
        Ok(match self {
            Self::Tcp(listener) => over_tcp(listener.accept_socket().await?, None),
            Self::Tls(listener, PortSecurity { acceptor, plain }) => {
                over_tcp(listener.accept_socket().await?, Some((acceptor.current(), *plain)))
            }
            Self::Unix(socket) => {
                let stream = socket.accept().await?;
                let descriptor = Descriptor::of(&stream);
                OpenFiles::of_process().check_socket(descriptor)?;
                let descriptor = Some(descriptor);
                AcceptedConnection {
                    stream: Box::new(stream),
                    peer: ClientAddress::Unix,
                    descriptor,
                    tls: None,
                }
            }
            Self::InProcess(pipes) => {
                let stream = pipes.accept().await;
                AcceptedConnection { stream, peer: ClientAddress::InProcess, descriptor: None, tls: None }
            }
        })
    }
}

/// An accepted connection, before its TLS handshake.
pub(super) struct AcceptedConnection {
    stream: Box<dyn Stream>,
    /// Address of the client.
    pub(super) peer: ClientAddress,
    pub(super) descriptor: Option<Descriptor>,
    tls: Option<(TlsAcceptor, Option<TlsMode>)>,
}

/// Stream of a client's requests.
pub(super) enum ClientStream {
    /// The requests are answered. Without a [`TlsClient`] they come in plain text.
    Accepted(Box<dyn Stream>, Option<TlsClient>),
    /// The same for a host agent that has chosen HTTP/2 on the port for HTTPS.
    Multiplexed(Box<dyn Stream>),
    /// The client speaks plain text, and the port accepts only TLS.
    TlsRequired(Box<dyn Stream>),
}

/// Client that has finished a TLS handshake.
pub(super) struct TlsClient {
    /// Common name in its certificate.
    pub(super) common_name: Option<String>,
}

impl AcceptedConnection {
    /// Stream of the connection's requests, after the TLS handshake if there is one. The handshake waits for
    /// the client, so call this in the connection's own task, where it counts against the limit of
    /// connections.
    pub(super) async fn stream(self, handshakes: &Handshakes) -> io::Result<ClientStream> {
        let Some((acceptor, plain)) = self.tls else {
            return Ok(ClientStream::Accepted(self.stream, None));
        };
        let client = self.peer.client();
        // Boxed, so that an open connection doesn't keep the memory of its handshake.
        let securing = Box::pin(secure(self.stream, &acceptor, plain, handshakes, &client));
        tokio::time::timeout(HANDSHAKE_TIME_MAX, securing)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long"))?
    }
}

/// Performs the TLS handshake, unless the client speaks plain text and the port understands that.
async fn secure(
    stream: Box<dyn Stream>,
    acceptor: &TlsAcceptor,
    plain: Option<TlsMode>,
    handshakes: &Handshakes,
    client: &Client,
) -> io::Result<ClientStream> {
    let stream: Box<dyn Stream> = match plain {
        None => stream,
        Some(mode) => {
            let begun = Prefaced::begun(stream).await?;
            let begins_tls = begun.begins_tls();
            let stream = Box::new(begun);
            match mode {
                _ if begins_tls => stream,
                TlsMode::Prefer => return Ok(ClientStream::Accepted(stream, None)),
                TlsMode::Require => return Ok(ClientStream::TlsRequired(stream)),
            }
        }
    };
    let stream = handshakes.accept(client, acceptor, stream).await?;
    if stream.get_ref().1.alpn_protocol() == Some(MULTIPLEXED.as_bytes()) {
        return Ok(ClientStream::Multiplexed(Box::new(stream)));
    }
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let common_name = chain.first().and_then(x509::common_name);
    Ok(ClientStream::Accepted(Box::new(stream), Some(TlsClient { common_name })))
}

/// Address of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAddress {
    /// A client that connected over TCP.
    Address(SocketAddr),
    /// A process on this machine that connected to the Unix socket.
    Unix,
    /// The program that carries this server.
    InProcess,
}

impl ClientAddress {
    /// Name of a client on the Unix socket, which has no address.
    pub(super) const UNIX: &str = "unix";

    /// Client under which the connection counts, which has no credential.
    pub(super) fn client(self) -> Client {
        self.ip().map_or(Client::Local, |address| Client::Address(counted_address(address)))
    }

    /// IP address of a client that connected over TCP.
    pub(super) fn ip(self) -> Option<IpAddr> {
        match self {
            Self::Address(address) => Some(address.ip()),
            Self::Unix | Self::InProcess => None,
        }
    }
}

impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Unix => f.write_str(Self::UNIX),
            Self::InProcess => f.write_str("in-process"),
        }
    }
}

async fn bind(
    world: &World,
    option: &'static str,
    endpoint: Option<&Endpoint>,
) -> Result<Option<PortListener>, ServeError> {
    let Some(endpoint) = endpoint else { return Ok(None) };
    let listeners = bind::each(option, endpoint, |address| world.net.listen(address)).await?;
    Ok(Some(PortListener::new(listeners)))
}

async fn bind_dns(world: &World, config: &DnsConfig) -> Result<Option<DnsListener>, ServeError> {
    let Some(endpoint) = &config.endpoint else { return Ok(None) };
    match DnsListener::bind(world, endpoint).await {
        Err(ServeError::InUse { address, .. }) if config.is_optional => {
            tracing::warn!(
                "another process uses {address}, so there is no DNS; choose another address with --dns-addr"
            );
            Ok(None)
        }
        bound => bound.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{HostPort, Mode, Options, OrOff};

    #[tokio::test]
    async fn a_server_goes_without_dns_if_only_the_default_address_is_in_use() {
        let world = World::real();
        let taken = world.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let port = taken.address().unwrap().port();
        let options =
            Options { dns_addr: Some(OrOff::On(HostPort::new("127.0.0.1", port))), ..Options::default() };
        let mut config = Config::resolve(Mode::Dev, options, None).unwrap().dns;
        let error = bind_dns(&world, &config).await.err().unwrap();
        assert!(matches!(error, ServeError::InUse { option: "--dns-addr", .. }), "{error}");
        config.is_optional = true;
        assert!(bind_dns(&world, &config).await.unwrap().is_none());
        drop(taken);
        assert!(bind_dns(&world, &config).await.unwrap().is_some());
    }
}
