//! Service of a given size in the catalog, whose first instance fails and recovers while clients watch it.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use reqwest::{RequestBuilder, Response};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Outcome, deliveries::MARK, servers::Access};

/// Time before each change, in which the watchers begin to wait.
const PAUSE: Duration = Duration::from_millis(100);

/// Client with one token.
pub(super) struct Caller {
    pub(super) access: Access,
    token: String,
    /// Number of its requests that have failed.
    pub(super) failures: AtomicUsize,
}

pub(super) struct Service {
    name: String,
    /// Address that each watcher asks, and the index that it has seen.
    watchers: Vec<(SocketAddr, u64)>,
    changes: usize,
}

impl Caller {
    pub(super) fn new(access: Access, token: String) -> Self {
        Self { access, token, failures: AtomicUsize::new(0) }
    }

    /// Sends a request once. `None` if it fails; the status 404 is a response.
    pub(super) async fn send(&self, request: RequestBuilder) -> Option<Response> {
        let reason = match request.header("authorization", format!("Bearer {}", self.token)).send().await {
            Ok(response) if response.status().is_success() || response.status() == 404 => {
                return Some(response);
            }
            Ok(response) => {
                let what = format!("{} {}", response.url().path(), response.status());
                format!("{what} {}", response.text().await.unwrap_or_default().trim())
            }
            Err(error) => error.to_string(),
        };
        if self.failures.fetch_add(1, Relaxed) < 3 {
            println!("  a request has failed: {reason}");
        }
        None
    }

    /// Repeats a request until it succeeds.
    pub(super) async fn insist(&self, request: impl Fn() -> RequestBuilder) -> Response {
        loop {
            if let Some(response) = self.send(request()).await {
                return response;
            }
            sleep(PAUSE).await;
        }
    }
}

impl Service {
    /// Registers the instances, each on a node of its own.
    pub(super) async fn register(
        access: &Access,
        name: String,
        instances: usize,
        watched_at: &[SocketAddr],
    ) -> Outcome<Self> {
        let service = Self { name, watchers: watched_at.iter().map(|at| (*at, 1)).collect(), changes: 0 };
        let bodies: Vec<_> = (0..instances).map(|at| service.registration(at, "passing", "")).collect();
        let registrations = stream::iter(bodies).map(|body| access.put("catalog/register", body));
        registrations.buffer_unordered(64).try_collect::<Vec<_>>().await?;
        Ok(service)
    }

    fn registration(&self, instance: usize, status: &str, output: &str) -> Value {
        let name = &self.name;
        json!({
            "Node": format!("{name}-{instance}"),
            "Address": format!("127.99.{}.{}", instance >> 8, instance & 255),
            "Service": { "Service": name, "Port": 8080, "Tags": ["v1"] },
            "Check": { "Name": "alive", "ServiceID": name, "Status": status, "Output": output },
        })
    }

    /// Changes one status. Returns the time until the last watcher has the change.
    pub(super) async fn change(&mut self, caller: &Caller) -> Outcome<Duration> {
        self.changes += 1;
        let (output, Access { client, http, leader, .. }) =
            (format!("{MARK}{}", self.changes), &caller.access);
        let body = self.registration(0, if self.changes % 2 == 1 { "critical" } else { "passing" }, &output);
        let (name, quoted) = (&self.name, &format!("{output:?}"));
        let watches = self.watchers.iter_mut().map(|(at, seen)| async move {
            loop {
                let url = format!("http://{at}/v1/health/service/{name}?index={seen}");
                let response = caller.insist(|| client.get(&url)).await;
                *seen = response.headers().get("x-consul-index").ok_or("no index")?.to_str()?.parse()?;
                if memchr::memmem::find(&response.bytes().await?, quoted.as_bytes()).is_some() {
                    return Outcome::Ok(Instant::now());
                }
            }
        });
        let change = async {
            sleep(PAUSE).await;
            let began = Instant::now();
            caller
                .insist(|| client.put(format!("http://{}/v1/catalog/register", http[*leader])).json(&body))
                .await;
            began
        };
        let (arrivals, began) = tokio::join!(try_join_all(watches), change);
        Ok(arrivals?.into_iter().max().ok_or("nobody watches")? - began)
    }
}
