//! Servers of a fleet, the credentials of their clients, and the bytes that they send to agents.

use std::{collections::HashMap, net::SocketAddr, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::{binary, free_address},
};
use tokio::time::sleep;

use super::Outcome;
use crate::{
    BenchResult,
    paired::float,
    secure::{Keys, ROOT_TOKEN, spine},
    server::output_of,
};

/// Addresses of the servers.
#[derive(Clone)]
pub(super) struct Access {
    /// Ports for agents.
    https: [SocketAddr; SERVERS],
    ca: String,
    /// Ports without TLS, for all other clients.
    pub(super) http: [SocketAddr; SERVERS],
    /// Server that was the leader at the start.
    pub(super) leader: usize,
    pub(super) client: reqwest::Client,
}

/// Starts servers as `spine init` would: with TLS everywhere, and in the mode `writes`.
pub(super) fn start(place: &Path, serves_etcd: bool) -> BenchResult<(Cluster, Access)> {
    let keys = Keys::create(place)?;
    let mut cluster = Cluster::new(["n1", "n2", "n3"].map(|name| place.join(name)), place);
    if serves_etcd {
        cluster.serve_etcd(&[]);
    }
    let (https, common) = ([(); SERVERS].map(|()| free_address()), keys.server_options());
    for (at, https) in https.map(|address| address.to_string()).iter().enumerate() {
        let options: Vec<_> = common.iter().map(String::as_str).chain(["--https-addr", https]).collect();
        cluster.set_binary(at, binary(), &options);
    }
    cluster.start_all();
    let (leader, http) = (cluster.leader(), std::array::from_fn(|at| cluster.http(at)));
    spine(&["governance", "mode", "writes", "--addr", &cluster.grpc(0).to_string(), "--token", ROOT_TOKEN])?;
    println!("processes {:?}", (0..SERVERS).filter_map(|at| cluster.process_id(at)).collect::<Vec<_>>());
    let client = reqwest::Client::builder().no_proxy().build()?;
    Ok((cluster, Access { https, ca: keys.path("ca.pem"), http, leader, client }))
}

impl Access {
    pub(super) async fn create_policy(&self, name: &str, rules: &str) -> Outcome {
        self.put("acl/policy", json!({ "Name": name, "Rules": rules })).await.map(drop)
    }

    /// Creates a policy, and a token with it. Returns its secret.
    pub(super) async fn create_client(&self, name: &str, rules: &str) -> Outcome<String> {
        self.create_policy(name, rules).await?;
        self.create_token(json!({ "Policies": [{ "Name": name }] })).await
    }

    async fn create_token(&self, rights: Value) -> Outcome<String> {
        let token = self.put("acl/token", rights).await?;
        Ok(token["SecretID"].as_str().ok_or("a token has no secret")?.to_owned())
    }

    /// Creates the token of a host and its directory below `place`. Returns the options of its agent.
    pub(super) async fn agent_options(
        &self,
        host: usize,
        place: &Path,
        policy: &str,
    ) -> Outcome<Vec<String>> {
        let node = format!("host-{host}");
        let rights = json!({
            "NodeIdentities": [{ "NodeName": node, "Datacenter": "dc1" }],
            "Policies": [{ "Name": policy }],
        });
        let (token, directory) = (self.create_token(rights).await?, place.join(&node));
        std::fs::create_dir(&directory)?;
        Ok(vec![
            format!("--name={node}"),
            format!("--join={}", self.https.map(|address| format!("https://{address}")).join(",")),
            format!("--tls-ca={}", self.ca),
            format!("--token={token}"),
            format!("--data-dir={}", directory.display()),
            // Nothing connects to this address: only agents run the checks of hosts, and these run none.
            format!("--advertise-addr=127.{}.{}.{}", 100 + (host >> 16), (host >> 8) & 255, host & 255),
        ])
    }

    /// Writes as the operator. A busy cluster may refuse that, or have no leader for a moment.
    pub(super) async fn put(&self, path: &str, body: Value) -> Outcome<Value> {
        let url = format!("http://{}/v1/{path}", self.http[self.leader]);
        loop {
            let response = self.client.put(&url).bearer_auth(ROOT_TOKEN).json(&body).send().await?;
            if !response.status().is_server_error() && response.status() != 429 {
                return Ok(response.error_for_status()?.json().await?);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Bytes that each connection of an agent has received, by the kernel's count.
pub(super) struct Traffic(HashMap<String, usize>);

impl Traffic {
    pub(super) fn read(access: &Access) -> BenchResult<Self> {
        let ports = access.https.map(|address| format!("dst {address}")).join(" or ");
        let sockets = output_of(Command::new("ss").args(["-HOtin", "state", "established", &ports]))?;
        let socket = |line: &str| {
            let mut words = line.split_whitespace();
            let ends = [words.nth(2)?, words.next()?].join(" ");
            Some((ends, words.find_map(|word| word.strip_prefix("bytes_received:"))?.parse().ok()?))
        };
        Ok(Self(sockets.lines().filter_map(socket).collect()))
    }

    /// Bytes since an earlier reading. Those of connections that have ended meanwhile are missing.
    pub(super) fn since(&self, before: &Self) -> f64 {
        let grown = self.0.iter().map(|(ends, now)| now.saturating_sub(*before.0.get(ends).unwrap_or(&0)));
        float(grown.sum())
    }
}
