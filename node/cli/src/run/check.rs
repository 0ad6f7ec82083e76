//! Health check of the program. The command runs it itself, so it can judge a change at once, and without a server.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use clap::Args;
use spine_client::service::Status;
use spine_core::{CheckKind, GrpcProbe, HttpProbe, Pace, TcpProbe, Ttl};
use spine_net::{Guard, OsNet};
use spine_replica::probe::{NetProber, ProbeOptions, Prober};
use tokio::net::TcpStream;

use crate::duration;

/// Time limit of a probe.
const PROBE_WITHIN: Ttl = Ttl::seconds(5);

/// Options of the check.
#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct CheckOptions {
    /// Check by an HTTP request to this path of the instance, or to a URL [default: a connection to its port]
    #[arg(long, value_name = "PATH|URL", value_parser = path_or_url, group = "check")]
    http: Option<String>,
    /// Check by a TCP connection to this address
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, group = "check")]
    tcp: Option<String>,
    /// Check by gRPC's health service at this address
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, group = "check")]
    grpc: Option<String>,
    /// Interval between two checks while they pass
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub(super) interval: Duration,
    /// Time after which the instance is critical if this command and its watchdog are gone
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(super) ttl: Duration,
    /// Further time after which it is deregistered
    #[arg(long, default_value = "1m", value_parser = duration, value_name = "TIME")]
    pub(super) deregister_after: Duration,
}

/// Runs the check.
pub(super) struct Checker<'a> {
    options: &'a CheckOptions,
    port: u16,
    prober: NetProber,
}

impl CheckOptions {
    pub(super) fn needs_port(&self) -> bool {
        self.http.as_ref().is_some_and(|url| url.starts_with('/'))
    }
}

impl<'a> Checker<'a> {
    pub(super) fn new(options: &'a CheckOptions, port: u16) -> Self {
        Self { options, port, prober: NetProber::new(Arc::new(OsNet), Guard::new(None, [])) }
    }

    /// Probes the program, which callers reach at `host`. Returns its status and the probe's output.
    pub(super) async fn run(&self, host: &str) -> (Status, String) {
        let Some(kind) = self.probe(host) else { return (Status::Passing, "the program runs".to_owned()) };
        let options = ProbeOptions { follow_redirects: true, ..ProbeOptions::default() };
        let result = self.prober.run(&kind, &options).await;
        let status = match result.status {
            spine_core::Status::Passing => Status::Passing,
            spine_core::Status::Warning => Status::Warning,
            spine_core::Status::Critical => Status::Critical,
        };
        // In this order, a program that opens its port between the two attempts isn't blamed.
        if status == Status::Critical && self.accepts("localhost").await && self.refuses(host).await {
            let advice = "make it listen on 0.0.0.0, or use --sidecar";
            return (
                status,
                format!("the program listens only on loopback, so callers can't reach {host}; {advice}"),
            );
        }
        (status, result.output.to_string())
    }

    async fn accepts(&self, host: &str) -> bool {
        self.connect(host).await.is_some_and(|connected| connected.is_ok())
    }

    async fn refuses(&self, host: &str) -> bool {
        let connected = self.connect(host).await;
        connected
            .is_some_and(|it| it.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused))
    }

    async fn connect(&self, host: &str) -> Option<std::io::Result<TcpStream>> {
        tokio::time::timeout(Duration::from_millis(200), TcpStream::connect((host, self.port))).await.ok()
    }

    /// `None` for a program without a port and without a named check.
    fn probe(&self, host: &str) -> Option<CheckKind> {
        let CheckOptions { http, tcp, grpc, .. } = self.options;
        let pace = Pace { interval: PROBE_WITHIN, timeout: PROBE_WITHIN };
        let is_bare_ipv6 = host.contains(':') && !host.starts_with('[');
        let own =
            if is_bare_ipv6 { format!("[{host}]:{}", self.port) } else { format!("{host}:{}", self.port) };
        if let Some(address) = grpc {
            return Some(CheckKind::Grpc(GrpcProbe {
                address: address.as_str().into(),
                service: "".into(),
                tls: false,
                pace,
            }));
        }
        let url = match http {
            Some(path) if path.starts_with('/') => format!("http://{own}{path}"),
            Some(url) if url.contains("://") => url.clone(),
            Some(url) => format!("http://{url}"),
            None => {
                let address = tcp.clone().or((self.port != 0).then_some(own))?;
                return Some(CheckKind::Tcp(TcpProbe { address: address.into(), tls: false, pace }));
            }
        };
        Some(CheckKind::Http(HttpProbe {
            url: url.into(),
            method: "".into(),
            header: BTreeMap::new(),
            body: "".into(),
            tls_skip_verify: false,
            tls_server_name: "".into(),
            disable_redirects: false,
            pace,
        }))
    }
}

fn path_or_url(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with('/') || text.contains(':');
    is_valid.then(|| text.to_owned()).ok_or("write a path such as /health, or a URL")
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    text.contains(':').then(|| text.to_owned()).ok_or("write a host and a port, such as 127.0.0.1:8080")
}
