//! Options of TLS: certificates of the ports for clients, and TLS between servers.

use std::{path::PathBuf, str::FromStr};

use serde::Deserialize;
use spine_core::access::Mode;
use spine_replica::{
    peer::PeerTlsSettings,
    tls::{TlsMode, server_name},
};

use super::{Config, ConfigError, Endpoint, Listen, Malformed, Options, OrOff, endpoint, invalid};

/// An address to listen on with TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Https {
    /// The address.
    pub endpoint: Endpoint,
    /// Certificates.
    pub tls: PortTls,
}

/// TLS on the port of the native API, or on that of etcd's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcTls {
    /// Use of TLS.
    pub mode: TlsMode,
    /// Certificates.
    pub tls: PortTls,
}

/// Certificates of a port for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortTls {
    /// File with the certificate and its chain.
    pub certificate: PathBuf,
    /// File with its private key.
    pub key: PathBuf,
    /// Certificates that clients show. `None`: the port asks for none.
    pub clients: Option<ClientCertificates>,
    /// Lowest version that a client may use.
    pub min_version: TlsVersion,
}

/// Version of TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl TlsVersion {
    /// Number of the version, as the option has it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tls12 => "1.2",
            Self::Tls13 => "1.3",
        }
    }
}

impl FromStr for TlsVersion {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        // etcd's option has the prefix.
        match text.strip_prefix("TLS").unwrap_or(text) {
            "1.2" => Ok(Self::Tls12),
            "1.3" => Ok(Self::Tls13),
            _ => Err(Malformed::new(text, "1.2 or 1.3")),
        }
    }
}

/// Certificates of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificates {
    /// File with the CAs that sign them.
    pub ca: PathBuf,
    /// File with the lists of revoked ones.
    pub crl: Option<PathBuf>,
    /// Requirement on clients without a certificate.
    pub auth: ClientAuth,
}

/// Requirement on clients without a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientAuth {
    /// They are accepted
    #[default]
    Optional,
    /// They are refused
    Require,
}

impl Config {
    /// Options of the ports that other machines can reach in plain text. Empty: whoever sees the network can
    /// neither read nor change the traffic of this server, once [`TlsMode::Require`] is in force between the
    /// servers.
    pub fn plain_ports(&self) -> Vec<&'static str> {
        let is_required = |mode: Option<TlsMode>| mode == Some(TlsMode::Require);
        let ports = [
            ("--http-addr", &self.http, false),
            ("--grpc-addr", &self.grpc, is_required(self.grpc_tls.as_ref().map(|grpc| grpc.mode))),
            ("--etcd-addr", &self.etcd.endpoint, is_required(self.etcd.tls.as_ref().map(|etcd| etcd.mode))),
            ("--peer-addr", &self.peer, is_required(self.peer_tls.as_ref().map(|peer| peer.mode))),
        ];
        let plain = ports.into_iter().filter(|(_, endpoint, is_protected)| {
            let is_reachable = endpoint.as_ref().is_some_and(|endpoint| !endpoint.is_loopback());
            is_reachable && !is_protected
        });
        plain.map(|(option, ..)| option).collect()
    }
}

impl Options {
    /// True if the certificates of clients are the only credential that this server can rely on.
    pub(crate) fn relies_on_certificates(&self) -> bool {
        let is_open = self.governance.as_deref().is_none_or(|mode| mode == Mode::Open.as_str())
            || self.governance_dry_run == Some(true);
        is_open && self.tls_client_ca.is_some() && self.tls_client_auth != Some(ClientAuth::Optional)
    }
}

/// Fills in the options that follow from the certificates, so that no port ignores them unless an option says so.
pub(super) fn with_defaults(mut options: Options) -> Options {
    let relies_on_certificates = options.relies_on_certificates();
    if relies_on_certificates {
        options.tls_client_auth = Some(ClientAuth::Require);
        // All APIs share the keys, so a plain port on loopback would give them to every user of the machine.
        for (addresses, tls) in [
            (&mut options.http_addrs, None),
            (&mut options.dns_addrs, None),
            (&mut options.grpc_addrs, options.grpc_tls),
            (&mut options.etcd_addrs, options.etcd_tls),
        ] {
            if tls.and_then(OrOff::on).is_none() {
                addresses.get_or_insert(vec![OrOff::Off]);
            }
        }
    }
    let needs_tls = |address: &Listen| matches!(address, OrOff::On(bind) if relies_on_certificates || !bind.is_loopback());
    for (addresses, tls) in
        [(&options.grpc_addrs, &mut options.grpc_tls), (&options.etcd_addrs, &mut options.etcd_tls)]
    {
        if options.tls_cert.is_some() && addresses.iter().flatten().any(needs_tls) {
            tls.get_or_insert(OrOff::On(TlsMode::Require));
        }
    }
    options
}

/// TLS of the ports for clients.
pub(super) struct ClientPorts {
    pub(super) https: Option<Https>,
    pub(super) grpc: Option<GrpcTls>,
    pub(super) etcd: Option<GrpcTls>,
}

pub(super) fn client_ports(options: &Options) -> Result<ClientPorts, ConfigError> {
    let https = endpoint("--https-addr", options.https_addrs.as_deref(), None)?;
    let grpc = options.grpc_tls;
    let is_grpc = matches!(grpc, Some(OrOff::On(_)));
    if is_grpc && options.grpc_addrs.as_deref() == Some(&[OrOff::Off]) {
        return Err(invalid("--grpc-tls", "the gRPC port is off, so there is nothing to encrypt"));
    }
    if options.tls_crl.is_some() && options.tls_client_ca.is_none() {
        return Err(invalid("--tls-crl", "it needs the CAs that sign the lists (--tls-client-ca)"));
    }
    let clients = client_certificates(options)?;
    let tls = match (&options.tls_cert, &options.tls_key) {
        (Some(_), None) => {
            return Err(invalid("--tls-key", "the certificate of --tls-cert needs its key"));
        }
        (None, _) if https.is_some() => {
            return Err(invalid("--tls-cert", "--https-addr needs a certificate and its key (--tls-key)"));
        }
        (None, Some(_)) => {
            return Err(invalid("--tls-cert", "the key of --tls-key needs its certificate"));
        }
        (None, None) if is_grpc => {
            return Err(invalid("--tls-cert", "--grpc-tls needs a certificate and its key (--tls-key)"));
        }
        (None, None) if matches!(options.etcd_tls, Some(OrOff::On(_))) => {
            return Err(invalid("--tls-cert", "--etcd-tls needs a certificate and its key (--tls-key)"));
        }
        (None, None) if clients.is_some() => {
            return Err(invalid("--tls-cert", "--tls-client-ca needs a certificate and its key (--tls-key)"));
        }
        // A certificate that no port uses is probably a mistake. With `off` it is intended.
        (Some(_), Some(_)) if options.https_addrs.is_none() && grpc.or(options.etcd_tls).is_none() => {
            return Err(invalid(
                "--https-addr",
                "--tls-cert gives a certificate, but no address uses it; give an address, or `off`, or --grpc-tls",
            ));
        }
        (None, None) => None,
        (Some(certificate), Some(key)) => Some(PortTls {
            certificate: certificate.clone(),
            key: key.clone(),
            clients,
            min_version: options.tls_min_version.unwrap_or_default(),
        }),
    };
    let https = https.zip(tls.clone()).map(|(endpoint, tls)| Https { endpoint, tls });
    let [grpc, etcd] =
        [grpc, options.etcd_tls].map(|mode| Some(GrpcTls { mode: mode?.on()?, tls: tls.clone()? }));
    Ok(ClientPorts { https, grpc, etcd })
}

fn client_certificates(options: &Options) -> Result<Option<ClientCertificates>, ConfigError> {
    match (&options.tls_client_ca, options.tls_client_auth) {
        (Some(ca), auth) => Ok(Some(ClientCertificates {
            ca: ca.clone(),
            crl: options.tls_crl.clone(),
            auth: auth.unwrap_or_default(),
        })),
        (None, Some(ClientAuth::Require)) => Err(invalid(
            "--tls-client-auth",
            "it needs the CAs that sign the certificates of clients (--tls-client-ca)",
        )),
        (None, Some(ClientAuth::Optional) | None) => Ok(None),
    }
}

/// TLS between servers; `None` if it is off.
pub(super) fn peers(options: &Options, datacenter: &str) -> Result<Option<PeerTlsSettings>, ConfigError> {
    let files = (&options.peer_tls_cert, &options.peer_tls_key, &options.peer_tls_ca);
    match (options.peer_tls, files) {
        (Some(OrOff::On(mode)), (Some(certificate), Some(key), Some(ca))) => Ok(Some(PeerTlsSettings {
            mode,
            certificate: certificate.clone(),
            key: key.clone(),
            ca: ca.clone(),
            crl: options.peer_tls_crl.clone(),
            name: options.peer_tls_name.clone().unwrap_or_else(|| server_name(datacenter)),
        })),
        (Some(OrOff::On(_)), _) => Err(invalid(
            "--peer-tls",
            "it needs a certificate (--peer-tls-cert), its key (--peer-tls-key) and the CAs of the servers (--peer-tls-ca); \
             `spine tls init` makes them for development",
        )),
        (Some(OrOff::Off), _) | (None, (None, None, None)) => Ok(None),
        (None, _) => Err(invalid(
            "--peer-tls",
            "there are certificates for it, but it isn't set; give prefer or require, or `off`",
        )),
    }
}
