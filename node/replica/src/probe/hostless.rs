//! Targets without a host, such as `http://:4646/health` and `:5432`. Go takes them for the local machine, so
//! Consul's clients write them.
//!
//! Only the machine of the check's node probes such a target. Another server would find its own program on
//! that port. It refuses, and if the check is assigned to it, the result comes as a second
//! [opinion](super::opinion).

use std::sync::Arc;

use spine_core::{Check, CheckKind, GrpcProbe, HttpProbe, NodeName, TcpProbe};

use super::{ProbeOptions, ProbeResult, Prober};
use crate::world::net::host_and_port;

/// Runs a check once. `runner` is the node of this server or host agent.
pub async fn run_check(prober: &dyn Prober, check: &Check, runner: &NodeName) -> ProbeResult {
    let (kind, options) = (&check.definition.kind, ProbeOptions::of(check));
    match with_localhost(kind) {
        None => prober.run(kind, &options).await,
        Some(local) if check.node == *runner => prober.run(&local, &options).await,
        Some(_) => {
            let why = format!("the target has no host, so only {} can probe it; name a host", check.node);
            ProbeResult { denied: true, ..ProbeResult::critical(why) }
        }
    }
}

/// The same probe with the host `localhost`. `None` unless its target has a port and no host.
fn with_localhost(kind: &CheckKind) -> Option<CheckKind> {
    Some(match kind {
        CheckKind::Http(probe) => CheckKind::Http(HttpProbe { url: local_url(&probe.url)?, ..probe.clone() }),
        CheckKind::Tcp(probe) => {
            CheckKind::Tcp(TcpProbe { address: local_address(&probe.address)?, ..probe.clone() })
        }
        CheckKind::Grpc(probe) => {
            CheckKind::Grpc(GrpcProbe { address: local_address(&probe.address)?, ..probe.clone() })
        }
        CheckKind::External | CheckKind::Ttl(_) => return None,
    })
}

fn local_url(url: &str) -> Option<Arc<str>> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, address) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    Some(format!("{scheme}://{user}{}{path}", local_address(address)?).into())
}

fn local_address(address: &str) -> Option<Arc<str>> {
    let (host, port) = host_and_port(address)?;
    host.is_empty().then(|| format!("localhost:{port}").into())
}
