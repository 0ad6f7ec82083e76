//! Refusals of clients that use more of a server than it grants to one client.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};

/// Limit that a client has reached, and the time after which it may try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this client has reached its limit of {limit} {what}: try again in {} s", seconds(.retry_after))]
pub struct Excess {
    /// Name of the limit in metrics.
    pub name: &'static str,
    /// Description of what is limited, as in `requests a second`.
    pub what: &'static str,
    /// The limit.
    pub limit: u32,
    /// Time after which the request may succeed.
    pub retry_after: Duration,
}

impl Excess {
    /// Response of Consul's API, the web page and the endpoints for operators.
    pub fn http_response(&self) -> Response {
        let retry_after = [(header::RETRY_AFTER, seconds(&self.retry_after).to_string())];
        (StatusCode::TOO_MANY_REQUESTS, retry_after, self.to_string()).into_response()
    }
}

/// Time in whole seconds, rounded up, at least one.
fn seconds(time: &Duration) -> u64 {
    let rounded = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    rounded.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_learns_when_to_try_again() {
        for (milliseconds, seconds) in [(0, "1"), (1, "1"), (1_000, "1"), (1_001, "2")] {
            let excess = Excess {
                name: "rate",
                what: "requests a second",
                limit: 5,
                retry_after: Duration::from_millis(milliseconds),
            };
            let response = excess.http_response();
            assert_eq!(response.status(), 429);
            assert_eq!(response.headers()[header::RETRY_AFTER], seconds);
        }
    }
}
