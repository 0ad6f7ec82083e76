//! Settings of a soak's cluster, and the warm-up that fills the histories which the load fills too slowly.

use std::{iter, sync::Arc, time::Duration};

use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    churn::{Churn, put},
    login,
};
use crate::{
    client::{Consul, Failure},
    governance::ANONYMOUS,
};

/// Settings of the servers. The default history has 100,000 revisions and more.
pub(super) const SETTINGS: &[(&str, &str)] =
    &[("SPINE_HISTORY_REVISIONS", "10000"), ("SPINE_DNS_ADDR", "0.0.0.0:8600")];
const AUDIT_RECORDS: u64 = 10_000;
/// Tombstones that a server keeps of keys, and of services. No setting changes that.
const TOMBSTONES: usize = 100_000;
/// Limit of the operations in a transaction.
const OPERATIONS: usize = 128;
/// Catalog node of the warm-up's instances.
const NODE: &str = "warm-up";
/// Bytes for the log: more than a segment, because the log has its final number of files only after the
/// first one is full.
const LOG_BYTES: usize = 72 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// Empty lists that fill the 16 MiB in which an agent keeps its last lists, at 512 bytes each.
const LAST_LISTS: usize = 32 << 10;
/// An agent follows 1,024 lists, and gives one up for another after 14 s. It would keep none of those that come faster.
const LIST_EVERY: Duration = Duration::from_millis(15);

/// Creates what the load needs, and warms the cluster up.
pub(super) async fn prepare(churn: &Churn) -> Result<(), Failure> {
    let server = &churn.server(0).client;
    server.native.client().audit.keep(Some(AUDIT_RECORDS), None).await?;
    let consul = &server.consul;
    consul.register_node().await?;
    login::create_method(consul).await?;
    // DNS has the rights of the anonymous token.
    let rules = r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;
    put(consul, "/acl/policy", &json!({ "Name": "dns", "Rules": rules })).await?;
    put(consul, &format!("/acl/token/{ANONYMOUS}"), &json!({ "Policies": [{ "Name": "dns" }] })).await?;

    // A write whose condition fails passes through the log, and leaves nothing in memory.
    for _ in 0..LOG_BYTES / VALUE_BYTES {
        consul.exchange(Method::PUT, "/kv/absent?cas=1", "x".repeat(VALUE_BYTES)).await?;
    }
    let key = |verb: &str, name: &str| json!({ "KV": { "Verb": verb, "Key": name } });
    leave_tombstones(churn, consul, key).await?;
    put(consul, "/catalog/register", &json!({ "Node": NODE, "Address": "127.0.0.1" })).await?;
    let service = |verb: &str, name: &str| {
        let service = json!({ "ID": name, "Service": name });
        json!({ "Service": { "Verb": verb, "Node": NODE, "Service": service } })
    };
    leave_tombstones(churn, consul, service).await
}

/// Watches new names at each agent, until their lists fill its last lists. That takes ten minutes, so it runs beside
/// the load.
pub(super) async fn fill_last_lists(churn: Arc<Churn>) {
    for _ in 0..LAST_LISTS {
        let path = format!("/health/service/{}?index=1&wait=1ms", churn.new_name());
        for agent in churn.agents() {
            // The load adds more lists than failures leave out, and its own rounds show an agent that fails.
            let _ = agent.client.consul.exchange(Method::GET, &path, String::new()).await;
        }
        sleep(LIST_EVERY).await;
    }
}

/// Creates and deletes rows with new names, until no further tombstone of their kind is kept.
async fn leave_tombstones(
    churn: &Churn,
    consul: &Consul,
    operation: impl Fn(&str, &str) -> Value,
) -> Result<(), Failure> {
    for _ in 0..TOMBSTONES.div_ceil(OPERATIONS) {
        let names: Vec<String> = iter::repeat_with(|| churn.new_name()).take(OPERATIONS).collect();
        for verb in ["set", "delete"] {
            put(consul, "/txn", &names.iter().map(|name| operation(verb, name)).collect()).await?;
        }
    }
    Ok(())
}
