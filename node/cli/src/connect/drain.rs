//! Orderly end of a proxy.
//!
//! ```text
//!  SIGTERM ──► the port closes ──► the sidecar's check fails ──► running requests have ended ──► Envoy ends
//!              callers retry       callers forget the sidecar
//!              elsewhere
//! ```
//!
//! Nothing is written: the check only finds what is so, and passes again when a successor listens. The command waits
//! a few seconds for its failure, because callers have ejected the sidecar meanwhile. Otherwise they would avoid the successor for the
//! whole time of an ejection.

use std::time::Duration;

use spine_xds::bootstrap::AdminAddress;
use tokio::time::{Instant, sleep};

use super::registration::OwnRegistration;

/// Default time for running requests. Kubernetes kills a process 30 s after SIGTERM.
const DRAIN_TIME: Duration = Duration::from_secs(25);
/// The same for the only healthy sidecar of a service. Nobody takes its new calls until its successor can begin, and one
/// idle connection in a pool would use the whole time.
const DRAIN_TIME_ALONE: Duration = Duration::from_secs(5);
/// Interval in which Envoy and the registry are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait for the failure of the check, and for callers to close their idle connections. The default check runs
/// every 3 s.
const NOTICE_MAX: Duration = Duration::from_secs(4);
/// Time for one answer of Envoy or of the registry.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Metrics that aren't 0 while a request or a TCP connection of a caller runs, or a response waits to be sent.
const SIDECAR_WORK: &str =
    r"^(http\.inbound\.downstream_(rq_active|cx_tx_bytes_buffered)|cluster\.@local.*\.upstream_rq_active)$";
const GATEWAY_WORK: &str =
    r"^(http\.gateway\.downstream_(rq_active|cx_tx_bytes_buffered)|cluster\.[^@].*\.upstream_rq_active)$";
/// Metrics of the callers' connections for HTTP.
const CONNECTIONS: &str = r"^http\.(inbound|gateway)\.downstream_cx_active$";

/// Returns when a drain that begins now must end.
pub(super) async fn time_is_up(given: Option<Duration>, sidecar: Option<&OwnRegistration>) {
    let began = Instant::now();
    let time = match (given, sidecar) {
        (Some(given), _) => given,
        (None, Some(sidecar)) if sidecar.is_alone(ANSWER_WITHIN).await => DRAIN_TIME_ALONE,
        (None, _) => DRAIN_TIME,
    };
    sleep(time.saturating_sub(began.elapsed())).await;
}

/// Envoy's admin interface.
pub(super) struct Admin {
    client: reqwest::Client,
    url: String,
}

impl Admin {
    pub(super) fn new(address: &AdminAddress) -> reqwest::Result<Self> {
        let client = super::local_http_client().timeout(ANSWER_WITHIN);
        Ok(match address {
            AdminAddress::Tcp(address) => Self { client: client.build()?, url: format!("http://{address}") },
            AdminAddress::Socket(path) => {
                Self { client: client.unix_socket(path.as_path()).build()?, url: "http://envoy".into() }
            }
        })
    }

    /// Returns when the proxy has no more work. `sidecar` is `None` for a gateway.
    pub(super) async fn drain(&self, sidecar: Option<&OwnRegistration>) {
        // A sidecar's running requests may still need its upstreams.
        let (scope, work) =
            if sidecar.is_some() { ("inboundonly", SIDECAR_WORK) } else { ("", GATEWAY_WORK) };
        // The first asks callers to close their connections after a response, and the second closes the port.
        for manner in ["graceful&skip_exit&", ""] {
            let url = format!("{}/drain_listeners?{manner}{scope}", self.url);
            let order = || self.client.post(url.trim_end_matches(['&', '?'])).send();
            while order().await.and_then(reqwest::Response::error_for_status).is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
        let began = Instant::now();
        while began.elapsed() < NOTICE_MAX {
            let is_listed = match sidecar {
                Some(sidecar) => sidecar.may_get_traffic(ANSWER_WITHIN).await,
                None => false,
            };
            sleep(POLL_INTERVAL).await;
            if !is_listed && self.are_zero(CONNECTIONS).await {
                break;
            }
        }
        while !self.are_zero(work).await {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// True if Envoy answers, and all metrics with such a name are 0.
    async fn are_zero(&self, names: &str) -> bool {
        let filter: String = url::form_urlencoded::byte_serialize(names.as_bytes()).collect();
        let asked = self.client.get(format!("{}/stats?filter={filter}", self.url)).send();
        let text = async { asked.await?.error_for_status()?.text().await }.await;
        text.is_ok_and(|text| text.lines().all(|line| line.ends_with(": 0")))
    }
}
