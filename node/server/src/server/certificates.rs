//! Certificates of all ports of a server, which can be replaced from the moment when the ports are bound.

use std::sync::Arc;

use parking_lot::Mutex;
use spine_identity::x509;
use spine_replica::startup::WaitStatus;

use super::{
    TlsError, hide_tls_path,
    listen::{ClientListener, Listeners},
    tls::Acceptor,
};
use crate::{
    config::{Config, PortTls},
    telemetry::metrics::Metrics,
};

/// Certificates in use. Clones share them.
#[derive(Clone)]
pub(crate) struct Certificates {
    https: Option<Acceptor>,
    grpc: Option<Acceptor>,
    etcd: Option<Acceptor>,
    /// Has the TLS with the peers, once the node has read it.
    wait_status: WaitStatus,
    metrics: Arc<Metrics>,
    /// Newest configuration, which names the files.
    config: Arc<Mutex<Config>>,
}

impl Certificates {
    pub(super) fn new(
        config: &Config,
        listeners: &Listeners,
        wait_status: &WaitStatus,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let [https, grpc, etcd] = [&listeners.https, &listeners.grpc, &listeners.etcd]
            .map(|listener| listener.as_ref().and_then(ClientListener::acceptor));
        let config = Arc::new(Mutex::new(config.clone()));
        Self { https, grpc, etcd, wait_status: wait_status.clone(), metrics: metrics.clone(), config }
    }

    /// Reads the files that a new configuration names.
    pub(super) fn reload(&self, config: &Config) -> Result<(), TlsError> {
        config.clone_into(&mut self.config.lock());
        self.read_again()
    }

    /// Reads the files again. A port whose new certificate is unusable keeps its old one.
    pub(crate) fn read_again(&self) -> Result<(), TlsError> {
        let config = self.config.lock();
        let peers = self.wait_status.peer_tls().zip(config.peer_tls.as_ref());
        let peers = peers.map_or(Ok(()), |(tls, settings)| tls.reload(settings));
        let reload = |acceptor: &Option<Acceptor>, tls: Option<&PortTls>| {
            let both = acceptor.as_ref().zip(tls);
            both.map_or(Ok(()), |(acceptor, tls)| acceptor.reload(tls))
        };
        let https = reload(&self.https, config.https.as_ref().map(|https| &https.tls));
        let grpc = reload(&self.grpc, config.grpc_tls.as_ref().map(|grpc| &grpc.tls));
        let etcd = reload(&self.etcd, config.etcd.tls.as_ref().map(|etcd| &etcd.tls));
        self.report();
        https.and(grpc).and(etcd).and(peers).map_err(|mut error| {
            hide_tls_path(&mut error);
            error
        })
    }

    /// Shows in the metrics when the certificates in use expire.
    pub(super) fn report(&self) {
        let [https, grpc, etcd] =
            [&self.https, &self.grpc, &self.etcd].map(|tls| tls.as_ref().and_then(Acceptor::expiry));
        let peer = self.wait_status.peer_tls().and_then(|tls| x509::expiry(&tls.chain()));
        for (port, expiry) in [("https", https), ("grpc", grpc), ("etcd", etcd), ("peer", peer)] {
            if let Some(expiry) = expiry {
                self.metrics.certificate_expires(port, expiry.unix_timestamp());
            }
        }
    }
}
