//! Sizes, names and bodies that the loads beside Consul and etcd share.

pub(crate) const VALUE_BYTES: usize = 256;
/// Number of connections that are opened at the same time.
pub(crate) const OPENED_AT_ONCE: usize = 32;
/// TTL of checks and of the leases that stand for them. None expires between two turns of its side.
pub(crate) const TTL_SECONDS: i64 = 60;

pub(crate) fn load_name(operation: &str, clients: usize) -> String {
    format!("{operation}, {clients} client{}", if clients == 1 { "" } else { "s" })
}

/// Body for `/v1/agent/service/register`, with a TTL check. A hundred instances belong to one service.
pub(crate) fn with_ttl(number: usize) -> String {
    format!(
        r#"{{"ID":"web-{number}","Name":"web-{}","Address":"10.0.0.1","Port":8080,"Tags":["v1"],"Check":{{"TTL":"{TTL_SECONDS}s","Status":"passing"}}}}"#,
        number / 100
    )
}
