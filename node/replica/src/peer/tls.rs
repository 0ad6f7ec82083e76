//! TLS between the servers of a cluster.
//!
//! Both sides of a connection show a certificate. A CA of the peers must have signed it, and it must carry
//! the name of the servers, `server.DATACENTER.spine`. So a client is refused although the same CA has signed
//! its certificate.
//!
//! | mode | accepts | connects with |
//! |---|---|---|
//! | off | plain text | plain text |
//! | [`Prefer`](TlsMode::Prefer) | both | TLS where the peer has announced it and it works, otherwise plain text |
//! | [`Require`](TlsMode::Require) | TLS | TLS |
//!
//! A running cluster goes from one mode to the next by restarts of one server after the other. A server
//! announces TLS in its introduction. The peer then tries it on the lane [`Lane::Hello`], where a failure
//! delays nothing urgent. The other lanes follow once it has worked. `Require` is in force once TLS works
//! with each member in both directions, and acts like `Prefer` until then. The server records that, so that a
//! later start doesn't wait for it again.

mod certificates;
mod record;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::PathBuf,
};

use parking_lot::{Mutex, RwLock};
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use self::certificates::{Certificates, describe_failure};
pub(crate) use self::record::RequiredRecord;
use super::Lane;
use crate::{
    preface::Prefaced,
    tls::{TlsError, TlsMode},
    world::net::Stream,
};

/// Settings of TLS between servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTlsSettings {
    /// Mode of the port and of the connections to peers.
    pub mode: TlsMode,
    /// File with this server's certificate, followed by its chain towards a root.
    pub certificate: PathBuf,
    /// File with its private key. Only its owner may read it.
    pub key: PathBuf,
    /// File with the CAs that sign the certificates of servers.
    pub ca: PathBuf,
    /// File with the lists of the certificates that they have revoked.
    pub crl: Option<PathBuf>,
    /// DNS name that the certificates of all servers carry.
    pub name: String,
}

/// TLS of one server with its peers.
pub struct PeerTls {
    certificates: RwLock<Certificates>,
    /// Mode that was asked for.
    mode: TlsMode,
    /// Set while plain text is refused.
    required: watch::Sender<bool>,
    /// Servers that have announced TLS, by the address at which they were asked. There are no more of them
    /// than addresses in the configuration and of members.
    announced: Mutex<BTreeMap<String, TlsAttempt>>,
    /// Members whose last introduction arrived over TLS.
    arrived: Mutex<BTreeSet<u64>>,
}

/// Result of the last TLS connection to a server that has announced TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
enum TlsAttempt {
    Untried,
    Works,
    /// It failed for this reason.
    Failed(String),
}

/// Connection that a peer has opened.
pub(super) enum AcceptedPeer {
    /// A server with a valid certificate.
    Tls(Box<dyn Stream>),
    /// Anybody.
    Plain(Box<dyn Stream>),
}

impl PeerTls {
    /// Reads the certificates. Plain text is refused from the beginning in the mode [`TlsMode::Require`]; see
    /// [`allow_plain`](Self::allow_plain).
    ///
    /// # Errors
    /// A file is unusable, or the other servers would refuse the certificate.
    pub fn new(settings: &PeerTlsSettings) -> Result<Self, TlsError> {
        Ok(Self {
            certificates: RwLock::new(Certificates::read(settings)?),
            mode: settings.mode,
            required: watch::Sender::new(settings.mode == TlsMode::Require),
            announced: Mutex::default(),
            arrived: Mutex::default(),
        })
    }

    /// Reads the certificates again, for new connections. The mode stays.
    ///
    /// # Errors
    /// The new certificates are unusable, and the old ones stay.
    pub fn reload(&self, settings: &PeerTlsSettings) -> Result<(), TlsError> {
        *self.certificates.write() = Certificates::read(settings)?;
        Ok(())
    }

    /// Certificate that this server shows on new connections, followed by its chain towards a root.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.certificates.read().chain.to_vec()
    }

    /// Mode that was asked for.
    pub fn mode(&self) -> TlsMode {
        self.mode
    }

    /// Returns true if plain text is refused.
    pub fn is_required(&self) -> bool {
        *self.required.borrow()
    }

    /// Accepts plain text until each member speaks TLS.
    pub(crate) fn allow_plain(&self) {
        self.required.send_replace(false);
    }

    /// Refuses plain text from now on. Open connections without TLS end.
    pub(crate) fn require(&self) {
        self.required.send_replace(true);
    }

    /// Waits until plain text is refused.
    pub(super) async fn until_required(&self) {
        let mut required = self.required.subscribe();
        // The sender lives as long as `self`.
        let _ = required.wait_for(|required| *required).await;
    }

    /// Performs the TLS handshake of an accepted connection, if the other side begins one.
    pub(super) async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<AcceptedPeer> {
        let stream: Prefaced = Prefaced::begun(stream).await?;
        if !stream.begins_tls() {
            return Ok(AcceptedPeer::Plain(Box::new(stream)));
        }
        let certificates = self.certificates.read().clone();
        let stream = certificates.acceptor.accept(Box::new(stream) as Box<dyn Stream>).await?;
        certificates.check_is_server(&stream).map_err(io::Error::other)?;
        Ok(AcceptedPeer::Tls(Box::new(stream)))
    }

    /// Returns true if a new connection on `lane` to the server at `address` begins with TLS.
    pub(super) fn connects_with_tls(&self, lane: Lane, address: &str) -> bool {
        self.is_required()
            || match self.announced.lock().get(address) {
                Some(TlsAttempt::Works) => true,
                Some(TlsAttempt::Untried | TlsAttempt::Failed(_)) => lane == Lane::Hello,
                None => false,
            }
    }

    /// Performs the TLS handshake of a new connection to the server at `address`.
    ///
    /// # Errors
    /// The error says what to do. Unless TLS is [required](Self::is_required), plain text may work there.
    pub(super) async fn connect(
        &self,
        stream: Box<dyn Stream>,
        address: &str,
    ) -> io::Result<Box<dyn Stream>> {
        let certificates = self.certificates.read().clone();
        let connected = async {
            let stream = spine_net::handshake(stream, certificates.name, certificates.client).await?;
            // In TLS 1.3 the handshake ends here before the server has checked this side's certificate. An
            // HTTP/2 server speaks first, so a first byte shows that it has accepted it.
            Prefaced::begun(Box::new(stream)).await
        };
        match connected.await {
            Ok(stream) => {
                self.record_attempt(address, TlsAttempt::Works);
                Ok(Box::new(stream))
            }
            Err(error) => {
                let reason = describe_failure(&error);
                self.record_attempt(address, TlsAttempt::Failed(reason.clone()));
                Err(io::Error::new(error.kind(), reason))
            }
        }
    }

    /// Records the result of a connection to a server that has announced TLS.
    fn record_attempt(&self, address: &str, attempt: TlsAttempt) {
        let mut announced = self.announced.lock();
        let Some(last) = announced.get_mut(address).filter(|last| **last != attempt) else {
            return;
        };
        match &attempt {
            TlsAttempt::Failed(reason) if !self.is_required() => {
                tracing::warn!(address, "no TLS with the server there, so plain text is used: {reason}");
            }
            TlsAttempt::Untried | TlsAttempt::Works | TlsAttempt::Failed(_) => {}
        }
        *last = attempt;
    }

    /// Records whether the server at `address` announces TLS. Returns true if the next connection on
    /// [`Lane::Hello`] has to try it.
    pub(super) fn record_announcement(&self, address: &str, announces: bool) -> bool {
        let mut announced = self.announced.lock();
        if announces {
            let attempt = announced.entry(address.to_owned()).or_insert(TlsAttempt::Untried);
            *attempt != TlsAttempt::Works
        } else {
            announced.remove(address);
            false
        }
    }

    /// Forgets a server that is no longer at `address`.
    pub(super) fn forget(&self, address: &str) {
        self.announced.lock().remove(address);
    }

    /// Records whether the introduction of a member arrived over TLS.
    pub(crate) fn record_introduction(&self, node: u64, over_tls: bool) {
        let mut arrived = self.arrived.lock();
        if over_tls {
            arrived.insert(node);
        } else {
            arrived.remove(&node);
        }
    }

    /// Reason why plain text is still needed for a member, by its node id and address; `None` if TLS works in
    /// both directions.
    pub(crate) fn plain_reason(&self, node: u64, address: &str) -> Option<String> {
        match self.announced.lock().get(address) {
            None => Some("it has not announced TLS; start it with --peer-tls prefer".to_owned()),
            Some(TlsAttempt::Untried) => Some("TLS is about to be tried".to_owned()),
            Some(TlsAttempt::Failed(reason)) => Some(reason.clone()),
            Some(TlsAttempt::Works) => {
                let arrived = self.arrived.lock().contains(&node);
                (!arrived).then(|| "it still connects to this server without TLS".to_owned())
            }
        }
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls")
            .field("mode", &self.mode)
            .field("required", &self.is_required())
            .finish_non_exhaustive()
    }
}
