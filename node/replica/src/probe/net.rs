//! Probes over the real or simulated network.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_core::{CheckKind, GrpcProbe, HttpProbe, TcpProbe};
use spine_net::{DialError, Net, OpenFiles, Stream, dial};
use tokio::time::timeout;

use super::{Guard, PortState, ProbeOptions, ProbeResult, Prober, grpc, http, tcp, tls::Tls};
use crate::limits::PROBE_TIME_MAX;

/// Time limit of a check that doesn't set one, as in Consul.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Runs probes over the network of the node's [`World`](crate::World).
#[derive(Clone, Debug)]
pub struct NetProber {
    net: Arc<dyn Net>,
    guard: Guard,
    pub(super) tls: Tls,
}

impl NetProber {
    /// Creates a prober that uses `net`, and connects only to addresses that `guard` allows.
    pub fn new(net: Arc<dyn Net>, guard: Guard) -> Self {
        Self { net, guard, tls: Tls::default() }
    }

    /// Connects to a host, at an address that the guard allows.
    pub(super) async fn dial(&self, host: &str, port: u16) -> Result<Box<dyn Stream>, DialError> {
        dial(&*self.net, host, port, Some(&self.guard)).await
    }
}

#[async_trait]
impl Prober for NetProber {
    async fn run(&self, kind: &CheckKind, options: &ProbeOptions) -> ProbeResult {
        let limit = time_limit(kind);
        let confined = options
            .avoid_loopback
            .then(|| Self { guard: self.guard.clone().without_loopback(), ..self.clone() });
        let prober = confined.as_ref().unwrap_or(self);
        match kind {
            CheckKind::Http(probe) => {
                let what = http::title(probe);
                within(limit, &what, http::run(prober, probe, options)).await
            }
            CheckKind::Tcp(probe) => {
                let what = format!("TCP connect {}", probe.address);
                within(limit, &what, tcp::run(prober, probe, options)).await
            }
            CheckKind::Grpc(probe) => {
                let what = format!("gRPC check {}", probe.address);
                within(limit, &what, grpc::run(prober, probe, options)).await
            }
            CheckKind::External | CheckKind::Ttl(_) => {
                ProbeResult::critical("servers don't probe checks of this kind")
            }
        }
    }

    fn runs_max(&self) -> usize {
        OpenFiles::of_process().for_probes()
    }

    async fn connect(&self, address: SocketAddr) -> PortState {
        match self.dial(&address.ip().to_string(), address.port()).await {
            Ok(_) => PortState::Open,
            Err(error) if error.is_refused() => PortState::Closed,
            Err(_) => PortState::Unknown,
        }
    }
}

/// Time limit of a run, including all redirects.
pub(super) fn time_limit(kind: &CheckKind) -> Duration {
    let timeout = match kind {
        CheckKind::Http(HttpProbe { pace, .. })
        | CheckKind::Tcp(TcpProbe { pace, .. })
        | CheckKind::Grpc(GrpcProbe { pace, .. }) => pace.timeout.duration(),
        CheckKind::External | CheckKind::Ttl(_) => Duration::ZERO,
    };
    match timeout {
        Duration::ZERO => TIMEOUT_DEFAULT,
        timeout => timeout.min(PROBE_TIME_MAX),
    }
}

async fn within(limit: Duration, what: &str, run: impl Future<Output = ProbeResult>) -> ProbeResult {
    timeout(limit, run)
        .await
        .unwrap_or_else(|_| ProbeResult::silent(format!("{what}: no answer within {limit:?}")))
}

#[cfg(test)]
mod tests {
    use spine_core::{Pace, Ttl};

    use super::*;
    use crate::limits::PROBE_TIME_MAX;

    #[tokio::test(start_paused = true)]
    async fn the_limit_holds_even_if_a_check_sets_a_longer_timeout() {
        let kind = CheckKind::Tcp(TcpProbe {
            address: "".into(),
            tls: false,
            pace: Pace { interval: Ttl::seconds(1), timeout: Ttl::seconds(86_400) },
        });
        let began = tokio::time::Instant::now();
        let found = within(time_limit(&kind), "TCP", std::future::pending()).await;
        assert_eq!(began.elapsed(), PROBE_TIME_MAX);
        assert_eq!(&*found.output, "No response: TCP: no answer within 60s");
    }
}
