//! Finds the port for HTTP if `--join` names another port of a server.
//!
//! The search sends no token, and never leads from TLS to plain text.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use http::Method;
use spine_server::config::{HostPort, defaults};
use tokio::time::sleep;

use super::{Server, ServerAddress, ServerRequest, Servers};
use crate::{
    host::Waiting,
    uplink::{Health, ServerId},
};

/// Default port for HTTPS.
const HTTPS_PORT: u16 = 8501;
/// Default ports of a server. Only a server that has one of them is likely to have the others.
const USUAL_PORTS: [u16; 4] = [defaults::PEER_PORT, defaults::HTTP_PORT, HTTPS_PORT, defaults::GRPC_PORT];
/// Id of no server that the uplink knows.
const UNLISTED: ServerId = ServerId(0);
/// Pause between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);

impl Servers {
    /// Searches until a server has answered for the first time.
    pub(crate) async fn search(self: Arc<Self>) {
        let mut waiting = Waiting::default();
        while self.members.borrow().is_empty() {
            match self.status().health {
                Health::Ready | Health::NotReady => return,
                Health::Untried => self.until(|status| status.health != Health::Untried).await,
                Health::Silent => match self.try_ports().await {
                    Ok(found) if self.joined().contains(&found) => return,
                    Ok(found) => {
                        tracing::info!(%found, "--join names another port of this server");
                        *self.found.lock() = Some(found.clone());
                        return self.set_joined(vec![found]);
                    }
                    Err(reasons) => {
                        let what = "no server answers; --join takes an invitation, or the HTTP or HTTPS port of \
                                    a server, which are 8500 and 8501 by default";
                        waiting.because(what, reasons);
                        sleep(SEARCH_INTERVAL).await;
                    }
                },
            }
        }
    }

    /// First address at which a server answers, or the reasons of all.
    async fn try_ports(&self) -> Result<ServerAddress, String> {
        // The given ones come first: a server that has just started answers at all its ports.
        let mut addresses = self.joined();
        addresses.extend(self.joined().iter().flat_map(other_ports));
        addresses.retain(|address| !self.is_own(address));
        let request = &ServerRequest::own(Method::GET, "/readyz", "");
        let ask = async |address: ServerAddress| match Server::new(UNLISTED, address.clone())
            .ask(&self.uplink, request, &self.for_agent)
            .await
        {
            Ok(answer) if answer.status.is_success() => Ok(address),
            Ok(answer) => Err(format!("{address}: {}", answer.status)),
            Err(reason) => Err(reason),
        };
        let mut reasons = Vec::new();
        for outcome in join_all(addresses.into_iter().map(ask)).await {
            match outcome {
                Ok(found) => return Ok(found),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(reasons.join("; "))
    }
}

/// Further addresses at which the server of this address may speak HTTP. Those with TLS come first.
fn other_ports(given: &ServerAddress) -> Vec<ServerAddress> {
    let at = |tls, port| ServerAddress { tls, at: HostPort::new(&given.at.host, port) };
    let mut others = if USUAL_PORTS.contains(&given.at.port) {
        vec![at(true, HTTPS_PORT), at(false, defaults::HTTP_PORT)]
    } else {
        vec![at(true, given.at.port)]
    };
    others.retain(|other| other != given && (other.tls || !given.tls));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_stays_with_tls_and_guesses_only_among_the_default_ports() {
        let cases = [
            ("s1", "https://s1:8501"),
            ("s1:8300", "https://s1:8501 s1:8500"),
            ("s1:8501", "https://s1:8501 s1:8500"),
            ("s1:8502", "https://s1:8501 s1:8500"),
            ("s1:9000", "https://s1:9000"),
            ("https://s1", "https://s1:8501"),
            ("https://s1:8502", "https://s1:8501"),
            ("https://s1:8501", ""),
            ("https://s1:9000", ""),
        ];
        for (given, expected) in cases {
            let others = other_ports(&given.parse().unwrap());
            assert_eq!(
                others.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
                expected,
                "{given}"
            );
        }
    }
}
