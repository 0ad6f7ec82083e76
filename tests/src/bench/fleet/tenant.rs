//! Tenant with modest work beside a flood. It asks the servers directly, and repeats no renewal.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures::future::{join_all, try_join_all};
use serde_json::{Value, json};
use spine_tests::cluster::SERVERS;
use tokio::{sync::Mutex, task::JoinHandle, time::sleep};

use super::{
    Outcome,
    servers::Access,
    service::{Caller, Service},
};
use crate::{load::Figures, paired::float};

const RULES: &str = r#"
key_prefix "tenant/" { policy = "write" }
service "tenant" { policy = "write" }
node_prefix "tenant-" { policy = "write" }
session_prefix "" { policy = "write" }
"#;
/// Number of its sessions, and of its leases in etcd's API.
const LEASES: usize = 9;
const SESSION_TTL: Duration = Duration::from_secs(10);
const ETCD_TTL: Duration = Duration::from_secs(5);
/// Instances of its service: as many as each service of the fleet has.
const INSTANCES: usize = 85;
/// Pause between two of its puts.
const PUT_PAUSE: Duration = Duration::from_millis(50);

type NamedFigures = Vec<(&'static str, f64)>;

pub(super) struct Tenant {
    caller: Caller,
    etcd: Vec<SocketAddr>,
    service: Mutex<Service>,
}

/// Session or lease, with the server that renews it.
enum Lease {
    Session { server: SocketAddr, id: String },
    Etcd { server: SocketAddr, id: String },
}

impl Tenant {
    pub(super) async fn create(access: &Access, etcd: Vec<SocketAddr>) -> Outcome<Arc<Self>> {
        let caller = Caller::new(access.clone(), access.create_client("tenant", RULES).await?);
        let service = Service::register(access, "tenant".into(), INSTANCES, &access.http).await?;
        Ok(Arc::new(Self { caller, etcd, service: service.into() }))
    }

    /// Gets new sessions and leases, and starts a task that works for this long.
    pub(super) async fn begin(
        self: Arc<Self>,
        duration: Duration,
    ) -> Outcome<JoinHandle<Outcome<NamedFigures>>> {
        let leases = try_join_all((0..2 * LEASES).map(|number| self.grant(number))).await?;
        self.caller.failures.store(0, Relaxed);
        let until = Instant::now() + duration;
        Ok(tokio::spawn(async move {
            let kept = join_all(leases.into_iter().map(|lease| self.keep(lease, until)));
            let (kept, puts, changes) = tokio::join!(kept, self.put(until), self.change(until));
            let (puts, changes) = (Figures::new(1.0, puts), Figures::new(1.0, changes?));
            Ok(vec![
                ("tenant's requests failed", float(self.caller.failures.load(Relaxed))),
                (
                    "tenant's sessions and leases ended, of 18",
                    float(kept.iter().filter(|kept| !**kept).count()),
                ),
                ("tenant's put p50, ms", puts.percentile_ms(50)),
                ("tenant's put p99, ms", puts.percentile_ms(99)),
                ("tenant's change to its watchers p50, ms", changes.percentile_ms(50)),
                ("tenant's change to its watchers p99, ms", changes.percentile_ms(99)),
            ])
        }))
    }

    async fn grant(&self, number: usize) -> Outcome<Lease> {
        let (Access { client, http, .. }, is_session) = (&self.caller.access, number < LEASES);
        let server = if is_session { http[number % SERVERS] } else { self.etcd[number % SERVERS] };
        let request = || {
            if is_session {
                let session = json!({ "TTL": format!("{SESSION_TTL:?}"), "NodeChecks": [] });
                client.put(format!("http://{server}/v1/session/create")).json(&session)
            } else {
                client
                    .post(format!("http://{server}/v3/lease/grant"))
                    .json(&json!({ "TTL": ETCD_TTL.as_secs() }))
            }
        };
        let granted: Value = self.caller.insist(request).await.json().await?;
        let id = granted["ID"].as_str().ok_or_else(|| format!("no id in {granted}"))?.to_owned();
        Ok(if is_session { Lease::Session { server, id } } else { Lease::Etcd { server, id } })
    }

    /// Renews at each third of the TTL, until a renewal after `until` succeeds. False if the lease has ended.
    async fn keep(&self, lease: Lease, until: Instant) -> bool {
        let ttl = if matches!(lease, Lease::Session { .. }) { SESSION_TTL } else { ETCD_TTL };
        let mut due = Instant::now();
        loop {
            due = Instant::now().max(due + ttl / 3);
            tokio::time::sleep_until(due.into()).await;
            match self.renew(&lease).await {
                Some(is_alive) if !is_alive || due >= until => return is_alive,
                Some(_) | None => {}
            }
        }
    }

    /// Returns whether the lease is alive; `None` if the request fails.
    async fn renew(&self, lease: &Lease) -> Option<bool> {
        let client = &self.caller.access.client;
        match lease {
            Lease::Session { server, id } => {
                let request = client.put(format!("http://{server}/v1/session/renew/{id}"));
                Some(self.caller.send(request).await?.status().is_success())
            }
            Lease::Etcd { server, id } => {
                let request = client.post(format!("http://{server}/v3/lease/keepalive"));
                let response = self.caller.send(request.json(&json!({ "ID": id }))).await?;
                // A stream tells of its failure in the body.
                let result = response.json::<Value>().await.unwrap_or_default()["result"].take();
                self.caller.failures.fetch_add(result.is_null().into(), Relaxed);
                (!result.is_null()).then(|| result["TTL"].as_str().is_some_and(|ttl| ttl != "0"))
            }
        }
    }

    /// Puts a key at one server after the other. Returns the latencies.
    async fn put(&self, until: Instant) -> Vec<Duration> {
        let (Access { client, http, .. }, mut latencies) = (&self.caller.access, Vec::new());
        while Instant::now() < until {
            let (number, began) = (latencies.len(), Instant::now());
            let url = format!("http://{}/v1/kv/tenant/key", http[number % SERVERS]);
            self.caller.insist(|| client.put(&url).body(format!("{number:256}"))).await;
            latencies.push(began.elapsed());
            sleep(PUT_PAUSE).await;
        }
        latencies
    }

    /// Changes its service, which has a watcher at each server. Returns the latencies.
    async fn change(&self, until: Instant) -> Outcome<Vec<Duration>> {
        let (mut service, mut latencies) = (self.service.lock().await, Vec::new());
        while Instant::now() < until {
            latencies.push(service.change(&self.caller).await?);
        }
        Ok(latencies)
    }
}
