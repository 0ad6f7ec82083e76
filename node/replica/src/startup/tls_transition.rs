//! End of the time in which a server that requires TLS still accepts plain text.
//!
//! Servers announce TLS when they introduce themselves, and use it with each peer where it has worked. Plain text is
//! refused once TLS works with all members, and that is recorded (decision 0017). Invariant: only a server's
//! certificate opens the port for peers then.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::hello::HelloService;
use crate::{
    peer::{PeerTls, PeerTlsSettings, tls::RequiredRecord},
    tls::{TlsError, TlsMode},
    world::RaftHome,
};

/// Interval between two checks.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// TLS of this server with the members of its cluster.
#[derive(Clone, Debug)]
pub struct MemberTls {
    pub(super) hello: HelloService,
    pub(super) tls: Arc<PeerTls>,
}

impl MemberTls {
    /// Returns true if plain text is refused.
    pub fn is_required(&self) -> bool {
        self.tls.is_required()
    }

    /// Certificate that this server shows, followed by its chain towards a root.
    pub fn chain(&self) -> Vec<rustls::pki_types::CertificateDer<'static>> {
        self.tls.chain()
    }

    /// Reads the certificates again, for new connections. The mode stays.
    ///
    /// # Errors
    /// The new certificates are unusable, and the old ones stay.
    pub fn reload(&self, settings: &PeerTlsSettings) -> Result<(), TlsError> {
        self.tls.reload(settings)
    }

    /// Members with which TLS doesn't work yet in both directions, each with the reason.
    pub fn plain_peers(&self) -> Vec<String> {
        let Some(roster) = self.hello.roster() else {
            return Vec::new();
        };
        let reasons = roster.others(self.hello.node()).filter_map(|(node, member)| {
            let address = self.hello.addresses(node, member).swap_remove(0);
            let reason = self.tls.plain_reason(node, &address)?;
            Some(format!("{} at {address}: {reason}", member.peer.name))
        });
        reasons.collect()
    }
}

/// Waits until each member speaks TLS, and refuses plain text from then on.
pub(crate) struct TlsTransition {
    pub(crate) members: MemberTls,
    pub(crate) record: RequiredRecord,
    pub(crate) home: RaftHome,
}

impl TlsTransition {
    /// Returns true if there is something to wait for.
    pub(crate) fn is_due(&self) -> bool {
        self.members.tls.mode() == TlsMode::Require && !self.members.is_required()
    }

    pub(crate) async fn run(self) {
        let mut reported = Vec::new();
        loop {
            let reasons = self.members.plain_peers();
            if reasons.is_empty() {
                break;
            }
            if reasons != reported {
                tracing::warn!(
                    "--peer-tls require isn't in force yet, and traffic between servers isn't protected: {}",
                    reasons.join("; ")
                );
                reported = reasons;
            }
            sleep(CHECK_EVERY).await;
        }
        let record = self.record;
        match self.home.blocking(move || record.write()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) | Err(error) => {
                tracing::warn!(%error, "can't record that TLS is required; the next start waits for all members again");
            }
        }
        self.members.tls.require();
        tracing::info!("every member speaks TLS: plain text from other servers is refused from now on");
    }
}
